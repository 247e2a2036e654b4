"""How the replica of a channel opens, waits, loads again and ends."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.streaming.replicas.kit import (
    Pausing,
    Rows,
    database,
    send,
    served,
    with_snapshots,
    write_round,
)
from tests.unit.streaming.replicas.test_snapshots import a_store, overtake
from tests.unit.tools.backup.kit import Address

import woodpecker as wp
from woodpecker.streaming.client.read.consumer import Consumer
from woodpecker.streaming.client.replicas.ordered_reader import OrderedReader
from woodpecker.streaming.client.replicas.progress import ReplicaProgress
from woodpecker.streaming.client.replicas.snapshots import Snapshots
from woodpecker.streaming.core.backup.history import LEAST_TERM_JUMP
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")


@pytest.fixture
def questions(monkeypatch):
    """The partitions whose leaders are asked about a position from now on."""
    found, ask = [], ReplicaProgress.verdict
    monkeypatch.setattr(
        ReplicaProgress,
        "verdict",
        lambda *given, **more: found.append(given[1]) or ask(*given, **more),
    )
    return found


@pytest.fixture
def consumers(monkeypatch):
    """The consumers that are subscribed from now on."""
    found, subscribe = [], Consumer.subscribe
    monkeypatch.setattr(Consumer, "subscribe", lambda self: found.append(self) or subscribe(self))
    return found


async def is_any_fed(db, consumers):
    before = [one.next for one in consumers]
    await write_round(db, "later")
    await asyncio.sleep(1)
    return [one.next for one in consumers] != before


@on_virtual_time
async def test_waiting_for_an_own_position_asks_no_leader(questions):
    async with database() as db, db.rows.replica(Rows().apply) as replica:
        questions.clear()
        for number in range(2):
            written = await send(db.rows.partition(number), "a")
            for position in (written, replace(written, term=0).of(written.origin)):
                await replica.wait_for(position)
            await replica.wait_for(written.of(replace(written.origin, vcid=0, created_tick=0)))
        await replica.wait_for(written.of(replica.positions[1].origin))
        assert questions == []


@pytest.mark.parametrize("field", ["vcid", "created_tick", "term"])
@on_virtual_time
async def test_a_position_of_another_history_does_not_count_as_applied(field):
    async with database() as db, db.rows.replica(Rows().apply) as replica:
        own = await send(db.rows.partition(1), "a")
        await replica.catch_up()
        origin = replica.positions[1].origin
        if field == "term":
            foreign = replace(own, term=own.term + LEAST_TERM_JUMP).of(origin)
        else:
            foreign = own.of(replace(origin, **{field: getattr(origin, field) + 50}))
        with pytest.raises((wp.InvalidRequest, wp.OutOfRange)):
            await replica.wait_for(foreign)


@on_virtual_time
async def test_the_position_of_an_added_partition_is_known_to_belong_to_it():
    async with database(1) as db, db.rows.replica(Rows().apply) as replica:
        await db.client.alter_channel("rows", partitions=2)
        await replica.wait_for(await send(db.rows.partition(1), "a"))
        async with db.rows.replica(Rows().apply) as later:
            assert [one.origin for one in replica.positions] == [
                one.origin for one in later.positions
            ]


@on_virtual_time
async def test_a_position_in_a_partition_that_is_not_read_yet_is_waited_for():
    async with database(1) as db, db.rows.replica((state := Pausing()).apply) as replica:
        state.running.clear()
        await send(db.rows, "a")
        await asyncio.sleep(1)
        await db.client.alter_channel("rows", partitions=2)
        asyncio.get_running_loop().call_later(5, state.running.set)
        await replica.wait_for(await send(db.rows.partition(1), "b"))
        assert state.seen == ["a", "b"]


@on_virtual_time
async def test_a_doubtful_position_counts_once_the_leader_has_accepted_the_state(questions):
    async def apply(messages):
        if messages[0].payload == b"b":
            with pytest.raises(wp.InvalidRequest, match="own function"):
                await replica.wait_for(doubtful)

    async with database(1) as db, db.rows.replica(apply) as replica:
        await replica.wait_for(own := await send(db.rows, "a"))
        # Without a term, a later tick may mean that a restore has used this seq again.
        doubtful = replace(own, term=0, tick=own.tick + 10**9).of(own.origin)
        questions.clear()
        await replica.wait_for(doubtful)
        assert questions == [0]
        await replica.wait_for(await send(db.rows, "b"))


@on_virtual_time
async def test_wait_for_takes_a_time_limit_and_returns_only_after_its_message_is_applied():
    async with database() as db, db.rows.replica((state := Pausing()).apply) as replica:
        async with db.rows.partition(1).producer() as producer:
            await replica.wait_for(await producer.send(b"a"))
            state.running.clear()
            position = await producer.send(b"b")
        with pytest.raises(wp.InvalidRequest, match="timeout_s"):
            await replica.wait_for(position, timeout_s=-1)
        with pytest.raises(TimeoutError):
            await replica.wait_for(position, timeout_s=0.5)
        state.running.set()
        await replica.wait_for(position)
        assert state.seen == ["a", "b"]


@on_virtual_time
async def test_apply_may_wait_for_what_is_applied_but_not_for_its_own_list():
    async def apply(messages):
        if applied:
            await replica.wait_for(applied[-1])
            with pytest.raises(wp.InvalidRequest, match="own function"):
                await replica.catch_up(max_age_s=1_000)
        with pytest.raises(wp.InvalidRequest, match="own function"):
            await replica.wait_for(messages[0].position)
        applied.append(messages[0].position)

    applied = []
    async with database(1) as db, db.rows.replica(apply) as replica:
        for text in "ab":
            await replica.wait_for(await send(db.rows, text))
        assert len(applied) == 2


@on_virtual_time
async def test_a_closed_replica_reads_nothing_and_refuses_every_call(consumers):
    async with database() as db:
        await with_snapshots(db, "a")
        async with (state := Rows()).of(db.rows, db.saved) as replica:
            waiting = asyncio.ensure_future(
                replica.wait_for(wp.Position(10**6).of(replica.positions[0].origin))
            )
            await asyncio.sleep(0.1)
        for call in (waiting, replica.catch_up(max_age_s=1_000), replica.snapshot()):
            with pytest.raises(wp.Closed):
                await call
        assert not await is_any_fed(db, consumers)
        assert state.lists == []


@pytest.mark.parametrize("step", ["hold", "apply"])
@on_virtual_time
async def test_an_opening_that_is_given_up_leaves_nothing_running(step, consumers, monkeypatch):
    async with database() as db:
        await write_round(db, "a")
        (state := Pausing()).running.clear()
        if step == "hold":
            monkeypatch.setattr(Snapshots, "register", lambda *_: asyncio.sleep(100))
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await state.of(db.rows, db.saved)
        state.running.set()
        assert not await is_any_fed(db, consumers)
        assert state.seen == []


@pytest.mark.parametrize("has_opened", [False, True])
@on_virtual_time
async def test_a_failing_apply_is_told_where_it_was_and_stops_the_reading(
    has_opened, consumers, caplog
):
    def apply(messages):
        messages.clear()
        raise KeyError("x")

    async def write():
        async with db.rows.partition(1).producer() as producer, producer.transaction() as both:
            await both.send_many([b"debit", b"credit"])

    async with database() as db:
        if has_opened:
            replica = await db.rows.replica(apply)
        await write()
        with pytest.raises(KeyError) as raised:
            await (replica.catch_up() if has_opened else db.rows.replica(apply))
        assert not await is_any_fed(db, consumers)
        first = await anext(db.rows.partition(1).consume())
        (note,) = raised.value.__notes__
        assert "a list of 2" in note
        assert f"partition 1 at position {first.position.to_string()}" in note
        # Nobody may be calling a replica that has opened, so its log needs the traceback.
        assert any(one.exc_info for one in caplog.records) == has_opened


@on_virtual_time
async def test_a_close_directly_after_apply_has_failed_raises_that_error():
    def apply(_):
        is_done.set()
        raise KeyError("x")

    is_done = asyncio.Event()
    async with database() as db:
        replica = await db.rows.replica(apply)
        sending = asyncio.ensure_future(send(db.rows, "a"))
        await is_done.wait()
        with pytest.raises(KeyError):
            await replica.close()
        await sending


@on_virtual_time
async def test_no_earlier_catch_up_counts_while_a_snapshot_is_loaded_again(consumers, caplog):
    class Slow(Pausing):
        async def load(self, file):
            self.seen = []
            is_loading.set()
            await asyncio.sleep(5)
            super().load(file)

    is_loading = asyncio.Event()
    async with database() as db, (state := Slow()).of(db.rows, db.saved) as replica:
        first = [*consumers]
        await overtake(db, state)
        await is_loading.wait()
        assert [one.partition for one in replica.positions] == [0, 1]
        await replica.catch_up(max_age_s=1_000)
        assert len(state.seen) == 12
        assert "loads a snapshot again" in caplog.text
        assert not await is_any_fed(db, first)


@on_virtual_time
async def test_a_replica_ends_if_loading_the_same_snapshot_again_does_not_help(monkeypatch):
    async def unreadable(_):
        await asyncio.sleep(0.1)
        raise wp.OutOfRange("the next message cannot be read")

    async with database() as db:
        await with_snapshots(db, "a")
        await write_round(db, "b")
        monkeypatch.setattr(OrderedReader, "next", unreadable)
        with pytest.raises(wp.OutOfRange, match="cannot be read"):
            async with asyncio.timeout(10):
                await Rows().of(db.rows, db.saved)


@pytest.mark.parametrize(
    ("is_running", "away_s", "recovers"), [(False, 5, True), (False, 90, False), (True, 90, True)]
)
@on_virtual_time
async def test_only_an_opening_gives_up_on_snapshots_that_stay_unreachable(
    is_running, away_s, recovers, monkeypatch
):
    async def away(*_):
        raise wp.Unavailable("the store is away")

    async with database() as db:
        state = Pausing()
        if is_running:
            replica = await state.of(db.rows, db.saved)
            await overtake(db, state)
        else:
            await with_snapshots(db, "a")
        monkeypatch.setattr(Snapshots, "begin_load", away)
        asyncio.get_running_loop().call_later(away_s, monkeypatch.undo)
        if recovers:
            async with replica if is_running else state.of(db.rows, db.saved) as replica:
                await replica.catch_up()
        else:
            with pytest.raises(wp.Unavailable, match="away"):
                await state.of(db.rows, db.saved)
        assert state.loads == recovers


@on_virtual_time
async def test_a_position_that_no_leader_confirms_does_not_count_as_applied():
    async with a_store() as store, (address := Address(store)).connect() as client:
        async with served(store, address) as db:
            own = await send(db.rows.partition(1), "a")
            replica = await (await client.open_channel("rows")).replica(Rows().apply)
        async with replica:
            with pytest.raises(wp.Unavailable, match="not done within"):
                await replica.wait_for(own.of(replace(own.origin, vcid=99)))


@on_virtual_time
async def test_a_handle_that_missed_a_growth_starts_from_a_snapshot_of_all_partitions(monkeypatch):
    async with (
        a_store() as store,
        served(store, address := Address(store)) as db,
        address.connect() as other,
    ):
        deaf = await other.open_channel("rows")
        monkeypatch.setattr(other.environment.routing, "on_growth", lambda _: None)
        await db.client.alter_channel("rows", partitions=3)
        await with_snapshots(db, "a", keep_snapshots=1)
        async with (state := Rows()).of(deaf, db.saved):
            assert sorted(state.seen) == ["a0", "a1", "a2"]
