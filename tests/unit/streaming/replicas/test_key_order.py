"""All replicas apply the writes of a key in one order, however it has moved [C855, C881-C883]."""

import asyncio
import itertools
from dataclasses import replace

import pytest
from tests.unit.streaming.replicas.kit import Pausing, Rows, database, served
from tests.unit.streaming.split_kit import run_cluster
from tests.unit.tools.backup.kit import Address

import woodpecker as wp
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.connection import calls
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests import Locate
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

KEYS = [b"%d" % number for number in range(24)]


def moving(counts, partitions):
    """Return a key that has these partitions while the channel has these numbers of them."""
    keys = (b"%d" % number for number in itertools.count())
    return next(key for key in keys if tuple(partition_of(key, n) for n in counts) == partitions)


async def put(channel, key, *texts):
    async with channel.producer() as producer:
        return [await producer.send(text.encode(), key=key) for text in texts][-1]


def give_lead(leader):
    """Put a log's ticks four seconds ahead, as a quick takeover after a crash does."""
    clock = leader.sequencer._clock
    ticking = replace(clock.ticking, at_us=clock.ticking.at_us + 4_000_000, lead_us=4_000_000)
    leader.sequencer._clock = replace(clock, ticking=ticking)


def by_key(texts):
    found = {}
    for text in texts:
        key, value = text.split("=")
        found.setdefault(key, []).append(int(value))
    return found


@pytest.mark.parametrize("counts", [(4, 6), (1, 2), (2, 3, 5, 6)], ids=str)
@on_virtual_time
async def test_keys_stay_in_order_for_any_number_of_partitions(counts):
    async with database(counts[0]) as db, db.rows.producer() as producer:
        live, paused, late = Rows(), Pausing(), Rows()
        async with live.of(db.rows, db.saved) as first, db.rows.replica(paused.apply) as second:
            paused.running.clear()
            for value, count in enumerate(counts):
                await db.client.alter_channel("rows", partitions=count)
                await asyncio.sleep(0.1)
                for key in KEYS:
                    await producer.send(b"%s=%d" % (key, value), key=key)
                    if (key, value) == (KEYS[9], 1):
                        await first.snapshot()
            paused.running.set()
            await first.catch_up()
            await second.catch_up()
        async with db.rows.replica(late.apply), (resumed := Rows()).of(db.rows, db.saved):
            for state in (live, paused, late, resumed):
                assert by_key(state.seen) == {key.decode(): [*range(len(counts))] for key in KEYS}


@pytest.mark.parametrize("delay_s", [0, 60])
@pytest.mark.parametrize("homes", [(1, 3), (3, 1), (0, 4)], ids=str)
@on_virtual_time
async def test_a_writer_with_an_outdated_count_cannot_make_replicas_differ(homes, delay_s):
    key, values = moving((4, 6), homes), [str(number) for number in range(6)]
    async with database(4) as db, db.rows.partition(homes[0]).producer() as outdated:
        await db.client.alter_channel("rows", partitions=6)
        await asyncio.sleep(delay_s)
        async with db.rows.replica((live := Rows()).apply) as replica, db.rows.producer() as right:
            for value, producer in zip(values, itertools.cycle([right, outdated])):
                await replica.wait_for(await producer.send(value.encode(), key=key))
        async with db.rows.replica((late := Rows()).apply):
            assert late.seen == live.seen == values


async def in_a_transaction(producer, message):
    async with producer.transaction() as transaction:
        await transaction.send_many([message])


@pytest.mark.parametrize(
    "write",
    [
        lambda producer, message: producer.send(message),
        lambda producer, message: producer.send(bytes(5 << 20), key=message.key),
        lambda producer, message: producer.submit(message),
        lambda producer, message: producer.send_many([b"no key", message]),
        lambda producer, message: producer.delete(message.key),
        in_a_transaction,
    ],
    ids=["send", "large", "submit", "send_many", "delete", "transaction"],
)
@on_virtual_time
async def test_a_producer_that_was_chosen_by_partition_of_refuses_a_moved_key(write):
    moved, stayed, foreign = (moving((4, 6), homes) for homes in [(1, 3), (1, 1), (2, 2)])
    async with (
        database(4) as db,
        db.rows.partition(db.rows.partition_of(moved)).producer() as kept,
    ):
        await write(kept, wp.Message(b"before", key=moved))
        await db.client.alter_channel("rows", partitions=6)
        await asyncio.sleep(0.1)
        with pytest.raises(InvalidRequest, match=r"grown to 6 .* from partition 1 to 3"):
            await write(kept, wp.Message(b"after", key=moved))
        for key in (stayed, foreign):
            await write(kept, wp.Message(b"after", key=key))
        keys = [one.key async for one in db.rows.partition(1).consume(end="tail") if one.key]
        assert keys == [moved, stayed, foreign]


@on_virtual_time
async def test_a_replica_that_misses_the_announcement_keeps_the_order(monkeypatch):
    key = moving((2, 3), (0, 2))
    async with (
        wp.connect("memory://", runtime=VirtualRuntime()) as store,
        served(store, address := Address(store)) as db,
        address.connect() as other,
    ):
        deaf = await other.open_channel("rows")
        monkeypatch.setattr(other.environment.routing, "on_growth", lambda _: None)
        async with deaf.replica((state := Rows()).apply) as replica:
            await db.client.alter_channel("rows", partitions=3)
            await put(db.rows, key, "first")
            await replica.wait_for(await put(db.rows.partition(0), key, "second"))
            assert state.seen == ["first", "second"]


