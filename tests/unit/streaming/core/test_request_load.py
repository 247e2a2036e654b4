"""Plans count requests, and the groups and transactional ids that stay in a log."""

import random
from dataclasses import replace

import pytest
from tests.unit.streaming.core.test_rebalancing import applied, counts, loaded, logs_of

from woodpecker.streaming.core.cluster import spreading
from woodpecker.streaming.core.cluster.rebalancing import (
    evens_traffic,
    hot_slots,
    imbalance,
    load_after,
    plan,
    shares,
)
from woodpecker.streaming.core.cluster.traffic import (
    BATCH_US,
    COORDINATION,
    FREE_US,
    SlotRate,
    averaged,
    counted_part,
    rates_in,
    report,
)
from woodpecker.streaming.core.splits.slots import SLOTS

HALF_A_CORE_US = 500_000  # which equals 50 MB/s


def coordinating(logs, **times_us):
    """Return the logs, with this time a second for the groups of some."""
    return logs | {
        name: replace(
            logs[name], rates={**logs[name].rates, COORDINATION: SlotRate(COORDINATION, 0, us)}
        )
        for name, us in times_us.items()
    }


def test_a_report_has_the_batches_of_each_slot_and_the_coordination_of_its_log():
    rates = rates_in(report("p0", {1: 30, 1 + SLOTS: 10}, {1: 2, 1 + SLOTS: 1}, 700))
    assert rates == {1: SlotRate(1, 40, 3 * BATCH_US), COORDINATION: SlotRate(COORDINATION, 0, 700)}
    assert averaged(rates, {}, 0.5)[COORDINATION] == SlotRate(COORDINATION, 0, 350)
    assert averaged(rates, {}, 1.0) == {}


def test_a_few_requests_are_free_and_more_count_gradually():
    times_us = (0, FREE_US, FREE_US + 10, HALF_A_CORE_US)
    counted = [us * counted_part(us) for us in times_us]
    assert counted == pytest.approx([0, 0, 10, HALF_A_CORE_US - FREE_US])


@pytest.mark.parametrize("partitions", [0, 3])
def test_busy_homes_are_separated_although_the_partitions_are_even(partitions):
    logs = logs_of(*((node, partitions) for node in "aabb"))
    assert plan(logs, "ab") == []
    logs = coordinating(logs, p0=HALF_A_CORE_US, p1=HALF_A_CORE_US)
    steps = plan(logs, "ab")
    assert not any(step.slots for step in steps)
    assert [one.after_request_us for one in shares(logs, "ab", steps)] == [HALF_A_CORE_US] * 2
    assert evens_traffic(shares(logs, "ab", steps))


def test_all_partitions_may_leave_a_busy_home_and_its_groups_stay():
    logs = loaded(logs_of(("a", 6)), dict.fromkeys(range(1, 7), 10_000_000))
    logs = coordinating(logs, p0=HALF_A_CORE_US)
    occasion = spreading.Occasion(nodes="abc", strained="a")
    steps, reason = spreading.steps_for(occasion, logs)
    assert reason == "a had 300% of the average load"
    after = applied(logs, steps)
    assert (counts(after, "abc"), after["p0"].node) == ([0, 3, 3], "a")
    assert hot_slots(logs, "abc") == []


def test_a_home_that_is_too_busy_causes_no_split_of_quiet_partitions():
    logs = loaded(logs_of(("a", 60)), dict.fromkeys(range(1, 61), 10_000))
    assert plan(coordinating(logs, p0=HALF_A_CORE_US), "abc") == []


def test_small_batches_outweigh_a_few_large_ones_with_more_bytes():
    traffic = report("p0", {1: 200_000, 2: 200_000, 3: 2_000_000}, {1: 2_000, 2: 2_000, 3: 2})
    logs = logs_of(("a", 3), rates=rates_in(traffic))
    first, second = (set(log.vcids) for log in applied(logs, plan(logs, "ab")).values())
    assert len(first & {1, 2}) == len(second & {1, 2}) == 1


def test_a_home_whose_groups_count_only_at_times_does_not_return_to_a_busy_process():
    logs = loaded(logs_of(("a", 1), ("a", 0), ("b", 1), ("b", 1)), {1: 5_000_000})
    moves = []
    for time_us in (10, 0, 10, 0):
        logs = coordinating(logs, p1=time_us)
        moves += (steps := plan(logs, "ab"))
        logs = applied(logs, steps)
    assert [(step.pchannel, step.target) for step in moves] == [("p1", "b")]


def test_the_advice_names_the_requests():
    text = imbalance({"a": 1e5, "b": 0}, {"a": HALF_A_CORE_US, "b": 10_000})
    assert (
        "0.1 MB/s and spends about 50% of a core on requests, while b has 0.0 MB/s and 1%" in text
    )


@pytest.mark.deep
def test_a_plan_does_what_it_predicts_and_a_second_one_is_empty():
    chance = random.Random(1)
    for _ in range(300):
        nodes = list("abcdefg"[: chance.randint(1, 7)])
        sizes = [(chance.choice(nodes), chance.randint(0, 20)) for _ in range(chance.randint(1, 6))]
        zones = {node: chance.choice("xy") for node in nodes}
        rates = chance.choice(((0,), (50_000,), (0, 0, 0, 20_000, 50_000), (0,) * 30 + (10**6,)))
        logs = loaded(logs_of(*sizes), {vcid: chance.choice(rates) for vcid in range(1, 121)})
        logs = coordinating(logs, **{name: chance.choice((0, 10, 3_000, 20_000)) for name in logs})
        steps = plan(logs, nodes, zones)
        after = applied(logs, steps)
        predicted = [(one.after, load_after(one)) for one in shares(logs, nodes, steps)]
        assert [(one.after, load_after(one)) for one in shares(after, nodes, ())] == predicted
        assert plan(after, nodes, zones) == []
