"""Ordinary mistakes in a replica's arguments lose neither history nor state."""

import pytest
from tests.unit.streaming.replicas.kit import (
    Rows,
    database,
    listed,
    with_snapshots,
    write_round,
)
from tests.unit.streaming.replicas.test_starting import Durable, InFiles, durable

import woodpecker as wp
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")

KEEPS = [{"keep_snapshots": 5}, {"keep_history_s": 3_600}]


async def kept(db):
    (found,) = await db.rows.replicas()
    return found.keep_snapshots, found.keep_history_s


@pytest.mark.parametrize("names", ["", "d"], ids=["nothing is new", "it saves"])
@pytest.mark.parametrize("keep", KEEPS, ids=str)
@on_virtual_time
async def test_a_saver_with_default_options_keeps_the_history_of_the_others(keep, names):
    async with database() as db:
        await with_snapshots(db, "abc", **keep)
        before = await kept(db)
        async with Rows().of(db.rows, trim=True) as replica:
            for name in names:
                await write_round(db, name, replica)
            await replica.snapshot()
        assert await listed(db) == [1, 2, 3] + [4] * len(names)
        assert await kept(db) == before


@pytest.mark.parametrize("keep", KEEPS, ids=str)
@on_virtual_time
async def test_a_node_that_keeps_more_does_so_before_it_has_saved(keep):
    async with database() as db:
        await with_snapshots(db, "a")
        assert await kept(db) == (2, 0)
        async with Rows().of(db.rows, **keep):
            await with_snapshots(db, "bc")
        assert await listed(db) == [1, 2, 3]


@on_virtual_time
async def test_only_an_option_that_is_given_is_lowered():
    async with database() as db:
        await with_snapshots(db, "abc", keep_snapshots=5, keep_history_s=3_600)
        await with_snapshots(db, "d", keep_snapshots=1)
        assert (await kept(db), await listed(db)) == ((1, 3_600), [1, 2, 3, 4])
        await with_snapshots(db, "e", keep_history_s=0)
        assert (await kept(db), await listed(db)) == ((1, 0), [5])


@pytest.mark.parametrize("options", [{"checkpoint": len}, {}, {"until": "1m"}], ids=str)
@on_virtual_time
async def test_a_state_in_files_must_say_where_it_stands(options):
    async with database() as db:
        await write_round(db, "a")
        state = InFiles()
        with pytest.raises(wp.InvalidRequest, match=r"restore= needs resume=.*None"):
            await db.rows.replica(state.apply, name="state", restore=state.restore, **options)
        assert (state.seen, await db.rows.replicas()) == ([], [])


@on_virtual_time
async def test_the_state_of_another_name_resumes_only_as_a_seed():
    async with database() as db:
        await with_snapshots(db, "a", trim=False)
        state = await durable(db, "b")
        (found,) = await db.rows.replicas()
        for bookmark in (state.bookmark, found.snapshots[0].bookmark):
            with pytest.raises(wp.InvalidRequest, match=r"resume=.* 'state'.*seed='state'"):
                await state.resumed(db, name="other", resume=bookmark)
        assert [one.name for one in await db.rows.replicas()] == ["state"]
        earlier = state.bookmark
        async with state.resumed(db, name="other", seed="state") as replica:
            await write_round(db, "c", replica)
            await replica.wait_for(earlier)
        async with state.resumed(db, name="other"), db.rows.producer() as producer:
            assert (state.text, state.loads) == ("a0 a1 b0 b1 c0 c1", 1)
            await producer.send(b"d", key="7", unchanged_since=state.bookmark)
        async with (old := Durable()).resumed(db, name="third", save=None, until=earlier):
            assert old.text == "a0 a1 b0 b1"


@on_virtual_time
async def test_a_state_that_had_no_name_can_get_one():
    async with database() as db:
        async with db.rows.replica((state := Durable()).apply) as replica:
            await write_round(db, "a", replica)
        async with state.resumed(db):
            assert state.text == "a0 a1"


@on_virtual_time
async def test_after_a_rollback_a_snapshot_is_saved_that_this_program_can_load():
    async with database() as db:
        await with_snapshots(db, "a")
        async with Rows().of(db.rows, save=lambda file: file.write(b"a new format")) as replica:
            await write_round(db, "b", replica)
            await replica.snapshot()
        async with Rows().of(db.rows) as replica:
            await replica.snapshot()
            await replica.snapshot()
        assert await listed(db) == [2, 3]
        async with (state := Rows()).of(db.rows):
            assert (len(state.seen), state.lists) == (4, [])


@on_virtual_time
async def test_an_error_gives_no_name_to_a_replica_that_has_none():
    async with database() as db:
        await with_snapshots(db, "a", keep_snapshots=1)
        with pytest.raises(wp.OutOfRange, match="<Replica of channel 'rows'> needs load="):
            await db.rows.replica(len)
