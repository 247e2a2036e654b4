"""The real SDK uploads parts to a server that leaves some requests unanswered."""

import asyncio
import threading
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from tests.unit.log.storage.answers_kit import Answer, serving

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import OutcomeUnknown
from woodpecker.log.storage import cloud, cloud_stream
from woodpecker.log.storage.base import WideStream
from woodpecker.log.storage.url import parse_store_url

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

    hinted = WideStream(parts(), 0, is_retried=is_retried, is_read_back=True)
    return await store.write_stream("sealed", hinted)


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


@pytest.mark.integration
@pytest.mark.parametrize("is_retried", [True, False])
async def test_only_silence_ends_the_completion_of_an_upload(is_retried):
    completions, is_over = [], asyncio.Event()

    async def answer(request):
        await request.read()
        response = web.StreamResponse(headers={"etag": '"e"'})
        if is_completion := request.method == "POST" and "uploadId" in request.query:
            completions.append(request)
            if len(completions) == 1:
                await is_over.wait()
        await response.prepare(request)
        for _ in range(30 if is_completion else 0):
            await response.write(b" ")
            await asyncio.sleep(0.05)
        await response.write(RESULT)
        return response

    async with RawTestServer(answer) as server:
        url = f"s3://bucket?endpoint=http://127.0.0.1:{server.port}&region=r&anonymous=true"
        settings = parse_store_url(url, first_timeout_ms=400, timeout_ms=1_200)
        store = cloud.CloudObjectStore(settings, SystemRuntime(), env={})
        try:
            assert await upload(store, is_retried=is_retried) == 3000
        finally:
            is_over.set()
            await store.close()
