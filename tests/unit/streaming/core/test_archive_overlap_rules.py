"""What a round knows of the earlier ones that are not recorded yet."""

import pytest
from tests.unit.streaming.core.archive_kit import a_fold, change_archive, slices_of, trim

from woodpecker.streaming.core.archive.overlap import MOST_PARTS, MOST_ROUNDS, Part, Unrecorded
from woodpecker.streaming.core.archive.records import Extension
from woodpecker.streaming.core.batch_meta import ExactCut

A, B, C, D, E = slices_of([10] * 5)


def begin(rounds, from_seq, end_seq, *slices, vcid=0, **more):
    part = Part(Extension(vcid, from_seq, end_seq, 0, end_seq, slices), **more)
    rounds.add(part, rounds.newest(vcid))
    return part


def test_rounds_continue_each_other_and_are_recorded_in_order():
    rounds = Unrecorded(fold := a_fold([10, 10]))
    parts = [begin(rounds, 30, 40, C), begin(rounds, 40, 50, D), begin(rounds, 50, 60, E)]
    for part in parts:
        assert rounds.newest(0) is parts[-1]
        assert [one for one in parts if rounds.may_record(one)] == [part]
        fold.archives.extend(part.extension)
        rounds.recorded(part)
    assert rounds.newest(0) is None


def test_an_abandoned_part_takes_its_successors_along_but_no_fresh_start():
    rounds = Unrecorded(a_fold([10, 10], channels=2))
    first, second = begin(rounds, 30, 40, C), begin(rounds, 40, 50, D)
    other = begin(rounds, 30, 40, C, vcid=1)
    rounds.abandon(first)
    rounds.add(late := Part(Extension(0, 50, 60, 0, 60, (E,))), after=second)
    assert [one.is_abandoned for one in (first, second, late, other)] == [True, True, True, False]
    assert rounds.newest(0) is None
    fresh = begin(rounds, 30, 40, C)
    rounds.abandon(second)
    assert rounds.newest(0) is fresh
    assert [rounds.may_record(one) for one in (first, fresh, other)] == [False, True, True]


def test_a_round_that_skipped_messages_is_not_recorded_under_another_retention():
    rounds = Unrecorded(fold := a_fold([10, 10], channels=2, age_s=60))
    skipping, whole = begin(rounds, 30, 40, limits=(60, None)), begin(rounds, 30, 40, C, vcid=1)
    assert rounds.may_record(skipping)
    fold.vchannels.set_retention(0, 61)
    fold.vchannels.set_retention(1, 61)
    assert (rounds.may_record(skipping), rounds.may_record(whole)) == (False, True)


@pytest.mark.parametrize("has_partial_archive", [False, True])
def test_a_channel_that_was_emptied_does_not_get_its_first_full_round(has_partial_archive):
    rounds = Unrecorded(fold := a_fold([]))
    change_archive(fold, end_seq=0, is_partial=True)
    if not has_partial_archive:
        del fold.archives[0]
    part = begin(rounds, 0, 20, A)
    assert not rounds.may_record(part)
    fold.uncopied[0] = 5
    assert rounds.may_record(part)


def test_a_cut_also_removes_the_slices_that_earlier_rounds_have_yet_to_record():
    rounds = Unrecorded(fold := a_fold([10, 10]))
    assert (rounds.last_slice(0), rounds.removed_end(0)) == (B, (30, 0))
    begin(rounds, 30, 40, C)
    assert (rounds.last_slice(0), rounds.removed_end(0)) == (C, (40, 0))
    begin(rounds, 40, 60, D, E)
    begin(rounds, 60, 70)
    assert (rounds.last_slice(0), rounds.removed_end(0)) == (E, (60, 0))
    trim(fold, seq=60, offset=500)
    assert (rounds.last_slice(0), rounds.removed_end(0)) == (None, (0, 0))


def test_a_cut_also_removes_what_earlier_rounds_have_skipped():
    rounds = Unrecorded(fold := a_fold([10]))
    begin(rounds, 20, 40, cut=ExactCut(before=40, offset=300, removed_end=(38, 2)))
    begin(rounds, 40, 50)
    assert rounds.removed_end(0) == (38, 2)
    trim(fold, seq=40, offset=300)
    assert (rounds.last_slice(0), rounds.removed_end(0)) == (None, (0, 0))


def test_rounds_and_their_parts_do_not_pile_up_behind_one_that_hangs():
    rounds = Unrecorded(a_fold([]))
    assert (rounds.has_room(MOST_ROUNDS - 1), rounds.has_room(MOST_ROUNDS)) == (True, False)
    extension = Extension(0, 0, 0, 0, 0)
    for _ in range(MOST_PARTS - 1):
        rounds.add(Part(extension), None)
    assert rounds.has_room(1)
    begin(rounds, 0, 0, vcid=1)
    assert not rounds.has_room(1)
