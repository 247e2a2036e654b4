"""Merges, joins and moves keep every message, whatever fails or changes while they run."""

import asyncio

import pytest
from tests.unit.streaming.node.archive_kit import (
    DISK_OBJECTS,
    SHORT_BYTES,
    TIGHT_BYTES,
    TWO_BLOCKS,
    archive_reads,
    join_of,
    object_of,
    put_on_disk,
    spoil,
    verified,
)
from tests.unit.streaming.node.kit import VCID, until
from tests.unit.streaming.node.test_archive_joining import (
    SMALL,
    check,
    cut_at,
    fill,
    forbid_joins,
    is_joined,
    message,
    slices_of,
    stored_data,
    upgrade,
)
from tests.unit.streaming.node.test_archive_reading import control
from tests.unit.streaming.node.test_archive_rounds import OTHER, archived, copied, shared_log

from woodpecker.errors import NotWritten, Unavailable
from woodpecker.log.objects import LogObjects
from woodpecker.log.rules.staleness import StaleMetadata, closed_error
from woodpecker.streaming.codec.slices import decode_index
from woodpecker.streaming.core.archive import slowing
from woodpecker.streaming.core.archive.records import Policy, SetPolicy
from woodpecker.streaming.node.archive import joining, merge_planner, merging
from woodpecker.streaming.node.archive.joining import Abandoned, Join
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.streaming.node.read.moving_starts import delete_below
from woodpecker.testing.virtual import on_virtual_time

# Slices below a block are merged.
MERGED = {"archive_block_bytes": 10_000}


def messages(first, end):
    return [(at, message(at)) for at in range(first, end)]


async def a_slice_each(member, producing, offsets, vcids=(VCID,)):
    for offset in offsets:
        for vcid in vcids:
            await producing.put(message(offset), vcid=vcid)
        await copied(member)


@pytest.mark.parametrize("read_bytes", [1, 1500, 1 << 20])
@on_virtual_time
async def test_a_streamed_join_copies_every_block_however_its_reads_divide_them(
    monkeypatch, read_bytes
):
    monkeypatch.setattr(joining, "READ_BYTES", read_bytes)
    settings = {"archive_block_bytes": 1, "archive_built_bytes": 3000}
    async with shared_log(**settings) as (cluster, member, producing):
        values = [bytes([at]) * (50 + at * 370 % 1000) for at in range(24)]
        for value in values:
            await producing.put(value)
        await copied(member)
        first, *others = slices_of(member)
        await join_of(member, others).run()
        assert [one.messages for one in slices_of(member)] == [first.messages, 24 - first.messages]
        assert await archived(member) == list(enumerate(values))
        assert (await verified(cluster, member)).messages == 24


@on_virtual_time
async def test_a_nearly_full_disk_has_room_to_move_a_slice_but_not_to_join_any():
    async with shared_log(**TWO_BLOCKS) as (cluster, member, producing):
        await fill(member, producing, 6)
        disk, before = await put_on_disk(member, 1 << 40), slices_of(member)
        disk.others_bytes = disk.total_bytes - (await disk.measure("")).headroom_bytes
        for count in (2, 3):
            with pytest.raises(NotWritten):
                await join_of(member, before[:count]).run()
        await join_of(member, before[:1]).run()
        assert [one in before for one in slices_of(member)] == [False, True, True]
        assert (await verified(cluster, member)).messages == 18


