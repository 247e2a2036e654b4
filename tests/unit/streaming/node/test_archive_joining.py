"""Joins and purges of a real leader, on virtual time."""

import asyncio

import pytest
from tests.unit.streaming.core.test_joining import a_fold
from tests.unit.streaming.node.kit import VCID, until
from tests.unit.streaming.node.test_archive_rounds import (
    OTHER,
    archived,
    copied,
    entries_of,
    shared_log,
)

from woodpecker.errors import NotWritten, OutcomeUnknown
from woodpecker.log.objects import LogObjects
from woodpecker.log.rules.disk_space import Copy
from woodpecker.streaming.core.archive import joining
from woodpecker.streaming.core.archive.records import Policy, SetPolicy
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.batch_meta import ExactCut, Keep
from woodpecker.streaming.node.archive import store
from woodpecker.streaming.node.archive.merge_planner import Job, MergePlanner
from woodpecker.streaming.node.archive.merging import Merger
from woodpecker.streaming.node.archive.verify import ArchiveVerifier, Verified
from woodpecker.streaming.node.read.lineage import Lineage
from woodpecker.testing.virtual import on_virtual_time

IS_JOINED = joining.is_joined
SMALL = {
    "archive_slice_bytes": 6000,
    "archive_unjoined_slices": 0,
    "archive_built_bytes": 500,
    "archive_object_bytes": 4000,
    "free_interval_ms": 1000,
}
BUILT_OR_STREAMED = pytest.mark.parametrize("object_bytes", [1 << 20, 4000])


def message(offset):
    return (b"<%d>" % offset).ljust(200)


async def fill(member, producing, batches=16):
    """Send batches of three messages, each of which becomes a slice."""
    for first in range(0, 3 * batches, 3):
        await producing.put(*map(message, range(first, first + 3)))
    await producing.put(b"other", vcid=OTHER)
    await copied(member)
    await asyncio.sleep(3)


def slices_of(member):
    return member.leader.sequencer.fold.archives[VCID].slices


def is_joined(member):
    return slices_of(member)[0].size_bytes >= 3000


async def check(cluster, member):
    verifier = ArchiveVerifier(Lineage(await cluster.reader()), cluster.admin, cluster.runtime)
    await verifier.verify(VCID, Verified())
    assert await archived(member) == [(at, message(at)) for at in range(48)]


def forbid_joins(monkeypatch):
    """Have slices stored as they were below feature level 9, until ``upgrade``."""
    monkeypatch.setattr(joining, "is_joined", lambda *_: False)


async def upgrade(cluster, monkeypatch):
    member = cluster.members["n1"]
    await cluster.release(member)
    monkeypatch.setattr(joining, "is_joined", IS_JOINED)
    await cluster.assign(member)
    await asyncio.sleep(10)


