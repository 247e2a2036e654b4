"""The archive holds only what Kafka's transactions have committed."""

import asyncio

from tests.unit.kafka.isolation_kit import Transactions
from tests.unit.streaming.node.kit import VCID, one_node
from tests.unit.streaming.node.test_archive_rounds import (
    QUICK,
    copied,
    entries_of,
    shared_log,
    start_of,
)

from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.batch_meta import Keep, Trim
from woodpecker.testing.virtual import on_virtual_time


async def after_rounds(member):
    """The archived offsets, the archive's end, and how many aborts the fold still lists."""
    await asyncio.sleep(5)
    fold = member.leader.sequencer.fold
    offsets = [entry.offset for entry in await entries_of(member)]
    return offsets, fold.archives.of(VCID).end_offset, len(fold.aborted_txns)


@on_virtual_time
async def test_rounds_stop_at_an_open_transaction_and_leave_out_aborts_and_markers():
    async with shared_log() as (_, member, producing):
        txns = Transactions(member.leader, VCID)
        await producing.put(b"0")
        await txns.write(1, b"1")
        await txns.write(2, b"2")
        await producing.put(b"3")
        assert await after_rounds(member) == ([0], 1, 0)
        await txns.abort(1)
        assert await after_rounds(member) == ([0], 2, 1)
        await txns.commit(2)
        assert await after_rounds(member) == ([0, 2, 3], 6, 0)
        await txns.write(1, b"6")
        await txns.abort(1)
        assert await after_rounds(member) == ([0, 2, 3], 8, 0)
        assert not member.leader.sequencer.fold.uncopied


@on_virtual_time
async def test_a_trim_into_an_open_transaction_lets_go_of_the_log_and_keeps_the_rest_hidden():
    async with shared_log() as (_, member, producing):
        txns = Transactions(member.leader, VCID)
        await txns.write(1, b"0")
        kept = await txns.write(1, b"1")
        await producing.put(b"2")
        member.leader.sequencer.write_entry(Trim(before=kept.seq), vcid=VCID)
        assert await after_rounds(member) == ([], 1, 0)
        assert archive.needed_from(member.leader.sequencer.fold) == kept.seq
        await txns.abort(1)
        assert await after_rounds(member) == ([2], 4, 0)


@on_virtual_time
async def test_messages_behind_an_open_transaction_expire_once_it_has_ended():
    async with shared_log() as (_, member, producing):
        txns = Transactions(member.leader, VCID)
        member.leader.sequencer.write_entry(Keep(retention_age_s=1), vcid=VCID)
        await producing.put(b"0")
        await txns.write(1, b"1")
        assert await after_rounds(member) == ([], 1, 0)
        assert start_of(member)[1] == 1
        await txns.abort(1)
        assert await after_rounds(member) == ([], 3, 0)
        assert start_of(member)[1] >= 2


@on_virtual_time
async def test_a_log_with_one_channel_is_archived_when_it_lists_too_many_aborts(monkeypatch):
    monkeypatch.setattr(archive, "MOST_ABORTS", 1)
    async with one_node(**QUICK) as (_, member):
        txns = Transactions(member.leader, VCID)
        await txns.write(1, b"0")
        await txns.abort(1)
        assert await after_rounds(member) == ([], 0, 1)
        await txns.write(1, b"2")
        await txns.abort(1)
        await copied(member)
        assert await after_rounds(member) == ([], 4, 0)
        assert archive.is_archived(member.leader.sequencer.fold)
