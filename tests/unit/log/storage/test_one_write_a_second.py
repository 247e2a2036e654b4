"""Google Cloud Storage and R2 take one write a second for each name, and refuse others with 429."""

import asyncio
from collections import Counter

import pytest
from tests.unit.log.storage.bucket_lives import archive_soon, life_of_a_log, life_of_a_service
from tests.unit.log.storage.virtual_bucket import URL, VirtualBucket, now_s, sdk_error

from woodpecker.app import client as app
from woodpecker.streaming import Standalone
from woodpecker.testing.virtual import on_virtual_time

SECOND_MS = 1000.0
MINUTES = 10


class OneWriteASecond(VirtualBucket):
    """The strictest reading of the limit, in which deletes and failed conditions count too."""

    def __init__(self, monkeypatch):
        super().__init__(monkeypatch)
        self.refused = []
        self._written_s = {}

    async def serve(self, request):
        if request.method in ("PUT", "DELETE"):
            if now_s() - self._written_s.get(request.key, -1) < 1:
                self.refused.append(request.key)
                raise sdk_error(429)
            self._written_s[request.key] = now_s()
        return request.apply()


@pytest.mark.parametrize("life", [life_of_a_log, life_of_a_service])
@on_virtual_time
async def test_a_log_and_a_service_work_from_the_probe_on(monkeypatch, life) -> None:
    archive_soon(monkeypatch)
    bucket = OneWriteASecond(monkeypatch)
    await life(bucket)
    assert {"probe", "meta"} <= {key.partition("/")[0] for key in bucket.refused}


@pytest.mark.deep
@on_virtual_time
async def test_an_idle_service_is_not_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    bucket = OneWriteASecond(monkeypatch)
    runtime = bucket.runtime
    async with (
        app.connect(URL, runtime=runtime) as client,
        Standalone(client) as service,
        service.connect() as streaming,
    ):
        channel = await streaming.create_channel("orders")
        async with channel.producer() as producer:
            await producer.send(b"first")
            # The coordinator may still be completing the record of the new channel.
            await runtime.sleep_ms(5 * SECOND_MS)
            bucket.refused.clear()
            await runtime.sleep_ms(MINUTES * 60 * SECOND_MS)
            assert not bucket.refused
            await producer.send(b"second")


@pytest.mark.deep
@pytest.mark.parametrize(("topics", "partitions"), [(1, 1), (1, 3), (30, 3)])
@on_virtual_time
async def test_a_creation_writes_no_key_more_often_than_the_manual_says(
    monkeypatch, topics, partitions
) -> None:
    bucket = OneWriteASecond(monkeypatch)
    async with (
        app.connect(URL, runtime=bucket.runtime) as client,
        Standalone(client) as service,
        service.connect() as streaming,
    ):
        await streaming.create_channel("first")
        await bucket.runtime.sleep_ms(5 * SECOND_MS)
        bucket.requests.clear()
        bucket.refused.clear()
        names = [f"orders-{number}" for number in range(topics)]
        await asyncio.gather(
            *(streaming.create_channel(one, partitions=partitions) for one in names)
        )
        written = Counter(one.key for one in bucket.requests if one.method == "PUT")
        written -= Counter(bucket.refused)
        assert {count for key, count in written.items() if "orders" in key} <= (
            {1} if partitions == 1 else {2, 3}
        )
        assert sum("orders" in key for key in written) == topics * partitions
        assert 1 <= written["meta/channels/head"] < 10


@on_virtual_time
async def test_quick_commits_of_a_cursor_all_succeed(monkeypatch: pytest.MonkeyPatch) -> None:
    async with app.connect(URL, runtime=OneWriteASecond(monkeypatch).runtime) as client:
        log = await client.create_log("orders")
        async with await log.open_writer() as writer:
            await writer.append_many([b"%d" % number for number in range(10)])
        cursor = await log.cursor("shop")
        for number in range(10):
            await cursor.commit(number)
        assert (await log.cursor("shop")).position == 9
