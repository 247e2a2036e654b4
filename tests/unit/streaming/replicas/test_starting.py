"""From which state a replica starts: its own, a snapshot's, another name's, or one of the past."""

import asyncio
import json
import shutil
from datetime import UTC, datetime, timedelta

import pytest
from tests.unit.streaming.replicas.kit import (
    Rows,
    database,
    left_in,
    listed,
    recovered,
    send,
    served,
    with_snapshots,
    write_round,
)
from tests.unit.streaming.replicas.test_snapshots import ALL, a_store
from tests.unit.tools.backup.kit import back_up, restored

import woodpecker as wp
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")


class Durable(Rows):
    """Stores its bookmark with each list, as a database would."""

    bookmark = None

    def apply(self, messages):
        super().apply(messages)
        self.bookmark = messages.bookmark

    def resumed(self, db, **options):
        return self.of(db.rows, db.saved, **({"resume": self.bookmark} | options))

    @property
    def text(self):
        return " ".join(sorted(self.seen))


async def durable(db, names):
    async with (state := Durable()).resumed(db) as replica:
        for name in names:
            await write_round(db, name, replica)
    return state


def now(db):
    return datetime.fromtimestamp(db.store.environment.runtime.now_us() / 1e6, UTC)


# --- resume ---


@pytest.mark.parametrize("grows", [False, True])
@on_virtual_time
async def test_a_resumed_state_loads_nothing_and_gets_each_later_message_once(grows):
    async with database() as db:
        state = await durable(db, "a")
        await with_snapshots(db, "b", trim=False)
        if grows:
            await db.client.alter_channel("rows", partitions=3)
        await write_round(db, "c")
        for _ in range(2):
            async with state.resumed(db):
                assert (state.text, state.loads) == (ALL + " c2" * grows, 0)


@on_virtual_time
async def test_a_state_resumes_although_its_own_snapshot_has_trimmed_the_idle_partitions():
    async with database() as db:
        async with (state := Durable()).resumed(db, keep_snapshots=1, trim=True) as replica:
            await write_round(db, "a", replica)
            await send(await db.client.create_channel("neighbour"), "moves the positions")
            async with db.rows.producer(name="idle"):
                await replica.catch_up()
            await replica.snapshot()
        assert await left_in(db.rows) == ""
        async with state.resumed(db):
            assert (state.text, state.loads) == ("a0 a1", 0)


@on_virtual_time
async def test_a_state_that_a_trim_has_passed_is_replaced_by_a_snapshot_or_refused():
    async with database() as db:
        state = await durable(db, "a")
        await with_snapshots(db, "bc", keep_snapshots=1)
        with pytest.raises(wp.OutOfRange, match=r"needs load=.*resume="):
            await db.rows.replica(state.apply, resume=state.bookmark)
        async with state.resumed(db):
            assert (state.text, state.loads) == (ALL, 1)


@pytest.mark.deep
@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("lost", ["message", "partition"])
@on_virtual_time
async def test_a_state_that_a_restore_has_cut_off_never_gets_a_replay(lost, has_snapshot, tmp_path):
    async with a_store() as store:
        async with served(store) as db:
            await (with_snapshots(db, "a", trim=False) if has_snapshot else write_round(db, "a"))
            await back_up(store, tmp_path)
            if lost == "partition":
                await db.client.alter_channel("rows", partitions=3)
            state = await durable(db, "x")
        async with restored(store, tmp_path) as copy, served(copy) as db:
            for _ in range(10):
                await write_round(db, "b")
            if has_snapshot:
                async with state.resumed(db):
                    assert {text[0] for text in state.seen} == {"a", "b"}
            else:
                before = [*state.seen]
                with pytest.raises(wp.OutOfRange, match=r"restored.*start with an empty state"):
                    await state.resumed(db)
                assert state.seen == before


@on_virtual_time
async def test_a_bookmark_that_is_damaged_or_of_something_else_leaves_the_state_alone():
    async with database() as db:
        await with_snapshots(db, "a")
        state = await durable(db, "b")
        other = await db.client.create_channel("other", partitions=2)
        async with other.replica(len) as stranger, db.rows.partition(1).replica(len) as single:
            wrong = {
                state.bookmark[:-1]: "not a bookmark",
                "": "or None if your state is empty",
                stranger.bookmark: "another channel",
                single.bookmark: "other partitions",
            }
        for bookmark, why in wrong.items():
            with pytest.raises(wp.InvalidRequest, match=why):
                await state.resumed(db, resume=bookmark)
        with pytest.raises(wp.InvalidRequest, match="other partitions"):
            await state.of(db.rows.partition(0), resume=state.bookmark)
        assert (state.text, state.loads) == ("a0 a1 b0 b1", 1)


# --- files ---


