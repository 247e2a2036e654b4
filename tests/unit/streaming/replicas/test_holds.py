"""What a partition keeps for a replica, and the leader's verdict on a position [C1140 to C1143]."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.streaming.replicas.kit import database, left_in, send, served, write_round
from tests.unit.streaming.split_kit import run_cluster
from tests.unit.tools.backup.kit import back_up, restored

import woodpecker as wp
from woodpecker.streaming.client.read.verdicts import verdicts
from woodpecker.streaming.coordinator.holds import Holds
from woodpecker.streaming.requests.holds import Fit, ListHolds, SetHold, StatePosition
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")

BEGINNING = wp.Position(0)


async def hold(db, positions, name="search", *, meanwhile=None, **options):
    """Set a replica's holds as its coordinator does. ``meanwhile`` runs once after its decision."""
    channels, pending = db.member.coordinator.leadership.channels, [meanwhile] if meanwhile else []

    async def wanted():
        if pending:
            await pending.pop()()
        return positions

    (record,) = await channels.catalog.find([db.rows.name])
    await Holds(channels.catalog, channels._owners).set(record, name, wanted, **options)


async def ask(channel, kind, **fields):
    info = channel._info
    request = kind(pchannel=info.pchannel, vcid=info.vcid, **fields)
    return await channel._layout.ask_leader(info, request, "hold")


async def holds_of(channel):
    """Return the positions of the holds by the number of their partition and their replica."""
    found = {}
    for number, admin in enumerate(await channel._admins()):
        found |= {(number, one.replica): one.position for one in (await admin.listed()).holds}
    return found


async def fit_of(channel, position, **fields):
    state = StatePosition(position=position, origin=position.origin, **fields)
    (verdict,) = await verdicts(channel._layout, channel._info, [state])
    return verdict.fit


@on_virtual_time
async def test_a_hold_is_no_subscription_and_only_a_forced_trim_passes_it():
    async with database(1) as db:
        held = (await send(db.rows, "a")).after()
        end = (await send(db.rows, "b", "c")).after()
        await hold(db, [held])
        assert await db.rows.subscriptions() == []
        for name in ("search", "replica.search"):
            await db.rows.delete_subscription(name)
        with pytest.raises(wp.Conflict, match="replica 'search' still needs"):
            await (await db.rows._admins())[0].trim(end.seq + 1)
        assert (await db.rows.trim("latest")).held_by == "replica.search"
        assert await left_in(db.rows) == "b c"
        assert await fit_of(db.rows, held) is Fit.CONTINUES
        assert (await db.rows.trim("latest", force=True)).behind == ("replica.search",)
        assert await left_in(db.rows) == ""
        assert await fit_of(db.rows, held) is Fit.TRIMMED


@on_virtual_time
async def test_a_hold_behind_the_last_message_stops_no_trim():
    async with database(1) as db:
        held = (await send(db.rows, "a")).after()
        await hold(db, [held])
        assert (await db.rows.trim("latest")).held_by is None
        assert await left_in(db.rows) == ""
        assert await fit_of(db.rows, held) is Fit.CONTINUES


@pytest.mark.parametrize("limit", [{"retention_age_s": 60}, {"retention_bytes": 1}])
@on_virtual_time
async def test_retention_waits_for_a_hold_until_it_is_deleted(limit):
    async def rest_after_a_while(text):
        await asyncio.sleep(400)
        await send(db.rows, text)
        await asyncio.sleep(400)
        return (await left_in(db.rows)).split()

    async with database(1) as db:
        db.rows = await db.client.create_channel("short", **limit)
        await hold(db, [])
        await send(db.rows, "a")
        assert await rest_after_a_while("b") == ["a", "b"]
        await hold(db, None)
        assert "a" not in await rest_after_a_while("c")


@on_virtual_time
async def test_a_hold_keeps_tombstones_and_a_state_without_one_lacks_them():
    async def after_compaction():
        for _ in range(3):
            await producer.send(b"new", key=b"8")
            await asyncio.sleep(200)
        return await fit_of(db.rows, held, tombstones_end=BEGINNING)

    async with database(1) as db:
        compaction = wp.streaming.Compaction(delete_retention_ms=60_000, max_lag_ms=60_000)
        db.rows = await db.client.create_channel("latest", compact=compaction)
        async with db.rows.producer() as producer:
            held = (await producer.send(b"old", key=b"7")).after()
            await hold(db, [held])
            deleted = await producer.delete(b"7")
            assert await after_compaction() is Fit.CONTINUES
            await hold(db, [(await producer.send(b"new", key=b"9")).after()])
            assert await after_compaction() is Fit.LACKS_TOMBSTONE
            assert await fit_of(db.rows, held) is Fit.CONTINUES
            assert await fit_of(db.rows, held, tombstones_end=deleted.after()) is Fit.CONTINUES


