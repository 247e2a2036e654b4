"""Who may remove a message: every removal meets every holder on a running service [C1420].

The rows and columns come from the code. A new kind of either, a new place that removes messages, and
a new table of named things in the fold all fail here until somebody has decided their cells.
"""

import ast
import asyncio
import re
from contextlib import AsyncExitStack, asynccontextmanager
from functools import cache, partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.kit.linked_files import add_ballast, link_in_memory
from tests.tiers import in_ci
from tests.unit.kafka.service_kit import a_service
from tests.unit.kafka.share_kit import Sharer
from tests.unit.streaming.replicas.kit import Rows
from tests.unit.tools.mirror.kit import a_pair

import woodpecker as wp
from woodpecker.cli.common.holders import holders_of_deletion
from woodpecker.kafka.wire import groups_api, records_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.log.upkeep.holds import holding
from woodpecker.server.findings import attention
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.removal import EFFECTS, Effect, HolderKind, Removal, holder_of
from woodpecker.streaming.core.tables.base import CoordinatorTable, PerChannelTable
from woodpecker.streaming.node.holders import find_holders
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")

SOURCE = Path(wp.__file__).parent
MANUAL = Path(__file__).parents[3] / "docs/reference/retention.md"

# Each holder has finished the first three messages. Both halves have an older value and a tombstone.
FINISHED = [(b"a", b"old"), (b"x", None), (b"a", b"new")]
NEEDED = [(b"b", b"old"), (b"y", None), (b"b", b"new"), (b"z", b"last")]
OLD_VALUE, TOMBSTONE, LAST = 3, 4, 6
NAME, NOBODY = "slow", "nobody"


async def write(kafka, topic, messages, index=0):
    for key, value in messages:
        data = pack([Record(0, 1_000, key, value)], base_offset=0)
        assert (await kafka.produce(topic, data, index)).error_code == Error.NONE


async def commit(kafka, topic, offset, group=NAME):
    one = groups_api.CommittedPartition(partition_index=0, committed_offset=offset)
    topics = [groups_api.CommittedTopic(name=topic, partitions=[one])]
    answer = await kafka.ask(groups_api.OffsetCommitRequest(group_id=group, topics=topics))
    assert answer.topics[0].partitions[0].error_code == Error.NONE


async def save(channel, name, **options):
    async with Rows().of(channel, name=name, keep_snapshots=1, **options) as replica:
        await replica.snapshot()


async def offsets_in(channel):
    return [message.offset async for message in channel.consume(end="tail")]


async def delete_records(kafka, topic):
    below = [records_api.DeleteRecordsPartition(partition_index=0, offset=LAST)]
    topics = [records_api.DeleteRecordsTopic(name=topic, partitions=below)]
    answer = await kafka.ask(records_api.DeleteRecordsRequest(topics=topics, timeout_ms=10_000))
    return answer.topics[0].partitions[0].error_code


# --- the columns: each holds a channel from its end on ---


async def subscribe(_world, channel, **options):
    async with channel.subscribe(NAME, start="latest", **options):
        pass


async def back_up(world, channel):
    """The queue finishes all its messages as dead letters while a backup holds its log."""
    log = world.service.node.leader_of(channel.pchannel).log
    await world.stack.enter_async_context(holding(log._env, log.name, log.log_id))
    await world.service.native.create_channel("letters")
    queue = channel.subscribe("jobs", shared=True, start="latest", dead_letters="letters")
    worker = await world.stack.enter_async_context(queue)

    async def reject():
        async for message in worker:
            await worker.reject(message)

    world.stack.callback(asyncio.ensure_future(reject()).cancel)


async def share(world, channel):
    member = Sharer(world.service.connect(), topics=(channel.name,), group="jobs")
    while not (await member.heartbeat()).assigned:
        await asyncio.sleep(1)
    await member.leave()