class InFiles(Rows):
    def checkpoint(self, path):
        (path / "rows").write_text(json.dumps(self.seen))

    def restore(self, path):
        self.loads += 1
        self.seen = json.loads((path / "rows").read_text())

    def of(self, channel, saved=None, **options):
        files = {"save": None, "load": None, "checkpoint": self.checkpoint, "restore": self.restore}
        return super().of(channel, saved, **(files | {"resume": None} | options))


@pytest.mark.parametrize("in_log", [False, True])
@on_virtual_time
async def test_a_state_moves_from_a_stream_to_files_and_out_of_a_log(in_log, tmp_path):
    async with database(in_log=in_log) as db:
        await with_snapshots(db, "a", keep_snapshots=1)
        with pytest.raises(wp.OutOfRange, match=r"snapshot 1 .* needs load="):
            await InFiles().of(db.rows, folder=tmp_path)
        state, options = InFiles(), {"folder": tmp_path, "keep_snapshots": 1, "trim": True}
        async with state.of(db.rows, load=state.load, **options) as replica:
            await write_round(db, "b", replica)
            await replica.snapshot()
            with pytest.raises(wp.InvalidRequest, match="folder"):
                await InFiles().of(db.rows, folder=tmp_path)
        with pytest.raises(wp.OutOfRange, match=r"snapshot 2 .* needs restore="):
            await recovered(db)
        shutil.rmtree(tmp_path)
        async with (state := InFiles()).of(db.rows, folder=tmp_path):
            assert (sorted(state.seen), state.lists) == (["a0", "a1", "b0", "b1"], [])


@pytest.mark.parametrize("whole", [False, True])
@on_virtual_time
async def test_a_folder_that_is_deleted_under_a_running_node_is_made_and_locked_again(
    whole, tmp_path
):
    folder = tmp_path / "node"
    async with database() as db:
        async with InFiles().of(db.rows, folder=folder, trim=True) as replica:
            for name in "abc":
                await write_round(db, name, replica)
                await replica.snapshot()
                with pytest.raises(wp.InvalidRequest, match="in use by another replica"):
                    await InFiles().of(db.rows, folder=folder)
                shutil.rmtree(folder)
                if not whole:
                    folder.mkdir()
            await write_round(db, "d", replica)
            async with InFiles().of(db.rows, folder=folder):
                with pytest.raises(wp.InvalidRequest, match="in use by another replica"):
                    await replica.snapshot()
            await replica.snapshot()
        async with (state := InFiles()).of(db.rows):
            assert (len(state.seen), state.lists) == (8, [])


@on_virtual_time
async def test_a_node_that_lacks_only_a_function_is_not_told_to_restore_a_backup():
    async with database() as db:
        await with_snapshots(db, "abc")
        with pytest.raises(wp.OutOfRange, match=r"needs load=.*pass what they need") as raised:
            await InFiles().of(db.rows)
        assert "backup" not in str(raised.value)


@on_virtual_time
async def test_a_node_of_one_partition_is_told_why_it_finds_no_snapshot_of_the_whole_channel():
    async with database() as db:
        await with_snapshots(db, "abc")
        for options in ({}, {"name": "shard", "seed": "state"}):
            with pytest.raises(wp.OutOfRange, match="only replicas of the same partition"):
                await Rows().of(db.rows.partition(1), **options)


# --- a load that raises ---


@pytest.mark.parametrize("trim", [False, True])
@on_virtual_time
async def test_older_snapshots_are_tried_if_load_raises_but_never_the_channel_s_start(trim, caplog):
    class Picky(Rows):
        def __init__(self, refused):
            super().__init__()
            self.refused = refused

        def load(self, file):
            super().load(file)
            if self.refused in self.seen:
                raise ValueError("another format")

    async with database() as db:
        await with_snapshots(db, "abc", trim=trim)
        async with (state := Picky("c0")).of(db.rows):
            assert (" ".join(sorted(state.seen)), state.loads) == (ALL, 2)
        assert "snapshot 3 of replica 'state' cannot be loaded" in caplog.text
        with pytest.raises(ValueError, match="another format") as raised:
            await (state := Picky("a0")).of(db.rows)
        assert all(f"snapshot {number} of" in str(raised.value.__notes__) for number in (2, 3))
        assert (state.lists, await listed(db)) == ([], [2, 3])


# --- seed ---


@on_virtual_time
async def test_a_new_name_starts_from_its_seed_once_and_then_needs_it_no_more():
    async with database() as db:
        await with_snapshots(db, "ab", keep_snapshots=1)
        with pytest.raises(wp.OutOfRange, match="the name 'v2' nor 'typo'"):
            await Rows().of(db.rows, name="v2", seed="typo")
        async with (state := Rows()).of(db.rows, name="v2", seed="state"):
            assert (len(state.seen), state.loads) == (4, 1)
        assert await listed(db, "v2") == [1]
        await with_snapshots(db, "c", keep_snapshots=1)
        async with (state := Rows()).of(db.rows, name="v2", seed="state", save=None):
            assert sorted(state.lists) == [["c0"], ["c1"]]
        await db.rows.delete_replica("state")
        async with (state := Rows()).of(db.rows, name="v2", seed="state"):
            assert " ".join(sorted(state.seen)) == ALL


