"""Which slices are merged and joined. A block has 100 bytes here, and a full slice 100,000."""

from contextlib import nullcontext
from dataclasses import replace
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.unit.streaming.core.archive_kit import (
    DAY_S,
    DAY_US,
    MB,
    SECOND_US,
    SMALL,
    a_fold,
    change_archive,
    change_slice,
    described,
    slices_of,
)

from woodpecker.streaming.core.archive import joining, merging
from woodpecker.streaming.core.archive.joining import JOINS_BIT, MOST_INDEX_BYTES, MOST_PARTS
from woodpecker.streaming.core.archive.merging import Fate
from woodpecker.streaming.core.archive.records import ArchiveObject, Policy
from woodpecker.streaming.settings import DEFAULTS

HALF = [50_000]
# Channel 0 joins as soon as a slice would be half full, and this one only when it is nearly full.
PATIENT = 8
# These are small on average, but no eight that follow each other can be merged.
UNMERGEABLE = ([1] * 7 + [100]) * 8


def without_joins():
    """Plan as for a channel whose slices are only merged."""
    return patch.object(joining, "is_joined", return_value=False)


def planned(fold, vcid=0, *, by=joining.runs_of, settings=SMALL, damaged=(), **options):
    if damaged:
        options["is_damaged"] = lambda one: one.at in damaged
    slices = fold.archives[vcid].slices[options.get("first", 0) :]
    return described(by(fold, vcid, settings, **options), slices)


@pytest.mark.parametrize(
    ("sizes", "plan"),
    [
        ([], ""),
        ([10] * 7, "waiting 7"),
        ([10] * 8, "merge 8"),
        ([10] * 71, "merge 64, waiting 7"),
        # A part is rewritten only if it grows sixfold, but it does not hold up those behind it.
        ([14] + [10] * 7, "merge 8"),
        ([15] + [10] * 7, "waiting 8"),
        ([500] + [10] * 8, "waiting 1, merge 8"),
        ([10] * 8 + [500], "merge 8, waiting 1"),
        ([1000] * 11, "merge 10, waiting 1"),
        ([1250] * 8, "merge 8"),
        ([1251] * 8, "settled 1, waiting 7"),
        ([1666], "waiting 1"),
        ([1667], "settled 1"),
        ([1667] + [10] * 8, "settled 1, merge 8"),
        ([10] * 7 + [1667] + [10] * 7, "settled 8, waiting 7"),
    ],
)
def test_similar_slices_are_merged_up_to_what_is_built_in_memory(sizes, plan):
    fold = a_fold(sizes)
    with without_joins():
        assert planned(fold) == planned(fold, by=joining.merges_of) == plan


def test_a_merge_spans_at_most_an_eighth_of_the_retention():
    assert planned(a_fold([10] * 11, age_s=79)) == "merge 9, waiting 2"
    with without_joins():
        assert planned(a_fold([10] * 11, age_s=80)) == "merge 10, waiting 1"
        sized = a_fold([100] * 11, policy=Policy(retention_bytes=8000))
        assert planned(sized) == "merge 10, waiting 1"


@pytest.mark.parametrize("by", [joining.runs_of, joining.merges_of])
def test_a_merge_does_not_mix_compacted_messages_with_others(by):
    fold = a_fold([10] * 20, policy=Policy(compact=True))
    change_archive(fold, clean_offset=900)
    assert planned(fold, by=by) == "merge 9, merge 11"
    assert planned(fold, by=by, first=2) == "waiting 7, merge 11"
    assert planned(fold, by=by, first=12) == "merge 8"


@pytest.mark.parametrize("rule", [nullcontext, without_joins])
@pytest.mark.parametrize("by", [joining.runs_of, joining.merges_of])
def test_merges_go_on_around_a_damaged_slice(by, rule):
    fold = a_fold([10] * 18)
    with rule():
        assert planned(fold, by=by, damaged={8}) == "merge 8, waiting 1, merge 9"


