"""A purge removes exactly the trimmed messages of a slice, and only once that is due [C563]."""

import asyncio
import re

import pytest
from tests.unit.streaming.node.archive_kit import (
    TWO_BLOCKS,
    archive_reads,
    pace_of,
    spoil,
    verified,
)
from tests.unit.streaming.node.kit import VCID, until
from tests.unit.streaming.node.test_archive_compaction import Topic, a_topic
from tests.unit.streaming.node.test_archive_joining import cut_at, fill, message, slices_of
from tests.unit.streaming.node.test_archive_rounds import (
    OTHER,
    archived,
    copied,
    copied_at_last,
    entries_of,
    shared_log,
    start_of,
)

from woodpecker.errors import NotWritten
from woodpecker.log.objects import LogObjects
from woodpecker.log.rules.staleness import closed_error
from woodpecker.streaming.codec.records import CHECKPOINTS
from woodpecker.streaming.core.archive import expiry
from woodpecker.streaming.core.archive.purging import patience_ms
from woodpecker.streaming.core.batch_meta import Delete, Keep, Trim
from woodpecker.streaming.node.archive import keyed_entries, purging
from woodpecker.streaming.node.archive.joining import Join
from woodpecker.streaming.node.archive.purging import Purges
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.streaming.node.read.moving_starts import delete_below
from woodpecker.testing.virtual import on_virtual_time

SOON = {"archive_dead_age_ms": 12_000}


def pairs(*offsets):
    return [(b"k%d" % at, message(at)) for at in offsets]


async def purge(member, start):
    """Trim, and purge without waiting for that to be due."""
    await delete_below(member.leader, VCID, start)
    purges, policy = Purges(member.leader), member.leader.sequencer.fold.policies.of(VCID)
    purges.look(VCID, is_inherited=False)
    await purges.purge(VCID, slices_of(member)[0], start, policy, pace_of(member))


async def stored_in_first(member):
    data = bytes(await member.leader.archive.read(slices_of(member)[0]))
    return [int(offset) for offset in re.findall(rb"<(\d+)> ", data)]


def one_slice(**settings):
    return a_topic(archive_block_bytes=1000, **settings)


async def archive(topic):
    await topic.cluster.create(topic.member, OTHER)
    await copied(topic.member)
    assert len(topic.archive.slices) == 1


@pytest.mark.parametrize("read_bytes", [1, 1 << 20])
@pytest.mark.parametrize("send", [Topic.native, Topic.transaction, Topic.kafka])
@on_virtual_time
async def test_a_slice_loses_exactly_what_is_trimmed_wherever_the_start_lies(
    monkeypatch, send, read_bytes
):
    monkeypatch.setattr(purging, "READ_BYTES", read_bytes)
    async with one_slice() as topic:
        # Each block has two batches.
        for first in range(0, 48, 3):
            await send(topic, *pairs(first, first + 1, first + 2))
        await archive(topic)
        member, before = topic.member, await topic.natively()
        for start in (1, 2, 3, 6, 19, 40, 47):
            await purge(member, start)
            assert await stored_in_first(member) == [*range(start, 48)]
            assert await topic.natively() == before[start:]
            assert (await verified(topic.cluster, member)).messages == 48 - start
            content_bytes = sum(entry.size_bytes for entry in await entries_of(member))
            assert topic.archive.content_bytes == content_bytes


@pytest.mark.parametrize("obstacle", ["unreadable", "no library"])
@on_virtual_time
async def test_a_kafka_batch_that_cannot_be_opened_stays_whole(monkeypatch, obstacle):
    async with one_slice() as topic:
        await topic.kafka(*pairs(0))
        await topic.kafka(*pairs(1, 2), damage=b"\x7e" * (obstacle == "unreadable"))
        await topic.kafka(*pairs(3))
        await archive(topic)
        monkeypatch.setattr(keyed_entries, "is_installed", lambda: obstacle != "no library")
        await purge(topic.member, 2)
        assert await stored_in_first(topic.member) == [1, 2, 3]
        purged = topic.archive
        await purge(topic.member, 2)
        assert topic.archive == purged


