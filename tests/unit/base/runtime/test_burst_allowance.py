"""The scheduler's token bucket allows bursts for a share of the time, and fewer on a slow core."""

import pytest

from woodpecker.base.runtime.scheduler import (
    BURST_SHARE,
    BURST_US,
    ITERATION_US,
    LONG_ITERATION_US,
    MOST_DEBT_US,
    BurstAllowance,
)


@pytest.fixture
def bursts():
    allowance = BurstAllowance()
    allowance.refill(0.0)
    return allowance


def seconds_to_earn(amount_us):
    return amount_us / BURST_SHARE / 1e6


def test_it_starts_full_and_saves_no_more(bursts):
    assert bursts.available_us == BURST_US
    bursts.refill(3600.0)
    assert bursts.available_us == BURST_US


@pytest.mark.parametrize("estimated_us", [0, ITERATION_US])
def test_an_ordinary_iteration_neither_costs_nor_earns(bursts, estimated_us):
    bursts.spend(estimated_us, 0.001)
    assert bursts.available_us == BURST_US


@pytest.mark.parametrize(("estimated_us", "measured_us"), [(3_000, 0), (0, 3_000), (3_000, 2_000)])
def test_a_burst_costs_the_larger_of_its_estimated_and_measured_excess(
    bursts, estimated_us, measured_us
):
    bursts.spend(ITERATION_US + estimated_us, (LONG_ITERATION_US + measured_us) / 1e6)
    assert bursts.available_us == pytest.approx(BURST_US - 3_000)


def test_a_huge_estimate_empties_it_but_leaves_no_debt(bursts):
    bursts.spend(100 * BURST_US, 0.0)
    assert bursts.available_us == 0
    bursts.refill(seconds_to_earn(1_000))
    assert bursts.available_us == pytest.approx(1_000)


def test_a_slow_iteration_leaves_a_debt_that_is_repaid_first(bursts):
    bursts.spend(0, (LONG_ITERATION_US + BURST_US + 30_000) / 1e6)
    assert bursts.available_us == 0
    bursts.refill(seconds_to_earn(29_000))
    assert bursts.available_us == 0
    bursts.refill(seconds_to_earn(31_000))
    assert bursts.available_us == pytest.approx(1_000)


def test_the_debt_has_a_limit(bursts):
    slow_s = seconds_to_earn(MOST_DEBT_US) / 2
    bursts.spend(0, slow_s)
    bursts.refill(seconds_to_earn(MOST_DEBT_US + 1_000))
    assert bursts.available_us == pytest.approx(1_000)
