"""``Channel.replica`` applies whole lists in a safe order, and lets its callers wait [C853-C855]."""

import asyncio
import threading
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from tests.combinations.stateful.kafka_client import KafkaClient
from tests.unit.kafka.service_kit import a_service
from tests.unit.streaming import test_colon_names
from tests.unit.streaming.replicas.kit import Pausing, Rows, database, send, write_round
from tests.unit.streaming.split_kit import run_cluster

import woodpecker as wp
from woodpecker.blocking import streaming as blocking_streaming
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.core.access.users import make_grant
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.write.admission import Refuse
from woodpecker.streaming.node import unary_requests
from woodpecker.streaming.node.read import starts
from woodpecker.streaming.node.read.locating import channel_seq_at
from woodpecker.streaming.requests import ResumeBroadcast
from woodpecker.testing.virtual import on_virtual_time


@asynccontextmanager
async def parked(db, partition, key="schema"):
    """Send a barrier that one partition refuses. It is parked until ``resume`` is called."""
    judge, vcid = unary_requests.judge_broadcast, db.rows.partition(partition).vcid

    def refusing(fold, to, body):
        refusal = Refusal(kind=ErrorCode.INVALID, message="no")
        return Refuse(refusal=refusal) if to == vcid else judge(fold, to, body)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(unary_requests, "judge_broadcast", refusing)
        with pytest.raises(wp.OutcomeUnknown):
            await db.client.broadcast(["rows"], b"X", key=key, barrier=True)
        yield


async def resume(db, *, skip=False):
    await ask_coordinator(db.client.environment, ResumeBroadcast(key="schema", skip=skip), "resume")


@on_virtual_time
async def test_own_writes_are_read_in_any_partition():
    async with database(3) as db:
        await write_round(db, "a")
        state = Rows()
        async with db.rows.replica(state.apply) as replica, db.rows.producer() as producer:
            assert sorted(state.seen) == ["a0", "a1", "a2"]
            for key in "abcdef":
                await replica.wait_for(await producer.send(key.encode(), key=key))
                assert state.seen[-1] == key
            async with db.rows.partition(2).producer() as single, single.transaction() as both:
                await both.send_many([b"debit", b"credit"])
            await replica.wait_for(both.position)
            assert state.lists[-1] == ["debit", "credit"]
            await send(db.rows, "next")
            rest = db.rows.consume([*replica.positions], end="tail")
            assert state.seen[-1] == "next" or [m.payload async for m in rest] == [b"next"]


@on_virtual_time
async def test_messages_know_their_partition_and_a_large_transaction_comes_as_one_list():
    async with database(3) as db:
        await write_round(db, "a")
        await db.client.broadcast(["rows:1", "rows:2"], b"X1", barrier=True)
        async with db.rows.partition(2).producer() as producer, producer.transaction() as large:
            for _ in range(6):
                await large.send(b"t2" + bytes(900_000))
        async with db.rows.replica((lists := []).append):
            found = [(one.payload[:2], one.partition) for messages in lists for one in messages]
        assert sorted(found) == [(b"X1", 1), (b"a0", 0), (b"a1", 1), (b"a2", 2), *[(b"t2", 2)] * 6]
        assert len(lists[-1]) == 6


@on_virtual_time
async def test_ephemeral_messages_are_no_part_of_the_state():
    async with database(1) as db, db.rows.replica((state := Rows()).apply) as replica:
        async with db.rows.producer() as producer:
            await producer.send(b"passing", ephemeral=True)
            await replica.wait_for(await producer.send(b"stored"))
        assert state.seen == ["stored"]


@on_virtual_time
async def test_concurrent_calls_share_their_requests_and_a_recent_call_saves_them(monkeypatch):
    asked, ask = [], Layout.read_points
    monkeypatch.setattr(Layout, "read_points", lambda *a, **k: asked.append(1) or ask(*a, **k))
    async with database() as db, db.rows.replica((state := Rows()).apply) as replica:
        await write_round(db, "a")
        asked.clear()
        await asyncio.gather(*(replica.catch_up() for _ in range(50)))
        assert (len(asked), len(state.seen)) == (1, 2)
        await asyncio.sleep(1.5)
        await replica.catch_up(max_age_s=2)
        assert len(asked) == 1
        await asyncio.sleep(1)
        await replica.catch_up(max_age_s=2)
        await replica.catch_up(max_age_s=0)
        assert len(asked) == 3


