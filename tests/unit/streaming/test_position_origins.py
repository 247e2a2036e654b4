"""A position knows its partition, and one reader resumes all partitions [C802, C803]."""

import asyncio
import copy
import dataclasses
import pickle
import sys
from contextlib import suppress

import pytest
from tests.integration.released_kit import released_env
from tests.processes import output_of
from tests.unit.blocking.test_blocking_parity import blocking_client
from tests.unit.streaming.client.test_catching_up import READERS, following
from tests.unit.streaming.client.test_shared import a_channel, fill
from tests.unit.streaming.split_kit import run_cluster
from tests.unit.streaming.test_forwarding import move

import woodpecker as wp
from woodpecker.streaming.client.read.consume_stream import ConsumeLane
from woodpecker.streaming.core.position_text import text_of
from woodpecker.streaming.core.values import PartitionId, Position
from woodpecker.testing.virtual import on_virtual_time

FIELDS = 1234, 5, 1_800_000_000_000_000, 1200, 7
PLACED = Position(*FIELDS).of(PartitionId(42, 3, 1_799_000_000_000_000))
FOREIGN = "does not belong to"


async def numbers(reader):
    async with reader:
        return sorted([int(message.payload) async for message in reader])


def test_the_five_fields_work_as_before():
    plain = Position(*FIELDS)
    assert dataclasses.astuple(PLACED) == FIELDS
    assert Position(**dataclasses.asdict(PLACED)) == PLACED == plain
    assert (hash(PLACED), repr(PLACED), str(PLACED)) == (hash(plain), repr(plain), str(plain))
    assert Position(1234, 4) < PLACED < PLACED.after()
    assert (plain.partition, plain.after().partition, PLACED.after().partition) == (None, None, 3)
    with pytest.raises(dataclasses.FrozenInstanceError):
        PLACED.seq = 1


@pytest.mark.parametrize("position", [PLACED, Position(*FIELDS), Position(0)])
def test_strings_copies_and_pickles_keep_everything(position):
    text = position.to_string()
    for found in [
        Position.from_string(text),
        copy.deepcopy(position),
        pickle.loads(pickle.dumps(position)),
    ]:
        assert dataclasses.astuple(found) == dataclasses.astuple(position)
        assert found.origin == position.origin


@on_virtual_time
async def test_the_position_of_an_unpickled_message_names_its_partition():
    async with a_channel(1) as (_, channel):
        message = await anext(channel.consume())
        assert pickle.loads(pickle.dumps(message)).position.origin == message.position.origin
        assert message.position.origin is not None


@dataclasses.dataclass(frozen=True)
class Bookmark(Position):
    note: str = ""


def test_a_subclass_keeps_its_own_fields_in_copies_and_pickles():
    bookmark = Bookmark(*FIELDS, note="mine")
    for found in (copy.copy(bookmark), pickle.loads(pickle.dumps(bookmark))):
        assert (dataclasses.astuple(found), found.origin) == ((*FIELDS, "mine"), None)


def test_the_stored_string_of_a_boundary_stays_one():
    text = "p1.mM0E0gbT__ma6Ndnf_3NBLAHKgPPAAZkLlPzcAA5zHdl"
    assert PLACED.after().to_string() == text
    found = Position.from_string(text)
    assert (found, found.tick, type(found)) == (PLACED.after(), PLACED.tick, wp.Boundary)


def test_a_stored_string_stays_valid_and_any_damage_is_refused():
    text = "p1.mM0E0gXPAAZlFyiYgADNBLAHKgPPAAZkLlPzcADnSdSi"
    assert PLACED.to_string() == text
    assert Position.from_string(text).origin == PLACED.origin
    assert Position.from_string(f"\ufeff{text}\r\n") == PLACED
    damaged = [text[:at] + text[at + 1 :] for at in range(len(text))]
    damaged += [text[:at] + "_" + text[at + 1 :] for at in range(len(text)) if text[at] != "_"]
    others = ["", "p1.", "p1.é", text * 9, None, text.encode()]
    for wrong in [*damaged, *others, text_of([1, 2]), text_of([*FIELDS, -1, 0, 0])]:
        with pytest.raises(wp.InvalidRequest, match="is not a position"):
            Position.from_string(wrong)