@pytest.mark.parametrize("other", ["nobody", "replica", "subscription", "queue"])
@on_virtual_time
async def test_the_trim_of_a_replica_stops_at_whoever_else_needs_messages(other):
    async with database(1) as db:
        await send(db.rows, "a")
        needed = await send(db.rows, "b")
        own = needed.after()
        await send(db.rows, "c")
        if other == "replica":
            await hold(db, [needed], is_whole=False)
        elif other != "nobody":
            async with db.rows.subscribe("other", start=needed, shared=other == "queue"):
                pass
        await hold(db, [own], trim=True)
        assert await left_in(db.rows) == ("c" if other == "nobody" else "b c")


@pytest.mark.parametrize("has_hold", [False, True])
@pytest.mark.parametrize("late", [None, wp.Position(2)], ids=["deletion", "move"])
@pytest.mark.parametrize("decided", [[None], [None, []], [[]]], ids=["deleted", "again", "set"])
@on_virtual_time
async def test_a_late_request_undoes_no_later_decision(decided, late, has_hold):
    async with database(1) as db:
        await send(db.rows, "a", "b")
        if has_hold:
            await hold(db, [])
        seen = (await ask(db.rows, ListHolds)).seen
        for positions in decided:
            await hold(db, positions)
        before = await holds_of(db.rows)
        request = ask(db.rows, SetHold, replica="search", is_whole=True, seen=seen, position=late)
        if late is None and not before:
            await request
        else:
            with pytest.raises(wp.Conflict, match="has changed meanwhile"):
                await request
        assert await holds_of(db.rows) == before


@on_virtual_time
async def test_a_change_that_is_overtaken_is_decided_again():
    async with database() as db:
        await hold(db, [], meanwhile=lambda: hold(db, None))
        assert await holds_of(db.rows) == {(0, "search"): BEGINNING, (1, "search"): BEGINNING}


@pytest.mark.parametrize("is_concurrent", [False, True])
@on_virtual_time
async def test_added_partitions_are_held_from_their_beginning_for_the_whole_channel(is_concurrent):
    async with database(1) as db:
        held = await send(db.rows, "a")
        await hold(db, [held], "single", is_whole=False)

        async def grow():
            await db.client.alter_channel("rows", partitions=2)

        await hold(db, [held], meanwhile=grow if is_concurrent else None)
        await grow()
        wanted = {(0, "single"): held, (0, "search"): held, (1, "search"): BEGINNING}
        assert await holds_of(db.rows) == wanted
        await hold(db, None)
        assert await holds_of(db.rows) == {(0, "single"): held}


@on_virtual_time
async def test_a_deletion_during_a_growth_leaves_no_hold_behind(monkeypatch):
    async def then_delete(holds, *arguments):
        monkeypatch.undo()
        await holds.inherit(*arguments)
        await hold(db, None)

    async with database(1) as db:
        await hold(db, [])
        monkeypatch.setattr(Holds, "inherit", then_delete)
        await db.client.alter_channel("rows", partitions=3)
        assert await holds_of(db.rows) == {}


@on_virtual_time
async def test_holds_survive_a_restart_and_a_restore_which_cuts_off_later_positions(tmp_path):
    async with wp.connect("memory://", runtime=VirtualRuntime()) as store:
        async with served(store, partitions=1) as db:
            kept = await send(db.rows, "a")
            await hold(db, [kept])
            await back_up(store, tmp_path)
            lost = await send(db.rows, "b", "c")
        async with served(store) as db:
            assert await holds_of(db.rows) == {(0, "search"): kept}
        async with restored(store, tmp_path) as copy, served(copy) as db:
            await send(db.rows, *"defghijk")
            assert await fit_of(db.rows, kept) is Fit.CONTINUES
            assert await fit_of(db.rows, lost) is Fit.CUT_OFF
            await hold(db, [lost], trim=True)
            assert await holds_of(db.rows) == {(0, "search"): kept}


@on_virtual_time
async def test_positions_of_other_partitions_and_other_histories_are_told_apart():
    async with database() as db:
        await write_round(db, "a")
        own, other = [await send(db.rows.partition(number), "b") for number in range(2)]
        assert await fit_of(db.rows, other) is Fit.FOREIGN
        for change in ({"term": own.term + 1}, {"seq": 10**6}):
            assert await fit_of(db.rows, replace(own, **change)) is Fit.CUT_OFF
        with pytest.raises(wp.InvalidRequest, match="the limit is 1,000"):
            await verdicts(db.rows._layout, db.rows._info, [StatePosition(position=own)] * 1_001)


def test_holds_are_bounded_and_follow_their_partition_through_a_split_and_a_failover():
    async def scenario(cluster):
        channel = (await cluster.client.create_channel("rows", partitions=2)).partition(0)
        held, info = await send(channel, "a"), channel._info

        async def put(name):
            seen = (await ask(channel, ListHolds)).seen
            await ask(channel, SetHold, replica=name, is_whole=True, seen=seen, position=held)

        for name in "aba":
            await put(name)
        with pytest.raises(wp.InvalidRequest, match="may have 2 replicas"):
            await put("c")
        await cluster.grow()
        await cluster.split(info.pchannel, n1=[info.vcid])
        cluster.kill("n1")
        assert (await channel.trim("latest")).held_by == "replica.a"
        assert await holds_of(channel) == {(0, "a"): held, (0, "b"): held}

    run_cluster(scenario, consumers_per_pchannel=2)