@on_virtual_time
async def test_the_age_counts_from_the_start_of_the_last_call():
    async with database() as db, db.rows.replica((state := Pausing()).apply) as replica:
        state.running.clear()
        await send(db.rows, "a")
        asyncio.get_running_loop().call_later(5, state.running.set)
        await replica.catch_up()
        state.running.clear()
        await send(db.rows, "b")
        with pytest.raises(TimeoutError):
            await replica.catch_up(max_age_s=2, timeout_s=1)
        state.running.set()
        await replica.catch_up()
        assert state.seen == ["a", "b"]


@on_virtual_time
async def test_a_position_of_another_channel_is_refused():
    async with database() as db, db.rows.replica(Rows().apply) as replica:
        other = await db.client.create_channel("other", partitions=3)
        for number in (0, 2):
            with pytest.raises(wp.InvalidRequest, match="another"):
                await replica.wait_for(await send(other.partition(number), "x"))
        for bad in (wp.Position(1), 7, None):
            with pytest.raises(wp.InvalidRequest, match="position"):
                await replica.wait_for(bad)
        async with db.rows.partition(0).replica(Rows().apply) as first:
            with pytest.raises(wp.InvalidRequest, match="another"):
                await first.wait_for(await send(db.rows.partition(1), "x"))
        await replica.catch_up()


@pytest.mark.parametrize("error", [KeyError("x"), wp.OutOfRange("mine"), wp.Unavailable("mine")])
@on_virtual_time
async def test_a_failing_apply_ends_the_replica_and_its_state_is_never_saved(error):
    def apply(messages):
        if messages[0].payload == b"bad":
            raise error

    async with database() as db:
        state = Rows()
        replica = await db.rows.replica(
            apply, name="state", save=state.save, load=state.load, snapshots=db.saved
        )
        await replica.snapshot()
        position = await send(db.rows, "bad")
        for call in (lambda: replica.wait_for(position), replica.catch_up, replica.snapshot):
            with pytest.raises(type(error)) as raised:
                await call()
            assert raised.value is error is replica.ended_by
        await replica.close()
        assert (state.saves, state.loads) == (1, 0)


@pytest.mark.parametrize("method", ["catch_up", "snapshot", "close"])
@on_virtual_time
async def test_apply_cannot_wait_for_its_own_replica(method):
    async def apply(_):
        await getattr(replica, method)()

    async with database() as db:
        replica = await db.rows.replica(apply)
        with pytest.raises(wp.InvalidRequest, match="own function"):
            await replica.wait_for(await send(db.rows, "a"))
        await replica.close()


@on_virtual_time
async def test_a_deleted_channel_and_a_closed_client_end_the_replica():
    async with database() as db:
        replica = await db.rows.replica(Rows().apply)
        other = await (await db.client.create_channel("other")).replica(Rows().apply)
        await db.client.delete_channel("rows")
        await asyncio.sleep(1)
        assert isinstance(replica.ended_by, wp.NotFound)
    with pytest.raises(wp.Closed):
        await other.catch_up()
    await other.close()


@pytest.mark.parametrize(
    "options",
    [
        {"snapshots": "saved"}, {"load": None},
        {"save": None, "trim": True}, {"save": None, "snapshot_every": 5}, {"snapshot_every": 0},
        {"keep_snapshots": 0}, {"name": "a/b"}, {"trim": "yes"}, {"skip_barriers": 3},
        {"skip_barriers": "3"}, {"name": "a b", "snapshots": None, "save": None, "load": None},
        {"name": None}, {"name": None, "save": None},
    ],
    ids=str,
)  # fmt: skip
@on_virtual_time
async def test_bad_arguments_are_refused(options):
    async with database() as db:
        with pytest.raises(wp.InvalidRequest):
            await Rows().of(db.rows, db.saved, **options)


@on_virtual_time
async def test_bad_times_are_refused():
    async with database() as db, db.rows.replica(Rows().apply) as replica:
        for name in ("max_age_s", "timeout_s"):
            for bad in (-1, float("nan"), "2", True):
                with pytest.raises(wp.InvalidRequest, match=name):
                    await replica.catch_up(**{name: bad})


