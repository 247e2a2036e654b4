"""Plans that even out the partitions."""

import random
from dataclasses import replace

import pytest

from woodpecker.streaming.core.cluster.bill import Bill
from woodpecker.streaming.core.cluster.rebalancing import (
    LogLoad,
    added_per_month,
    evens_traffic,
    hot_slots,
    imbalance,
    plan,
    shares,
)
from woodpecker.streaming.core.cluster.traffic import SlotRate, averaged, rates_in, report
from woodpecker.streaming.core.splits.slots import SLOTS, slot_of


def logs_of(*sizes, **more):
    """Return logs from pairs of a node and a number of partitions."""
    logs, first = {}, 1
    for number, (node, count) in enumerate(sizes):
        logs[f"p{number}"] = LogLoad(node=node, vcids=range(first, first + count), **more)
        first += count
    return logs


def loaded(logs, bytes_by_vcid):
    """Return the logs with this traffic, as their leaders report it."""
    found = {}
    for name, log in logs.items():
        traffic = report(name, {vcid: n for vcid, n in bytes_by_vcid.items() if vcid in log.vcids})
        found[name] = replace(log, rates=rates_in(traffic))
    return found


def applied(logs, steps):
    after = dict(logs)
    for step in steps:
        log = after[step.pchannel]
        if not step.slots:
            after[step.pchannel] = replace(log, node=step.target)
            continue
        moved = [vcid for vcid in log.vcids if slot_of(vcid) in step.slots]
        kept = [vcid for vcid in log.vcids if vcid not in moved]
        assert kept or log.coordination_us
        assert len(moved) == step.partitions
        gone = {slot: rate for slot, rate in log.rates.items() if slot in step.slots}
        rates = {slot: rate for slot, rate in log.rates.items() if slot not in gone}
        after[step.pchannel] = replace(log, vcids=kept, rates=rates)
        after[f"p{len(after)}"] = LogLoad(node=step.target, vcids=moved, rates=gone)
    return after


def counts(logs, nodes):
    return [share.before for share in shares(logs, nodes, ())]


def test_twelve_partitions_spread_over_three_processes_and_then_five():
    logs = logs_of(("a", 12))
    logs = applied(logs, plan(logs, list("abc")))
    assert (counts(logs, "abc"), len(logs)) == ([4, 4, 4], 3)
    logs = applied(logs, plan(logs, list("abcde")))
    assert (sorted(counts(logs, "abcde")), len(logs)) == ([2, 2, 2, 3, 3], 6)


