"""Logs that disagree after a backup or a loss are corrected before a leader opens them.

Each log here is empty, and has a checkpoint with the state that a badly timed copy would leave.
"""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.unit.streaming.core.test_restoring import CESSION, SPLIT
from tests.unit.tools.backup.place_kit import site
from tests.unit.tools.backup.test_restore_rules import a_slice

import woodpecker as wp
from woodpecker.log.continuation import create_continuation
from woodpecker.streaming.codec.cursors import decode_cursor, encode_cursor
from woodpecker.streaming.codec.records import CHECKPOINTS
from woodpecker.streaming.core.archive.records import ArchiveObject
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.backup.extracting import add_empty, empty_fold
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.groups.records import Committed, Group
from woodpecker.streaming.core.offsets import Offsets
from woodpecker.streaming.core.queues.records import QueueRow, QueueSettings
from woodpecker.streaming.core.records import CheckpointsRecord, Life, VchannelRecord
from woodpecker.streaming.core.splits.layout import LayoutRecord
from woodpecker.streaming.core.splits.needs import Needs
from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.core.tables.transactional_ids import Phase, TransactionalId
from woodpecker.streaming.core.txn.records import PendingOffset
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep import checkpoints, reports
from woodpecker.streaming.node.upkeep.forks import load_history
from woodpecker.streaming.node.upkeep.restore import CopiedLog, Restoring
from woodpecker.testing.virtual import on_virtual_time

END, TERM, NEXT_VCID = 10, 3, 50
AFTER_BOTH = pytest.mark.parametrize("event", ["restore", "loss"])


def a_fold(*vcids, seq=END, level=LEVEL, age_s=None):
    fold = empty_fold(seq=seq, tick=100, term=TERM, level=level)
    for vcid in vcids:
        add_empty(fold, vcid, f"c{vcid}", age_s)
    return fold


def record(vcid, pchannel="p0", **fields):
    return replace(
        VchannelRecord(name=f"c{vcid}", vcid=vcid, pchannel=pchannel, state=Life.ACTIVE), **fields
    )


class Copies:
    def __init__(self, env):
        self.env, self.records = env, StreamRecords(env.catalog.store, env.runtime)
        self.restoring, self.logs, self.refs = Restoring(self.records, env.runtime), {}, {}

    async def add(self, pchannel, *folds):
        """Add a log that ends at ``END``, with a checkpoint of each fold, newest first."""
        like, runtime = await self.env.catalog.read("like"), self.env.runtime
        log = self.logs[pchannel] = await create_continuation(self.env, pchannel, like, END)
        self.refs[pchannel] = refs = [
            await checkpoints.put_checkpoint(
                log, runtime, fold, checkpoints.name_of(fold.next_seq, runtime.token())
            )
            for fold in folds
        ]
        stored = CheckpointsRecord(checkpoints=(*refs[:2],), reserve=(*refs[2:],))
        await self.records.put(CHECKPOINTS.key(log.log_id), stored, expect=None)
        return log

    async def prepare(self, *channels, splits=()):
        copied = [
            CopiedLog(pchannel=name, log=log, checkpoints=self.refs[name], tail_before=None)
            for name, log in self.logs.items()
        ]
        return await self.restoring.prepare(
            copied, channels, LayoutRecord(splits=splits), term=200, next_vcid=NEXT_VCID
        )

    async def correct(self, event, *channels):
        if event == "loss":
            await self.restoring.rewind_after_loss(self.logs["p0"])
        else:
            assert not (await self.prepare(*channels)).broken

    async def fold(self, pchannel="p0"):
        return await checkpoints.load_checkpoint(
            self.records, self.logs[pchannel], self.env.runtime
        )


@asynccontextmanager
async def some_copies():
    async with site() as here:
        await here.store.create_log("like")
        yield Copies(here.store.environment)