@pytest.mark.integration
async def test_the_last_release_loads_the_pickles_of_positions_and_messages():
    message = wp.Message(b"row")
    message._seq, message._origin = 9, PLACED.origin
    program = (
        "import pickle, sys; position, message = pickle.loads(bytes.fromhex(sys.argv[1]));"
        "print(position, message.position.seq)"
    )
    argv = sys.executable, "-c", program, pickle.dumps((PLACED, message)).hex()
    assert await output_of(argv, env=released_env()) == f"{PLACED} 9\n"


@on_virtual_time
async def test_every_position_that_the_client_returns_names_its_partition():
    async with a_channel(0, 3) as (client, channel):
        part = await client.open_channel("jobs:2")
        async with part.producer() as producer:
            found = [await producer.send(b"0"), await producer.submit(b"1")]
            found += await producer.send_many([b"2"])
            async with producer.transaction() as transaction:
                await transaction.send(b"3")
        found += [transaction.position, await part.read_point()]
        found += [(await anext(one.consume())).position for one in (part, channel)]
        found.append((await anext(part.consume("latest", ticks=True))).position)
        async with part.subscribe("s") as one, part.subscribe("q", shared=True) as shared:
            found += [(await anext(one)).position, one.position, (await anext(shared)).position]
        found += [state.position for state in await part.subscriptions()]
        found.append(await part.reset_subscription("s", "earliest"))
        found.append((await part.trim("earliest", count_for_s=0)).position)
        assert {(one.partition, one.origin.vcid) for one in found} == {(2, part.vcid)}


async def catching_up(reader, point):
    async with following(reader):
        await reader.catch_up(point)


async def acknowledging(subscription, position):
    async with subscription:
        await subscription.ack(position)


USES = {
    "start": lambda channel, at: anext(channel.consume(at)),
    "starts": lambda channel, at: anext(channel.consume_batches([at])),
    "end": lambda channel, at: anext(channel.consume(end=at)),
    "count": lambda channel, at: channel.count(at),
    "trim": lambda channel, at: channel.trim(at),
    "reset": lambda channel, at: channel.reset_subscription("old", at),
    "subscribe": lambda channel, at: channel.subscribe("new", start=at).open(),
    "queue": lambda channel, at: channel.subscribe("new", shared=True, start=at).open(),
    "catch_up": lambda channel, at: catching_up(channel.consume(), at),
    "catch_up of a subscription": lambda channel, at: catching_up(channel.subscribe("old"), at),
    "ack": lambda channel, at: acknowledging(channel.subscribe("old"), at),
}


@pytest.mark.parametrize("use", USES)
@on_virtual_time
async def test_a_position_of_a_deleted_channel_or_of_another_partition_is_refused(use):
    async with a_channel(5) as (client, deleted):
        stored = (await anext(deleted.consume())).position.after().to_string()
        await client.delete_channel("jobs")
        channel = await client.create_channel("jobs", partitions=2)
        await fill(channel, 20)
        first = channel.partition(0)
        async with first.subscribe("old"):
            pass
        other = await client.create_channel("other", partitions=2, own_log=True)
        others = [channel.partition(1), other.partition(0), other.partition(1)]
        points = [await one.read_point() for one in others]
        for position in (Position.from_string(stored), *points):
            with pytest.raises(wp.InvalidRequest, match=f"{FOREIGN} 'jobs'"):
                await USES[use](first, position)
        assert await numbers(channel.consume(end="tail")) == list(range(20))