def test_every_topic_of_a_log_is_spread():
    logs = logs_of(("a", 30))
    for log in applied(logs, plan(logs, list("abc"))).values():
        assert [(vcid - 1) // 3 for vcid in log.vcids] == list(range(10))


def test_many_partitions_are_divided_by_their_slots():
    logs = logs_of(("a", 3_000))
    logs = applied(logs, plan(logs, list("abc")))
    assert counts(logs, "abc") == pytest.approx([1_000] * 3, abs=12)


def test_whole_logs_move_if_that_is_enough():
    steps = plan(logs_of(("a", 4), ("a", 4), ("a", 4)), list("abc"))
    assert [(step.target, step.slots) for step in steps] == [("b", ()), ("c", ())]


def test_a_busy_log_is_split_although_the_partitions_are_even():
    logs = loaded(logs_of(("a", 12), ("b", 12), ("c", 12)), dict.fromkeys(range(1, 13), 750_000))
    steps = plan(logs, list("abc"))
    assert [(step.pchannel, step.partitions) for step in steps] == [("p0", 4), ("p0", 4)]
    assert hot_slots(logs, "abc") == []


@pytest.mark.parametrize("nodes", ["ab", "abc", "abcdefghijklmnop"])
@pytest.mark.parametrize("trickle", [0, 1_000])
def test_one_hot_partition_causes_no_split(nodes, trickle):
    traffic = dict.fromkeys(range(1, 61), trickle) | {7: 2_000_000}
    logs = loaded(logs_of(("a", 60)), traffic)
    assert plan(logs, nodes) == []
    assert hot_slots(logs, nodes) == [("p0", SlotRate(7, 2e6))]


def test_one_plan_separates_a_few_hot_partitions():
    logs = loaded(logs_of(("a", 60)), {1: 2_000_000, 4: 2_000_000, 7: 2_000_000})
    processes = shares(logs, "abc", plan(logs, "abc"))
    assert [one.after_bytes_s for one in processes] == [2e6] * 3
    assert evens_traffic(processes)


def test_the_other_busy_partitions_leave_a_hot_one_alone():
    logs = loaded(logs_of(("a", 21)), dict.fromkeys(range(1, 21), 100_000) | {21: 4_000_000})
    processes = shares(logs, "abc", plan(logs, "abc"))
    assert max(one.after_bytes_s for one in processes) == 4e6


def test_moving_an_idle_log_away_from_a_hot_one_evens_no_traffic():
    logs = loaded(logs_of(("a", 1), ("a", 30)), {1: 2_000_000})
    steps = plan(logs, "ab")
    assert [(step.pchannel, step.slots) for step in steps] == [("p1", ())]
    assert not evens_traffic(shares(logs, "ab", steps))


def test_a_slot_is_named_after_its_busiest_partition_also_while_that_pauses():
    busy = rates_in(report("p0", {1: 10, 1 + SLOTS: 990, 2: 4}))
    assert busy == {1: SlotRate(1 + SLOTS, 1_000), 2: SlotRate(2, 4)}
    paused = rates_in(report("p0", {1: 10}))
    assert averaged(busy, paused, 0.9) == {1: SlotRate(1 + SLOTS, 109)}
    assert averaged(busy, paused, 1.0) == {1: SlotRate(1, 10)}
    assert rates_in(report("p0", {})) == rates_in(None) == {}


@pytest.mark.parametrize(
    "logs",
    [
        {},
        logs_of(("a", 1)),
        logs_of(("a", 3), ("b", 2)),
        logs_of(("a", 105), ("b", 95)),
        logs_of(("a", 4), is_own=True),
        logs_of(("frozen", 12)),
        {"p0": LogLoad(node="a", vcids=[1, 1 + SLOTS])},
    ],
)
def test_nothing_is_planned_that_cannot_help(logs):
    assert plan(logs, ["a", "b"]) == []


def test_partitions_stay_in_their_zone_if_it_has_room():
    zones = {"a": "east", "b": "west", "c": "west", "d": "east"}
    steps = plan(logs_of(("a", 8), ("b", 8)), list(zones), zones)
    assert [(step.source, step.target) for step in steps] == [("a", "d"), ("b", "c")]
    assert [step.partitions for step in plan(logs_of(("a", 8)), list(zones), zones)] == [2, 2, 2]


def test_a_plan_keeps_within_the_splits_that_are_left():
    assert len(plan(logs_of(("a", 12)), list("abcd"), most_splits=1)) == 1


@pytest.mark.deep
def test_a_second_plan_is_empty():
    chance = random.Random(1)
    for _ in range(150):
        nodes = list("abcdefg"[: chance.randint(1, 7)])
        sizes = [(chance.choice(nodes), chance.randint(1, 40)) for _ in range(chance.randint(1, 6))]
        zones = {node: chance.choice("xy") for node in nodes}
        rates = chance.choice(((0,), (50_000,), (0, 0, 0, 20_000, 50_000), (0,) * 30 + (10**6,)))
        logs = loaded(logs_of(*sizes), {vcid: chance.choice(rates) for vcid in range(1, 241)})
        steps = plan(logs, nodes, zones)
        after = applied(logs, steps)
        assert counts(after, nodes) == [one.after for one in shares(logs, nodes, steps)]
        assert plan(after, nodes, zones) == []


def test_each_new_log_adds_the_cost_of_a_busy_one_within_the_limit():
    steps = plan(logs_of(("a", 12)), list("abc"))
    assert added_per_month(None, steps) is None
    assert added_per_month(Bill(blocks=[200], other=10), steps) == 400
    assert added_per_month(Bill(blocks=[200], other=10, limit=300), steps) == 90


def test_only_a_busy_process_beside_an_idle_one_is_an_imbalance():
    assert imbalance({"a": 8e6, "b": 0}).startswith("a receives and serves 8.0 MB/s, while b")
    assert not any(map(imbalance, ({}, {"a": 8e6}, {"a": 8e6, "b": 3e6}, {"a": 1e5, "b": 0})))
