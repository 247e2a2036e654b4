"""Rules of restores and repairs for states that only a badly timed copy or crash leaves."""

from dataclasses import replace

import pytest
from msgspec import structs

from woodpecker.streaming.core.archive.records import ArchiveObject
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.backup import repairing, restoring
from woodpecker.streaming.core.backup.history import Fork, History
from woodpecker.streaming.core.fold import Fold, Txn
from woodpecker.streaming.core.groups.members import ConsumerGroup, GroupMember
from woodpecker.streaming.core.groups.records import Committed, Generation, Group, Member
from woodpecker.streaming.core.queues.records import (
    QueueProgress,
    QueueRow,
    QueueSettings,
    Rejection,
)
from woodpecker.streaming.core.splits.layout import LayoutRecord, Split
from woodpecker.streaming.core.splits.slots import Cession
from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.core.tables.queues import unfinishing
from woodpecker.streaming.core.tables.transactional_ids import Phase, TransactionalId
from woodpecker.streaming.core.txn.records import PendingOffset
from woodpecker.streaming.core.values import Position

CESSION = Cession(parent="p0", child="p5000", below=9, slots=(1,))
SPLIT = Split(cession=CESSION, seq=10, low=10, tick=1, term=1, log_id="child", node="")


@pytest.mark.parametrize("is_used", [False, True])
@pytest.mark.parametrize("ceded", [(), (CESSION,)])
def test_a_repair_keeps_a_split_that_either_log_relies_on(ceded, is_used):
    logs = {
        "p0": repairing.summary_of("p0", Fold(ceded=ceded), None, is_used=True),
        "p5000": repairing.summary_of("p5000", Fold(parent="p0"), SPLIT, is_used=is_used),
    }
    layout = repairing.recovered_layout(LayoutRecord(), logs)
    assert layout.splits == ((SPLIT,) if ceded or is_used else ())


def test_a_restored_subscription_has_acknowledged_nothing_beyond_the_logs_end():
    kept, lost = (Position(3), Position(4)), (Position(10), Position(12))
    record = CursorRecord(done=Position(1), ranges=(kept, lost))
    assert restoring.subscription_within(record, Fold(next_seq=10)).ranges == (kept,)


@pytest.mark.parametrize(("copied", "missing"), [({"a", "b"}, None), ({"a"}, "object b of p0")])
def test_a_childs_copy_needs_each_object_that_it_shares_with_its_parent(copied, missing):
    borrowed = restoring.Borrowed(low=10, objects={"a": "p0", "b": "p0"})
    copies = {"p0": restoring.Contents(earliest=0, objects=copied)}
    layout = LayoutRecord(splits=(SPLIT,))
    assert restoring.missing_in_ancestors(layout, "p5000", borrowed, copies) == missing


@pytest.mark.parametrize(
    ("low", "earliest", "missing"),
    [
        (0, {"p0": 0, "p5000": 10}, None),
        (0, {"p0": 1, "p5000": 10}, "seq 0 of p0"),
        (5, {"p0": 5, "p5000": 10}, None),
        (5, {"p0": 6, "p5000": 10}, "seq 5 of p0"),
        (5, {"p0": 5, "p5000": 11}, "seq 10 of p5000"),
        (9, {"p5000": 10}, "seq 9 of p0"),
        (10, {"p5000": 10}, None),
        (10, {"p0": 99, "p5000": 10}, None),
        (19, {"p0": 99, "p5000": 99}, "seq 19 of p5000"),
        (20, {"p0": 99, "p5000": 99}, None),
        (20, {}, None),
    ],
)
def test_a_grandchild_needs_each_ancestors_log_only_up_to_its_split(low, earliest, missing):
    second = replace(SPLIT, cession=replace(CESSION, parent="p5000", child="p5001"), seq=20)
    copies = {name: restoring.Contents(earliest=seq, objects=()) for name, seq in earliest.items()}
    layout, borrowed = LayoutRecord(splits=(SPLIT, second)), restoring.Borrowed(low=low, objects={})
    assert restoring.missing_in_ancestors(layout, "p5001", borrowed, copies) == missing


def test_each_archive_object_is_looked_for_in_the_log_that_stores_it():
    copied, lost = ArchiveObject(1, 1, 0, 10), ArchiveObject(2, 1, 0, 10)
    shared = ArchiveObject(3, 1, 0, 10, stored_in="p0")
    fold = Fold(next_seq=30)
    fold.uncopied[7] = 12
    for one in (copied, lost, shared):
        fold.archive_objects.put(one)
    assert restoring.missing_objects(fold, {name_of(copied)}) == [name_of(lost)]
    borrowed = restoring.borrowed_by(fold)
    assert borrowed == restoring.Borrowed(low=12, objects={name_of(shared): "p0"})
    missing = restoring.missing_in_ancestors(LayoutRecord(splits=(SPLIT,)), "p5000", borrowed, {})
    assert missing == f"object {name_of(shared)} of p0"


@pytest.mark.parametrize(
    ("checkpoints", "earliest", "opens"),
    [
        ([], 0, True),
        ([10], 0, True),
        ([], 1, False),
        ([4, 10], 5, False),
        ([10, 5], 5, True),
        ([9, 4], 5, True),
    ],
)
def test_a_trimmed_log_opens_only_with_a_checkpoint_between_its_ends(checkpoints, earliest, opens):
    assert restoring.can_open(checkpoints, earliest=earliest, tail=9) == opens