HOLDERS = {
    HolderKind.SUBSCRIPTION: subscribe,
    HolderKind.QUEUE: partial(subscribe, shared=True),
    HolderKind.BACKUP: back_up,
    HolderKind.REPLICA: lambda _, channel: save(channel, NAME),
    HolderKind.GROUP: lambda world, channel: commit(world.kafka, channel.name, len(FINISHED)),
    HolderKind.SHARE_GROUP: share,
}

# --- the rows: each asks for a removal, and returns whom its preview or result names ---

REFUSED = object()


async def alter(world, channel, **options):
    await world.service.native.alter_channel(channel.name, **options)


async def by_kafka(world, channel):
    error = await delete_records(world.kafka, channel.name)
    assert error in (Error.NONE, Error.POLICY_VIOLATION)
    return REFUSED if error else None


async def in_source(world, channel):
    assert await delete_records(world.writer, channel.name) == Error.NONE


async def trim(_world, channel, *, force=False):
    preview = await channel.trim("latest", force=force, dry_run=True)
    result = await channel.trim("latest", force=force)
    assert (preview.held_by, preview.behind) == (result.held_by, result.behind)
    return [*filter(None, [result.held_by]), *result.behind]


async def delete(world, channel):
    named = await holders_of_deletion(world.service.native, channel.name)
    await world.service.native.delete_channel(channel.name)
    return named


def compact(delete_retention_ms):
    options = {"max_lag_ms": 10_000, "delete_retention_ms": delete_retention_ms}
    return partial(alter, compact=wp.streaming.Compaction(**options))


REMOVERS = {
    Removal.RETENTION: [partial(alter, retention_age_s=60), partial(alter, retention_bytes=1)],
    Removal.EXPIRY: [partial(alter, expire_after_s=60)],
    Removal.MIRROR: [in_source],
    Removal.DELETE_RECORDS: [by_kafka],
    Removal.TRIM: [trim],
    Removal.REPLICA_TRIM: [lambda _, channel: save(channel, "trimming", trim=True)],
    Removal.OLD_VALUES: [compact(86_400_000)],
    Removal.TOMBSTONES: [compact(1_000)],
    Removal.FORCED_TRIM: [partial(trim, force=True)],
    Removal.DELETION: [delete],
}
IN_BACKGROUND = (Removal.RETENTION, Removal.OLD_VALUES, Removal.TOMBSTONES)


@asynccontextmanager
async def a_world(*, is_mirror=False):
    """Messages are sent through ``writer``, and have arrived once ``arrived`` returns."""
    async with AsyncExitStack() as stack:
        world = SimpleNamespace(stack=stack, arrived=partial(asyncio.sleep, 0))
        if is_mirror:
            pair = await stack.enter_async_context(a_pair())
            world.service, world.writer, world.arrived = pair.target, pair.there, pair.copy
        else:
            world.service = await stack.enter_async_context(a_service())
            world.writer = world.service.connect()
        world.kafka = world.service.connect()
        yield world


async def held_channels(world, kinds):
    """Return a channel for each kind of holder, which needs the second half of its messages."""
    names = {kind: kind.replace(" ", "-") for kind in kinds}
    for name in names.values():
        await world.writer.create(name)
        await write(world.writer, name, FINISHED)
    await world.arrived()
    channels = {kind: await world.service.native.open_channel(names[kind]) for kind in kinds}
    for kind, channel in channels.items():
        if kind != NOBODY:
            await HOLDERS[kind](world, channel)
        await write(world.writer, channel.name, NEEDED)
    await world.arrived()
    await asyncio.sleep(5)
    return channels


