"""When rounds are made, how large they are, and how much time and memory the archive gets."""

import math
from dataclasses import replace

import pytest
from tests.unit.streaming.core.archive_kit import SECOND_US, a_fold, slices_of

from woodpecker.streaming.core.archive import pacing, timing
from woodpecker.streaming.core.archive.pacing import GENTLE_SHARE, Work
from woodpecker.streaming.core.archive.records import Policy
from woodpecker.streaming.core.archive.timing import MANY_SLICES, Buffered
from woodpecker.streaming.core.tables.archive import Archive
from woodpecker.streaming.settings import DEFAULTS

MIB, MINUTE_MS, OBJECT_BYTES = 1 << 20, 60_000, DEFAULTS.archive_object_bytes
# The entry at seq 200 - n has come n percent of its way through this buffer.
FULL = Buffered(seqs=range(100, 200), size_bytes=1000, free_bytes=0)
HALF_FULL = Buffered(seqs=range(100, 200), size_bytes=1000, free_bytes=1000)


@pytest.mark.parametrize(("slices", "minutes"), [(0, 1), (MANY_SLICES, 1), (3 * MANY_SLICES, 3)])
def test_a_log_with_very_many_slices_has_fewer_rounds(slices, minutes):
    assert timing.round_interval_ms(slices, DEFAULTS) == minutes * MINUTE_MS


def test_only_a_lag_that_the_usual_rounds_would_miss_causes_early_ones():
    fold = a_fold([])
    for vcid, lag_ms in enumerate([1, 3 * MINUTE_MS - 1, 3 * MINUTE_MS]):
        fold.policies.set(vcid, Policy(compact=True, max_compaction_lag_ms=lag_ms))
    fold.policies.set(3, Policy(max_compaction_lag_ms=1))
    assert timing.short_lags(fold, DEFAULTS) == {0: timing.LEAST_LAG_MS, 1: 3 * MINUTE_MS - 1}


@pytest.mark.parametrize(
    ("channels", "slices", "look_ms"),
    [(1, MANY_SLICES, 10_000), (2000, 0, 20_000), (9000, 0, 60_000), (1, 2 * MANY_SLICES, 120_000)],
)
def test_early_rounds_are_rarer_with_many_channels_or_slices(channels, slices, look_ms):
    fold = a_fold([])
    fold.uncopied.update(dict.fromkeys(range(channels), 0))
    assert timing.lag_look_ms(fold, slices, DEFAULTS) == look_ms


@pytest.mark.parametrize(
    ("clean_offset", "now_s", "age_ms"), [(99, 9, 8000), (100, 9, 7000), (200, 9, -1), (0, 0, 0)]
)
def test_the_lag_of_compaction_counts_from_the_first_dirty_slice(clean_offset, now_s, age_ms):
    archive = Archive(clean_offset=clean_offset, slices=slices_of([10, 10]))
    assert timing.dirty_age_ms(archive, now_s * SECOND_US) == age_ms