@pytest.mark.parametrize("send", [Topic.native, Topic.kafka])
@on_virtual_time
async def test_a_start_in_a_gap_that_compaction_has_left_removes_nothing_more(send):
    async with one_slice() as topic:
        await send(topic, (b"a", message(0)), (b"a", message(1)), *pairs(2, 3))
        await send(topic, (b"a", message(4)))
        await topic.set_policy()
        await topic.settled()
        compacted = topic.archive
        for start in (1, 2):
            await purge(topic.member, start)
            assert topic.archive == compacted
        await purge(topic.member, 3)
        assert await stored_in_first(topic.member) == [3, 4]


@on_virtual_time
async def test_a_purge_copies_no_damage_and_is_not_stopped_by_damage_that_it_removes():
    async with shared_log(archive_block_bytes=1, **SOON) as (cluster, member, producing):
        await fill(member, producing, 8)
        entries, before = await entries_of(member), slices_of(member)
        await spoil(cluster, 7)
        await cut_at(member, 1, entries)
        await asyncio.sleep(5)
        assert (slices_of(member), member.leader.archive.damaged.count()) == (before, 1)
        await cut_at(member, 9, entries)
        await asyncio.sleep(5)
        assert await archived(member) == [(at, message(at)) for at in range(9, 24)]
        assert (await verified(cluster, member)).messages == 15


@pytest.mark.parametrize("send", [Topic.native, Topic.transaction])
@pytest.mark.parametrize("start", [3, 5, 6, 7, 9, 13])
@on_virtual_time
async def test_only_a_slice_whose_trimmed_messages_have_all_expired_is_spared(send, start):
    async with one_slice() as topic:
        for first in range(0, 15, 3):
            await asyncio.sleep(100 * (first == 6))
            await send(topic, *pairs(first, first + 1, first + 2))
        await archive(topic)
        topic.member.leader.sequencer.write_entry(Keep(retention_age_s=50), vcid=VCID)
        await purge(topic.member, start)
        assert await stored_in_first(topic.member) == [*range(0 if start <= 6 else start, 15)]


@pytest.mark.parametrize("is_inherited", [False, True])
@on_virtual_time
async def test_a_purge_waits_for_further_trims_but_they_do_not_postpone_it(is_inherited):
    # The leader's own purge comes too late to interfere.
    async with shared_log(archive_interval_ms=60_000, archive_dead_age_ms=60_000) as (
        _,
        member,
        producing,
    ):
        await producing.put(b"a", b"b", b"c")
        await copied_at_last(member)
        leader, purges = member.leader, Purges(member.leader)
        wait_s = patience_ms(VCID, leader.settings, is_inherited=is_inherited) / 1000
        due = []
        for start in (1, 2, 2, 2):
            await delete_below(leader, VCID, start)
            due.append(purges.look(VCID, is_inherited=is_inherited))
            await asyncio.sleep(0.4 * wait_s)
        assert due == [None, None, None, 2]


@on_virtual_time
async def test_a_slice_that_has_lost_much_is_purged_as_soon_as_its_start_stands_still(monkeypatch):
    monkeypatch.setattr(expiry, "LARGE_SLICE_BYTES", 0)
    async with shared_log(**TWO_BLOCKS) as (_, member, producing):
        await fill(member, producing, 4)
        purges, due = Purges(member.leader), []
        for start in (1, 1, 4, 5, 5, 6, 10, 10):
            await delete_below(member.leader, VCID, start)
            due.append(purges.look(VCID, is_inherited=False))
        assert due == [None, None, None, None, 5, None, None, 10]


@on_virtual_time
async def test_a_slice_is_read_once_for_each_start_even_if_nothing_can_be_removed():
    async with one_slice(**SOON) as topic:
        await topic.kafka(*pairs(0, 1), damage=b"\x7e")
        await archive(topic)
        await delete_below(topic.member.leader, VCID, 1)
        await asyncio.sleep(5)
        reads = archive_reads(topic.member)
        await asyncio.sleep(10)
        assert archive_reads(topic.member) == reads


async def trim_both_channels(member, producing):
    for vcid in (VCID, OTHER):
        await producing.put(b"trimmed", b"kept", vcid=vcid)
    await copied(member)
    for vcid in (VCID, OTHER):
        await delete_below(member.leader, vcid, 1)


async def messages_in(member, vcid):
    return [data for _, data in await archived(member, vcid)]