async def effect_of(removal, kind, channel, named):
    """Tell from a channel's messages what a removal has done about its holder."""
    if removal is Removal.EXPIRY:
        try:
            assert len(await offsets_in(channel)) == len(FINISHED) + len(NEEDED)
        except wp.NotFound:
            return Effect.PASSES
        return Effect.STOPS
    left = [] if removal is Removal.DELETION else await offsets_in(channel)
    if named is REFUSED:
        assert len(left) == len(FINISHED) + len(NEEDED)
        return Effect.IS_REFUSED
    if named:
        (holder,) = map(holder_of, named)
        assert holder.kind == (HolderKind.SUBSCRIPTION if kind is HolderKind.QUEUE else kind)
    if (TOMBSTONE if removal is Removal.TOMBSTONES else OLD_VALUE) not in left:
        return Effect.ASKS if named else Effect.PASSES
    assert named is None or named, "a trim names who has stopped it"
    # Tombstones and sizes go by whole slices, and a backup's first hold is on the whole channel.
    if removal not in (Removal.TOMBSTONES, Removal.RETENTION) and kind is not HolderKind.BACKUP:
        assert 0 not in left, "what nobody needs is removed"
    return Effect.STOPS


@pytest.mark.deep
@pytest.mark.parametrize(
    ("removal", "remove"),
    [
        pytest.param(removal, remove, id=f"{removal.name}-{number}")
        for removal in Removal
        for number, remove in enumerate(REMOVERS.get(removal, ()))
    ],
)
@pytest.mark.parametrize("links", in_ci([False], [False, True]), ids=["new", "linked"])
@on_virtual_time
async def test_each_removal_treats_each_holder_as_the_table_says(
    removal, remove, links, monkeypatch
):
    if links:
        link_in_memory(monkeypatch)
    async with a_world(is_mirror=removal is Removal.MIRROR) as world:
        channels = await held_channels(world, [NOBODY, *HolderKind])
        if links:
            await add_ballast(world.service.native)
            await asyncio.sleep(150)
            fold = world.service.node.leader_of(channels[NOBODY].pchannel).sequencer.fold
            assert all(fold.archives[one.vcid].slices[0].links for one in channels.values())
        named = {kind: await remove(world, channel) for kind, channel in channels.items()}
        await asyncio.sleep(130 if removal is Removal.EXPIRY else 0)
        for _ in range(3 if removal in IN_BACKGROUND else 0):
            await asyncio.sleep(130)
            for channel in channels.values():
                await write(world.writer, channel.name, NEEDED[-1:])
        await world.arrived()
        found = {
            kind: await effect_of(removal, kind, channels[kind], named[kind]) for kind in named
        }
        assert found == {NOBODY: Effect.PASSES, **EFFECTS[removal]}


# --- nothing is missing from the table ---

REMOVING_CALLS = re.compile(
    r"starts\.move|delete_below|remove_unheld|follow_source|Replacement|Delete"
)
# The files that make such calls, with the rows that they carry out or why they need none.
REMOVING_FILES = {
    "kafka/backend/partition.py": [Removal.DELETE_RECORDS],
    "streaming/core/write/orders.py": [Removal.DELETION],
    "streaming/node/archive/compactor.py": [Removal.OLD_VALUES, Removal.TOMBSTONES],
    "streaming/node/archive/joining.py": "a join keeps every message",
    "streaming/node/archive/merging.py": "a merge drops only what lies below the start",
    "streaming/node/archive/rounds.py": [Removal.RETENTION],
    "streaming/node/archive/starts.py": [Removal.RETENTION],
    "streaming/node/holders.py": [Removal.MIRROR, Removal.REPLICA_TRIM],
    "streaming/node/holds.py": [Removal.REPLICA_TRIM],
    "streaming/node/mirror/partitions.py": [Removal.MIRROR],
    "streaming/node/read/moving_starts.py": [Removal.RETENTION, Removal.TRIM, Removal.FORCED_TRIM],
    "streaming/node/write/deleting.py": [Removal.EXPIRY, Removal.DELETION],
}
# The fold's tables of named things, with the holders in them or why they hold nothing.
NAMED_TABLES = {
    "SubscriptionTable": [HolderKind.SUBSCRIPTION],
    "QueueTable": [HolderKind.QUEUE, HolderKind.SHARE_GROUP, HolderKind.BACKUP],
    "HoldTable": [HolderKind.REPLICA],
    "GroupTable": [HolderKind.GROUP],
    "ConsumerGroupTable": "it has members, whose offsets are in GroupTable",
    "ShareGroupTable": "it has settings, and the progress is in QueueTable",
    "MirroredGroupTable": "it marks groups of GroupTable",
    "PendingOffsetTable": "until its transaction commits, a group holds from its earlier offset",
    "TransactionalIdTable": "it belongs to producers",
    "OwnerTable": "it has only the names of users",
    "GroupOwnerTable": "it has only the names of users",
}


