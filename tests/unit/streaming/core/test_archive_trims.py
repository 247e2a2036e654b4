"""How far a log may be trimmed behind its archive, and where readers find what is left."""

from dataclasses import replace

import pytest
from msgspec import structs
from tests.unit.streaming.core.archive_kit import SECOND_US, a_fold, change_archive, slices_of, trim

from woodpecker.log.rules.space import Extent, Layout
from woodpecker.streaming.core.archive import freeing, retention, rules, search
from woodpecker.streaming.core.archive.freeing import Plan, Waiting
from woodpecker.streaming.core.archive.records import Extension, Policy
from woodpecker.streaming.core.archive.search import Wanted
from woodpecker.streaming.core.records import CheckpointRef, CheckpointsRecord

# Two closed segments with 100 and 200 bytes, and an open one with 10 bytes for each entry.
CLOSED = (
    Extent(base_seq=0, end_seq=20, size_bytes=100),
    Extent(base_seq=20, end_seq=40, size_bytes=200),
)
LOG = Layout(trim_point=0, safe=99, closed=CLOSED, open_from=40, tail=99, open_bytes=590)


def ref(seq, low=None, copied=None):
    low, copied = seq if low is None else low, seq if copied is None else copied
    return CheckpointRef(seq=seq, low=low, copied=copied, object="", digest="", size=1, term=1)


def record_of(*refs):
    return CheckpointsRecord(checkpoints=refs[:2], reserve=refs[2:])


FRESH = record_of(ref(90), ref(80))


def plan(record=FRESH, log=LOG, *, is_archived=True, **waiting):
    waiting = Waiting(**{"unneeded": 40, "news_end": 99} | waiting)
    return freeing.plan(log, record, waiting, is_archived=is_archived)


@pytest.mark.parametrize(
    ("safe", "low", "point"), [(29, 0, 0), (30, 25, 20), (59, 25, 20), (60, 50, 50), (90, 90, 50)]
)
def test_a_trim_stops_at_what_the_newest_safe_checkpoint_needs(safe, low, point):
    record = record_of(ref(90), ref(60, low=50, copied=55), ref(30, low=25, copied=20))
    assert freeing.safe_low(record, safe) == low
    assert freeing.archive_trim_point(record, safe) == point


@pytest.mark.parametrize(
    ("safe", "reserve"), [(9, [10]), (10, [20, 10]), (29, [30, 20]), (30, [30]), (80, [])]
)
def test_the_safe_checkpoint_and_the_next_one_are_kept_in_reserve(safe, reserve):
    kept = freeing.reserve_checkpoints(FRESH.refs, [ref(30), ref(20), ref(10)], safe)
    assert [one.seq for one in kept] == reserve


def test_an_object_is_deleted_only_behind_a_safe_record_and_never_for_a_later_leader():
    assert [freeing.may_delete(seq, safe=7) for seq in (6, 7, 8)] == [True, True, False]
    assert [freeing.may_sweep(tick, leader_tick=7) for tick in (6, 7, 8)] == [True, True, False]


@pytest.mark.parametrize(
    ("waiting", "free_to", "needs_roll", "waiting_bytes"),
    [
        ({"unneeded": 19}, 0, False, 0),
        ({"unneeded": 39, "dead_bytes": 7}, 20, False, 107),
        ({"unneeded": 40}, 40, False, 300),
        ({"unneeded": 41}, 40, True, 310),
        ({"unneeded": 200, "news_end": 200}, 40, True, 890),
        # Records that were only written to free space cause no more of them.
        ({"unneeded": 99, "news_end": 40}, 40, False, 300),
        ({"unneeded": 99, "news_end": 20}, 20, False, 300),
        ({"unneeded": 99, "trim_limit": 39}, 20, False, 100),
    ],
)
def test_closed_segments_are_freed_whole_and_the_open_one_is_rolled(
    waiting, free_to, needs_roll, waiting_bytes
):
    assert plan(**waiting) == Plan(
        trim_to=waiting.get("trim_limit", 80), free_to=free_to, needs_roll=needs_roll,
        waiting_bytes=waiting_bytes,
    )  # fmt: skip


