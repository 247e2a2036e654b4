"""The real SDK uploads parts to a server that leaves some requests unanswered."""

from __future__ import annotations

import asyncio
import threading
from contextlib import asynccontextmanager

import pytest
from tests.unit.storage.answers_kit import Answer, serving

from woodpecker.errors import OutcomeUnknown
from woodpecker.runtime.runtime import SystemRuntime
from woodpecker.storage import cloud, cloud_stream
from woodpecker.storage.base import WideStream
from woodpecker.storage.url import parse_store_url

RESULT = b"<Result><UploadId>1</UploadId><ETag>e</ETag></Result>"


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch):
    for module in (cloud, cloud_stream):
        monkeypatch.setattr(module, "PART_BYTES", 1024)


@asynccontextmanager
async def bucket(delay_s_of):
    """Yield a store whose ``timeout_ms`` is longer than any test, and the requests that it sends."""
    is_over = threading.Event()

    def answer(request):
        is_over.wait(delay_s_of(request))
        return Answer(body=RESULT, headers={"etag": '"e"'})

    with serving(answer) as service:
        url = f"s3://bucket?endpoint={service.endpoint}&region=r&anonymous=true"
        settings = parse_store_url(url, first_timeout_ms=150, timeout_ms=600_000)
        store = cloud.CloudObjectStore(settings, SystemRuntime(), env={})
        try:
            yield store, service.requests
        finally:
            is_over.set()
            await store.close()


async def upload(store, *, is_retried=True):
    async def parts():
        yield bytes(3000)

    return await store.write_stream("sealed", WideStream(parts(), 0, is_retried=is_retried))


@pytest.mark.parametrize(
    "silent", ["POST /bucket/sealed?uploads", "partNumber=2", "POST /bucket/sealed?uploadId"]
)
async def test_a_silent_request_is_repeated_without_waiting_for_the_full_timeout(silent):
    tries = []

    def delay_s_of(request):
        if silent not in f"{request.method} {request.path}":
            return 0
        tries.append(request)
        return 600 if len(tries) == 1 else 0

    async with bucket(delay_s_of) as (store, _):
        done, _ = await asyncio.wait([asyncio.create_task(upload(store))], timeout=20)
        assert [task.result() for task in done] == [3000]
    assert len(tries) >= 2


async def test_on_a_slow_link_the_next_upload_gets_the_full_timeout(monkeypatch):
    monkeypatch.setattr(cloud, "TRIES", 0)
    delay_s = 0.5
    async with bucket(lambda request: delay_s if request.method == "PUT" else 0) as (store, _):
        assert await upload(store, is_retried=False) == 3000
        delay_s = 600
        with pytest.raises(OutcomeUnknown):
            await upload(store)
        delay_s = 0.5
        assert await upload(store) == 3000
