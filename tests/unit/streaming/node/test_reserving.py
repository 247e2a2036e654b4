"""Background work, producers' frames and queues wait for their memory, and return it."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest
from tests.unit.streaming.node.kit import produce, until
from tests.unit.streaming.node.queue_kit import a_channel, open_queue
from tests.unit.streaming.node.test_archive_compaction import a_topic
from tests.unit.streaming.transport.test_direct import opened

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.keyring import Keyring
from woodpecker.streaming import frames
from woodpecker.streaming.core.memory import Purpose
from woodpecker.streaming.node import service
from woodpecker.streaming.node.memory import MemoryBudget
from woodpecker.streaming.node.write.frame_memory import FrameReservation
from woodpecker.streaming.node.write.produce_stream import ProduceStream
from woodpecker.streaming.transport.direct import LEAST_BYTES
from woodpecker.streaming.transport.grpc_client import GrpcDialer
from woodpecker.streaming.transport.grpc_settings import GrpcSettings
from woodpecker.testing.virtual import on_virtual_time

ALL, LARGE = 1 << 40, 1 << 20


@on_virtual_time
async def test_copying_and_compaction_each_wait_only_for_their_own_part():
    async with a_topic() as topic:
        memory = topic.member.node.memory
        await topic.set_policy()
        async with memory.reserve(Purpose.TIDYING, ALL), memory.reserve(Purpose.REQUESTS, ALL):
            async with memory.reserve(Purpose.ARCHIVING, ALL):
                await topic.native((b"k", b"old"), (b"k", b"new"))
                await topic.settled()
                assert not topic.archive.slices
            assert len(await topic.settled()) == 2
            assert topic.archive.slices
        assert await topic.settled() == [(1, b"k", b"new")]
        await until(lambda: memory.is_unreserved)


@pytest.mark.parametrize("is_granted", [False, True])
async def test_cancelled_work_returns_its_memory(is_granted):
    memory = MemoryBudget()
    first = await memory.acquire(Purpose.TIDYING, ALL)
    second = asyncio.create_task(memory.acquire(Purpose.TIDYING, 1))
    await asyncio.sleep(0)
    if is_granted:
        first.release()
    second.cancel()
    await asyncio.wait([second])
    first.release()
    assert memory.is_unreserved


@on_virtual_time
async def test_a_queue_locks_large_messages_only_once_it_has_their_memory():
    async with a_channel() as (_, member, producer):
        memory, queue, handouts = member.node.memory, await open_queue(member), []
        queue.attach(handouts.extend, lambda _: None).add_credit(10, ALL)
        async with (
            memory.reserve(Purpose.RESPONSES, ALL),
            memory.reserve(Purpose.LIGHT_RESPONSES, ALL),
        ):
            await producer.put(b"small")
            await producer.put(bytes(LARGE))
            await until(lambda: memory.responses.waiting)
            assert len(handouts) == queue.describe().running == 1
        await until(lambda: len(handouts) == 2 and memory.is_unreserved)


@on_virtual_time
async def test_a_transaction_stays_alive_while_its_next_batch_waits_for_memory():
    async with a_channel() as (cluster, member, _):
        memory = member.node.memory
        frame = FrameReservation(memory, "here", int)
        # Streams in memory reserve nothing by themselves.
        with patch.object(service, "ProduceStream", lambda *both, **_: ProduceStream(*both, frame)):
            producer = await produce(cluster, member, "b")
        await producer.put(b"first", txn_number=0, begin=True, keep_alive_ms=1_000)
        async with memory.reserve(Purpose.REQUESTS, ALL):
            waiting = asyncio.create_task(frame.reserve(LARGE, None))
            await asyncio.sleep(20)
        await waiting
        frame.release()
        assert (await producer.put(b"last", txn_number=0, commit=True)).sequence == 1


def batch_of(size_bytes):
    messages = frames.Messages(payloads=[bytes(size_bytes)])
    return frames.Batch(session=1, sequence=0, vcid=1, messages=messages)


@asynccontextmanager
async def producing(memory, *, is_direct, keyring=None):
    """Yield a stream that is told the size of each batch, and the server's route for it."""

    async def work(stream):
        stream.reserve_from(FrameReservation(memory, "here", stream.cut))
        while (frame := await stream.receive()) is not None:
            await stream.send(frames.Rate(rate_bytes_s=len(frame.messages.payloads[0])))

    dialer = GrpcDialer(SystemRuntime(), None, GrpcSettings(direct_from_bytes=1), keyring=keyring)
    async with opened(port=0 if is_direct else None, work=work) as (server, _, _):
        try:
            stream, route = dialer.endpoint(server.address).produce(), None
            while route is None or (is_direct and route._reads is None):
                await stream.send(batch_of(1))
                await stream.receive()
                (route,) = (end._route for end in server._ends.values() if end._what == "Produce")
            yield stream, route
        finally:
            await dialer.close()