def test_a_trim_is_made_only_if_it_frees_something():
    def trim_to(point, **log):
        return plan(record_of(ref(90, copied=point), ref(80)), replace(LOG, **log)).trim_to

    assert [trim_to(19), trim_to(20)] == [0, 20]
    page = (Extent(base_seq=0, end_seq=40, size_bytes=300, is_page=True),)
    assert [trim_to(point, closed=page, trim_point=10) for point in (10, 11)] == [0, 11]
    assert plan(is_archived=False).trim_to == 0


@pytest.mark.parametrize(
    ("refs", "options", "needs_checkpoint"),
    [
        ([ref(90)], {}, True),
        ([ref(90), ref(39)], {}, True),
        ([ref(90), ref(40)], {}, False),
        ([ref(90, copied=39), ref(80, copied=39)], {}, True),
        ([ref(90, copied=0), ref(80, copied=0)], {"is_archived": False}, False),
    ],
)
def test_a_checkpoint_is_asked_for_if_the_present_ones_are_in_the_way(
    refs, options, needs_checkpoint
):
    assert plan(record_of(*refs), **options).needs_checkpoint is needs_checkpoint


@pytest.mark.parametrize(
    ("older", "safe", "options", "needs_roll"),
    [
        (ref(80), 40, {}, True),
        (ref(80), 80, {}, False),
        (ref(80, copied=0), 40, {"is_archived": False}, True),
        (ref(80, copied=0), 80, {"is_archived": False}, False),
        (ref(80, copied=0), 80, {}, True),
        # This checkpoint becomes safe with a segment that is closed already.
        (ref(40), 20, {}, False),
        (ref(40, copied=0), 20, {"is_archived": False}, False),
        (ref(40, copied=39), 20, {}, True),
        (ref(40, low=39), 20, {}, True),
        (ref(80), 80, {"unnamed_at": 80}, False),
        (ref(80), 80, {"unnamed_at": 81}, True),
    ],
)
def test_the_open_segment_is_rolled_if_a_record_in_it_must_become_safe(
    older, safe, options, needs_roll
):
    found = plan(record_of(ref(90), older), replace(LOG, safe=safe), **options)
    assert found.needs_roll is needs_roll


@pytest.mark.parametrize(
    ("waiting_bytes", "waited_ms", "is_due"),
    [(99, 59, False), (0, 60, True), (100, 1, True), (100, 0, False)],
)
def test_a_roll_is_due_after_a_while_or_sooner_for_many_bytes(waiting_bytes, waited_ms, is_due):
    assert freeing.is_roll_due(waiting_bytes, waited_ms, roll_bytes=100, patience_ms=60) is is_due


def test_the_floor_of_a_log_is_the_lowest_start_of_its_channels():
    fold = a_fold([10], channels=2)
    fold.archives[1] = structs.replace(fold.archives[1], slices=())
    fold.uncopied[1] = 15
    assert retention.start_floor(fold) == 0
    trim(fold, seq=12)
    assert retention.start_floor(fold) == 12
    trim(fold, seq=18)
    assert retention.start_floor(fold) == 15
    fold.vchannels.clear()
    assert retention.start_floor(fold) == fold.next_seq


@pytest.mark.parametrize(
    ("wanted", "number"),
    [
        (Wanted(), 0),
        (Wanted(offset=99, seq=19, tick=2 * SECOND_US), 0),
        (Wanted(offset=100), 1),
        (Wanted(seq=20), 1),
        (Wanted(tick=2 * SECOND_US + 1), 1),
        (Wanted(offset=400), 4),
        (Wanted(time_ms=50), 0),
        (Wanted(time_ms=51), 2),
        (Wanted(time_ms=50, seq=20), 2),
        (Wanted(time_ms=50, seq=40), 4),
    ],
)
def test_a_search_finds_the_first_slice_that_reaches_all_bounds(wanted, number):
    times = zip(slices_of([10] * 4), [50, 10, 90, 20], strict=True)
    assert wanted.first_in([structs.replace(one, newest_ms=ms) for one, ms in times]) == number