@pytest.mark.parametrize(
    ("vcid", "sizes", "plan"),
    [
        (0, [10_000] * 4, "waiting 4"),
        (0, [10_000] * 12, "join 5, join 5, waiting 2"),
        (0, [49_999], "waiting 1"),
        (0, HALF + [25_000] * 2, "settled 1, join 2"),
        (0, [24_999, 25_000, *HALF], "settled 3"),
        (0, [1000] * 3 + HALF, "settled 4"),
        (0, [1000] * 4 + HALF + [1000], "join 4, settled 1, waiting 1"),
        (PATIENT, [40_000, 40_000], "waiting 2"),
        (PATIENT, [40_000, 40_000, 20_000], "join 3"),
        (PATIENT, [40_000, 40_000, 20_001], "join 2, waiting 1"),
    ],
)
def test_slices_are_joined_when_they_reach_their_goal_or_can_get_no_more(vcid, sizes, plan):
    assert planned(a_fold(sizes, channels=9), vcid) == plan


@pytest.mark.parametrize(
    ("sizes", "plan"),
    [
        ([99] * 8, "merge 8"),
        ([100] * 8, "waiting 8"),
        ([99] * 8 + [100] * 8, "merge 8, waiting 8"),
        ([10] * 8 + HALF, "merge 8, settled 1"),
        ([10] * 8 + [100] + HALF, "merge 8, waiting 1, settled 1"),
        ([50] * 4 + HALF, "join 4, settled 1"),
        ([49] * 4 + HALF, "settled 5"),
        (UNMERGEABLE + HALF, "join 64, settled 1"),
        (UNMERGEABLE[1:] + HALF, "settled 64"),
        # The goal is reached among the small slices.
        ([49_995] + [5] * 8, "waiting 1, merge 8"),
        ([49_990] + [5] * 10 + [1000], "waiting 1, merge 10, waiting 1"),
        (HALF + [49_990] + [5] * 8, "settled 1, waiting 1, merge 8"),
        ([1000] * 49 + [990] + [5] * 10, "waiting 50, merge 10"),
        ([49_990] + [5] * 7, "join 3, waiting 5"),
        ([49_990, 5, 5, 1000] + [5] * 8, "join 3, waiting 1, merge 8"),
        ([49_900, 100] + [5] * 8, "join 2, merge 8"),
    ],
)
def test_slices_below_a_block_are_merged_before_they_are_joined(sizes, plan):
    assert planned(a_fold(sizes)) == plan


def test_a_compressed_slice_counts_with_the_size_of_its_messages():
    fold = a_fold([25_000] * 2)
    change_slice(fold, 0, size_bytes=10)
    change_slice(fold, 1, content_bytes=10)
    assert planned(fold) == "join 2"


@pytest.mark.parametrize(
    ("vcid", "span_s", "count", "plan"),
    [
        (0, 10, 6, "join 5, waiting 1"),
        (0, 49, 1, "waiting 1"),
        (0, 50, 1, "settled 1"),
        (PATIENT, 20, 6, "join 5, waiting 1"),
        (PATIENT, 21, 6, "join 4, waiting 2"),
    ],
)
def test_a_join_spans_at_most_an_eighth_of_the_retention_age(vcid, span_s, count, plan):
    fold = a_fold([1000] * count, channels=9, age_s=800, span_us=span_s * SECOND_US)
    assert planned(fold, vcid) == plan