@AFTER_BOTH
@on_virtual_time
async def test_every_subscription_in_a_cursor_is_moved_back_or_deleted_with_its_channel(event):
    def at(seq, term=TERM):
        return CursorRecord(done=Position(seq, low=seq, term=term))

    fold = a_fold(1, 2, level=4)
    fold.drop_channel(1, 100)
    async with some_copies() as copies:
        log = await copies.add("p0", fold)
        await (await log.cursor("0-of-a-user")).commit(END, data=b"mine")
        before = {
            "1.a": at(END),
            "2.ahead": at(END + 5),
            "2.fine": at(END, 2),
            "2.term": at(END, 4),
        }
        for name, state in before.items():
            await (await log.cursor(name)).commit(END, data=encode_cursor(state))
        await copies.correct(event, record(2))
        users, *cursors = await log.cursors()
        assert users.data == b"mine"
        after = {
            one.name: decode_cursor(one.data, position=one.position, where="") for one in cursors
        }
        assert {name: (one.done.seq, one.done.term) for name, one in after.items()} == {
            "2.ahead": (END, TERM),
            "2.fine": (END, 2),
            "2.term": (END, TERM),
        }


@AFTER_BOTH
@on_virtual_time
async def test_checkpoints_and_indexes_beyond_the_end_of_a_log_are_removed(event):
    async with some_copies() as copies:
        log = await copies.add("p0", a_fold(1, 2, seq=END + 2), a_fold(2, seq=END + 1), a_fold(1))
        await log.objects.put(f"offsets/{END:020d}-{END + 2:020d}-token", b"ahead")
        await copies.correct(event, record(1))
        assert await copies.fold() == a_fold(1)
        stored = (await copies.records.load(CHECKPOINTS.key(log.log_id))).record
        assert stored.refs == (copies.refs["p0"][-1],)
        names = [one.name for one in await log.objects.list() if not one.name.startswith("forks/")]
        assert names == [stored.refs[0].object]


@on_virtual_time
async def test_a_loss_that_leaves_no_checkpoint_is_reported_and_deletes_nothing():
    async with some_copies() as copies:
        log = await copies.add("p0", a_fold(1, seq=END + 1))
        with pytest.raises(wp.Corrupt, match="restore a backup"):
            await copies.correct("loss")
        assert len(await log.objects.list()) == 1


@pytest.mark.parametrize("table", ["queues", "transactional_ids"])
@AFTER_BOTH
@on_virtual_time
async def test_workers_and_transactions_from_before_cannot_continue(event, table):
    fold = a_fold(1)
    if table == "queues":
        fold.queues.put((1, "q"), QueueRow(settings=QueueSettings(), generation=5, first=0))
    else:
        fold.transactional_ids["id"] = TransactionalId(70, 1, 1_000, "log", phase=Phase.OPEN)
    async with some_copies() as copies:
        log = await copies.add("p0", fold, fold)
        await copies.correct(event, record(1))
        (row,) = getattr(await copies.fold(), table).values()
        if table == "queues":
            assert row.generation > 5
        else:
            assert (row.phase, row.is_commit, row.epoch) == (Phase.ENDING, False, 2)
            assert row.log_id == ("" if event == "loss" else "log")
        assert len(await log.objects.list(checkpoints.PREFIX)) == 1


@on_virtual_time
async def test_groups_stand_within_the_partitions_of_all_logs():
    home, other, vcids = a_fold(), a_fold(1), (1, 2, 3)
    other.offsets[1] = Offsets(next=4)
    home.groups["g"] = Group(offsets=tuple((vcid, Committed(9, -1, "")) for vcid in vcids))
    home.pending_offsets["h"] = tuple(PendingOffset(70, vcid, 9) for vcid in vcids)
    async with some_copies() as copies:
        await copies.add("p0", home)
        await copies.add("p1", other)
        # No log knows channel 2 yet, so it will begin at 0.
        await copies.correct("restore", record(1, "p1"), record(2), record(3, state=Life.DELETED))
        fold = await copies.fold()
        assert [one.offset for _, one in fold.groups["g"].offsets] == [4, 0, 9]
        assert [one.offset for one in fold.pending_offsets["h"]] == [4, 0, 9]


