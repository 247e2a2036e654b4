"""Which positions a log accepts after a restore or an accepted loss [C130, C131, C802, C805]."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from woodpecker.streaming.core.backup import history
from woodpecker.streaming.core.backup.history import LEAST_TERM_JUMP, Fork, History
from woodpecker.streaming.core.refusals import FOREIGN, ErrorCode
from woodpecker.streaming.core.values import PartitionId, Position

FIRST = Fork(seq=10, last_term=3, next_term=200, offsets={7: 40, 8: 2})
SECOND = Fork(seq=20, last_term=201, next_term=400, offsets={7: 30}, is_loss=True)
TWO_FORKS = History((FIRST, SECOND))

OWN = PartitionId(7, number=1, created_tick=500)
# The partition was restored twice. It had vcid 1 at first, and then vcid 4.
RESTORED = History(
    (replace(FIRST, originals={7: {1: 6}, 8: {2: 9}}), replace(SECOND, originals={7: {4: 15}}))
)


def verdict(refusal):
    if refusal is None:
        return "accepted"
    kinds = {(ErrorCode.INVALID, True): "foreign", (ErrorCode.OUT_OF_RANGE, False): "cut off"}
    return kinds[refusal.kind, refusal.reason == FOREIGN]


def test_terms_after_a_restore_exceed_those_of_the_backup_and_of_earlier_restores():
    start_us = int(datetime(2023, 1, 1, tzinfo=UTC).timestamp()) * 1_000_000
    assert history.term_after_restore([], start_us) == LEAST_TERM_JUMP
    assert history.term_after_restore([5, 9_000, 7], start_us) == 9_000 + LEAST_TERM_JUMP
    assert history.term_after_restore([5], start_us + 10**15) == 10**9


@pytest.mark.parametrize(
    ("position", "resume"),
    [
        (Position(10, term=3), None),
        (Position(10, 1, term=3), 10),
        (Position(11, term=1), 10),
        (Position(11, term=0), None),
        (Position(5, term=4), 5),
        (Position(15, term=199), 10),
        (Position(15, term=200), None),
        (Position(20, term=201), None),
        (Position(21, term=201), 20),
        (Position(15, term=202), 15),
        (Position(99, term=400), None),
    ],
)
def test_a_position_needs_both_its_term_and_its_seq_to_have_survived_each_fork(position, resume):
    refusal = TWO_FORKS.refusal(Position(0), position)
    as_end = TWO_FORKS.refusal_of_end(position)
    if resume is None:
        assert refusal is as_end is None
    else:
        assert verdict(refusal) == verdict(as_end) == "cut off"
        # A reader must not skip ahead because the end of its read is refused.
        assert (refusal.earliest, as_end.earliest) == (resume, -1)


def test_a_term_that_only_a_restored_copy_can_have_is_refused():
    assert verdict(history.of_later_copy(4 + LEAST_TERM_JUMP, 5)) == "accepted"
    assert verdict(history.of_later_copy(5 + LEAST_TERM_JUMP, 5)) == "cut off"
    assert verdict(history.of_no_leader(6, 5)) == "cut off"


@pytest.mark.parametrize(
    ("origin", "seq", "expected"),
    [
        (None, 99, "accepted"),
        (OWN, 99, "accepted"),
        (PartitionId(0), 99, "accepted"),
        (PartitionId(7, created_tick=501), 1, "foreign"),
        (PartitionId(1, created_tick=1), 1, "foreign"),
        (PartitionId(2), 1, "foreign"),
        (PartitionId(1, created_tick=500), 6, "accepted"),
        (PartitionId(1), 7, "cut off"),
        (PartitionId(4), 15, "accepted"),
        (PartitionId(4), 16, "cut off"),
    ],
)
def test_a_copy_accepts_positions_of_its_originals_up_to_their_backups(origin, seq, expected):
    refusal = RESTORED.refusal_of_origin(Position(seq, term=1).of(origin), OWN, "a:1")
    assert verdict(refusal) == expected
    assert refusal is None or refusal.earliest == -1


@pytest.mark.parametrize(
    ("term", "expected"), [(0, "accepted"), (1, "cut off"), (199, "cut off"), (200, "accepted")]
)
def test_the_term_tells_a_copy_from_an_original_with_the_same_vcid(term, expected):
    same = History((replace(FIRST, originals={7: {7: 6}}),))
    assert verdict(same.refusal_of_origin(Position(7, term=term).of(OWN), OWN, "a:1")) == expected


@pytest.mark.parametrize(
    ("forks", "origin", "expected"),
    [
        (TWO_FORKS, replace(OWN, vcid=4), True),
        (TWO_FORKS, PartitionId(4, number=1), True),
        (TWO_FORKS, PartitionId(4, number=1, created_tick=1), False),
        (TWO_FORKS, PartitionId(4, number=2), False),
        (RESTORED, replace(OWN, vcid=5), False),
    ],
)
def test_a_copy_whose_originals_were_not_noted_accepts_any_partition_like_them(
    forks, origin, expected
):
    assert forks.may_be_unnoted_original(origin, OWN) is expected


def test_kafkas_consumers_learn_where_their_epoch_and_the_original_ended():
    assert [TWO_FORKS.end_of_term(term, 7) for term in (3, 399, 400)] == [30, 30, None]
    assert [History((FIRST,)).end_of_term(term, 8) for term in (199, 200)] == [2, None]
    assert TWO_FORKS.end_of_term(3, 8) == 0
    assert [RESTORED.originals_of(vcid) for vcid in (7, 8, 9)] == [{1: 6, 4: 15}, {2: 9}, {}]
    assert [RESTORED.restored_end(vcid) for vcid in (7, 8, 9)] == [40, 2, 0]
    for change in ({"follows_other": True}, {"unrelated": (7,)}, {"offsets": {}}):
        assert History((replace(RESTORED.forks[0], **change),)).restored_end(7) == 0
