"""``submit`` succeeds directly after ``ready``, whatever its size and whoever else waits."""

import asyncio

import pytest
from tests.unit.streaming.client.test_shared import a_channel

import woodpecker as wp
from woodpecker.streaming.client.write import session
from woodpecker.streaming.client.write.byte_semaphore import ByteSemaphore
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
        assert not room.take_or_refuse(10)
        await room.ready()
        assert room.take_or_refuse(10)
        order.append("second")
    else:
        await enter("second")
    await waiting
    assert order == ["first", "second"]
