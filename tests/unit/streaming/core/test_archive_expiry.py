"""What retention may remove, what holds it back, and when removed messages leave their slice."""

import pytest
from tests.unit.streaming.core.archive_kit import MB, SECOND_US, a_fold, change_slice, trim

from woodpecker.streaming.core.archive import expiry, purging
from woodpecker.streaming.core.archive.expiry import Expiry
from woodpecker.streaming.core.archive.records import Policy
from woodpecker.streaming.core.batch_meta import Cut, ExactCut, Trim
from woodpecker.streaming.core.queues.records import QueueRow, QueueSettings
from woodpecker.streaming.core.removal import Limit
from woodpecker.streaming.core.tables.mirrors import LastCopy
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.settings import DEFAULTS

# The last message that this removes is the third of seq 19, and has the offset 99.
CUT = ExactCut(before=20, offset=100, removed_end=(19, 3))
EVERYTHING = range(1000)


@pytest.mark.parametrize(
    ("bounds", "is_covered"),
    [
        ({}, False),
        ({"tick": 50}, False),
        ({"tick": 51}, True),
        ({"seq": 19}, False),
        ({"seq": 20}, True),
        ({"seq": 20, "held_seq": 19, "held_index": 2}, False),
        ({"seq": 20, "held_seq": 19, "held_index": 3}, True),
        ({"tick": 51, "held_offset": 99}, False),
        ({"tick": 51, "held_offset": 100}, True),
        ({"tick": 10**15, "held_offset": 0}, False),
    ],
)
def test_a_cut_may_remove_only_what_has_expired_and_is_not_held(bounds, is_covered):
    assert Expiry(**bounds).covers(CUT, last_tick=50) is is_covered


@pytest.mark.parametrize(
    ("record", "earlier", "now", "stops"),
    [
        (CUT, {}, {}, False),
        (CUT, {}, {"held_seq": 19, "held_index": 2}, True),
        (CUT, {}, {"held_seq": 19, "held_index": 3}, False),
        (CUT, {"held_seq": 7}, {"held_seq": 7}, False),
        (CUT, {"held_seq": 7}, {"held_seq": 6}, True),
        (CUT, {}, {"held_offset": 99}, True),
        (CUT, {}, {"held_offset": 100}, False),
        (CUT, {"held_offset": 7}, {"held_offset": 7}, False),
        (CUT, {"held_offset": 7}, {"held_offset": 6}, True),
        (Cut(before=20, offset=100), {}, {"held_seq": 19, "held_index": 3}, True),
        (Cut(before=20, offset=100), {}, {"held_seq": 20}, False),
        (Trim(before=20), {}, {}, False),
        # A trim does not say which offsets it removes.
        (Trim(before=20), {}, {"held_offset": 5000}, True),
    ],
)
def test_only_a_new_hold_on_a_removed_message_stops_a_record(record, earlier, now, stops):
    assert Expiry(**now).stops(record, Expiry(**earlier)) is stops


def test_holders_bound_an_expiry_by_position_and_by_offset():
    held = expiry.with_holds(Expiry(tick=8, seq=9), Limit((12, 2), 40))
    assert held == Expiry(tick=8, seq=9, held_seq=12, held_index=2, held_offset=40)


@pytest.mark.parametrize(
    ("bounds", "may_expire"),
    [
        ({"tick": SECOND_US}, False),
        ({}, True),
        ({"held_seq": 10}, False),
        ({"held_seq": 10, "held_index": 1}, True),
        ({"held_seq": 11}, True),
        ({"held_offset": 0}, False),
        ({"held_offset": 1}, True),
        ({"tick": 10**15, "held_seq": 10}, False),
    ],
)
def test_nothing_expires_while_the_first_message_is_young_or_held(bounds, may_expire):
    aged = Expiry(**{"tick": SECOND_US + 1} | bounds)
    assert expiry.may_expire(a_fold([10, 10]), 0, aged) is may_expire


def test_a_hold_at_a_start_that_has_moved_holds_everything():
    fold = a_fold([10])
    trim(fold, seq=15, offset=50)
    assert not expiry.may_expire(fold, 0, Expiry(tick=9 * SECOND_US, held_seq=15))
    assert expiry.may_expire(fold, 0, Expiry(tick=9 * SECOND_US, held_seq=16))