@pytest.mark.parametrize("use", ["start", "count", "reset", "subscribe", "queue"])
@on_virtual_time
async def test_a_start_in_a_deleted_channel_can_still_be_caught_as_out_of_range(use):
    async with a_channel(5) as (client, deleted):
        stored = (await anext(deleted.consume())).position.after()
        await client.delete_channel("jobs")
        await fill(channel := await client.create_channel("jobs"), 3)
        async with channel.subscribe("old"):
            pass
        with pytest.raises(wp.OutOfRange, match=FOREIGN) as caught:
            await USES[use](channel, stored)
        error = pickle.loads(pickle.dumps(caught.value))
        assert error.code == "out_of_range"
        assert await numbers(channel.consume(error.earliest, end="tail")) == [0, 1, 2]


@on_virtual_time
async def test_a_position_of_another_channel_is_refused_although_the_log_is_the_same():
    async with a_channel(3) as (client, channel):
        other = await client.create_channel("other", partitions=2)
        position = await channel.read_point()
        assert other.partition(0).pchannel == channel.pchannel
        async with other.partition(0).replica(len) as replica:
            for call in (
                lambda: USES["start"](other.partition(0), position),
                lambda: USES["starts"](other.partition(0), position),
                lambda: USES["ack"](other.partition(0), position),
                lambda: USES["catch_up"](other, position),
                lambda: replica.wait_for(position),
            ):
                with pytest.raises(wp.InvalidRequest, match=FOREIGN):
                    await call()


def test_a_position_of_another_store_is_refused_although_the_vcid_is_the_same():
    async def elsewhere(cluster):
        await asyncio.sleep(1)
        await fill(channel := await cluster.client.create_channel("rows"), 5)
        return (await anext(channel.consume())).position

    async def scenario(cluster):
        await fill(channel := await cluster.client.create_channel("rows"), 5)
        assert position.origin.vcid == channel.vcid
        with pytest.raises(wp.InvalidRequest, match=FOREIGN):
            await anext(channel.consume(position))

    position = run_cluster(elsewhere, members=1)
    run_cluster(scenario, members=1)


@on_virtual_time
async def test_a_term_that_no_leader_has_had_is_reported():
    async with a_channel(5) as (_, channel):
        first = (await anext(channel.consume())).position
        stored = Position(*dataclasses.astuple(first))
        assert await numbers(channel.consume(stored, end="tail")) == list(range(5))
        with pytest.raises(wp.OutOfRange, match="has only reached term"):
            await anext(channel.consume(dataclasses.replace(stored, term=first.term + 1)))


@pytest.mark.parametrize("kind", ["consume", "consume_batches"])
def test_a_reader_resumes_all_partitions_after_a_split_a_move_and_a_growth(kind):
    async def scenario(cluster):
        channel = await cluster.client.create_channel("rows", partitions=3)
        await fill(channel, 30)
        async with getattr(channel, kind)() as reader:
            items = [await anext(reader), await anext(reader)]
            stored = [position.to_string() for position in await reader.positions()]
        seen = [int(m.payload) for one in items for m in (one if type(one) is list else [one])]
        await cluster.grow()
        await cluster.split("p0", n1=[channel.partition(1).vcid])
        await move(cluster, "p0", "n2")
        await fill(await cluster.client.alter_channel("rows", partitions=5), 30, first=30)
        start = list(map(Position.from_string, stored))
        assert [one.partition for one in start] == [0, 1, 2]
        for given in (start, dict(enumerate(start))):
            assert sorted(seen + await numbers(channel.consume(given, end="tail"))) == [*range(60)]

    run_cluster(scenario)


@on_virtual_time
async def test_the_positions_of_a_new_reader_are_where_it_starts():
    async with a_channel(9, 3) as (_, channel):
        async with channel.consume_batches("latest") as reader:
            start = await reader.positions()
        await fill(channel, 9, first=9)
        assert await numbers(channel.consume(start, end="tail")) == list(range(9, 18))
        await (closed := channel.consume_batches()).aclose()
        with pytest.raises(wp.Closed):
            await closed.positions()