@cache
def removes(text):
    """Whether source code calls something that can make messages go."""
    if not REMOVING_CALLS.search(text):
        return False
    calls = (ast.unparse(node.func) for node in ast.walk(ast.parse(text)) if type(node) is ast.Call)
    return any(re.search(rf"(^|\.)({REMOVING_CALLS.pattern})$", call) for call in calls)


def undecided(*, sources=(), tables=(), removals=(), kinds=()):
    """Return what the code has and this file lacks, or the reverse. The arguments plant more."""
    files = [*(SOURCE / "streaming").rglob("*.py"), *(SOURCE / "kafka").rglob("*.py")]
    texts = {path.relative_to(SOURCE).as_posix(): path.read_text() for path in files}
    removing = {name for name, text in (texts | dict(sources)).items() if removes(text)}
    fold = Fold()
    in_fold = [*(getattr(fold, name) for name in dir(fold) if name[0] != "_"), *tables]
    named = {
        type(one).__name__ for one in in_fold if isinstance(one, PerChannelTable | CoordinatorTable)
    }

    def listed(decisions):
        return {one for some in decisions.values() if isinstance(some, list) for one in some}

    rows, columns = {*Removal, *removals}, {*HolderKind, *kinds}
    differences = [removing ^ set(REMOVING_FILES), named ^ set(NAMED_TABLES)]
    differences += [rows ^ set(known) for known in (EFFECTS, REMOVERS, listed(REMOVING_FILES))]
    differences += [columns ^ set(known) for known in (HOLDERS, listed(NAMED_TABLES))]
    return set().union(*differences)


def test_every_remover_and_every_holder_is_in_the_table():
    assert undecided() == set()


def test_a_planted_remover_or_holder_is_noticed():
    class BookmarkTable(PerChannelTable):
        pass

    sources = {"streaming/node/sweeping.py": "leader.starts.move(vcid, record)"}
    found = undecided(sources=sources, tables=[BookmarkTable()], removals=["x"], kinds=["y"])
    assert found - undecided() == {*sources, "BookmarkTable", "x", "y"}


def test_the_manual_has_the_table():
    section = MANUAL.read_text().partition("## Who may remove a message")[2].split("\n\n")
    _, _, *lines = next(block for block in section if block.startswith("|")).splitlines()
    cells = [[cell.strip() for cell in line.split("|")[2:-1]] for line in lines]
    kinds = HolderKind
    columns = [
        (kinds.SUBSCRIPTION, kinds.QUEUE, kinds.BACKUP),
        (kinds.REPLICA,),
        (kinds.GROUP, kinds.SHARE_GROUP),
    ]
    assert {kind for column in columns for kind in column} == set(HolderKind)
    expected = [[{EFFECTS[row][kind] for kind in column} for column in columns] for row in Removal]
    assert [[{cell} for cell in row] for row in cells] == expected


# --- single cells ---


@on_virtual_time
async def test_a_group_holds_the_partitions_in_which_it_has_not_committed():
    async with a_world() as world:
        for topic in ("t", "other"):
            await world.kafka.create(topic, partitions=2)
            for index in range(2):
                await write(world.kafka, topic, FINISHED, index)
        await commit(world.kafka, "t", len(FINISHED))
        channel, other = [await world.service.native.open_channel(name) for name in ("t", "other")]
        assert (await channel.trim("latest")).held_by == "group slow"
        assert [await offsets_in(channel.partition(index)) for index in range(2)] == [[], [0, 1, 2]]
        assert (await other.trim("latest")).held_by is None