def test_a_slice_is_wanted_from_its_start_only_if_no_bound_lies_within_it():
    (one,), bounds = slices_of([10]), {"offset": 0, "seq": 10, "tick": SECOND_US}
    assert Wanted(**bounds).is_at_start_of(one)
    assert not any(Wanted(**{name: at + 1}).is_at_start_of(one) for name, at in bounds.items())
    assert not Wanted(time_ms=0).is_at_start_of(one)


@pytest.mark.parametrize(
    ("uncopied", "acked_low", "earliest", "first"),
    [(40, 99, 40, 12), (40, 99, 41, 41), (40, 30, 31, 31), (15, 99, 20, 12), (15, 99, 21, 21)],
)
def test_a_channel_begins_with_the_log_only_if_that_has_lost_its_messages(
    uncopied, acked_low, earliest, first
):
    fold = a_fold([10])
    trim(fold, seq=12)
    fold.uncopied[0] = uncopied
    assert search.first_seq(fold, 0, acked_low, earliest) == first


@pytest.mark.parametrize(("level", "low"), [(2, 5), (3, 15)])
def test_without_an_archive_a_channel_needs_the_log_from_its_creation(level, low):
    fold = a_fold([], level=level)
    fold.uncopied[0] = 15
    assert search.read_low(fold, 0, 99) == low


@pytest.mark.parametrize(
    ("change", "is_archived"),
    [
        (lambda _: None, False),
        (lambda fold: fold.vchannels.update({1: fold.vchannels[0]}), True),
        (lambda fold: fold.vchannels.delete(1, 9), True),
        (lambda fold: setattr(fold, "parent", "p0"), True),
        (lambda fold: change_archive(fold, is_partial=False), True),
        (lambda fold: fold.policies.set(0, Policy(compact=True)), True),
        (lambda fold: fold.policies.set(0, Policy(retention_bytes=0)), True),
        (lambda fold: fold.policies.set(0, Policy(version=1)), False),
    ],
)
def test_the_only_channel_of_a_log_is_archived_only_if_it_needs_slices(change, is_archived):
    fold = a_fold([10], level=3)
    change_archive(fold, is_partial=True)
    change(fold)
    assert (rules.is_archived(fold), rules.has_archive(fold)) == (is_archived, True)
    fold.features = 2
    assert not rules.is_archived(fold)


@pytest.mark.parametrize(("seq", "may_have"), [(0, False), (7, True)])
def test_a_trim_may_have_left_objects_that_were_never_recorded(seq, may_have):
    fold = a_fold([])
    assert rules.may_have_objects(fold)
    fold.archives.clear()
    trim(fold, seq=seq)
    assert (rules.has_archive(fold), rules.may_have_objects(fold)) == (False, may_have)


def test_a_round_may_leave_the_end_of_an_archive_where_it_is_but_not_move_it_back():
    changes = [Extension(0, 20, end_seq, 100, 20) for end_seq in (19, 20, 21)]
    assert [rules.may_extend(a_fold([10]), one) for one in changes] == [False, True, True]


def test_the_only_channel_of_a_log_is_archived_once_it_has_too_many_aborts():
    fold = a_fold([])
    fold.archives.clear()
    fold.aborted_txns.update(dict.fromkeys(range(rules.MOST_ABORTS)))
    assert not rules.is_archived(fold)
    fold.aborted_txns[rules.MOST_ABORTS] = None
    assert rules.is_archived(fold)


def test_a_log_with_one_checkpoint_is_not_trimmed():
    assert freeing.archive_trim_point(record_of(ref(90)), safe=99) == 0
