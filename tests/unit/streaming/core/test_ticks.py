"""Ticks: clocks that step, limits, signals."""

from hypothesis import given, settings
from hypothesis import strategies as st

from woodpecker.streaming.core.write.ticks import (
    MOST_CRASH_LEAD_US,
    MOST_LEAD_US,
    TickClock,
    Ticks,
    next_limit,
    start_of_term,
)

SECOND_US = 1_000_000
STEP_US = 5 * SECOND_US


def test_a_step_of_the_wall_clock_does_not_show() -> None:
    clock = TickClock(at_us=1_000_000, monotonic_us=500)
    later = clock.slewed(1_000_500, wall_us=99_000_000)
    assert later.read(1_000_500) == 2_000_000 + 10_000  # 1 % of a second
    back = later.slewed(2_000_500, wall_us=0)
    assert back.read(2_000_500) == 2_010_000 + 1_000_000 - 10_000


def test_a_clock_near_the_wall_follows_it_exactly() -> None:
    clock = TickClock(at_us=1_000_000, monotonic_us=0).slewed(1_000_000, wall_us=2_000_123)
    assert clock.read(1_000_000) == 2_000_123


@settings(deadline=None)
@given(
    steps=st.lists(
        st.tuples(st.integers(0, 10**7), st.integers(0, 10**10)), min_size=1, max_size=20
    )
)
def test_the_clock_never_falls_and_stays_within_one_percent(steps: list[tuple[int, int]]) -> None:
    clock, now = TickClock(at_us=5 * 10**9, monotonic_us=0), 0
    for passed, wall in steps:
        before, now = clock.read(now), now + passed
        clock = clock.slewed(now, wall)
        assert abs(clock.read(now) - before - passed) <= passed // 100


def test_a_term_starts_above_everything_shown_before() -> None:
    assert start_of_term(limit=50, last_tick=10, clock_us=20) == 50
    assert start_of_term(limit=5, last_tick=10, clock_us=3) == 11
    assert start_of_term(limit=5, last_tick=10, clock_us=99) == 99


def test_limits_do_not_run_away_in_a_crash_loop() -> None:
    limit, last = 0, -1
    for _ in range(1000):  # each term: one record, then a crash; the clock stands still
        last = start_of_term(limit=limit, last_tick=last, clock_us=100)
        limit = next_limit(limit=limit, last_tick=last, clock_us=100, step_us=5_000_000)
    assert limit <= 5_000_100 + 1000


def test_unpersisted_ticks_stop_below_the_limit() -> None:
    ticks = Ticks(last=10, limit=12, acked=10)
    assert ticks.unpersisted(5) == 11
    assert ticks.took(11).unpersisted(5) is None
    assert ticks.unpersisted(12) is None
    assert ticks.sequenced(11, 99).unpersisted(12) == 12
    assert ticks.sequenced(11, 12, is_close=True).unpersisted(5) is None


def test_a_signal_stays_below_what_is_in_flight() -> None:
    ticks = Ticks(last=10, limit=100, acked=10)
    assert ticks.signal(None) == 10
    busy = ticks.sequenced(20, 100)
    assert busy.signal(11) == 10
    assert busy.acknowledged(15).signal(16) == 15
    assert busy.acknowledged(20).signal(None) == 20


def leading_by(lead_us: int) -> TickClock:
    return TickClock.of_term(lead_us, monotonic_us=0, wall_us=0)


@given(lives=st.lists(st.integers(0, 40 * SECOND_US), max_size=30))
def test_the_leads_of_crashes_do_not_add_up(lives: list[int]) -> None:
    limit = now = 0
    for life_us in lives:
        first = start_of_term(limit=limit, last_tick=-1, clock_us=now)
        clock = TickClock.of_term(first, monotonic_us=now, wall_us=now)
        now += life_us
        tick, reach_us = clock.read(now), clock.reach_us(now, STEP_US)
        limit = next_limit(limit=limit, last_tick=tick - 1, clock_us=tick, step_us=reach_us)
        assert limit == now + STEP_US


def test_a_lead_of_one_step_is_gone_after_25_seconds() -> None:
    clock, leads = leading_by(STEP_US), []
    for now in range(0, 31 * SECOND_US, SECOND_US):
        assert clock.slewed(now, now).read(now) == clock.read(now)
        clock = clock.slewed(now, now)
        leads.append((clock.read(now) - now) / SECOND_US)
    assert leads[::5] == [5, 4, 3, 2, 1, 0, 0]


def test_a_lead_of_more_than_a_step_leaves_a_short_reach() -> None:
    reaches = [leading_by(s * SECOND_US).reach_us(0, STEP_US) for s in (0, 4, 5, 6, 10, 60)]
    assert [reach_us / SECOND_US for reach_us in reaches] == [5, 1, 0, 0.2, 1, 1]


def test_a_lead_that_no_crash_explains_is_only_slewed() -> None:
    clock = leading_by(MOST_CRASH_LEAD_US + 1)
    assert clock.reach_us(0, STEP_US) == STEP_US
    assert clock.slewed(SECOND_US, SECOND_US).at_us == clock.at_us + SECOND_US - 10_000


def test_a_lead_ends_when_a_slow_wall_clock_is_corrected() -> None:
    clock = leading_by(40 * SECOND_US).slewed(0, wall_us=40 * SECOND_US)
    assert clock.read(100 * SECOND_US) == 140 * SECOND_US


def test_a_wall_clock_that_is_set_back_adds_nothing_to_the_lead() -> None:
    clock = leading_by(STEP_US).slewed(0, wall_us=-40 * SECOND_US)
    assert clock.read(100 * SECOND_US) == 100 * SECOND_US


@given(last=st.integers(0, 10**7), clock=st.integers(0, 10**7))
def test_who_waits_as_told_finds_ticks_close_to_the_clock(last: int, clock: int) -> None:
    ticks = Ticks(last=last, limit=last + 1, acked=0)
    wait_us = ticks.wait_us(clock)
    assert last - (clock + wait_us) <= MOST_LEAD_US
    assert wait_us == 0 or last - (clock + wait_us) == MOST_LEAD_US