def test_only_a_busy_log_retries_quickly_and_it_backs_off():
    pauses_ms = [timing.retry_ms(failures, OBJECT_BYTES // 2, DEFAULTS) for failures in range(1, 7)]
    assert pauses_ms == [1000, 2000, 4000, 8000, 16_000, 16_000]
    assert timing.retry_ms(1, OBJECT_BYTES // 2 - 1, DEFAULTS) == MINUTE_MS


@pytest.mark.parametrize(
    ("channels", "tail_objects", "objects"),
    [(0, 16, 1), (64, 16, 1), (65, 16, 2), (129, 16, 3), (9000, 16, 4), (9000, 6, 3), (9000, 1, 1)],
)
def test_a_round_grows_with_its_channels_as_far_as_memory_allows(channels, tail_objects, objects):
    free_bytes = (tail_objects - 1) * OBJECT_BYTES
    tail = Buffered(seqs=range(1), size_bytes=OBJECT_BYTES, free_bytes=free_bytes)
    assert timing.round_objects(channels, tail, DEFAULTS) == objects


def test_a_portion_leaves_room_in_its_round_unless_it_has_very_many_channels():
    assert timing.portion_bytes(1, 32 * MIB) == 24 * MIB
    assert timing.portion_bytes(10_000, 32 * MIB) == 10_000 * timing.CHANNEL_BYTES


@pytest.mark.parametrize(
    ("seq", "age_ms", "tail", "is_due"),
    [
        (200, 0, FULL, False),
        (176, 0, FULL, False),
        (175, 0, FULL, True),
        (150, 9999, FULL, True),
        (150, 10_000, FULL, False),
        (125, math.inf, FULL, False),
        (124, math.inf, FULL, True),
        (151, 0, HALF_FULL, False),
        (150, 0, HALF_FULL, True),
        (99, math.inf, HALF_FULL, True),
        (100, 0, Buffered(seqs=range(100, 100), size_bytes=0, free_bytes=9), False),
    ],
)
def test_a_portion_is_copied_before_it_leaves_the_tail_buffer(seq, age_ms, tail, is_due):
    assert timing.is_due_early(seq, age_ms, tail) is is_due


@pytest.mark.parametrize(
    ("seq", "stay_ms"), [(175, 3000), (150, 1000), (100, 0), (99, math.inf), (200, math.inf)]
)
def test_an_entry_is_expected_to_pass_through_the_buffer_at_an_even_speed(seq, stay_ms):
    assert timing.stay_ms(seq, 1000, FULL) == stay_ms
    assert timing.stay_ms(seq, math.inf, FULL) == math.inf


@pytest.mark.parametrize(
    ("end", "age_ms", "min_age_ms", "delay_ms"),
    [(101, 1000, 60_000, 2000), (101, 9000, 60_000, 0), (100, 0, 60_000, 0), (101, 100, 1000, 400)],
)
def test_a_round_is_recorded_once_followers_have_read_it_from_memory(
    end, age_ms, min_age_ms, delay_ms
):
    settings = replace(DEFAULTS, archive_min_age_ms=min_age_ms)
    assert timing.record_delay_ms(end, age_ms, FULL, settings) == delay_ms


def allowed(work, objects, *, has_producers=True, **more):
    debts = {one: objects.get(one, 0) * OBJECT_BYTES for one in Work}
    return pacing.allowance(work, debts, DEFAULTS, has_producers=has_producers, **more)


@pytest.mark.parametrize(
    ("objects", "left_ms", "copying", "merging"),
    [
        ({}, math.inf, GENTLE_SHARE, GENTLE_SHARE),
        ({Work.COPYING: 2.5}, math.inf, 0.5, GENTLE_SHARE),
        ({Work.MERGING: 4.5}, math.inf, GENTLE_SHARE, 0.3),
        ({Work.MERGING: 99}, math.inf, GENTLE_SHARE, 0.5),
        ({Work.COPYING: 99, Work.MERGING: 99}, math.inf, 0.9, 0.1),
        ({}, pacing.CALM_MS, GENTLE_SHARE, GENTLE_SHARE),
        ({}, (pacing.CALM_MS + pacing.URGENT_MS) / 2, 0.5, GENTLE_SHARE),
        ({Work.MERGING: 99}, pacing.URGENT_MS, 0.9, 0.1),
    ],
)
def test_work_gets_time_by_its_debt_and_copying_comes_first(objects, left_ms, copying, merging):
    shares = [
        allowed(work, objects, left_ms=left_ms).share for work in (Work.COPYING, Work.MERGING)
    ]
    assert shares == pytest.approx([copying, merging])


def test_steps_grow_with_the_debt_and_stay_short_on_an_idle_node():
    steps_ms = [allowed(Work.COPYING, {Work.COPYING: objects}).step_ms for objects in (0, 2.5, 99)]
    longest_ms = pacing.LONGEST_STEP_MS
    assert steps_ms == pytest.approx([pacing.SHORTEST_STEP_MS, longest_ms / 2, longest_ms])
    idle = allowed(Work.MERGING, {}, has_producers=False)
    assert (idle.share, idle.step_ms) == (pacing.IDLE_SHARE, pacing.SHORTEST_STEP_MS)


@pytest.mark.parametrize(
    ("budget_mib", "tail_mib", "uploads", "streams", "stream_mib"),
    [(64, 512, 2, 1, 8), (640, 512, 5, 2, 40), (4096, 96, 3, 4, 40), (65_536, 4096, 16, 4, 40)],
)
def test_uploads_and_streams_fit_into_the_memory_of_a_node(
    budget_mib, tail_mib, uploads, streams, stream_mib
):
    settings = replace(DEFAULTS, budget_bytes=budget_mib * MIB, tail_bytes=tail_mib * MIB)
    assert (pacing.most_uploads(settings), pacing.most_streams(settings)) == (uploads, streams)
    assert pacing.stream_bytes(settings) == stream_mib * MIB


def test_a_backlog_begins_with_fewer_uploads():
    assert pacing.first_uploads(has_backlog=True) < pacing.first_uploads(has_backlog=False)