@on_virtual_time
async def test_logs_and_records_agree_on_which_channels_exist_and_what_they_keep():
    first, second = a_fold(1, 2, 3, 4, 5, 6, NEXT_VCID, age_s=60), a_fold(7, 8, age_s=60)
    first.drop_channel(6, 100)
    second.drop_channel(8, 100)
    fields = {
        1: {},
        2: {"state": Life.DELETED},
        30: {"name": "c3"},
        5: {"retention_age_s": 9},
        6: {},
        7: {"pchannel": "p1"},
        8: {"pchannel": "p1"},
    }
    async with some_copies() as copies:
        await copies.add("p0", first)
        await copies.add("p1", second)
        records = [record(vcid, **{"retention_age_s": 60, **one}) for vcid, one in fields.items()]
        found = (await copies.prepare(*records)).channels.values()
        assert {one.vcid for one in found if one.state is Life.DELETING} == {6, 8}
        assert {one.vcid for one in found if one.is_policy_unsettled} == {5}
        channels = {**(await copies.fold()).vchannels, **(await copies.fold("p1")).vchannels}
        ages = {vcid: one.retention_age_s for vcid, one in channels.items()}
        assert ages == {1: 60, 5: None, 7: 60, NEXT_VCID: 60}


@on_virtual_time
async def test_each_log_that_lacks_something_is_reported_and_the_others_are_prepared():
    def with_object(vcid, **fields):
        fold, stored = a_fold(vcid), ArchiveObject(1, 1, 0, 10, **fields)
        fold.archive_objects.add_slices([a_slice(0, 1)], {1: stored}, 100)
        return fold, name_of(stored)

    (lacking, name), (child, _) = with_object(2), with_object(3, stored_in="p0")
    async with some_copies() as copies:
        await copies.add("p0")
        await copies.add("p1", lacking)
        await copies.add("p5000", child)
        whole = await copies.add("p2", with_object(4)[0])
        await whole.objects.put(name, b"slice")
        await reports.save_report(whole, Needs(seq=99, low=99, objects={}), "later")
        prepared = await copies.prepare(record(4, "p2"), splits=(SPLIT,))
        assert [one.where for one in prepared.broken] == ["p0", "p1", CESSION.child]
        assert all(name in str(one) for one in prepared.broken[1:])
        (fork,) = (await load_history(whole)).forks
        assert (fork.seq, fork.last_term, fork.next_term, fork.is_loss) == (END, TERM, 200, False)
        folders = {one.name.partition("/")[0] for one in await whole.objects.list()}
        assert folders == {"archive", "checkpoints", "forks"}


@on_virtual_time
async def test_a_partition_that_a_child_has_taken_over_ends_where_the_child_says():
    vcid = next(one for one in range(1, 9) if CESSION.covers(one))
    parent, child = a_fold(vcid), a_fold(vcid)
    parent.offsets[vcid], child.offsets[vcid] = Offsets(next=2), Offsets(next=5)
    async with some_copies() as copies:
        await copies.add(CESSION.child, child)
        await copies.add("p0", parent)
        assert (await copies.prepare(record(vcid), splits=(SPLIT,))).ends == {vcid: 5}


@on_virtual_time
async def test_renamed_channels_are_saved_in_the_only_checkpoint():
    async with some_copies() as copies:
        log = await copies.add("p0", a_fold(1, 2, 3), a_fold(1, 2, 3))
        await copies.restoring.rename_channels(log, {1: "a", 3: "b", 9: "elsewhere"})
        assert [one.name for one in (await copies.fold()).vchannels.values()] == ["a", "c2", "b"]
        assert len(await log.objects.list(checkpoints.PREFIX)) == 1