@pytest.mark.parametrize("call", ["wait_for", "catch_up"])
@on_virtual_time
async def test_a_replica_that_is_cut_off_from_the_coordinator_waits_for_it(monkeypatch, call):
    key, ask, is_cut_off = moving((2, 3), (0, 2)), calls._Question.put, False

    async def ask_unless_cut_off(question, address, request):
        if is_cut_off and question._env is other.environment and isinstance(request, Locate):
            raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message="no route"))
        return await ask(question, address, request)

    monkeypatch.setattr(calls._Question, "put", ask_unless_cut_off)
    async with (
        wp.connect("memory://", runtime=VirtualRuntime()) as store,
        served(store, address := Address(store)) as db,
        address.connect() as other,
    ):
        deaf = await other.open_channel("rows")
        monkeypatch.setattr(other.environment.routing, "on_growth", lambda _: None)
        async with deaf.replica((state := Rows()).apply) as replica:
            is_cut_off = True
            await db.client.alter_channel("rows", partitions=3)
            await put(db.rows, key, "first")
            if call == "wait_for":
                reading = replica.wait_for(await put(db.rows.partition(0), key, "second"))
            else:
                reading = replica.catch_up()
            done, (waiting,) = await asyncio.wait([asyncio.create_task(reading)], timeout=10)
            assert not done and state.seen == []
            is_cut_off = False
            await waiting
            assert state.seen == (["first", "second"] if call == "wait_for" else ["first"])


@on_virtual_time
async def test_a_merge_keeps_batches_whole_and_lists_long():
    async with database(1) as db:
        await db.client.alter_channel("rows", partitions=2)
        async with (
            db.rows.partition(0).producer() as left,
            db.rows.partition(1).producer() as right,
        ):
            for _ in range(20):
                await left.send(b"left", key=b"0")
                await right.send(b"right", key=b"1")
            async with db.rows.replica((apart := Rows()).apply):
                assert len(apart.seen) == 40 and len(apart.lists) <= 6
            for producer in (left, right, left):
                async with producer.transaction() as both:
                    await both.send(b"debit", key=b"7")
                    await both.send(b"credit", key=b"8")
        async with db.rows.replica((state := Rows()).apply):
            assert all(one.count("debit") == one.count("credit") for one in state.lists)
            assert state.seen.count("debit") == 3


@on_virtual_time
async def test_a_merge_asks_for_no_read_points(monkeypatch):
    async with database() as db, db.rows.replica(Rows().apply) as replica:
        await db.client.alter_channel("rows", partitions=3)
        monkeypatch.setattr(Layout, "read_points", None)
        await replica.wait_for(await put(db.rows, b"7", "a"))


@pytest.mark.deep
@pytest.mark.parametrize("ahead", [0, 1])
def test_the_order_holds_while_the_ticks_of_one_log_are_ahead_after_a_crash(ahead):
    async def scenario(cluster):
        rows = await cluster.client.create_channel("rows", partitions=2, own_log=True)
        give_lead(cluster.leaders[rows.partition(ahead).pchannel])
        keys = [moving((2, 3), (ahead, home)) for home in (1 - ahead, 2)]
        for value in (0, 1):
            await cluster.client.alter_channel("rows", partitions=2 + value)
            for key in keys:
                await put(rows, key, f"{key.decode()}={value}")
        async with rows.replica((state := Rows()).apply):
            assert [*by_key(state.seen).values()] == [[0, 1], [0, 1]]

    run_cluster(scenario)


@pytest.mark.deep
def test_an_added_partition_is_younger_than_a_partition_0_whose_ticks_are_ahead():
    async def scenario(cluster):
        give_lead(cluster.leaders["p0"])
        await cluster.client.create_channel("rows")
        await cluster.grow()
        rows = await cluster.client.alter_channel("rows", partitions=4)
        assert len({rows.partition(number).pchannel for number in range(4)}) > 1
        async with rows.replica(Rows().apply) as replica:
            first, *added = [one.origin.created_tick for one in replica.positions]
        assert first < min(added)

    run_cluster(scenario)


def count_questions(monkeypatch):
    asked, confirmed = [], Layout.confirmed
    monkeypatch.setattr(Layout, "confirmed", lambda layout: asked.append(1) or confirmed(layout))
    return asked


@on_virtual_time
async def test_a_replica_asks_for_added_partitions_only_when_it_meets_their_cut(monkeypatch):
    async with database(1) as db, db.rows.replica((state := Rows()).apply) as replica:
        asked = count_questions(monkeypatch)
        await replica.wait_for(await put(db.rows, b"7", "0"))
        assert not asked
        # Nothing but the cut tells this handle of the growth.
        monkeypatch.setattr(replica._layout, "doubt", lambda: None)
        del db.client._layouts._all[replica._layout]
        grown = await db.client.alter_channel("rows", partitions=2)
        await put(grown.partition(1), b"7", "1")
        await replica.wait_for(await put(grown.partition(0), b"7", "2"))
        assert state.seen == ["0", "1", "2"]
        asked.clear()
        await replica.wait_for(await put(grown.partition(1), b"7", "3"))
        assert not asked
