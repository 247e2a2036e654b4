"""What a reader costs depends neither on idle neighbours, nor on the number of its partitions."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack

import pytest
from tests.tiers import first_in_ci, in_ci
from tests.unit.streaming.split_kit import run_cluster

from woodpecker.streaming.client.read import joins, windows
from woodpecker.streaming.client.read.consumer import Consumer
from woodpecker.streaming.core import memory

CREDIT = 4 << 10
ROW, ROWS = bytes(2_000), 50
BATCH = len(ROW) * ROWS
SPARE = BATCH // 2
PARTITIONS = 12
# Each partition may exceed its credit by one message.
BOUND = PARTITIONS * (CREDIT + len(ROW)) + SPARE + (joins.TURNS + 1) * BATCH
KINDS = ["consume", "subscribe", "replica"]


class Meter:
    """Counts the frames that reach consumers, and the bytes that the program has yet to get."""

    def __init__(self, monkeypatch):
        self.frames, self.held, self.peak, self.count = Counter(), 0, 0, 0
        on_data, on_progress = Consumer.on_data, Consumer.on_progress

        def count_data(consumer, frame):
            self.frames["data"] += 1
            self.held += sum(map(len, frame.messages.payloads))
            self.peak = max(self.peak, self.held)
            on_data(consumer, frame)

        def count_progress(consumer, frame):
            self.frames["progress"] += 1
            on_progress(consumer, frame)

        monkeypatch.setattr(Consumer, "on_data", count_data)
        monkeypatch.setattr(Consumer, "on_progress", count_progress)

    def apply(self, messages):
        self.held -= sum(len(message.payload) for message in messages)
        self.count += len(messages)

    async def read(self, kind, channel, count):
        if kind == "replica":
            async with channel.replica(self.apply):
                pass
        else:
            async with channel.consume() if kind == "consume" else channel.subscribe("s") as reader:
                while self.count < count:
                    self.apply([await anext(reader)])
        assert self.count == count


@pytest.fixture
def meter(monkeypatch):
    monkeypatch.setattr(joins, "SPARE_BYTES", SPARE)
    return Meter(monkeypatch)


async def write_large(channel, *, is_transaction=False):
    for number in reversed(range(channel.partitions)):
        async with channel.partition(number).producer() as producer:
            if is_transaction:
                async with producer.transaction() as transaction:
                    await transaction.send_many([ROW] * ROWS)
            else:
                await producer.send_many([ROW] * ROWS)
    return ROWS * channel.partitions


@pytest.mark.parametrize("has_grown", first_in_ci(1, [False, True]))
@pytest.mark.parametrize("kind", KINDS)
def test_a_reader_of_many_partitions_holds_its_credit_and_a_few_batches(meter, kind, has_grown):
    async def scenario(cluster):
        channel = await cluster.client.create_channel("rows", partitions=PARTITIONS - has_grown)
        count = await write_large(channel)
        # The first partition reaches its cut last, while all others have a batch beyond theirs.
        count += await write_large(channel.partition(0)) + await write_large(channel.partition(0))
        if has_grown:
            channel = await cluster.client.alter_channel("rows", partitions=PARTITIONS)
        count += await write_large(channel, is_transaction=True)
        await meter.read(kind, channel, count)
        assert BATCH <= meter.peak <= BOUND

    run_cluster(scenario, members=1, credit_bytes=CREDIT)


@pytest.mark.parametrize("has_grown", [False, True])
def test_partitions_that_wait_at_a_barrier_leave_the_others_room_to_reach_it(meter, has_grown):
    async def scenario(cluster):
        channel = await cluster.client.create_channel("rows", partitions=PARTITIONS - has_grown)
        if has_grown:
            channel = await cluster.client.alter_channel("rows", partitions=PARTITIONS)
        count = sum([await write_large(channel.partition(0)) for _ in range(3)])
        await cluster.client.broadcast(["rows"], b"", barrier=True)
        count += 1 + await write_large(channel)
        await meter.read("replica", channel, count)
        assert meter.peak <= BOUND

    run_cluster(scenario, members=1, credit_bytes=CREDIT)


@pytest.mark.parametrize("has_grown", in_ci([True], [False, True]))
@pytest.mark.parametrize("kind", KINDS)
def test_partitions_that_wait_leave_the_members_memory_to_the_others(
    meter, monkeypatch, kind, has_grown
):
    async def scenario(cluster):
        channel = await cluster.client.create_channel("rows", partitions=PARTITIONS - has_grown)
        count = await write_large(channel)
        if has_grown:
            channel = await cluster.client.alter_channel("rows", partitions=PARTITIONS)
        await cluster.client.broadcast(["rows"], b"", barrier=True)
        count += 1 if kind == "replica" else PARTITIONS
        count += await write_large(channel) + await write_large(channel)
        await meter.read(kind, channel, count)
        assert meter.peak <= BOUND

    # The member has room for one batch, and would otherwise wait until each consumer has stalled.
    monkeypatch.setattr(memory, "STALL_MS", 1 << 40)
    monkeypatch.setattr(memory, "LONGEST_STALL_MS", 1 << 40)
    run_cluster(scenario, members=1, timeout_s=60, credit_bytes=CREDIT, budget_bytes=2 << 20)


def test_a_merge_holds_few_batches_although_each_list_ends_with_a_late_message(meter):
    async def scenario(cluster):
        await cluster.client.create_channel("rows", partitions=PARTITIONS - 1)
        channel = await cluster.client.alter_channel("rows", partitions=PARTITIONS)
        count = await write_large(channel)
        for number in range(PARTITIONS):
            async with channel.partition(number).producer() as producer:
                await producer.send(b"late")
        await meter.read("replica", channel, count + PARTITIONS)
        assert meter.peak <= BOUND

    run_cluster(scenario, members=1, credit_bytes=CREDIT)


def test_partitions_that_wait_for_acknowledgements_leave_the_others_their_turns(meter):
    async def scenario(cluster):
        channel = await cluster.client.create_channel("rows", partitions=joins.TURNS + 2)
        await write_large(channel), await write_large(channel)
        async with channel.subscribe("s") as reader:
            first = [await anext(reader) for _ in range(ROWS * channel.partitions)]
            waiting = asyncio.ensure_future(anext(reader))
            while len(turns := [*reader._whole.joins._turns]) < joins.TURNS:
                await asyncio.sleep(0.0001)
            full = [
                at for at, part in enumerate(reader._parts) if part._deliveries.consumer in turns
            ]
            for message in [one for one in first if one.partition in full][1::2]:
                await reader.ack(message)
            assert (await waiting).partition not in full

    run_cluster(scenario, members=1, credit_bytes=CREDIT, cursor_ranges=4)


async def with_idle_replicas(client, stack, count):
    for channel in await client.create_channels([f"idle{number}" for number in range(count)]):
        await stack.enter_async_context(channel.replica(len))


@pytest.mark.parametrize("kind", KINDS)
def test_a_busy_reader_gets_its_whole_credit_beside_idle_ones(meter, monkeypatch, kind):
    async def frames_for(channel):
        count = sum([await write_large(channel) for _ in range(10)])
        meter.count = meter.frames["data"] = 0
        await meter.read(kind, channel, count)
        return meter.frames["data"]

    async def scenario(cluster):
        alone = await frames_for(await cluster.client.create_channel("alone"))
        async with AsyncExitStack() as stack:
            await with_idle_replicas(cluster.client, stack, 60)
            # Those that were busy stay open, and there are more of them than loans.
            for number in range(3):
                channel = await cluster.client.create_channel(f"busy{number}")
                assert await frames_for(channel) <= 2 * alone < ROWS * 2
                await stack.enter_async_context(channel.replica(len))
                await asyncio.sleep(2)

    monkeypatch.setattr(joins, "SPARE_BYTES", 1 << 20)
    monkeypatch.setattr(windows, "LOANS", 2)
    run_cluster(scenario, members=1, credit_bytes=128 << 10, stream_credit_bytes=2 << 20)


def test_only_those_who_ask_are_told_of_progress_at_once(meter):
    async def scenario(cluster):
        async with AsyncExitStack() as stack:
            await with_idle_replicas(cluster.client, stack, 30)
            await cluster.client.create_channel("busy")
            busy = await cluster.client.alter_channel("busy", partitions=2)
            replica = await stack.enter_async_context(busy.replica(len))
            producer = await stack.enter_async_context(busy.producer())
            loop, meter.frames["progress"] = asyncio.get_running_loop(), 0
            began_s = loop.time()
            for _ in range(20):
                await producer.send(b"x")
                await replica.catch_up()
            await asyncio.sleep(3)
            # All are told once a second, and the partitions of a grown channel five times.
            regular = (loop.time() - began_s + 1) * (30 + 2 * 5)
            assert meter.frames["progress"] <= regular + 20 * 2 * 3

    run_cluster(scenario, members=1)