@on_virtual_time
async def test_a_slice_that_has_no_room_holds_up_no_other_purge(monkeypatch, caplog):
    write = Join.write

    async def refuse_one(join, parts, sources, head):
        if sources[0][0] in slices_of(member):
            raise NotWritten("the disk is full")
        await write(join, parts, sources, head)

    monkeypatch.setattr(Join, "write", refuse_one)
    async with shared_log(**SOON) as (_, member, producing):
        await trim_both_channels(member, producing)
        await asyncio.sleep(5)
        assert await messages_in(member, OTHER) == [b"kept"]
        assert "the disk is full" in caplog.text
        monkeypatch.undo()
        await asyncio.sleep(2)
        assert await messages_in(member, VCID) == [b"kept"]


@on_virtual_time
async def test_a_channel_that_is_deleted_while_its_purge_waits_disturbs_no_other():
    async with shared_log(archive_dead_age_ms=60_000) as (_, member, producing):
        await trim_both_channels(member, producing)
        await asyncio.sleep(2)
        member.leader.sequencer.write_entry(Delete(), vcid=VCID)
        await asyncio.sleep(12)
        assert await messages_in(member, OTHER) == [b"kept"]


@pytest.mark.parametrize("obstacle", ["damage", "old metadata"])
@on_virtual_time
async def test_only_damage_lets_the_search_for_exact_starts_pass_over_a_channel(
    monkeypatch, obstacle
):
    async def refuse(*_, **__):
        raise closed_error("p0")

    async with shared_log() as (cluster, member, producing):
        await cluster.create(member, 9)
        trims = {}
        for vcid, first in ((VCID, message(0)), (9, b"not trimmed"), (OTHER, b"sound")):
            trims[vcid] = Trim(before=(await producing.put(first, b"kept", vcid=vcid)).seq + 1)
            await copied(member)
        await producing.put(b"a second slice")
        await copied(member)
        if obstacle == "damage":
            await spoil(cluster, 0)
        else:
            monkeypatch.setattr(LogObjects, "read", refuse)
        for vcid in (VCID, OTHER):
            member.leader.sequencer.write_entry(trims[vcid], vcid=vcid)
            await asyncio.sleep(3)
        damaged = [*map(member.leader.archive.damaged.has, slices_of(member))]
        assert damaged == [obstacle == "damage", False]
        monkeypatch.undo()
        await until(lambda: start_of(member, OTHER) == (trims[OTHER].before, 1), within_s=2)
        reads = archive_reads(member)
        await asyncio.sleep(3)
        assert archive_reads(member) == reads


@on_virtual_time
async def test_expired_messages_are_read_once_and_purged_only_when_their_age_is_lifted():
    async with one_slice(**SOON) as topic:
        await topic.native(*pairs(0))
        await asyncio.sleep(100)
        await topic.native(*pairs(1))
        await archive(topic)
        sequencer = topic.member.leader.sequencer
        sequencer.write_entry(Keep(retention_age_s=90), vcid=VCID)
        await delete_below(topic.member.leader, VCID, 1)
        await asyncio.sleep(5)
        reads = archive_reads(topic.member)
        await asyncio.sleep(10)
        assert archive_reads(topic.member) == reads
        assert await stored_in_first(topic.member) == [0, 1]
        sequencer.write_entry(Keep(retention_age_s=None), vcid=VCID)
        await asyncio.sleep(5)
        assert await stored_in_first(topic.member) == [1]


@on_virtual_time
async def test_a_new_leader_soon_purges_what_may_have_waited_under_the_old_one():
    async with one_slice(archive_dead_age_ms=300_000) as topic:
        await topic.native(*pairs(0, 1))
        await archive(topic)
        await delete_below(topic.member.leader, VCID, 1)
        await asyncio.sleep(5)
        assert await stored_in_first(topic.member) == [0, 1]
        await topic.change_leader()
        await asyncio.sleep(5)
        assert await stored_in_first(topic.member) == [1]


@on_virtual_time
async def test_backups_learn_of_the_archive_before_a_trimmed_segment_is_copied(monkeypatch):
    async def note_and_write(*arguments):
        record = (await topic.cluster.admin.load(CHECKPOINTS.key(topic.cluster.log.log_id))).record
        marks.append(record is not None and record.has_archive)
        await write(*arguments)

    marks, write = [], ArchiveStore.write
    monkeypatch.setattr(ArchiveStore, "write", note_and_write)
    async with one_slice(**SOON) as topic:
        await topic.native(*pairs(0, 1))
        await delete_below(topic.member.leader, VCID, 1)
        await until(lambda: marks)
        assert marks[0]