@pytest.mark.parametrize("offset", [0, 3, 9, 15])
@on_virtual_time
async def test_a_streamed_join_names_the_slice_with_a_damaged_block_and_records_nothing(offset):
    async with shared_log(**TWO_BLOCKS) as (cluster, member, producing):
        await fill(member, producing, 6)
        await spoil(cluster, offset)
        before, damaged = slices_of(member), member.leader.archive.damaged
        with pytest.raises(Abandoned):
            await join_of(member, before).run()
        assert slices_of(member) == before
        assert [*filter(damaged.has, before)] == [before[offset // 6]]


@pytest.mark.parametrize("change", ["trim", "policy"])
@pytest.mark.parametrize("when", ["before", "while writing"])
@on_virtual_time
async def test_a_join_whose_channel_has_changed_is_given_up(monkeypatch, change, when):
    async def make_change():
        if change == "trim":
            await cut_at(member, 6)
        else:
            await control(member, SetPolicy(policy=Policy(version=1)))

    async def write_and_change(*arguments, **options):
        await write_stream(*arguments, **options)
        await make_change()

    write_stream = ArchiveStore.write_stream
    monkeypatch.setattr(ArchiveStore, "write_stream", write_and_change)
    async with shared_log(**TWO_BLOCKS) as (_, member, producing):
        await fill(member, producing, 6)
        before = slices_of(member)
        join = join_of(member, before)
        if when == "before":
            await make_change()
        reads = archive_reads(member)
        with pytest.raises(Abandoned):
            await join.run()
        assert slices_of(member) == before[change == "trim" :]
        assert (archive_reads(member) == reads) == (when == "before")
        assert member.leader.archive.damaged.count() == 0


@on_virtual_time
async def test_a_join_takes_old_metadata_for_no_damage(monkeypatch):
    async def refuse(*_, **__):
        raise closed_error("p0")

    async with shared_log(**TWO_BLOCKS) as (_, member, producing):
        await fill(member, producing, 4)
        monkeypatch.setattr(LogObjects, "read", refuse)
        with pytest.raises(StaleMetadata):
            await join_of(member, slices_of(member)).run()
        assert member.leader.archive.damaged.count() == 0


@pytest.mark.parametrize("fault", ["lost", "damaged"])
@on_virtual_time
async def test_a_merge_leaves_out_only_the_channel_whose_slice_it_cannot_read(fault):
    async with shared_log(**MERGED) as (cluster, member, producing):
        await a_slice_each(member, producing, [100])
        await a_slice_each(member, producing, [0], [OTHER])
        await a_slice_each(member, producing, range(1, 7), [VCID, OTHER])
        first, fold = slices_of(member)[0], member.leader.sequencer.fold
        if fault == "lost":
            await cluster.log.objects.delete(object_of(member, first))
        else:
            await spoil(cluster, 100)
        await a_slice_each(member, producing, [7], [VCID, OTHER])
        await asyncio.sleep(2)
        assert (len(slices_of(member)), len(fold.archives[OTHER].slices)) == (8, 1)
        assert await archived(member, OTHER) == messages(0, 8)
        assert [*filter(member.leader.archive.damaged.has, slices_of(member))] == [first]


@on_virtual_time
async def test_a_merge_brings_back_nothing_that_is_trimmed_while_it_is_written(monkeypatch):
    async def trim_first(store, new, pace):
        if any(one.messages == 8 for _, one in new.slices):
            await delete_below(member.leader, VCID, 1)
        await write(store, new, pace)

    write = ArchiveStore.write
    monkeypatch.setattr(ArchiveStore, "write", trim_first)
    async with shared_log(**MERGED) as (_, member, producing):
        await a_slice_each(member, producing, range(8), [VCID, OTHER])
        await asyncio.sleep(2)
        assert await archived(member) == messages(1, 8)
        assert await archived(member, OTHER) == messages(0, 8)
        assert len(member.leader.sequencer.fold.archives[OTHER].slices) == 1


@on_virtual_time
async def test_joins_that_keep_failing_keep_no_trimmed_message_in_the_store(monkeypatch, caplog):
    async def fail(_):
        raise Unavailable("the join has failed")

    monkeypatch.setattr(Join, "run", fail)
    settings = SMALL | {"archive_object_bytes": 6000, "archive_dead_age_ms": 30_000}
    async with shared_log(**settings) as (cluster, member, producing):
        await fill(member, producing)
        await cut_at(member, 1)
        await asyncio.sleep(60)
        assert message(0) not in await stored_data(cluster)
        assert caplog.text.count("the join has failed") == 1
        monkeypatch.undo()
        await until(lambda: is_joined(member))
        assert (await verified(cluster, member)).messages == 47


@pytest.mark.parametrize("limit", ["time", "number"])
@on_virtual_time
async def test_what_a_pass_leaves_undone_is_merged_by_later_ones(monkeypatch, limit):
    async def read_slowly(store, slices):
        await asyncio.sleep(2)
        return await read_many(store, slices)

    read_many = ArchiveStore.read_many
    monkeypatch.setattr(merge_planner, "STEP_SLICES", 2)
    if limit == "time":
        monkeypatch.setattr(ArchiveStore, "read_many", read_slowly)
    else:
        monkeypatch.setattr(merging, "MOST_JOBS", 2)
    async with shared_log(**MERGED, archive_apart_bytes=1, archive_object_bytes=6000) as (
        cluster,
        member,
        producing,
    ):
        vcids, fold = range(100, 107), member.leader.sequencer.fold
        for vcid in vcids:
            await cluster.create(member, vcid)
        await a_slice_each(member, producing, range(8), vcids)
        await until(lambda: fold.archives.count_slices() == len(vcids))
        await asyncio.sleep(3)
        for vcid in vcids:
            assert await archived(member, vcid) == messages(0, 8)
        figures = member.leader.archive.figures
        assert (figures.merging.size_bytes, figures.unsettled_slices) == (0, 0)


@on_virtual_time
async def test_merging_is_behind_only_while_each_pass_leaves_more_undone(monkeypatch):
    monkeypatch.setattr(slowing, "MOST_OVERDUE_SLICES", 0)
    monkeypatch.setattr(merging, "MOST_JOBS", 0)
    async with shared_log(**MERGED) as (_, member, producing):
        figures = member.leader.archive.figures
        await a_slice_each(member, producing, range(8))
        await asyncio.sleep(3)
        assert not figures.is_merging_behind
        await producing.put(message(8))
        await until(lambda: figures.is_merging_behind, within_s=5)
        await until(lambda: not figures.is_merging_behind, within_s=5)


@pytest.mark.parametrize("fault", ["no room", "abandoned"])
@on_virtual_time
async def test_old_slices_are_joined_in_the_end_although_the_first_attempts_fail(
    monkeypatch, fault
):
    async def fail_once(_):
        monkeypatch.setattr(Join, "run", run)
        raise Abandoned

    run = Join.run
    forbid_joins(monkeypatch)
    async with shared_log(**SMALL) as (cluster, member, producing):
        await fill(member, producing)
        disk = await put_on_disk(member, 1 << 30)
        if fault == "no room":
            disk.others_bytes = disk.total_bytes - (1 << 20) - 5000
        else:
            monkeypatch.setattr(Join, "run", fail_once)
        await upgrade(cluster, monkeypatch)
        assert (len(slices_of(member)) == 16) == (fault == "no room")
        disk.others_bytes = 0
        await until(lambda: len(slices_of(member)) == 6)
        await check(cluster, member)


@pytest.mark.parametrize(("disk_bytes", "slices"), [(SHORT_BYTES, 1), (TIGHT_BYTES, 8)])
@on_virtual_time
async def test_merges_wait_while_the_disk_is_tight(disk_bytes, slices):
    async with shared_log(**MERGED, **DISK_OBJECTS) as (_, member, producing):
        await put_on_disk(member, disk_bytes)
        await a_slice_each(member, producing, range(8))
        await asyncio.sleep(3)
        assert len(slices_of(member)) == slices


@pytest.mark.parametrize("older_objects", [0, 1, 2])
@on_virtual_time
async def test_a_tight_disk_still_moves_the_slices_of_a_half_dead_object(
    monkeypatch, older_objects
):
    monkeypatch.setattr(merge_planner, "STEP_SLICES", 2)
    async with shared_log(**TWO_BLOCKS, **DISK_OBJECTS) as (_, member, producing):
        await a_slice_each(member, producing, range(older_objects), [OTHER])
        await fill(member, producing, 6)
        await put_on_disk(member, TIGHT_BYTES)
        last = slices_of(member)[-1]
        await cut_at(member, 6)
        await asyncio.sleep(3)
        assert slices_of(member)[-1] == last
        await delete_below(member.leader, VCID, 12)
        await until(lambda: last.token not in member.leader.sequencer.fold.archive_objects)
        assert await archived(member) == messages(12, 18)


@on_virtual_time
async def test_a_short_disk_joins_no_slices_beyond_the_size_of_a_step():
    async with shared_log(**SMALL) as (cluster, member, producing):
        disk = await put_on_disk(member, 100_000)
        await fill(member, producing)
        await asyncio.sleep(5)
        assert not is_joined(member)
        disk.total_bytes = 400_000
        await until(lambda: is_joined(member))
        await check(cluster, member)


@pytest.mark.parametrize("compact", [False, True])
@on_virtual_time
async def test_small_slices_become_one_block_whether_or_not_their_channel_is_compacted(compact):
    async with shared_log(**MERGED) as (_, member, producing):
        policy = Policy(compact=compact, min_compaction_lag_ms=3_600_000)
        await control(member, SetPolicy(policy=policy))
        for offset in range(8):
            await producing.put(message(offset), keys=[b"k"])
            await copied(member)
        await asyncio.sleep(2)
        (merged,) = slices_of(member)
        assert len(decode_index(await member.leader.archive.read(merged), merged)) == 1
        assert await archived(member) == messages(0, 8)