@on_virtual_time
async def test_starts_that_do_not_fit_the_partitions_are_refused():
    async with a_channel(9, 2) as (_, channel):
        start = await channel.consume_batches().positions()
        for wrong, text in [
            (start[::-1], FOREIGN),
            ([*start, "earliest"], "has only partitions 0 to 1"),
            ({"jobs": start[0]}, "numbers of partitions"),
            (dataclasses.astuple(start[0]), "cannot hold seqs"),
            ([None], "give 'earliest'"),
            (start[0], "applies to a single partition"),
        ]:
            with pytest.raises(wp.InvalidRequest, match=text):
                await numbers(channel.consume(wrong))


@pytest.mark.parametrize("kind", READERS)
@on_virtual_time
async def test_catch_up_takes_the_position_of_a_keyed_send(kind):
    async with a_channel(0, 3) as (client, channel):
        async with following(reader := READERS[kind](channel), 0.3) as handled:
            for number in range(12):
                if number == 6:
                    await client.alter_channel("jobs", partitions=6)
                async with channel.producer() as producer:
                    position = await producer.send(b"%d" % number, key=str(number))
                assert position.partition == channel.partition_of(str(number))
                await reader.catch_up(position.after())
                assert number in handled
        with pytest.raises(wp.InvalidRequest, match="give a key"):
            channel.partition_of(b"")
        with pytest.raises(wp.InvalidRequest, match="whole channel"):
            channel.partition(1).partition_of(b"7")


@on_virtual_time
async def test_a_batch_reader_yields_signals_between_its_lists():
    async with a_channel(3) as (_, channel), channel.consume_batches(ticks=True) as reader:
        messages = []
        while not isinstance(item := await anext(reader), wp.TickSignal):
            messages += item
        assert len(messages) == 3
        assert item.tick >= messages[-1].tick
        assert await reader.positions() == [item.position]


@pytest.mark.deep
def test_the_blocking_api_resumes_and_yields_signals():
    with blocking_client() as client:
        channel = client.create_channel("rows", partitions=2)
        with channel.consume_batches() as reader, channel.producer() as producer:
            producer.send(b"old", key=b"7")
            next(reader)
            start = reader.positions()
            position = producer.send(b"new", key=b"7")
        assert position.partition == channel.partition_of(b"7")
        assert [one.payload for one in channel.consume(start, end="tail")] == [b"new"]
        with channel.partition(0).consume_batches("latest", ticks=True) as reader:
            assert isinstance(next(reader), wp.TickSignal)


@pytest.mark.parametrize("start", ["earliest", "latest"])
@on_virtual_time
async def test_positions_after_closing_cover_a_partition_that_had_not_started(start, monkeypatch):
    subscribe = ConsumeLane.open

    def stall_the_last(lane, asked, credit_bytes):
        consumer = subscribe(lane, asked, credit_bytes)
        if asked.origin.number == 2:
            lane.leave(consumer)
        return consumer

    async with a_channel(9, 3) as (_, channel):
        with monkeypatch.context() as patch:
            patch.setattr(ConsumeLane, "open", stall_the_last)
            async with channel.consume(start) as reader:
                first = asyncio.ensure_future(anext(reader))
                await asyncio.sleep(1)
                await fill(channel, 9, first=9)
                taken = [int((await first).payload), int((await anext(reader)).payload)]
        if start == "latest":
            with pytest.raises(wp.Closed, match=r"partition 2.*before you close"):
                await reader.positions()
        else:
            rest = await numbers(channel.consume(await reader.positions(), end="tail"))
            assert sorted(taken + rest) == list(range(18))


@on_virtual_time
async def test_a_reader_with_an_end_starts_although_every_wait_is_cancelled():
    async with a_channel(9, 3) as (_, channel), channel.consume(end="tail") as reader:
        found = []
        for _ in range(100):
            with suppress(TimeoutError, StopAsyncIteration):
                async with asyncio.timeout(0):
                    found.append(int((await anext(reader)).payload))
            await asyncio.sleep(0.01)
        assert sorted(found) == list(range(9))
