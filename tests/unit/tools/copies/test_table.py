"""Every stored field has a fate in every kind of copy, and the copies of a real service agree."""

import dataclasses
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
from tests.kit.linked_files import link_in_memory
from tests.tiers import in_ci
from tests.unit.kafka.service_kit import a_store, service_on
from tests.unit.tools.backup.place_kit import Site, ignore
from tests.unit.tools.copies import everything, rows
from tests.unit.tools.mirror.kit import Pair, a_pair
from tests.unit.tools.repair.kit import Store
from tests.unit.tools.replicas.kit import State

import woodpecker as wp
from woodpecker.app import client
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.backup import extracting
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import Policy
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.restoring import Choices, restore_all
from woodpecker.tools.backup.sources import open_backup
from woodpecker.tools.copies import TABLE, Copy, Fate

MANUAL = Path(__file__).parents[4] / "docs/reference/metadata-records.md"


def undecided():
    return sorted(set(rows.all_rows()) - {row for part in TABLE for row in part.rows})


def test_every_stored_field_has_one_part():
    assert not undecided(), "decide in woodpecker/tools/copies.py what each copy does with these"
    assert sorted(row for part in TABLE for row in part.rows) == sorted(rows.all_rows())


def test_a_planted_field_table_and_record_are_noticed(monkeypatch):
    def with_field(kind, name):
        return dataclasses.make_dataclass(
            kind.__name__, [(name, int, 0)], bases=(kind,), kw_only=True, frozen=kind is not Fold
        )

    monkeypatch.setitem(codec._KINDS, with_field(Policy, "planted"), "policy")
    monkeypatch.setitem(codec._KINDS, dataclasses.make_dataclass("New", ["field"]), "new")
    monkeypatch.setattr(rows, "Fold", with_field(Fold, "table"))
    assert undecided() == ["Fold.table", "New.field", "Policy.planted"]


def test_every_cell_is_decided_and_all_that_is_not_kept_has_a_reason():
    for part in TABLE:
        assert len(part.cells) == len(Copy), part.title
        assert all(cell.fate is Fate.KEPT or cell.reason for cell in part.cells), part.title
    assert {column for column, _ in WAYS.values()} == set(Copy)
    refused = {(p.title, copy) for p in TABLE for copy in Copy if p.cell(copy).fate is Fate.REFUSED}
    assert refused == {(title, Copy.PROMOTION) for title in REFUSALS}


def test_the_manual_has_the_table():
    def text(cell):
        return f"{cell.fate.name.title()}. {cell.reason}".removesuffix(". ")

    lines = [["", *Copy], ["---"] * (len(Copy) + 1)]
    lines += [[part.title, *map(text, part.cells)] for part in TABLE if part.is_shown]
    table = "".join(f"| {' | '.join(line)} |\n" for line in lines)
    assert table in MANUAL.read_text(), f"put this into {MANUAL.name}:\n{table}"


# --- the ways to copy. Each yields the values of the original, and the stopped copy. ---


async def backed_up(store):
    site = Site(store.environment.runtime, store, None)
    await site.back_up()
    place = site.place()
    return await open_backup(place, await place.find(None))


def another(store):
    return client.connect("memory://", runtime=store.environment.runtime, background=False)


@asynccontextmanager
async def restored(store):
    async with service_on(store) as service:
        await everything.fill(service)
        await everything.share(service)
        await everything.secure(service)
    async with another(store) as copy:
        await restore_all(copy, await backed_up(store), ignore, Choices(confirms_users=True))
        yield await rows.values_in(store), copy


@asynccontextmanager
async def restored_by_channel(store):
    async with service_on(store) as service:
        await everything.fill(service)
        await everything.share(service)
        topics = {name: name for name in await service.native.list_channels()}
    async with another(store) as copy:
        async with service_on(copy) as service:
            # This gives all restored channels other vcids than they had.
            await service.native.create_channel("first")
            await service.native.delete_channel("first")
            source, parts = await backed_up(store), Parts(channels=topics)
            await restore_parts(copy, service.native.environment, source, parts, ignore)
        yield await rows.values_in(store), copy


@asynccontextmanager
async def promoted(store):
    async with another(store) as copy:
        async with service_on(store) as service:
            await everything.fill(service)
            async with service_on(copy) as target:
                pair = Pair({"localhost": service}, target)
                await pair.copy()
                await pair.promote(
                    allowed=[
                        "group-active:members",
                        "snapshots:rows",
                        "subscriptions:a",
                        "broadcasts:rows",
                        "broadcasts:b",
                    ]
                )
        yield await rows.values_in(store), copy


@asynccontextmanager
async def repaired(store, *, has_old_copy=False):
    site = Store(store)
    async with service_on(store) as service:
        await service.native.create_channel("b")
        old = await site.snapshot()
        await service.native.delete_channel("b")
        await everything.fill(service)
        await everything.share(service)
        await everything.open_transaction(service)
        await everything.secure(service)
    before = await rows.values_in(store)
    await site.put_back(old if has_old_copy else None)
    await site.repair()
    yield before, store