async def cut_at(member, offset, entries=()):
    seq = (entries or await entries_of(member))[offset // 3].seq + offset % 3
    cut = ExactCut(before=seq, offset=offset, removed_end=(seq - 1, 1))
    member.leader.sequencer.write_entry(cut, vcid=VCID)


async def stored_data(cluster):
    objects = cluster.log.objects
    return b"".join([await objects.get(one.name) for one in await objects.list("archive/")])


@BUILT_OR_STREAMED
@on_virtual_time
async def test_slices_are_joined_once_and_their_neighbours_are_not_moved(object_bytes):
    settings = SMALL | {"archive_object_bytes": object_bytes}
    async with shared_log(**settings) as (cluster, member, producing):
        await fill(member, producing)
        await check(cluster, member)
        archive, sizes = member.leader.archive, [one.size_bytes for one in slices_of(member)]
        assert [size >= 3000 for size in sizes] == [True] * 2 + [False] * 4
        assert archive.written_bytes < sum(sizes) + sum(sizes[:2]) + 400
        assert (archive.figures.unsettled_slices, archive.figures.merging.size_bytes) == (4, 0)


@on_virtual_time
async def test_a_due_join_does_not_part_a_merge_from_those_that_share_its_reads():
    async with shared_log(archive_block_bytes=256 << 10, archive_unjoined_slices=0) as (
        _,
        member,
        _,
    ):
        planner = MergePlanner(member.leader, compacted=False)
        planner._fold, planner.since_tick = a_fold([130_000_000] * 4 + [24_000] * 20, channels=2), 0
        for vcid in (0, 1):
            planner.look_again(vcid)
        jobs = [(job.vcid, job.is_merge, job.turn) for job in await planner.fresh_jobs()]
        assert sorted(jobs) == [(0, False, 0), (0, True, 0), (1, True, 0)]


@on_virtual_time
async def test_merges_share_their_reads_even_if_only_some_become_settled():
    async with shared_log(archive_slice_bytes=6000) as (_, member, _):
        jobs = [
            Job(vcid, a_fold([size] * 10).archives[0].slices, 10 * size, Policy(), is_merge=True)
            for vcid, size in ((VCID, 299), (OTHER, 301))
        ]
        assert [*map(len, Merger(member.leader, compacted=False)._portions(jobs))] == [2]


@BUILT_OR_STREAMED
@pytest.mark.parametrize("at", [10, 300], ids=["index", "block"])
@on_virtual_time
async def test_an_upgraded_store_is_joined_around_a_damaged_slice(monkeypatch, object_bytes, at):
    forbid_joins(monkeypatch)
    settings = SMALL | {"archive_object_bytes": object_bytes}
    async with shared_log(**settings) as (cluster, member, producing):
        await fill(member, producing)
        assert len(slices_of(member)) == 16
        damaged, objects = slices_of(member)[4], cluster.log.objects
        name = name_of(member.leader.sequencer.fold.archive_objects[damaged.token])
        data = bytearray(await objects.get(name))
        data[damaged.at + at] ^= 1
        await objects.delete(name)
        await objects.put(name, data)
        await upgrade(cluster, monkeypatch)
        before, middle, *after = slices_of(member)
        assert (before.messages, middle) == (12, damaged)
        assert max(one.messages for one in after) == 18
        assert member.leader.archive.damaged.count() == 1
        assert member.leader.archive.figures.old_slices == 0


@pytest.mark.parametrize("fault", ["lost reply", "other bytes", "new policy"])
@on_virtual_time
async def test_a_failed_join_leaves_no_object_and_is_repeated(monkeypatch, fault):
    put_stream, failed = LogObjects.put_stream, []

    async def fail_once(objects, name, parts, **options):
        if failed:
            return await put_stream(objects, name, parts, **options)
        failed.append(name)
        data = b"".join([part async for part in parts])
        await objects.put(name, data[:-1] + b"?" if fault == "other bytes" else data)
        if fault == "lost reply":
            raise OutcomeUnknown("no reply")
        if fault == "new policy":
            member.leader.sequencer.write_entry(SetPolicy(policy=Policy(version=1)), vcid=VCID)
        return None

    monkeypatch.setattr(LogObjects, "put_stream", fail_once)
    async with shared_log(**SMALL) as (cluster, member, producing):
        await fill(member, producing)
        await asyncio.sleep(5)
        assert is_joined(member)
        assert await cluster.log.objects.list(failed[0]) == []
        await check(cluster, member)


@on_virtual_time
async def test_joins_wait_for_room_on_the_disk(monkeypatch):
    async def nearly_full(_objects, _storage, _size_bytes, kind):
        if kind is Copy.JOIN:
            raise NotWritten("no room")

    monkeypatch.setattr(store, "check_headroom", nearly_full)
    async with shared_log(**SMALL) as (_, member, producing):
        await fill(member, producing)
        assert len(slices_of(member)) == 16
        monkeypatch.undo()
        await until(lambda: is_joined(member))


@on_virtual_time
async def test_the_rest_of_a_trimmed_slice_gets_no_storage_class(monkeypatch):
    put_stream, classes = LogObjects.put_stream, []

    async def noting(objects, name, parts, **options):
        classes.append(options["long_lived"])
        await put_stream(objects, name, parts, **options)

    monkeypatch.setattr(LogObjects, "put_stream", noting)
    async with shared_log(**SMALL, archive_dead_age_ms=60_000) as (_, member, producing):
        await fill(member, producing)
        assert set(classes) == {True}
        classes.clear()
        await cut_at(member, 1)
        await until(lambda: classes)
        assert classes == [False]


@pytest.mark.parametrize(("has_joins", "start"), [(True, 1), (True, 6), (True, 17), (False, 4)])
@on_virtual_time
async def test_trimmed_messages_leave_the_store_within_the_dead_age(monkeypatch, has_joins, start):
    if not has_joins:
        forbid_joins(monkeypatch)
    async with shared_log(**SMALL, archive_dead_age_ms=60_000) as (cluster, member, producing):
        await fill(member, producing)
        await cut_at(member, start)
        await asyncio.sleep(60)
        data = await stored_data(cluster)
        assert [at for at in range(48) if message(at) in data] == list(range(start, 48))
        found = [
            (entry.offset + index, payload)
            for entry in await entries_of(member)
            for index, payload in zip(entry.indexes or range(3), entry.payloads, strict=True)
        ]
        assert found == [(at, message(at)) for at in range(start, 48)]
        assert sum(one.messages for one in slices_of(member)) == 48 - start
        assert sum(one.content_bytes for one in slices_of(member)) == 200 * (48 - start)
        first = slices_of(member)[0]
        await asyncio.sleep(15)
        assert slices_of(member)[0] == first


@on_virtual_time
async def test_a_start_that_follows_the_retention_age_causes_no_rewrite():
    async with shared_log(**SMALL, archive_dead_age_ms=12_000) as (_, member, producing):
        await producing.put(*[message(0)] * 3)
        await asyncio.sleep(30)
        await fill(member, producing)
        first = slices_of(member)[0]
        member.leader.sequencer.write_entry(Keep(retention_age_s=25), vcid=VCID)
        await cut_at(member, 3)
        await asyncio.sleep(8)
        assert slices_of(member)[0] == first
        # The slice will no longer expire, so it must be rewritten after all.
        member.leader.sequencer.write_entry(Keep(retention_age_s=10**6), vcid=VCID)
        await asyncio.sleep(8)
        assert slices_of(member)[0].first_offset == 3


@on_virtual_time
async def test_a_trim_past_damage_is_purged_although_joins_keep_meeting_it(monkeypatch):
    forbid_joins(monkeypatch)
    settings = SMALL | {"archive_built_bytes": 1400, "archive_dead_age_ms": 30_000}
    async with shared_log(**settings) as (cluster, member, producing):
        await fill(member, producing)
        damaged, objects = slices_of(member)[0], cluster.log.objects
        assert damaged.messages > 3
        entries = await entries_of(member)
        name = name_of(member.leader.sequencer.fold.archive_objects[damaged.token])
        data = bytes(await objects.get(name))
        await objects.delete(name)
        await objects.put(name, data.replace(b"<1>", b"<?>"))
        await upgrade(cluster, monkeypatch)
        assert member.leader.archive.damaged.count() == 1
        await cut_at(member, 1, entries)
        await asyncio.sleep(10)
        requests = len(member.site.on_objects.requests)
        await asyncio.sleep(5)
        assert not [key for _, key in member.site.on_objects.requests[requests:] if name in key]
        await cut_at(member, 3, entries)
        await asyncio.sleep(10)
        assert member.leader.archive.damaged.count() == 0
        assert await archived(member) == [(at, message(at)) for at in range(3, 48)]
