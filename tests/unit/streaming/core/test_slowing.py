"""The rule that slows producers, on a log that is only a few numbers."""

from dataclasses import replace
from itertools import pairwise

import pytest

from woodpecker.streaming.core.archive import slowing
from woodpecker.streaming.core.archive.slowing import ArchiveProgress, Slowing, topic_limit
from woodpecker.streaming.settings import DEFAULTS

MB = 1_000_000


class Log:
    def __init__(self, debt_mb=0, settings=DEFAULTS):
        self.debt_bytes, self.settings = debt_mb * MB, settings
        self.state, self.stuck_ms = Slowing(), 0

    def run(self, seconds, *, offered, copies, merges=None):
        """Return the megabytes that were accepted in each second."""
        accepted = []
        for _ in range(seconds):
            written = min(offered * MB, self.state.limit_bytes_s or offered * MB)
            copied = min(copies * MB, self.debt_bytes + written)
            self.debt_bytes += written - copied
            self.stuck_ms = 0 if copies else self.stuck_ms + 1000
            seen = ArchiveProgress(
                passed_ms=1000, written_bytes=written, copied_bytes=copied,
                debt_bytes=self.debt_bytes, stuck_ms=self.stuck_ms,
                has_delayed=written < offered * MB, merged_bytes=merges and merges * MB,
            )  # fmt: skip
            self.state = slowing.step(self.state, seen, self.settings)
            accepted.append(written / MB)
        return accepted


@pytest.mark.parametrize("offered", [105, 230, 1000])
def test_a_flood_is_slowed_gradually_to_the_speed_of_copying(offered):
    log = Log()
    accepted = log.run(7200, offered=offered, copies=100)
    assert set(accepted[:60]) == {offered}
    assert all(later > 0.94 * earlier for earlier, later in pairwise(accepted))
    assert min(accepted) > 84
    assert sum(accepted[-600:]) / 600 == pytest.approx(100, rel=0.02)
    assert log.debt_bytes < 400 * MB


def test_the_limit_follows_a_faster_store_and_ends_with_the_flood():
    log = Log()
    log.run(1200, offered=230, copies=100)
    assert log.run(120, offered=230, copies=300)[-1] == 230
    log.run(60, offered=10, copies=100)
    assert not log.state.limit_bytes_s
    assert set(log.run(60, offered=500, copies=100)) == {500}


def test_producers_are_held_below_the_speed_of_merging_only_while_it_is_far_behind():
    assert slowing.is_merging_behind(310_000, 320_000)
    assert not slowing.is_merging_behind(320_000, 310_000)
    assert not slowing.is_merging_behind(0, 900_000)
    log = Log()
    assert 15 < log.run(200, offered=50, copies=100, merges=20)[-1] < 20
    assert log.run(200, offered=50, copies=100)[-1] == 50


def test_bursts_with_short_pauses_do_not_escape():
    log, debts = Log(), []
    for _ in range(30):
        log.run(55, offered=500, copies=100)
        log.run(35, offered=0, copies=100)
        debts.append(log.debt_bytes)
    assert debts[-1] <= max(debts[:10])


def test_an_old_backlog_only_has_to_shrink():
    log = Log(debt_mb=1_000_000)
    assert set(log.run(3600, offered=80, copies=100)) == {80}
    assert set(log.run(55, offered=300, copies=100)) == {300}
    assert log.run(300, offered=100, copies=100)[-1] < 90


def test_an_outage_slows_nobody_and_lifts_a_limit():
    log = Log()
    assert set(log.run(600, offered=50, copies=0) + log.run(700, offered=50, copies=100)) == {50}
    assert log.debt_bytes == 0
    assert log.run(200, offered=230, copies=100)[-1] < 100
    assert log.run(32, offered=230, copies=0)[-1] == 230


def test_the_setting_turns_it_off():
    log = Log(settings=replace(DEFAULTS, slow_producers=False))
    assert set(log.run(600, offered=230, copies=100)) == {230}


@pytest.mark.parametrize(
    ("rates", "delayed", "expected"),
    [([1, 9, 200], 0, 90), ([10], 2, 45), ([60, 80], 0, 50), ([], 0, 100), ([5, 5], 0, 95)],
)
def test_only_the_heaviest_topics_give_way(rates, delayed, expected):
    assert topic_limit(100 * MB, [rate * MB for rate in rates], delayed) == expected * MB


def test_a_quiet_topic_is_not_slowed_however_many_others_there_are():
    assert topic_limit(MB, [], 10_000) == slowing.QUIET_BYTES_S


def test_a_large_debt_is_repaid_at_the_speed_of_copying_even_if_merging_is_behind_too():
    assert 80 < Log(debt_mb=1_000_000).run(300, offered=230, copies=100, merges=20)[-1] < 90


def test_a_limit_does_not_fall_while_little_is_due():
    quiet = ArchiveProgress(passed_ms=1000, written_bytes=MB, copied_bytes=MB, debt_bytes=0)
    assert slowing.step(Slowing(limit_bytes_s=100 * MB), quiet, DEFAULTS).limit_bytes_s == 100 * MB