WAYS = {
    "restore": (Copy.RESTORE, restored),
    "one channel": (Copy.CHANNEL, restored_by_channel),
    "promotion": (Copy.PROMOTION, promoted),
    "lost metadata": (Copy.REPAIR, repaired),
    "old metadata": (Copy.REPAIR, partial(repaired, has_old_copy=True)),
}


async def lost_rows(column, before, copy):
    """Return the rows that a copy should have kept, with their values before and after."""
    after = await rows.values_in(copy)
    kept = [row for part in TABLE if part.cell(column).fate is Fate.KEPT for row in part.rows]
    assert not [row for row in kept if not before[row]], "give these a value in everything.py"
    return {
        row: (old, new)
        for row in kept
        if (old := rows.meaning(before, row, column)) != (new := rows.meaning(after, row, column))
    }


async def state_of(service):
    state = State()
    channel = await service.native.open_channel("rows")
    async with await channel.replica(state.apply, name="state", load=state.load):
        return "".join(sorted(state.seen))


@pytest.mark.deep
@pytest.mark.parametrize("links", in_ci([False], [False, True]), ids=["copied", "linked"])
@pytest.mark.parametrize("way", WAYS)
@on_virtual_time
async def test_a_copy_keeps_what_the_table_says(way, links, monkeypatch):
    column, make = WAYS[way]
    if links:
        link_in_memory(monkeypatch)
    async with a_store() as store, make(store) as (before, copy):
        assert any(one.is_linked for one in before["Fold.archive_objects"].values()) == links
        assert not await lost_rows(column, before, copy)
        async with service_on(copy) as service:
            channel = await service.native.open_channel("b")
            payloads = [bytes(one.payload) async for one in channel.consume(end="tail")]
            assert payloads == [b"news", b"0", b"2", b"0", b"2"]
            if column is not Copy.PROMOTION:
                await everything.pay(service.native)
                assert await state_of(service) == "aabbccddefghipayment"


@pytest.mark.deep
@on_virtual_time
async def test_a_planted_loss_is_noticed(monkeypatch):
    def forgetful(fold, *args, **options):
        add_partition(fold, *args, **options)
        fold.growths.clear()

    add_partition = extracting.add_partition
    monkeypatch.setattr(extracting, "add_partition", forgetful)
    async with a_store() as store, restored_by_channel(store) as (before, copy):
        assert list(await lost_rows(Copy.CHANNEL, before, copy)) == ["Fold.growths"]


# --- what a promotion refuses ---


async def a_share_group(pair):
    await everything.share(pair.source)
    await pair.copy()
    with pytest.raises(wp.Conflict, match="group shared is a share group"):
        await pair.promote()


async def an_open_transaction(pair):
    await pair.copy()
    await everything.open_transaction(pair.source)
    with pytest.raises(wp.Conflict, match="a transaction is open"):
        await pair.promote()


async def a_replica(pair):
    channel, state = await pair.source.native.open_channel("a"), State()
    options = {"save": state.save, "load": state.load, "trim": True, "keep_snapshots": 1}
    async with await channel.replica(state.apply, name="state", **options) as replica:
        await replica.snapshot()
    await pair.copy()
    with pytest.raises(wp.Conflict, match="snapshots of replica state"):
        await pair.promote()
    await pair.promote(allowed=["snapshots:a"])
    with pytest.raises(wp.OutOfRange, match="first messages"):
        await (await pair.target.native.open_channel("a")).replica(State().apply)


async def a_subscription(pair):
    async with (await pair.source.native.open_channel("a")).subscribe("reader"):
        await pair.copy()
    with pytest.raises(wp.Conflict, match="unfinished messages for 1 subscription"):
        await pair.promote()


async def a_barrier(pair):
    await pair.source.native.broadcast(["a"], b"payment", key="payment", barrier=True)
    await pair.source.native.broadcast(["b"], b"without a key")
    await pair.copy()
    with pytest.raises(wp.Conflict, match="a: the source remembers keys of broadcasts"):
        await pair.promote()
    await pair.promote(allowed=["broadcasts:a"])


async def added_partitions(pair):
    await pair.source.native.alter_channel("a", partitions=2)
    await pair.copy()
    await pair.source.native.alter_channel("b", partitions=2)
    await pair.copy()
    await pair.promote()
    for name in "ab":
        channel = await pair.target.native.open_channel(name)
        with pytest.raises(wp.InvalidRequest, match="out of order"):
            await channel.replica(State().apply)
        async with await channel.replica((state := State()).apply, accept_growth=True):
            assert state.seen == ["k"]


REFUSALS = {
    "Where partitions were added": added_partitions,
    "Subscriptions and queues": a_subscription,
    "Share groups": a_share_group,
    "Open transactions": an_open_transaction,
    "Replicas, with their snapshots and holds": a_replica,
    "Keys of broadcasts": a_barrier,
}


@pytest.mark.deep
@pytest.mark.parametrize("title", REFUSALS)
@on_virtual_time
async def test_a_mirror_refuses_what_the_table_says(title):
    async with a_pair() as pair:
        for name in "ab":
            await everything.send(await pair.source.native.create_channel(name), "k")
        await REFUSALS[title](pair)
