"""Several nodes of one name: who saves and when, what a loader holds, and what each reports."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from tests.tiers import first_in_ci, in_ci
from tests.unit.streaming.replicas.kit import (
    Pausing,
    Rows,
    database,
    left_in,
    listed,
    recovered,
    send,
    with_snapshots,
    write_round,
)
from tests.unit.streaming.replicas.test_starting import Durable

import woodpecker as wp
from woodpecker.log.replicas.transfer import Draft
from woodpecker.streaming.client.replicas import reports
from woodpecker.streaming.requests.replicas import LEASE_MS, REPORT_MS
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")

HOUR_S, LEASE_S, REPORT_S = 3_600, LEASE_MS / 1000, REPORT_MS / 1000


async def without_reports(db, seconds):
    """Let time pass as if a function had blocked the client's event loop."""
    async with db.rows._lanes.reporter._turn:
        await asyncio.sleep(seconds)


async def nodes(db):
    return [node for one in await db.rows.replicas() for node in one.nodes]


@pytest.mark.parametrize("how", ["count", "time", "call"])
@on_virtual_time
async def test_one_of_four_nodes_saves_each_snapshot(how):
    options = {"count": {"snapshot_every": 2}, "time": {"snapshot_every_s": 8}, "call": {}}[how]
    states = [Rows() for _ in range(4)]
    async with database() as db, AsyncExitStack() as stack:
        replicas = [await stack.enter_async_context(one.of(db.rows, **options)) for one in states]
        for name in "abcde":
            await write_round(db, name, *replicas)
            if how == "call":
                await asyncio.gather(*(replica.snapshot() for replica in replicas))
            await asyncio.sleep(12 if name == "a" else 8.5)
        assert (sum(one.saves for one in states), await listed(db)) == (5, [4, 5])


