"""A following reader waits for a read point, and a resuming one learns of a gap."""

import asyncio
import pickle
import threading
from contextlib import asynccontextmanager, suppress
from datetime import timedelta

import pytest
from tests.unit.blocking.test_blocking_parity import blocking_client
from tests.unit.streaming.client.test_shared import a_channel, a_town, fill, now
from tests.unit.streaming.client.test_storms import NAMES

import woodpecker as wp
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.testing.virtual import on_virtual_time

READERS = {
    "messages": lambda channel, **options: channel.consume(**options),
    "batches": lambda channel, **options: channel.consume_batches(**options),
    "subscription": lambda channel, **options: channel.subscribe("s", **options),
}


@asynccontextmanager
async def following(reader, pause_s=0.0):
    """Provide the numbers that a loop over the reader has handled."""
    handled = []

    async def follow():
        async for item in reader:
            await asyncio.sleep(pause_s)
            handled.extend(int(one.payload) for one in (item if type(item) is list else [item]))
            if hasattr(reader, "ack"):
                await reader.ack(item)

    async with reader:
        task = asyncio.create_task(follow())
        try:
            yield handled
        finally:
            await cancel_and_wait(task)


@pytest.mark.deep
@pytest.mark.parametrize("kind", READERS)
@pytest.mark.parametrize("partitions", [1, 3])
@on_virtual_time
async def test_a_slow_reader_has_handled_everything_also_in_added_partitions(kind, partitions):
    async with (
        a_channel(5, partitions) as (client, channel),
        following(reader := READERS[kind](channel), 0.3) as handled,
    ):
        await reader.catch_up()
        assert sorted(handled) == list(range(5))
        await fill(await client.alter_channel("jobs", partitions=5), 15, first=5)
        await reader.catch_up()
        assert sorted(handled) == list(range(20))


@pytest.mark.parametrize("kind", READERS)
@on_virtual_time
async def test_no_periodic_report_is_awaited_although_the_last_message_is_filtered_out(kind):
    async with a_channel() as (_, channel):
        reader = READERS[kind](channel, where=wp.Where(key=b"1"))
        async with following(reader, 0.01) as handled:
            for count in (1, 2, 3):
                await fill(channel, 3)
                await reader.catch_up(await channel.read_point(), timeout_s=0.2)
                assert handled == [1] * count


@pytest.mark.parametrize("kind", READERS)
@on_virtual_time
async def test_a_reader_waits_for_its_own_message_and_for_no_later_one(kind):
    async with a_channel() as (_, channel), channel.producer() as producer:
        position = await producer.send(b"1")
        await producer.send(b"2")
        async with following(reader := READERS[kind](channel), 5) as handled:
            await reader.catch_up(position.after())
            assert handled == [1]


@on_virtual_time
async def test_a_reader_catches_up_while_its_leaders_restart():
    async with a_town() as (town, client):
        channel = await client.create_channel("jobs", partitions=3)
        async with following(reader := channel.consume(), 0.5) as handled:
            for number, name in enumerate(NAMES):
                await fill(channel, 6, first=6 * number)
                waiting = asyncio.create_task(reader.catch_up())
                await town.stop(name)
                await town.start(name)
                await waiting
                assert sorted(handled) == list(range(6 * number + 6))


@on_virtual_time
async def test_a_wait_ends_with_its_time_or_with_the_reader():
    async with a_channel(1) as (client, channel):
        reader, began = channel.consume(), now()
        with pytest.raises(wp.Unavailable, match="another task"):
            await reader.catch_up()
        assert now() - began == pytest.approx(60, abs=1)
        waiting = asyncio.create_task(reader.catch_up())
        await asyncio.sleep(1)
        await reader.aclose()
        with pytest.raises(wp.Closed):
            await waiting
        async with following(reader := channel.consume()):
            waiting = asyncio.create_task(reader.catch_up(wp.Position(10**9)))
            await asyncio.sleep(1)
            await client.delete_channel("jobs")
            with pytest.raises(wp.NotFound):
                await waiting