def test_expired_messages_count_towards_a_quota_while_they_are_held():
    fold = a_fold([10, 20], age_s=1)

    def stored(**hold):
        return expiry.stored_bytes(fold, 0, earliest=0, now_us=100 * SECOND_US, **hold)

    sizes = [one.content_bytes for one in fold.archives.of(0).slices]
    assert stored() == stored(subscribed=Position(30)) == 0
    assert stored(subscribed=Position(10)) == sum(sizes)
    fold.queues.put((0, "q"), QueueRow(settings=QueueSettings(), generation=1, first=100))
    assert stored() == sizes[1]


def test_nothing_expires_in_a_channel_that_is_empty_or_deleted():
    fold, aged = a_fold([10]), Expiry(tick=9 * SECOND_US)
    trim(fold, offset=99)
    assert expiry.may_expire(fold, 0, aged)
    trim(fold, offset=100)
    assert not expiry.may_expire(fold, 0, aged)
    assert not expiry.may_expire(fold, 1, aged)


def test_without_slices_and_offsets_a_channel_is_as_old_as_its_creation():
    fold = a_fold([])
    del fold.offsets[0]
    assert not expiry.may_expire(fold, 0, Expiry(tick=500))
    assert expiry.may_expire(fold, 0, Expiry(tick=501, held_seq=6))
    assert not expiry.may_expire(fold, 0, Expiry(tick=501, held_seq=5))


def test_the_oldest_message_is_dated_by_its_slice_or_else_by_the_log():
    assert expiry.first_tick(a_fold([10, 10]), 0) == SECOND_US
    fold = a_fold([])
    assert expiry.first_tick(fold, 0) == 500
    fold.kept[0] = ((10, -1, 0), (20, 700, 30), (30, 900, 60))
    assert expiry.first_tick(fold, 0) == 500
    fold.kept.trim(0, 20)
    assert expiry.first_tick(fold, 0) == 700


def test_slack_and_grace_grow_with_the_retention_age_up_to_a_bound():
    assert [expiry.slack_us(age_s) for age_s in (100, 10**6)] == [SECOND_US, expiry.SLACK_MAX_US]
    assert expiry.grace_us(5) == 5 * SECOND_US
    assert expiry.grace_us(10**6) == expiry.GRACE_MAX_S * SECOND_US


def test_limits_do_not_apply_to_a_mirror_or_to_a_channel_that_is_only_compacted():
    fold = a_fold([10, 10], channels=3, age_s=7, policy=Policy(retention_bytes=10))
    fold.policies.set(1, Policy(compact=True, delete=False, retention_bytes=10))
    fold.mirrors[2] = LastCopy(0, 0, 0)
    found = [expiry.expiry_of(fold, vcid, 9 * SECOND_US, EVERYTHING) for vcid in range(4)]
    assert found == [Expiry(tick=2 * SECOND_US, seq=20), Expiry(), Expiry(), Expiry()]


@pytest.mark.parametrize(
    ("limit_bytes", "committed", "seq"),
    [
        (0, EVERYTHING, 60),
        (5, EVERYTHING, 50),
        (6, EVERYTHING, 40),
        (12, EVERYTHING, 40),
        (13, EVERYTHING, 30),
        (42, EVERYTHING, 30),
        (43, EVERYTHING, 20),
        (62, EVERYTHING, 20),
        (63, EVERYTHING, 0),
        # What may yet be aborted, or has been, does not count.
        (5, range(60), 50),
        (5, range(59), 40),
        (8, range(59), 30),
        (35, range(50, 99), 30),
        (36, range(50, 99), 20),
        (30, range(0), 30),
        (31, range(0), 20),
    ],
)
def test_a_size_limit_leaves_at_least_that_much_of_archive_and_log(limit_bytes, committed, seq):
    fold = a_fold([10, 20, 30], policy=Policy(retention_bytes=limit_bytes))
    # The archive ends at seq 40, and has the first stretch too. The log has 7 and 5 bytes more.
    fold.kept[0] = ((30, 0, 100), (40, 0, 130), (50, 0, 137), (60, 0, 142))
    assert expiry.expiry_of(fold, 0, 0, committed) == Expiry(seq=seq)


@pytest.mark.parametrize(("limit_bytes", "seq"), [(7, 45), (8, 30)])
def test_a_stretch_that_is_partly_archived_does_not_count_twice(limit_bytes, seq):
    fold = a_fold([10, 20, 30], policy=Policy(retention_bytes=limit_bytes))
    fold.kept[0] = ((35, 0, 100), (45, 0, 150), (60, 0, 157))
    assert expiry.expiry_of(fold, 0, 0, EVERYTHING).seq == seq