@pytest.mark.deep
@pytest.mark.parametrize(
    "restarts", in_ci(["from its bookmark"], ["never", "from its snapshot", "from its bookmark"])
)
@on_virtual_time
async def test_a_changed_state_is_saved_every_so_often_however_often_it_restarts(restarts):
    async def run(seconds):
        nonlocal state
        state = state if restarts == "from its bookmark" else Durable()
        async with state.resumed(db, snapshot_every_s=100) as replica:
            for _ in range(seconds // 30):
                await replica.wait_for(await send(db.rows, "m"))
                await asyncio.sleep(30)

    state = Durable()
    async with database(1) as db:
        for seconds in [360] if restarts == "never" else [30] * 12:
            await run(seconds)
        # A resumed state is also saved at once while its name has no snapshot.
        assert await listed(db) == ([3, 4] if restarts == "from its bookmark" else [2, 3])


@pytest.mark.deep
@pytest.mark.parametrize("options", first_in_ci(1, [{}, {"snapshot_every_s": None}]), ids=str)
@on_virtual_time
async def test_by_default_a_state_is_saved_an_hour_after_it_has_changed_and_only_then(options):
    async with database(1) as db, (state := Rows()).of(db.rows, **options) as replica:
        await replica.wait_for(await send(db.rows, "a"))
        for seconds, saves in ((HOUR_S - 60, 0), (120, 1)):
            await asyncio.sleep(seconds)
            assert state.saves == (0 if options else saves)
        assert replica._timer is None


@pytest.mark.parametrize("how", ["time", "call"])
@on_virtual_time
async def test_a_node_that_is_stuck_in_apply_does_not_keep_the_others_from_saving(how):
    options = {"snapshot_every_s": 5} if how == "time" else {}
    async with database() as db, (state := Pausing()).of(db.rows, **options) as stuck:
        await write_round(db, "a", stuck)
        state.running.clear()
        await write_round(db, "b")
        saving = asyncio.ensure_future(stuck.snapshot() if how == "call" else asyncio.sleep(0))
        await asyncio.sleep(6)
        try:
            async with asyncio.timeout(LEASE_S):
                await with_snapshots(db, "c")
                if how == "time":
                    await stuck.close()
        finally:
            state.running.set()
            await saving
        assert (state.saves, await recovered(db)) == (0, "a0 a1 b0 b1 c0 c1")


@on_virtual_time
async def test_applying_goes_on_during_an_upload(monkeypatch):
    upload = Draft.upload

    async def slowly(*arguments):
        await replica.wait_for(await send(db.rows, "during"), timeout_s=5)
        await asyncio.sleep(3 * LEASE_S)
        return await upload(*arguments)

    async with database(1) as db, Rows().of(db.rows) as replica:
        monkeypatch.setattr(Draft, "upload", slowly)
        await replica.wait_for(await send(db.rows, "before"))
        await replica.snapshot()
        async with (state := Rows()).of(db.rows):
            assert (state.seen, state.lists) == (["before", "during"], [["during"]])


@pytest.mark.parametrize("is_overtaken", [False, True])
@on_virtual_time
async def test_a_save_that_outlasts_its_lease_is_listed_unless_another_was(is_overtaken):
    class Blocking(Rows):
        async def save(self, file):
            super().save(file)
            await without_reports(db, 2 * LEASE_S)
            if is_overtaken:
                await with_snapshots(db, "b")

    async with database() as db, (state := Blocking()).of(db.rows) as replica:
        await write_round(db, "a", replica)
        await replica.snapshot()
        assert (state.saves, len(await listed(db))) == (1, 1)
        assert await recovered(db) == "a0 a1" + " b0 b1" * is_overtaken


@on_virtual_time
async def test_an_upload_that_has_lost_its_lease_fails_and_can_be_repeated(monkeypatch):
    upload = Draft.upload

    async def silently(*arguments):
        monkeypatch.undo()
        await without_reports(db, 2 * LEASE_S)
        await asyncio.sleep(1)
        return await upload(*arguments)

    async with database() as db, Rows().of(db.rows) as replica:
        await write_round(db, "a", replica)
        monkeypatch.setattr(Draft, "upload", silently)
        with pytest.raises(wp.Conflict, match="lease"):
            await replica.snapshot()
        await replica.snapshot()
        assert await listed(db) == [2]


@pytest.mark.deep
@pytest.mark.parametrize("slow", first_in_ci(1, ["load", "blocking load", "apply"]))
@on_virtual_time
async def test_no_trim_passes_a_node_before_it_follows(slow):
    async def overtake(names):
        await send(db.rows.partition(0), *["x" * 900_000] * 6)
        await with_snapshots(db, names, keep_snapshots=1)

    class Slow(Rows):
        async def load(self, file):
            super().load(file)
            if slow != "apply" and self.loads == 1:
                await (asyncio.sleep(90) if slow == "load" else without_reports(db, 90))
                await overtake("cd")

        async def apply(self, messages):
            super().apply(messages)
            if slow == "apply" and len(self.lists) in (1, 3):
                await asyncio.sleep(90)
                await overtake("cd")

    async with database() as db:
        await with_snapshots(db, "a", keep_snapshots=1)
        await write_round(db, "b")
        async with (state := Slow()).of(db.rows, save=None) as replica:
            await replica.catch_up()
            await asyncio.sleep(200)
            assert (state.loads, state.seen.count("d1")) == (1, 2 if slow == "apply" else 1)
            assert await left_in(db.rows) == ""


@on_virtual_time
async def test_each_node_reports_its_bookmark_and_its_errors_and_the_last_error_stays():
    class Failing(Pausing):
        def save(self, _):
            raise OSError("no room")

        async def apply(self, messages):
            await super().apply(messages)
            if "poison" in self.seen:
                raise KeyError("poison")

    async with database() as db, db.rows.replica(len):
        replica = await (state := Failing()).of(db.rows, snapshot_every=2, snapshot_every_s=20)
        await write_round(db, "a", replica)
        state.running.clear()
        await write_round(db, "b")
        await asyncio.sleep(REPORT_S + 1)
        (node,) = await nodes(db)
        assert (node.state, node.bookmark, node.lag_messages) == ("following", replica.bookmark, 2)
        assert (node.error, node.failed_saves) == ("OSError: no room", 1)
        state.running.set()
        await with_snapshots(db, "c")
        await asyncio.sleep(30)
        (node,) = await nodes(db)
        assert (node.error or None, node.failed_saves, node.lag_messages) == (None, 0, 0)
        await send(db.rows, "poison")
        await asyncio.sleep(3 * LEASE_S)
        assert [(one.state, one.error) for one in await nodes(db)] == [
            ("failed", "KeyError: 'poison'")
        ]
        with pytest.raises(KeyError):
            await replica.close()
        (node,) = await nodes(db)
        assert (node.state, node.error) == ("failed", "KeyError: 'poison'")
        await asyncio.sleep(3_700)
        assert await nodes(db) == []


@on_virtual_time
async def test_a_client_reports_all_its_replicas_in_one_request(monkeypatch):
    sizes, ask = [], reports.ask_if_reachable

    def counted(env, request, what):
        sizes.append(len(request.reports))
        return ask(env, request, what)

    async with database(1) as db:
        async with AsyncExitStack() as stack:
            for number in range(12):
                await stack.enter_async_context(db.rows.replica(len, name=f"r{number}"))
            await asyncio.sleep(1)
            monkeypatch.setattr(reports, "ask_if_reachable", counted)
            await asyncio.sleep(3 * REPORT_S)
            assert sizes == [12] * 3
        sizes.clear()
        await asyncio.sleep(3 * REPORT_S)
        assert sizes == []


@on_virtual_time
async def test_waiting_for_the_end_of_an_idle_channel_does_not_hang():
    async with database() as db, db.rows.replica(len) as replica:
        await write_round(db, "a", replica)
        for end in (replica.positions, await db.rows.partition(1).read_point()):
            await replica.wait_for(end, timeout_s=10)