def test_only_offsets_beyond_the_end_of_a_known_partition_are_moved_back():
    ends = {1: 6, 2: 5, 3: 4}
    before = {vcid: Committed(5, 8, "note") for vcid in (1, 2, 3, 4)}
    after = before | {3: Committed(4, -1, "note")}
    group = Group(offsets=tuple(before.items()), tick=9)
    assert restoring.group_within(group, ends) == replace(group, offsets=tuple(after.items()))
    pending = [PendingOffset(70, vcid, *structs.astuple(one)) for vcid, one in before.items()]
    assert restoring.pending_within(pending, ends) == tuple(
        PendingOffset(70, vcid, *structs.astuple(one)) for vcid, one in after.items()
    )


@pytest.mark.parametrize(
    ("done", "expected"),
    [
        (Position(9, 1, low=8, term=2), (9, 1, 8, 2)),
        (Position(9, low=8, term=4), (9, 0, 8, 3)),
        (Position(12, low=11, term=4), (10, 0, 10, 3)),
    ],
)
def test_a_restored_subscription_resumes_at_a_place_and_a_term_that_the_log_has(done, expected):
    record = CursorRecord(done=done, ranges=((Position(9, 3), Position(10)),))
    found = restoring.subscription_within(record, Fold(next_seq=10, term=3))
    assert (found.done.seq, found.done.index, found.done.low, found.done.term) == expected
    assert found.ranges == ()


@pytest.mark.parametrize(("now_us", "generation"), [(50, 101), (100, 101), (500, 500)])
def test_a_queue_gets_a_new_generation_even_if_the_clock_is_behind(now_us, generation):
    row = QueueRow(settings=QueueSettings(), generation=100, first=3, finished=((5, 6),))
    assert restoring.queue_after_loss(row, now_us) == structs.replace(row, generation=generation)


def test_groups_lose_their_members_but_keep_their_offsets_and_remain_copies():
    offsets, empty = ((1, Committed(5, -1, "")),), Generation(number=4, protocol_type="consumer")
    running = replace(empty, protocol="range", leader="m", members=(Member(id="m"),))
    fold = Fold()
    for name, generation in {
        "running": running,
        "empty": empty,
        "copy": None,
        "moved": None,
    }.items():
        fold.groups[name] = Group(generation=generation, offsets=offsets, tick=7)
    fold.mirrored_groups.update(copy=7, moved=6)
    fold.consumer_groups["running"] = ConsumerGroup(epoch=3, members={"m": GroupMember(id="m")})
    restoring.remove_group_members(fold, 99)
    assert dict(fold.groups) == {
        name: Group(generation=generation, offsets=offsets, tick=99)
        for name, generation in {
            "running": empty,
            "empty": empty,
            "copy": None,
            "moved": None,
        }.items()
    }
    assert dict(fold.consumer_groups) == {"running": ConsumerGroup(epoch=3)}
    assert [one for one in fold.groups if fold.mirrored_groups.is_copy(one, fold.groups)] == [
        "copy"
    ]


def test_open_transactions_are_aborted_and_decided_ones_keep_their_outcome():
    row = TransactionalId(70, 1, 1_000, "log", number=5, opened_by=(70, 1), is_commit=True)
    phases = {"a": Phase.OPEN, "b": Phase.ENDING, "c": Phase.OPEN, "d": Phase.ENDED}
    fold = Fold()
    fold.transactional_ids.update({n: structs.replace(row, phase=one) for n, one in phases.items()})
    restoring.abort_kafka_transactions(fold)
    assert {
        n: (one.phase, one.is_commit, one.epoch) for n, one in fold.transactional_ids.items()
    } == {
        "a": (Phase.ENDING, False, 2),
        "b": (Phase.ENDING, True, 1),
        "c": (Phase.ENDING, False, 2),
        "d": (Phase.ENDED, True, 1),
    }


@pytest.mark.parametrize(
    ("forks", "fenced"),
    [([], []), ([5], ["a"]), ([1, 2, 6], ["a", "b"]), ([6, 10], ["a", "b", "c"])],
)
def test_only_transactions_from_before_the_last_fork_are_cut_off(forks, fenced):
    fold = Fold(next_seq=10)
    for first, name in {0: "a", 5: "b", 9: "c"}.items():
        fold.open[first] = Txn(vcid=1, producer=name, epoch=1, number=1, keep_alive_ms=1, tick=1)
    history = History(tuple(Fork(seq=seq, last_term=1, next_term=2, offsets={}) for seq in forks))
    assert restoring.cut_off_producers(fold, history) == fenced


def test_dead_letters_of_the_time_of_the_backup_are_rejected_again_for_their_last_reason():
    def progress(generation=1, **fields):
        return QueueProgress(channel=1, name="q", generation=generation, **fields)

    first, last, waiting = Rejection(1, "first"), Rejection(2, "last"), Rejection(3, "waiting")
    row = QueueRow(
        settings=QueueSettings(), generation=1, first=6, finished=((7, 12),),
        rejected=((6, 7, waiting),), dead=9,
    )  # fmt: skip
    during = [
        progress(generation=0, dead=((4, 5),)),
        progress(rejected=((0, 3, first), (6, 7, waiting))),
        progress(rejected=((1, 2, last),)),
        progress(dead=((0, 3), (8, 9))),
        progress(dead=((9, 10),)),
    ]
    found = restoring.with_letters_unsent(row, during)
    *known, (begin, end, earlier) = found.rejected
    assert known == [(0, 1, first), (1, 2, last), (2, 3, first), (6, 7, waiting)]
    assert (begin, end, "before the backup" in earlier.reason) == (8, 10, True)
    assert (found.first, found.finished, found.dead) == (0, ((3, 6), (7, 8), (10, 12)), 4)
    assert restoring.with_letters_unsent(row, during[:3]) == row
    assert restoring.with_letters_unsent(structs.replace(row, dead=2), during).dead == 0
    redriven = unfinishing(row, [(0, 3), (8, 10)])
    assert restoring.with_letters_unsent(redriven, during) == redriven