@pytest.mark.parametrize("is_direct", [False, True])
async def test_a_large_frame_is_read_only_once_it_has_its_memory(is_direct):
    memory = MemoryBudget()
    async with producing(memory, is_direct=is_direct) as (stream, route):
        async with memory.reserve(Purpose.REQUESTS, ALL):
            for size_bytes in (5, LARGE, 6, LARGE + 1):
                await stream.send(batch_of(size_bytes))
            assert (await stream.receive()).rate_bytes_s == 5
            await until(lambda: memory.requests.waiting)
            assert (len(route._reads._buffer) if is_direct else route._passed_bytes) <= LEAST_BYTES
        assert [(await stream.receive()).rate_bytes_s for _ in range(3)] == [LARGE, 6, LARGE + 1]
        await until(lambda: memory.is_unreserved)
        assert not is_direct or len(route._reads._buffer) == LEAST_BYTES
        async with memory.reserve(Purpose.REQUESTS, ALL):
            await stream.send(batch_of(LARGE))
            await until(lambda: memory.requests.waiting)
            stream.cut()
            await until(lambda: not memory.requests.waiting)
        assert (memory.is_unreserved, memory.frame_bytes) == (True, 0)


async def test_a_frame_that_a_member_forwards_does_not_wait_a_second_time():
    memory, keyring = MemoryBudget(), Keyring(runtime=SystemRuntime())
    async with (
        producing(memory, is_direct=False, keyring=keyring) as (stream, _),
        memory.reserve(Purpose.REQUESTS, ALL),
    ):
        await stream.send(batch_of(LARGE))
        assert (await stream.receive()).rate_bytes_s == LARGE


@on_virtual_time
async def test_a_request_waits_for_only_one_of_a_crowd_of_large_frames():
    # The part for requests holds only one of these at a time, so their order shows.
    memory, served = MemoryBudget(4 * LARGE), []

    async def send(size_bytes):
        frame = FrameReservation(memory, "host", int)
        try:
            await frame.reserve(size_bytes, None)
            served.append(size_bytes // LARGE)
            await asyncio.sleep(1)
        finally:
            frame.release()

    async with memory.reserve(Purpose.REQUESTS, ALL):
        senders = [asyncio.create_task(send(mib * LARGE)) for mib in (9, 8, 7, 6, 1)]
        await asyncio.sleep(1)
        assert len(memory.report().waiters) == 5
        senders[1].cancel()
    await asyncio.wait(senders)
    assert served == [9, 1, 7, 6]
    assert memory.is_unreserved


@on_virtual_time
async def test_a_stalled_large_frame_leaves_room_for_requests_and_yields_to_its_like():
    memory = MemoryBudget(64 * LARGE)
    stalled = FrameReservation(memory, "host", lambda: stalled.release())  # noqa: PLW0108
    other = FrameReservation(memory, "host", int)
    await stalled.reserve(8 * LARGE, int)
    waiting = asyncio.create_task(other.reserve(8 * LARGE, None))
    await asyncio.sleep(1)
    assert memory.requests.admits(LARGE)
    await asyncio.wait_for(waiting, 60)
    other.release()
    assert memory.stalls.reclaimed == 1
    assert memory.is_unreserved