@on_virtual_time
async def test_what_cannot_be_awaited_is_refused():
    async with a_channel(partitions=2) as (_, channel):
        for call, text in (
            (channel.consume(end="tail").catch_up(), "leave out end"),
            (channel.consume().catch_up(wp.Position(1)), "2 partitions"),
            (channel.consume().catch_up(7), "point=7"),
            (channel.consume().catch_up(timeout_s=0), "timeout_s"),
            (channel.consume().catch_up(timeout_s="1"), "timeout_s"),
        ):
            with pytest.raises(wp.InvalidRequest, match=text):
                await call
        with pytest.raises(wp.Closed, match="not open"):
            await channel.subscribe("s").catch_up()


def test_a_thread_waits_for_a_blocking_reader():
    handled = set()

    def follow():
        with suppress(wp.Closed):
            for message in reader:
                handled.add(message.key)

    with blocking_client() as client:
        channel = client.create_channel("jobs", partitions=3)
        with channel.consume() as reader, channel.producer() as producer:
            (thread := threading.Thread(target=follow)).start()
            for key in (b"a", b"b", b"c", b"d"):
                producer.send(b"", key=key)
                reader.catch_up()
                assert key in handled
        thread.join()


@pytest.mark.parametrize(
    "idle_s", [0, pytest.param(150, marks=pytest.mark.deep)], ids=["in the log", "in the archive"]
)
@on_virtual_time
async def test_a_reader_at_a_tick_is_refused_at_a_gap_and_nowhere_else(idle_s):
    async def is_refused(start):
        try:
            found = [one.payload async for one in channel.consume(start, end="tail")]
        except wp.OutOfRange as error:
            assert_kept([one.payload async for one in channel.consume(error.earliest, end="tail")])
            return True
        assert_kept(found)
        return False

    def assert_kept(found):
        assert found[-1] == b"kept"

    async with a_channel() as (_, channel), channel.producer() as producer:
        old, missed, kept = [await producer.send(one) for one in (b"old", b"missed", b"kept")]
        await asyncio.sleep(idle_s)
        assert not await is_refused(wp.Tick(0))
        await channel.trim(kept)
        await asyncio.sleep(idle_s / 10)
        for tick in (0, old.tick + 1, missed.tick):
            assert await is_refused(wp.Tick(tick))
        for start in (wp.Tick(missed.tick + 1), wp.Tick(kept.tick), timedelta(days=1)):
            assert not await is_refused(start)


@pytest.mark.deep
@on_virtual_time
async def test_a_reader_is_refused_when_all_evidence_has_expired():
    async with a_channel() as (client, channel), channel.producer() as producer:
        await client.alter_channel("jobs", retention_age_s=60)
        tick = (await producer.send(b"expires")).tick
        await asyncio.sleep(1800)
        with pytest.raises(wp.OutOfRange, match="may have expired"):
            await anext(aiter(channel.consume(wp.Tick(tick))))
        with pytest.raises(wp.OutOfRange, match="may have expired"):
            await channel.to_arrow(wp.Tick(tick)).read_all()


@on_virtual_time
async def test_the_position_of_a_signal_resumes_exactly_and_raises_at_a_gap():
    async with a_channel(1) as (_, channel), channel.producer() as producer:
        async with channel.consume(ticks=True) as reader:
            assert (await anext(reader)).payload == b"0"
            signal = pickle.loads(pickle.dumps(await anext(reader)))
        assert signal == (signal.tick,) == wp.TickSignal(signal.tick)
        first, second = await producer.send(b"1"), await producer.send(b"2")
        await channel.trim(first)
        assert (await anext(channel.consume(signal.position))).payload == b"1"
        await channel.trim(second)
        with pytest.raises(wp.OutOfRange):
            await anext(channel.consume(signal.position))
