"""Pins how often a log writes each byte, and how many slices it has."""

from dataclasses import replace

import pytest
from benchmarks.rewrites.model import GB, HOUR_S, MB, QUIET, Load, Topic, flood, play

from woodpecker.streaming.core.archive import joining

BOUND = 1_000
# A pass of merging follows every 22 rounds.
PASS_SLICES = 8 * 22
BOUNDED = {"archive_unjoined_slices": BOUND, "archive_slice_bytes": 100 * MB}


@pytest.mark.parametrize(("partitions", "kept_gb"), [(4, 10), (32, 10), (32, 2)])
def test_a_log_with_a_limit_writes_each_byte_twice(partitions, kept_gb):
    found = play(flood(partitions, kept_gb, kept_gb + 6, kept_gb + 1)).found
    assert found.per_byte() == pytest.approx(2, abs=0.03)
    assert found.most_stored_bytes < (1.1 * kept_gb + 1) * GB


def test_uneven_partitions_do_not_turn_skipped_joins_into_moves():
    found = play(flood(8, 1, 12, 4, skew=0.9)).found
    assert found.per_byte("joins", "moves") < 0.1
    assert found.most_stored_bytes < 2.1 * GB


def test_partitions_that_cannot_have_objects_of_their_own_take_at_most_twice_their_size():
    load = replace(flood(8, 1, 12, 4, skew=0.9), settings={"archive_apart_bytes": 20 * MB})
    found = play(load).found
    assert found.per_byte("joins", "moves") < 0.1
    # Up to half of the archive is dead, and a pass finds half a gigabyte of new slices.
    assert found.most_stored_bytes < 2.7 * GB


@pytest.mark.parametrize(
    ("topic", "is_divided"),
    [
        ({"skew": 0.9, "kept_bytes": 8 * GB}, True),
        ({"skew": 0.1, "kept_bytes": 8 * GB}, False),
        ({"skew": 0.9}, False),
        ({"skew": 0.9, "kept_bytes": 80 * GB, "age_s": 300}, False),
        ({"skew": 0.9, "kept_bytes": 8_000 * GB}, False),
    ],
)
def test_rounds_fill_more_objects_only_if_slices_will_expire_at_different_times(topic, is_divided):
    log = play(Load(topics=(Topic(partitions=8, bytes_s=100 * MB, **topic),), seconds=10))
    last = {archive.slices[-1].token for archive in log.fold.archives.values()}
    assert (len(last) > 1) == is_divided


def test_a_log_above_its_bound_joins_the_oldest_slices_as_fast_as_new_ones_arrive():
    log = play(replace(flood(8, None, 12, 4), settings=BOUNDED))
    found, slices = log.found, log.fold.archives[1].slices
    assert found.per_byte("joins") == pytest.approx(1, abs=0.06)
    assert found.per_byte("moves") == 0
    assert BOUND < found.most_slices <= BOUND + PASS_SLICES
    are_joined = [one.size_bytes > 50 * MB for one in slices]
    assert are_joined == sorted(are_joined, reverse=True)
    # A pass looks at the new slices and at those that it joins, and not at all the others.
    assert found.planned < 4 * 8 * found.written["log"] / log.round_bytes()


def test_a_new_leader_joins_no_more_than_the_bound_needs():
    log = play(replace(flood(8, None, 8, 4), settings=BOUNDED, takeover_s=50))
    assert log.found.per_byte("joins") < 1.1
    assert log.found.most_slices < 2 * BOUND
    assert BOUND - 40 < log.fold.archives.count_slices() < 2 * BOUND


@pytest.mark.parametrize(("age_s", "is_joined"), [(None, True), (7 * 24 * HOUR_S, False)])
def test_slices_that_await_a_storage_class_are_joined_in_a_small_log(age_s, is_joined):
    load = Load(topics=(Topic(partitions=2, bytes_s=100 * MB, age_s=age_s),), seconds=40)
    assert (play(replace(load, has_class=True)).found.per_byte("joins") > 0.5) == is_joined


@pytest.mark.parametrize(("hours", "is_joined"), [(5, False), (8, True)])
def test_a_slow_log_joins_slices_once_their_rows_have_cost_as_much(monkeypatch, hours, is_joined):
    monkeypatch.setattr(joining, "CHECKPOINTS_A_BLOCK", 130)
    slow = Topic(partitions=2, bytes_s=20_000, batch_bytes=1_000)
    load = Load(topics=(slow,), seconds=hours * HOUR_S, settings={"archive_slice_bytes": 50 * MB})
    assert bool(play(load).found.written["joins"]) == is_joined


def test_a_quiet_neighbour_makes_no_large_slice_move():
    busy = Topic(partitions=2, bytes_s=100_000, batch_bytes=1_000)
    load = Load(
        topics=(busy, QUIET), seconds=3 * HOUR_S, settings={"archive_dead_age_ms": 3_600_000}
    )
    assert play(load).found.per_byte("merges", "joins", "moves") < 0.02


def test_uneven_trims_move_few_slices():
    trimmed = Topic(partitions=8, bytes_s=MB, skew=0.8, batch_bytes=30_000, trim_s=600)
    found = play(Load(topics=(trimmed, QUIET), seconds=3 * HOUR_S)).found
    assert found.per_byte() == pytest.approx(2.1, abs=0.05)