# --- until ---


@pytest.mark.deep
@pytest.mark.parametrize("form", ["bookmark", "time", "duration"])
@on_virtual_time
async def test_the_history_that_is_kept_gives_each_earlier_state(form):
    options = {"keep_history_s": 250, "keep_snapshots": 1, "trim": True}
    async with database() as db, (state := Durable()).resumed(db, **options) as replica:
        past = []
        for name in "abcde":
            await write_round(db, name, replica)
            await replica.snapshot()
            await db.client.broadcast(["rows"], name.upper().encode(), barrier=True)
            await replica.catch_up()
            await asyncio.sleep(50)
            past.append((state.text, replica.bookmark, now(db)))
            await asyncio.sleep(50)
        await db.client.alter_channel("rows", partitions=3)
        await write_round(db, "z")

        def until(bookmark, moment):
            return {"bookmark": bookmark, "time": moment, "duration": now(db) - moment}[form]

        for text, *when in past[2:]:
            async with (old := Durable()).resumed(db, save=None, until=until(*when)) as stopped:
                assert (old.text, old.loads, len(old.lists)) == (text, 1, 1)
                await stopped.wait_for(old.bookmark)
                for call in (stopped.catch_up(), stopped.wait_for(await send(db.rows, "later"))):
                    with pytest.raises(wp.InvalidRequest, match="stopped at until"):
                        await call
                assert old.text == text
        with pytest.raises(wp.OutOfRange, match=r"newer than until=.*keep_history_s"):
            await Rows().of(db.rows, save=None, until=until(*past[0][1:]))
        assert [len(one.nodes) for one in await db.rows.replicas()] == [1]


@pytest.mark.deep
@on_virtual_time
async def test_until_needs_no_snapshot_and_follows_one_partition_of_a_bookmark():
    async with database() as db:
        state = await durable(db, "a")
        await asyncio.sleep(600)
        await write_round(db, "b")
        for handle, until, expected in (
            (db.rows, "5m", ["a0", "a1"]),
            (db.rows, timedelta(days=1), []),
            (db.rows.partition(1), state.bookmark, ["a1"]),
        ):
            async with handle.replica((old := Rows()).apply, until=until):
                assert sorted(old.seen) == expected
        async with (await db.client.create_channel("other")).replica(len) as stranger:
            with pytest.raises(wp.InvalidRequest, match="does not belong"):
                await db.rows.replica(len, until=stranger.bookmark)


@pytest.mark.deep
@on_virtual_time
async def test_a_past_whose_values_compaction_has_removed_is_refused():
    async with database() as db:
        compaction = wp.streaming.Compaction(max_lag_ms=60_000)
        db.rows = await db.client.create_channel("latest", compact=compaction)
        async with db.rows.producer() as producer:
            await producer.send(b"old", key="7")
            await asyncio.sleep(10)
            moment = now(db)
            await producer.send(b"new", key="7")
            async with db.rows.replica((state := Rows()).apply, until=moment):
                assert state.seen == ["old"]
            while "old" in await left_in(db.rows):
                await producer.send(b"other", key="8")
                await asyncio.sleep(60)
        with pytest.raises(wp.OutOfRange, match="compaction may have removed"):
            await db.rows.replica(len, until=moment)


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({"until": "1m"}, "save="),
        ({"until": "1m", "save": None, "trim": True}, "trim="),
        ({"until": "1m", "save": None, "resume": ""}, "resume="),
        ({"until": "soon", "save": None}, "until="),
        ({"until": 7, "save": None}, "until="),
        ({"until": datetime(2200, 1, 1, tzinfo=UTC), "save": None}, "until="),
        ({"seed": "state"}, "seed="),
        ({"seed": "other", "save": None, "load": None}, "seed="),
        ({"folder": "here", "save": None, "load": None}, "folder="),
        ({"folder": ""}, "folder="),
        ({"checkpoint": len}, "restore="),
        ({"checkpoint": len, "restore": len}, "checkpoint="),
        ({"keep_history_s": 60, "save": None}, "keep_history_s="),
        ({"keep_history_s": 0.5}, "keep_history_s="),
        ({"keep_history_s": -1}, "keep_history_s="),
        ({"snapshot_every_s": 60, "save": None}, "snapshot_every_s="),
        ({"snapshot_every_s": 0}, "snapshot_every_s="),
        ({"snapshot_every_s": float("nan")}, "snapshot_every_s="),
    ],
    ids=str,
)
@on_virtual_time
async def test_senseless_arguments_are_refused_by_name(options, named):
    async with database(1) as db:
        with pytest.raises(wp.InvalidRequest, match=named):
            await Rows().of(db.rows, **options)
        assert await db.rows.replicas() == []