@pytest.mark.parametrize("kind", [HolderKind.GROUP, HolderKind.SHARE_GROUP])
@on_virtual_time
async def test_the_leader_refuses_the_trim_of_a_client_that_does_not_know_groups(kind):
    async with a_world() as world:
        (channel,) = (await held_channels(world, [kind])).values()
        (admin,) = await channel._admins()
        with pytest.raises(wp.Conflict, match=f"{kind} '.*' still needs.*`woodpecker .* delete "):
            await admin.trim((await admin.end()).seq)
        assert len(await offsets_in(channel)) == LAST + 1


@pytest.mark.parametrize(
    ("kind", "removal", "command"),
    [
        (HolderKind.GROUP, Removal.REPLICA_TRIM, "group delete slow"),
        (HolderKind.SHARE_GROUP, Removal.REPLICA_TRIM, "subscription delete share-group jobs"),
        (HolderKind.SUBSCRIPTION, Removal.MIRROR, "subscription delete subscription slow"),
    ],
)
@on_virtual_time
async def test_an_abandoned_holder_is_a_finding_and_the_removal_continues_without_it(
    kind, removal, command, monkeypatch
):
    monkeypatch.setattr(attention, "MUCH_HELD_BYTES", 1)
    async with a_world(is_mirror=removal is Removal.MIRROR) as world:
        (channel,) = (await held_channels(world, [kind])).values()
        await REMOVERS[removal][0](world, channel)
        await world.arrived()
        await asyncio.sleep(5)
        holders = await find_holders(world.service.node.leader_of(channel.pchannel))
        (need,) = attention._of_holders([SimpleNamespace(status=SimpleNamespace(holders=holders))])
        assert need.command == f"woodpecker {command}"
        assert need.text.startswith(kind.capitalize())
        if kind is HolderKind.GROUP:
            await world.kafka.ask(groups_api.DeleteGroupsRequest(groups_names=[NAME]))
        else:
            await channel.delete_subscription(command.split()[-1])
        await asyncio.sleep(35)
        assert OLD_VALUE not in await offsets_in(channel)


@on_virtual_time
async def test_only_a_forced_trim_works_while_the_groups_cannot_be_asked(monkeypatch):
    async def silent(*_):
        await asyncio.Event().wait()

    async with a_world() as world:
        (channel,) = (await held_channels(world, [HolderKind.GROUP])).values()
        monkeypatch.setattr("woodpecker.streaming.node.group_offsets.list_slowest_groups", silent)
        with pytest.raises(wp.Unavailable, match="groups may need messages"):
            await channel.trim("latest")
        await save(channel, "trimming", trim=True)
        assert len(await offsets_in(channel)) == LAST + 1
        assert (await channel.trim("latest", force=True)).behind == ("group (unknown)",)
        assert await offsets_in(channel) == []


@on_virtual_time
async def test_compaction_follows_a_replica_and_spares_one_that_registers_meanwhile(monkeypatch):
    async with a_world() as world:
        (channel,) = (await held_channels(world, [NOBODY])).values()
        archive = world.service.node.leader_of(channel.pchannel).archive
        real, has_registered = archive.write, asyncio.Event()

        async def register_first(*arguments):
            fold = world.service.node.leader_of(channel.pchannel).sequencer.fold
            if fold.archives.of(channel.vcid).slices and not has_registered.is_set():
                async with Rows().of(channel, name=NAME, keep_snapshots=1):
                    has_registered.set()
            await real(*arguments)

        monkeypatch.setattr(archive, "write", register_first)
        await REMOVERS[Removal.OLD_VALUES][0](world, channel)
        await asyncio.sleep(200)
        assert has_registered.is_set()
        assert await offsets_in(channel) == [*range(LAST + 1)]
        await save(channel, NAME)
        await asyncio.sleep(200)
        assert await offsets_in(channel) == [1, 2, 4, 5, 6]