@on_virtual_time
async def test_loading_needs_the_permission_to_read_and_saving_that_to_save(monkeypatch):
    monkeypatch.setattr(test_colon_names, "grants", lambda names: [make_grant("read", names)])
    async with test_colon_names.service("db") as (ann, admin, _):
        channel = await ann.open_channel("db")
        await admin.broadcast(["db"], b"X", barrier=True)
        async with Rows().of(await admin.open_channel("db")) as replica:
            await replica.snapshot()
        with pytest.raises(wp.InvalidRequest, match="grant ann save db"):
            await Rows().of(channel, name="other")
        assert [one.name for one in await channel.replicas()] == ["state"]
        async with (state := Rows()).of(channel, save=None):
            assert (state.seen, state.loads) == (["X"], 1)


# --- barriers ---


@on_virtual_time
async def test_a_barrier_is_applied_once_between_what_precedes_and_follows_it():
    async with database(3) as db:
        await write_round(db, "a")
        await db.client.broadcast(["rows"], b"X", barrier=True)
        await db.client.broadcast(["rows:0", "rows:2"], b"Y", barrier=True)
        await db.client.broadcast(["rows"], b"each", properties={"kind": "plain"})
        whole, single = Rows(), Rows()
        async with db.rows.replica(whole.apply), db.rows.partition(1).replica(single.apply):
            assert sorted(whole.seen[:3]) == ["a0", "a1", "a2"]
            assert whole.lists[3] == ["X"] and ["Y"] in whole.lists
            assert sorted(whole.seen[4:]) == ["Y", "each", "each", "each"]
            assert single.lists == [["a1"], ["X"], ["each"]]


@on_virtual_time
async def test_a_snapshot_during_a_barrier_lies_before_all_its_copies(caplog):
    async with database() as db, (state := Rows()).of(db.rows, db.saved) as replica:
        async with parked(db, 1):
            await send(db.rows.partition(0), "behind")
            await replica.wait_for(await send(db.rows.partition(1), "before"))
            await replica.snapshot()
            with pytest.raises(TimeoutError):
                await replica.catch_up(timeout_s=40)
            assert "(key 'schema') to reach partition 1" in caplog.text
        await resume(db)
        await replica.catch_up()
        async with (restarted := Rows()).of(db.rows, db.saved):
            assert restarted.seen == state.seen == ["before", "X", "behind"]


@on_virtual_time
async def test_a_stopped_partition_keeps_no_more_than_its_credit():
    async with database() as db, db.rows.replica((state := Rows()).apply) as replica:
        async with parked(db, 1):
            await send(db.rows.partition(0), *["x" * 500_000] * 24)
            await replica.wait_for(await send(db.rows.partition(1), "other"))
            await asyncio.sleep(1)
            consumer = replica._progress.reader._parts[0].deliveries.consumer
            assert 0 < consumer.held_bytes <= consumer.window_bytes + 600_000 < 6_000_000
        await resume(db)
        await replica.catch_up()
        assert len(state.seen) == 26


@pytest.mark.parametrize("is_crossed", [False, True])
@on_virtual_time
async def test_a_skipped_copy_is_named_and_can_be_left_out(is_crossed):
    async with database() as db:
        replica = await db.rows.replica((state := Rows()).apply)
        async with parked(db, 1):
            pass
        await resume(db, skip=True)
        if is_crossed:
            await db.client.broadcast(["rows"], b"Y", barrier=True)
        await write_round(db, "a")
        with pytest.raises(wp.Corrupt, match=r"barrier 1 \(key 'schema'\).*skip_barriers=\[1\]"):
            await replica.catch_up()
        await replica.close()
        assert not {"X", "Y", "a0"} & {*state.seen}
        async with db.rows.replica((state := Rows()).apply, skip_barriers=[1]):
            assert sorted(state.seen) == ["Y"] * is_crossed + ["a0", "a1"]


@pytest.mark.deep
def test_an_open_kafka_transaction_holds_up_only_its_partition():
    async def scenario(cluster):
        rows = await cluster.client.create_channel("rows", partitions=2)
        kafka = KafkaClient(cluster, "rows")
        batch = [SimpleNamespace(key=None, value=one) for one in (b"debit", b"credit")]
        async with rows.replica((state := Rows()).apply) as replica:
            for commit in (False, True):
                await kafka.produce(0, batch, kafka.transactional_id)
                await replica.wait_for(await send(rows.partition(1), "other"))
                with pytest.raises(TimeoutError):
                    await replica.catch_up(timeout_s=2)
                await kafka.end_transaction(commit=commit)
                await replica.catch_up()
        assert state.lists == [["other"], ["other"], ["debit", "credit"]]

    run_cluster(scenario)