@pytest.mark.parametrize(
    ("index_bytes", "plan"),
    [
        (MOST_INDEX_BYTES // 4, "join 4, waiting 1"),
        (MOST_INDEX_BYTES // 2 - 1, "settled 4, waiting 1"),
        (MOST_INDEX_BYTES // 2, "settled 5"),
    ],
)
def test_a_join_ends_where_its_index_would_become_too_large(index_bytes, plan):
    assert planned(a_fold([1000] * 5, index_bytes=index_bytes)) == plan


@pytest.mark.parametrize(
    ("channels", "sizes", "plan"),
    [
        (4096, [100] * 23, "waiting 23"),
        (4096, [100] * 24, "join 24"),
        (1024, [100] * 47, "waiting 47"),
        (1024, [100] * 48, "join 48"),
        (4096, [960] + [200] * 24, "join 25"),
        (4096, [961] + [200] * 24 + [99] * 3, "waiting 1, join 24, waiting 3"),
        (4096, [961] + [200] * 23, "waiting 24"),
        (4096, [200] * 24 + [10] * 8 + [200], "join 24, merge 8, waiting 1"),
        (4096, [200] * 24 + [99] + [1] * 8, "join 24, waiting 1, merge 8"),
    ],
)
def test_the_more_channels_a_log_has_the_sooner_similar_slices_are_joined(channels, sizes, plan):
    fold = a_fold(sizes)
    fold.archives.update(dict.fromkeys(range(channels), fold.archives[0]))
    assert planned(fold) == plan


@pytest.mark.parametrize(
    ("age_s", "joined_until_s"), [(800, 400), (100 * DAY_S, 93 * DAY_S)], ids=["half", "a week"]
)
def test_slices_are_not_joined_shortly_before_they_expire(age_s, joined_until_s):
    whole, growing = a_fold([10_000] * 5, age_s=age_s), a_fold([100] * 24, age_s=age_s)
    growing.archives.update(dict.fromkeys(range(4096), growing.archives[0]))
    now_us = whole.archives[0].slices[0].last_tick + joined_until_s * SECOND_US
    assert [planned(one, now_us=now_us) for one in (whole, growing)] == ["join 5", "join 24"]
    now_us += SECOND_US
    assert [planned(one, now_us=now_us) for one in (whole, growing)] == ["settled 5", "waiting 24"]


@pytest.mark.parametrize(
    ("later", "plan"),
    [
        ([10_000] * 60, "join 5, join 5,"),
        ([10_000] * 61, "settled 5, join 5,"),
        # So many later messages would fill the channel only if they were as large as the first.
        ([100] * 70, "join 5, waiting 70"),
    ],
)
def test_slices_are_not_joined_in_the_last_quarter_of_a_size_limit(later, plan):
    fold = a_fold([10_000] * 10 + later, policy=Policy(retention_bytes=800_000))
    assert planned(fold, first=5).startswith(plan)


@pytest.mark.parametrize(
    ("sizes", "damaged", "plan"),
    [
        ([100] * 9 + HALF, (), "kept 9, settled 1"),
        ([99] * 7, (), "waiting 7"),
        ([99] * 7 + [100], (), "kept 8"),
        ([99] * 7 + HALF, (), "kept 7, settled 1"),
        ([100] + [99] * 8 + [100] + [99], (), "kept 1, merge 8, kept 1, waiting 1"),
        ([99] + [1] * 8 + [100], (), "waiting 1, merge 8, kept 1"),
        ([99] * 3, {1}, "waiting 3"),
        ([99, 100, 99], {1}, "kept 2, waiting 1"),
    ],
)
def test_without_a_need_for_joins_only_small_slices_are_planned(sizes, damaged, plan):
    assert planned(a_fold(sizes), by=joining.merges_of, damaged=damaged) == plan


def test_small_slices_that_span_too_long_for_a_merge_are_kept_for_a_later_join():
    fold = a_fold([10] * 9, age_s=8 * 7)
    assert planned(fold, by=joining.merges_of) == "kept 2, waiting 7"
    assert planned(fold, by=joining.merges_of, first=2) == "waiting 7"


def test_a_long_row_of_small_slices_is_planned_to_its_end():
    fold = a_fold([1] * (MOST_PARTS + 8))
    whole = ["merge 64"] * (MOST_PARTS // 64)
    assert planned(fold, by=joining.merges_of).split(", ") == [*whole, "merge 8"]


@given(
    rows=st.lists(
        st.tuples(st.sampled_from([1, 30, 99, 100, 2000, 30_000, 60_000]), st.integers(1, 20)),
        max_size=8,
    ),
    damaged=st.sets(st.integers(0, 60), max_size=3),
    age_s=st.sampled_from([None, 100, 400]),
    vcid=st.integers(0, 3),
    has_joins=st.booleans(),
    by=st.sampled_from([joining.runs_of, joining.merges_of]),
)
def test_any_plan_keeps_the_order_and_the_limits(rows, damaged, age_s, vcid, has_joins, by):
    sizes = [size for size, count in rows for _ in range(count)]
    fold = a_fold(sizes, channels=4, age_s=age_s)
    with nullcontext() if has_joins else without_joins():
        runs = list(by(fold, vcid, SMALL, is_damaged=lambda one: one.at in damaged))
    described(runs, fold.archives[vcid].slices)
    limits = {Fate.MERGE: SMALL.archive_built_bytes, Fate.JOIN: SMALL.archive_slice_bytes}
    for fate, slices in (run for run in runs if run.fate in limits):
        assert len(slices) > 1
        assert sum(one.size_bytes for one in slices) <= limits[fate]
        assert age_s is None or 8 * len(slices) <= age_s
        assert damaged.isdisjoint(one.at for one in slices)
        assert fate is Fate.MERGE or has_joins


@pytest.mark.parametrize(
    ("options", "is_joined"),
    [
        ({}, True),
        ({"policy": Policy(compact=True)}, False),
        ({"policy": Policy(retention_bytes=8 * 200)}, False),
        ({"policy": Policy(retention_bytes=8 * 201)}, True),
    ],
)
def test_a_channel_is_not_joined_if_it_is_compacted_or_its_slices_are_tiny(options, is_joined):
    fold = a_fold([10], **options)
    assert joining.is_joined(fold, 0, SMALL) is is_joined
    assert joining.may_be_joined(fold, 0, *fold.archives[0].slices, SMALL) is is_joined
    assert joining.will_be_settled(fold, 0, slices_of(HALF), SMALL) is is_joined


@pytest.mark.parametrize(
    ("sizes", "span_s", "is_settled"),
    [
        ([25_000, 25_000], 1, True),
        ([25_000, 24_999], 1, False),
        ([10] * 5, 10, True),
        ([10] * 7, 7, False),
    ],
)
def test_slices_are_settled_once_they_are_half_full_by_size_or_time(sizes, span_s, is_settled):
    fold = a_fold(sizes, age_s=800, span_us=span_s * SECOND_US)
    assert joining.will_be_settled(fold, 0, fold.archives[0].slices, SMALL) is is_settled
    (joined,) = slices_of([sum(sizes)], span_us=len(sizes) * span_s * SECOND_US)
    assert joining.may_be_joined(fold, 0, joined, SMALL) is not is_settled


def test_a_log_counts_the_slices_of_all_channels_against_its_allowance():
    settings = replace(SMALL, archive_unjoined_slices=10)
    excess = [joining.excess_slices(a_fold([10] * 4, channels=n), settings) for n in (2, 3)]
    assert excess == [-2, 2]


@pytest.mark.parametrize(("size_bytes", "blocks"), [(10, 1), (100, 1), (300, 3)])
def test_larger_slices_wait_longer_before_their_rows_are_worth_a_join(size_bytes, blocks):
    group = slices_of([size_bytes] * 5)
    cheap_us = joining.CHECKPOINTS_A_BLOCK * 60 * SECOND_US
    assert joining.costly_from(group, SMALL) == group[2].last_tick + blocks * cheap_us


@pytest.mark.parametrize(
    ("age_s", "storages", "awaits"),
    [(None, (), False), (None, {0}, True), (30 * DAY_S, {0}, True), (30 * DAY_S - 1, {0}, False)],
)
def test_only_a_channel_that_lives_for_a_month_awaits_a_storage_class(age_s, storages, awaits):
    assert joining.awaits_class(a_fold([], age_s=age_s), 0, storages) is awaits


@pytest.mark.parametrize(
    ("stored", "size_bytes", "plan"),
    [
        (ArchiveObject(1, 0, storage=3, size_bytes=9), 10_000, "settled 5"),
        (ArchiveObject(1, 0, storage=0, size_bytes=9), 10_000, "join 5"),
        (ArchiveObject(1, 0, storage=0, size_bytes=9, stored_in="parent"), 10_000, "settled 5"),
        (None, 10_000, "settled 5"),
        (ArchiveObject(1, 0, storage=3, size_bytes=9), 1000, "waiting 5"),
    ],
)
def test_a_slice_that_may_have_a_storage_class_is_not_rewritten(stored, size_bytes, plan):
    fold = a_fold([size_bytes] * 5)
    fold.archive_objects.clear()
    if stored:
        fold.archive_objects.put(stored)
    assert planned(fold, cold_storages={3}) == plan


@pytest.mark.parametrize(
    ("vcid", "sizes", "days", "plan"),
    [
        (0, [1251], 7, "settled 1"),
        (0, [1250], 7, "waiting 1"),
        (0, [1251], 6, "waiting 1"),
        (0, [625, 626, 625], 3.5, "join 2, waiting 1"),
        (0, [625, 625], 3.5, "waiting 2"),
        (0, [625, 626, *HALF], 3, "settled 3"),
        (PATIENT, [1000] * 15, 1, "join 14, waiting 1"),
    ],
)
def test_a_slow_channel_is_joined_early_for_a_storage_class(vcid, sizes, days, plan):
    fold = a_fold(sizes, channels=9, token=JOINS_BIT, span_us=int(days * DAY_US))
    assert planned(fold, vcid, cold_storages={0}) == plan
    assert "join" not in planned(fold, vcid)


@pytest.mark.parametrize(
    ("staying", "expiring", "is_long_lived"), [(51, 50, True), (50, 50, False), (50, 99, False)]
)
def test_an_object_is_long_lived_if_most_of_its_bytes_stay(staying, expiring, is_long_lived):
    fold = a_fold([], channels=2)
    fold.vchannels.set_retention(1, DAY_S)
    slices = list(enumerate(slices_of([staying * MB, expiring * MB])))
    with without_joins():
        assert joining.is_long_lived(fold, slices, DEFAULTS) is is_long_lived


@pytest.mark.parametrize(
    ("options", "size_bytes", "span_s", "stays"),
    [
        ({}, 1251, 1, True),
        ({}, 1250, 1, False),
        ({"policy": Policy(compact=True)}, 1251, 1, False),
        ({"age_s": 30 * DAY_S}, 1251, 1, True),
        ({"age_s": 30 * DAY_S - 1}, 1251, 1, False),
        # Eight such slices take more than a month to arrive, or are too long for one merge.
        ({}, 10, 30 * DAY_S // 8, False),
        ({}, 10, 30 * DAY_S // 8 + 1, True),
        ({"age_s": 64 * DAY_S}, 10, DAY_S, False),
        ({"age_s": 64 * DAY_S}, 10, DAY_S + 1, True),
    ],
)
def test_a_slice_stays_unless_it_expires_or_is_rewritten_soon(options, size_bytes, span_s, stays):
    fold = a_fold([size_bytes], span_us=span_s * SECOND_US, **options)
    assert merging.stays(fold, 0, *fold.archives[0].slices, SMALL) is stays


def test_the_wait_for_a_storage_class_counts_from_the_first_message_of_each_slice():
    fold = a_fold([50_000] * 9 + [2000], token=JOINS_BIT, span_us=DAY_US)
    assert planned(fold, cold_storages={0}) == "settled 9, waiting 1"
