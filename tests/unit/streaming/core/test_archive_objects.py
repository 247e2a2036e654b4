"""Which slices share an object, and when an object with dead bytes is rewritten."""

from dataclasses import replace

import pytest
from tests.unit.streaming.core.archive_kit import DAY_US, SECOND_US, SMALL, a_fold, slices_of, trim

from woodpecker.streaming.core.archive import merging
from woodpecker.streaming.core.archive.records import ArchiveObject, Policy
from woodpecker.streaming.core.tables.archive import Archive

NOW_US, MINUTE_US, HOUR_US = 10 * DAY_US, 60 * SECOND_US, DAY_US // 24


def an_object(live_bytes, dead_us, token=1, **more):
    """It has 100 bytes."""
    return ArchiveObject(token, 0, 0, 100, live_bytes, NOW_US - dead_us, **more)


@pytest.mark.parametrize(
    ("stored", "joined_bytes", "is_worth"),
    [
        (ArchiveObject(1, 0, 0, 100, 100), 0, False),
        (an_object(51, 0), 0, False),
        (an_object(50, 0), 0, True),
        (an_object(10, 0, others_bytes=41), 0, False),
        (an_object(99, 18 * HOUR_US - 1), 0, False),
        (an_object(99, 18 * HOUR_US), 0, True),
        (an_object(10, 0), 40, True),
        (an_object(10, HOUR_US - 1), 41, False),
        (an_object(50, HOUR_US), 41, True),
    ],
)
def test_an_object_is_rewritten_once_it_is_half_dead_or_dead_for_long(
    stored, joined_bytes, is_worth
):
    assert merging.is_worth_rewriting(stored, NOW_US, SMALL, joined_bytes) is is_worth


def waiting(due, healthy_bytes):
    fold = a_fold([healthy_bytes], token=99)
    for stored, _ in due:
        fold.archive_objects.put(stored)
    return merging.waiting_objects(fold, due, NOW_US, SMALL)


@pytest.mark.parametrize(
    ("due_us", "dead_us", "tokens"),
    [
        (4 * MINUTE_US - 1, 18 * HOUR_US - 1, {1}),
        (4 * MINUTE_US, HOUR_US, set()),
        (0, 18 * HOUR_US, set()),
    ],
)
def test_a_move_waits_only_a_few_intervals_and_never_beyond_the_age_of_dead_bytes(
    due_us, dead_us, tokens
):
    assert waiting([(an_object(40, dead_us), NOW_US - due_us)], 1000) == tokens


@pytest.mark.parametrize(
    ("healthy_bytes", "tokens"), [(140, {1, 2, 3}), (139, {2, 3}), (50, {2, 3}), (49, {2})]
)
def test_the_fullest_objects_wait_as_long_as_half_of_the_archive_is_live(healthy_bytes, tokens):
    due = [(an_object(live, 0, token), NOW_US) for token, live in [(1, 10), (2, 40), (3, 30)]]
    assert waiting(due, healthy_bytes) == tokens


def test_only_slices_near_a_start_that_moves_may_go_soon():
    def soon(fold):
        slices = slices_of([10] * 4, span_us=5 * MINUTE_US)
        return [merging.may_go_soon(fold, 0, one, SMALL) for one in slices]

    fold, near = a_fold([10] * 4), [True, True, True, False]
    assert soon(fold) == soon(a_fold([], age_s=9)) == [False] * 4
    trim(fold, offset=1)
    assert soon(fold) == soon(a_fold([10], age_s=9)) == near
    assert soon(a_fold([10], policy=Policy(retention_bytes=9))) == near
    del fold.offsets[0]
    assert soon(fold) == [False] * 4


def test_the_distance_of_a_slice_counts_from_the_present_start():
    fold = a_fold([10] * 9, span_us=5 * MINUTE_US)
    trim(fold, offset=500)
    soon = [merging.may_go_soon(fold, 0, one, SMALL) for one in fold.archives[0].slices]
    assert soon == [True, True, True, False]