@pytest.mark.parametrize("count", range(6))
def test_a_cut_removes_all_expired_slices_and_no_other(count):
    fold = a_fold([10] * 5)
    cuts = [
        ExactCut(before=10 * n + 10, offset=100 * n, removed_end=(10 * n + 10, 0)) for n in range(6)
    ]
    for bounds in (
        Expiry(tick=(count + 2) * SECOND_US),
        Expiry(seq=10 * count + 10),
        Expiry(seq=99, held_offset=100 * count + 99),
    ):
        assert expiry.cut_of(fold, 0, bounds) == (cuts[count] if count else None)
    assert expiry.cut_of(a_fold([]), 0, Expiry(seq=99)) is None


def test_a_cut_says_where_the_last_message_of_its_slice_ends():
    assert expiry.cut_after(change_slice(a_fold([10]), 0, end_index=3)) == CUT


@pytest.mark.parametrize(
    ("now_s", "earliest", "stored", "occupied"),
    [(12, 0, 72, 72), (13, 0, 62, 72), (14, 0, 42, 72), (16, 0, 5, 72), (12, 50, 65, 65)],
)
def test_expired_messages_leave_the_quota_before_they_are_removed(
    now_s, earliest, stored, occupied
):
    fold = a_fold([10, 20, 30], age_s=10)
    fold.kept[0] = ((40, -1, 0), (50, 5 * SECOND_US, 7), (60, 6 * SECOND_US, 12))
    assert expiry.stored_bytes(fold, 0, earliest=earliest, now_us=now_s * SECOND_US) == stored
    assert expiry.occupied_bytes(fold, 0, earliest=earliest) == occupied


@pytest.mark.parametrize(
    ("size_bytes", "start", "removed_bytes", "frees_much"),
    [
        (100 * MB, 0, 0, False),
        (100 * MB, 1, MB, False),
        (100 * MB, 50, 50 * MB, False),
        (100 * MB, 51, 51 * MB, True),
        (expiry.LARGE_SLICE_BYTES, 90, 0, False),
    ],
)
def test_only_a_large_slice_counts_in_part(size_bytes, start, removed_bytes, frees_much):
    fold = a_fold([size_bytes, 10])
    trim(fold, offset=start)
    assert expiry.removed_bytes(fold, 0) == removed_bytes
    assert purging.frees_much(fold, 0, fold.archives[0].slices[0]) is frees_much


def test_gaps_in_a_trimmed_slice_do_not_make_it_larger():
    fold = a_fold([100 * MB])
    change_slice(fold, 0, messages=10)
    trim(fold, offset=50)
    assert expiry.removed_bytes(fold, 0) == 0


def test_a_slice_is_purged_only_if_a_record_names_a_start_within_it():
    fold = a_fold([10, 10])
    first, second = fold.archives[0].slices

    def state():
        return purging.trimmed_slice(fold, 0), purging.has_inexact_start(fold, 0)

    assert state() == (None, False)
    trim(fold, seq=11, offset=1)
    assert state() == (None, True)
    fold.starts[0] = 11, 0
    assert state() == (first, False)
    trim(fold, seq=20, offset=100)
    assert state() == (None, False)
    trim(fold, seq=21, offset=101)
    assert state() == (second, False)
    trim(fold, seq=30, offset=200)
    assert state() == (None, False)


def test_removed_messages_are_purged_well_before_their_time_is_up():
    for vcid in range(50):
        own, inherited = (
            purging.patience_ms(vcid, DEFAULTS, is_inherited=it) for it in (False, True)
        )
        assert 0 < 10 * inherited < own
        assert 1 / 12 <= own / DEFAULTS.archive_dead_age_ms <= 1 / 6
    own, inherited = (
        purging.segment_patience_ms(DEFAULTS, is_inherited=it) for it in (False, True)
    )
    assert 0 < 4 * inherited < own < DEFAULTS.archive_dead_age_ms / 12


def test_a_message_expires_once_it_is_older_than_the_retention_age():
    fold = a_fold([], age_s=10)
    assert not purging.has_expired(fold, 0, 7, 10 * SECOND_US + 7)
    assert purging.has_expired(fold, 0, 7, 10 * SECOND_US + 8)
    assert not purging.has_expired(a_fold([]), 0, 7, 10**15)


def test_a_channel_without_slices_has_none_to_purge_however_vague_its_start():
    fold = a_fold([])
    trim(fold, seq=7, offset=5)
    assert not purging.has_inexact_start(fold, 0)
