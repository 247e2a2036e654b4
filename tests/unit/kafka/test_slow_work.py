"""Slow work neither outlives its server nor keeps a Fetch from making progress."""

import asyncio

import pytest
from tests.unit.kafka.isolation_kit import transactions_in
from tests.unit.kafka.service_kit import a_service
from tests.unit.kafka.share_kit import Sharer
from tests.unit.kafka.test_native_isolation import evict

from woodpecker.kafka.backend.fetcher import BatchFetcher
from woodpecker.kafka.group_coordinator.share_coordinator import RunningShareGroup
from woodpecker.streaming.node.read.consume_stream import ConsumeStream
from woodpecker.testing.virtual import on_virtual_time


@pytest.mark.parametrize("task", ["kafka subscribed topics", "queues of group g"])
@on_virtual_time
async def test_work_that_a_heartbeat_left_running_ends_with_the_server(task, monkeypatch):
    async def hang(*_):
        await asyncio.sleep(3_600)

    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        if task.startswith("queues"):
            monkeypatch.setattr(RunningShareGroup, "_open", hang)
        else:
            monkeypatch.setattr(service.context.topics, "find", hang)
        heartbeat = asyncio.ensure_future(Sharer(client).send())
        await asyncio.sleep(5)
        assert task in service.runtime.running()
        await service.server.close()
        assert task not in service.runtime.running()
        await asyncio.gather(heartbeat, return_exceptions=True)


@on_virtual_time
async def test_a_fetch_responds_before_it_has_read_every_slow_transaction(monkeypatch):
    from_log = BatchFetcher._from_log

    async def slowly(*args):
        await asyncio.sleep(10)
        return await from_log(*args)

    async with a_service() as service:
        await service.connect().create("t")
        channel = await service.native.open_channel("t")
        async with channel.producer() as producer:
            for _ in range(5):
                async with producer.transaction() as transaction:
                    await transaction.send(b"a")
                    await asyncio.sleep(0.1)
        await evict(await transactions_in(service))
        monkeypatch.setattr(BatchFetcher, "_from_log", slowly)
        partition = await service.context.partitions.open("t", 0)
        assert len((await partition.fetch(0, 1 << 20, 500)).batches) == 1
        assert await service.values("t") == [b"a"] * 5


@on_virtual_time
async def test_a_consumer_that_begins_while_its_stream_ends_leaves_no_task(monkeypatch):
    end_all, streams = ConsumeStream._end_all, []

    async def beside_a_late_consumer(stream):
        streams.append(stream)
        # A consumer that wants tick signals does this once it has found its start.
        stream._tell_from_now_on()
        await end_all(stream)

    monkeypatch.setattr(ConsumeStream, "_end_all", beside_a_late_consumer)
    async with a_service() as service:
        channel = await service.native.create_channel("t")
        async with channel.consume(ticks=True) as items:
            await anext(items)
        await service.native.close()
        await asyncio.sleep(1)
        assert streams
        assert "progress of a Consume stream" not in service.runtime.running()