@pytest.mark.parametrize(
    ("sizes", "objects"),
    [
        ([99, 900, 10, 100], [[1, 3], [0, 2]]),
        ([99, 899, 10, 100], [[0, 1, 2, 3]]),
        ([900, 900], [[0, 1]]),
        ([99] * 20, [list(range(20))]),
    ],
)
def test_small_slices_do_not_share_an_object_with_much_that_stays(sizes, objects):
    assert merging.apart_by_size(sizes, replace(SMALL, archive_apart_bytes=1000)) == objects


def test_channels_that_are_kept_alike_get_their_own_object_if_they_have_enough():
    fold = a_fold([10], channels=7)
    fold.vchannels.set_retention(1, 60)
    fold.vchannels.set_retention(4, 60)
    fold.policies.set(2, Policy(compact=True))
    fold.policies.set(6, Policy(retention_bytes=5))
    sizes = {6: 99, 5: 50, 4: 50, 3: 50, 2: 99, 1: 50, 0: 50}
    assert merging.sharing_objects(fold, sizes, 100) == [[0, 3, 5], [1, 4], [2, 6]]
    assert merging.sharing_objects(fold, sizes, 100, small={3}) == [[0, 5], [1, 4], [2, 3, 6]]
    assert merging.sharing_objects(fold, sizes, 99) == [[0, 3, 5], [1, 4], [2], [6]]


@pytest.mark.parametrize("slices", [1, 4])
@pytest.mark.parametrize(
    ("lives_s", "age_s", "apart_bytes", "objects"),
    [
        ([100], None, 10, [[0]]),
        ([150, 100], None, 10, [[0, 1]]),
        ([151, 100], None, 10, [[1], [0]]),
        ([100, 140, 180, 260, 400], None, 10, [[0, 1], [2, 3], [4]]),
        # No object gets less than two channels' worth.
        ([10, 20, 40, 80, 160], None, 20, [[0, 1], [2, 3, 4]]),
        ([10, 20, 40, 80, 160, 320], None, 20, [[0, 1], [2, 3], [4, 5]]),
        ([10, 20, 40, 80, 160, 320], None, 21, [[0, 1, 2], [3, 4, 5]]),
        # No slice outlives the retention age, and after an hour all count as long-lived.
        ([100, 200, 900], 200, 10, [[0], [1, 2]]),
        ([100, 3600, None, 90_000], None, 10, [[0], [1, 2, 3]]),
    ],
)
def test_channels_share_an_object_if_they_reach_their_size_limit_about_as_fast(
    lives_s, age_s, apart_bytes, objects, slices
):
    fold = a_fold([], channels=len(lives_s), age_s=age_s, policy=Policy(retention_bytes=1000))
    for vcid, life_s in enumerate(lives_s):
        if life_s:
            # Channels have got unequally far, and only their speed counts.
            size_bytes = 10 * (vcid + 1)
            rows = slices_of([size_bytes] * slices, span_us=life_s * SECOND_US * size_bytes // 1000)
            fold.archives[vcid] = Archive(content_bytes=size_bytes * slices, slices=rows)
    sizes = dict.fromkeys(range(len(lives_s)), 10)
    assert merging.sharing_objects(fold, sizes, apart_bytes) == objects


@pytest.mark.parametrize(
    ("limit_bytes", "built", "joined"),
    [(None, 10_000, 100_000), (10**9, 10_000, 100_000), (160_000, 10_000, 20_000), (8, 100, 100)],
)
def test_a_size_limit_makes_slices_smaller_but_not_tiny(limit_bytes, built, joined):
    fold = a_fold([], policy=Policy(retention_bytes=limit_bytes))
    assert merging.slice_bytes_of(fold, 0, SMALL) == built
    assert merging.joined_bytes_of(fold, 0, SMALL) == joined