# --- added partitions ---


@pytest.mark.parametrize("start", ["running", "empty", "snapshot"])
@on_virtual_time
async def test_an_added_partition_never_overtakes_the_older_ones(start):
    class Slow(Pausing):
        async def apply(self, messages):
            # Meanwhile, the added partition's messages arrive.
            await asyncio.sleep(0.1)
            await super().apply(messages)

    old = [f"{number:090000}" for number in range(40)]
    async with database(1) as db:
        replica = await (state := Slow()).of(db.rows, db.saved)
        if start == "snapshot":
            await replica.snapshot()
        state.running.clear()
        await send(db.rows, *old)
        await asyncio.sleep(1)
        await db.client.alter_channel("rows", partitions=2)
        await send(db.rows.partition(1), "new")
        # This producer has learned late of the added partition.
        await send(db.rows.partition(0), *old)
        await send(db.rows.partition(1), "newer")
        await asyncio.sleep(60)
        state.running.set()
        if start != "running":
            await replica.close()
            replica = await (state := Slow()).of(db.rows, db.saved)
        async with replica:
            await replica.catch_up()
        assert state.seen.index("new") >= 40 and state.seen.index("newer") == 81


@on_virtual_time
async def test_an_added_partition_takes_part_in_later_barriers_and_then_stops_waiting(monkeypatch):
    async with database() as db, db.rows.replica((live := Rows()).apply) as replica:
        await db.client.broadcast(["rows"], b"X", barrier=True)
        await db.client.alter_channel("rows", partitions=4)
        await write_round(db, "a")
        await db.client.broadcast(["rows"], b"Y", barrier=True)
        await asyncio.sleep(40)
        await write_round(db, "b", replica)
        async with db.rows.replica((late := Rows()).apply):
            for state in (live, late):
                assert [text[0] for text in state.seen] == [*"XaaaaYbbbb"]
        monkeypatch.setattr(Layout, "read_points", None)
        await replica.wait_for(await send(db.rows.partition(3), "c"))


# --- the blocking API ---


def test_the_blocking_replica_saves_to_a_log_of_another_client(tmp_path):
    threads = set()

    class InThread(Rows):
        def apply(self, messages):
            threads.add(threading.current_thread().name)
            super().apply(messages)

    with (
        wp.blocking.connect("memory://") as service_store,
        blocking_streaming.Standalone(service_store) as server,
        server.connect() as client,
        wp.blocking.connect(tmp_path.as_uri()) as store,
    ):
        rows, saved = client.create_channel("rows", partitions=2), store.create_log("saved")
        with InThread().of(rows, saved, trim=True, keep_snapshots=1) as replica:
            with rows.producer() as producer:
                replica.wait_for(producer.send(b"a", key=b"7"))
            client.broadcast(["rows"], b"X", barrier=True)
            replica.catch_up(max_age_s=0)
            assert replica.snapshot() <= replica.positions
            assert replica.ended_by is replica.snapshot_error is None
        assert list(rows.consume(end="tail")) == []
        with (state := Rows()).of(rows, saved) as replica:
            assert (state.seen, state.loads) == (["a", "X"], 1)
            store.close()
            replica.wait_for(client.broadcast(["rows"], b"Y"))
            with pytest.raises(wp.Closed):
                replica.snapshot()
        with pytest.raises(wp.InvalidRequest, match=r"blocking\.connect"):
            Rows().of(rows, "saved")
    assert all(name.startswith("woodpecker-replica") for name in threads)


@on_virtual_time
async def test_a_start_without_a_snapshot_does_not_search_the_log(monkeypatch):
    searches, applied = [], []

    async def search(*arguments):
        searches.append(arguments)
        return await channel_seq_at(*arguments)

    monkeypatch.setattr(starts, "channel_seq_at", search)
    async with a_service() as service:
        rows = await service.native.create_channel("rows")
        async with rows.producer() as producer:
            await producer.send(b"row")
        async with rows.replica(applied.extend):
            assert [one.payload for one in applied] == [b"row"]
    assert not searches
