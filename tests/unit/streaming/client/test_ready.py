"""``submit`` succeeds directly after ``ready``, whatever its size and whoever else waits."""

import asyncio
from itertools import pairwise

import pytest
from tests.unit.streaming.client.test_shared import a_channel

import woodpecker as wp
from woodpecker.streaming.client.write import session
from woodpecker.streaming.client.write.byte_semaphore import ByteSemaphore
from woodpecker.streaming.client.write.in_flight import InFlightWindow
from woodpecker.streaming.client.write.producer import TURN_MS
from woodpecker.testing.virtual import on_virtual_time

LIMIT, LARGEST, COUNT = 10_000, 7_000, 30


@pytest.mark.parametrize("senders", [0, 3])
@pytest.mark.parametrize("tasks", [1, 4])
@pytest.mark.parametrize("partitions", [1, 3])
@on_virtual_time
async def test_submit_is_not_refused_directly_after_ready(monkeypatch, partitions, tasks, senders):
    monkeypatch.setattr(session, "QUEUE_BYTES", LIMIT)
    queued = []

    async def submit():
        for number in range(COUNT):
            await producer.ready()
            producer.submit(bytes(LARGEST // (1 + number % 3)), key=b"k")
            queued.append(max(part.session.room.taken_bytes for part in producer._parts))

    async def send():
        for _ in range(COUNT):
            await producer.send(bytes(LARGEST), key=b"k")

    async with a_channel(0, partitions) as (_, channel):
        async with channel.producer() as producer:
            await asyncio.gather(
                *(submit() for _ in range(tasks)), *(send() for _ in range(senders))
            )
        assert (await channel.count()).messages == COUNT * (tasks + senders)
    assert max(queued) < LIMIT + tasks * (LARGEST + 100)


@on_virtual_time
async def test_ready_makes_room_for_one_message_only(monkeypatch):
    monkeypatch.setattr(session, "QUEUE_BYTES", LIMIT)
    async with a_channel() as (_, channel), channel.producer() as producer:
        producer.submit(bytes(LARGEST))
        await producer.ready()
        producer.submit(bytes(LARGEST))
        with pytest.raises(wp.Overloaded):
            producer.submit(bytes(LARGEST))


@pytest.mark.parametrize("submits", [False, True])
@on_virtual_time
async def test_a_new_call_does_not_pass_one_that_has_just_been_given_room(submits):
    room, order = ByteSemaphore(100), []

    async def enter(name):
        await room.enter(10)
        order.append(name)

    assert room.take(100)
    waiting = asyncio.create_task(enter("first"))
    await asyncio.sleep(0)
    room.leave(100)
    if submits:
        assert not (room.take(10) or room.take_promised(10))
        await room.ready()
        assert room.take(10)
        order.append("second")
    else:
        await enter("second")
    await waiting
    assert order == ["first", "second"]


@pytest.fixture
def batches(monkeypatch):
    """The number of messages in each batch that is sent."""
    found, sent = [], InFlightWindow.sent

    def count(window, draft):
        found.append(len(draft.messages))
        sent(window, draft)

    monkeypatch.setattr(InFlightWindow, "sent", count)
    return found


@pytest.mark.parametrize("partitions", [1, 8])
@on_virtual_time
async def test_ready_before_each_submit_leaves_the_batches_full(batches, partitions):
    async with a_channel(0, partitions) as (_, channel), channel.producer() as producer:
        for number in range(400):
            await producer.ready()
            producer.submit(b"row", key=b"%d" % number)
    assert (len(batches), sum(batches)) == (partitions, 400)


@pytest.mark.parametrize("tasks", [1, 10])
@pytest.mark.parametrize("partitions", [1, 8])
@on_virtual_time
async def test_loops_of_ready_and_submit_give_other_tasks_turns(partitions, tasks):
    submitted, seen = [], [0]

    async def submit():
        for number in range(300 // tasks):
            await producer.ready()
            submitted.append(producer.submit(b"row", key=b"%d" % number))

    async with a_channel(0, partitions) as (_, channel), channel.producer() as producer:
        producer._now_ms = lambda: len(submitted) * TURN_MS / 20
        loops = asyncio.gather(*(submit() for _ in range(tasks)))
        while not loops.done():
            await asyncio.sleep(0)
            seen.append(len(submitted))
    assert 20 <= max(later - earlier for earlier, later in pairwise(seen)) <= 20 + tasks


@pytest.mark.parametrize("partitions", [1, 3])
@on_virtual_time
async def test_ready_raises_for_a_producer_that_is_not_usable(partitions):
    async with a_channel(0, partitions) as (_, channel):
        producer = channel.producer("one")
        with pytest.raises(wp.Closed):
            await producer.ready()
        async with producer:
            await producer.ready()
            async with channel.producer("one"):
                pass
            with pytest.raises(wp.Fenced):
                await producer.send(b"late", key=b"k")
            with pytest.raises(wp.Fenced):
                await producer.ready()
        with pytest.raises(wp.Closed):
            await producer.ready()


@on_virtual_time
async def test_a_message_with_only_a_key_gets_the_checks_and_the_position_of_any(monkeypatch):
    async with a_channel(0, 3) as (_, channel):
        async with channel.producer() as producer:
            with pytest.raises(wp.InvalidRequest, match="key of 4097 bytes"):
                producer.submit(b"row", key=bytes(4097))
            with pytest.raises(wp.InvalidRequest, match="a key must be bytes or str"):
                producer.submit(b"row", key=7)
            with pytest.raises(wp.InvalidRequest, match="use send"):
                producer.submit(bytes((4 << 20) + 1), key=b"k")
            key = bytearray(b"k")
            with monkeypatch.context() as patch:
                patch.setattr(wp.streaming.Message, "__init__", None)
                futures = [
                    producer.submit(b"%d" % n, key=k) for n, k in enumerate((key, "k", b"k"))
                ]
            key[:] = b"changed"
            futures.append(producer.submit(b"3", key=b"k", properties={"a": "b"}))
            positions = await asyncio.gather(*futures)
        stored = [(one.payload, one.key, one.position) async for one in channel.consume(end="tail")]
    assert stored == [(b"%d" % number, b"k", at) for number, at in enumerate(positions)]
