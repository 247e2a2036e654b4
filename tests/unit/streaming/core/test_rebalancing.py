"""Plans that even out the partitions."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from woodpecker.streaming.core.cluster.bill import Bill
from woodpecker.streaming.core.cluster.rebalancing import (
    LogLoad,
    added_per_month,
    imbalance,
    plan,
    shares,
)
from woodpecker.streaming.core.splits.slots import SLOTS, slot_of


def logs_of(*sizes, **more):
    """Return logs from pairs of a node and a number of partitions."""
    logs, first = {}, 1
    for number, (node, count) in enumerate(sizes):
        logs[f"p{number}"] = LogLoad(node=node, vcids=range(first, first + count), **more)
        first += count
    return logs


def applied(logs, steps):
    after = dict(logs)
    for step in steps:
        log = after[step.pchannel]
        if not step.slots:
            after[step.pchannel] = replace(log, node=step.target)
            continue
        moved = [vcid for vcid in log.vcids if slot_of(vcid) in step.slots]
        kept = [vcid for vcid in log.vcids if vcid not in moved]
        assert kept
        assert len(moved) == step.partitions
        rate = log.bytes_s / len(log.vcids)
        after[step.pchannel] = replace(log, vcids=kept, bytes_s=rate * len(kept))
        after[f"p{len(after)}"] = LogLoad(node=step.target, vcids=moved, bytes_s=rate * len(moved))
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
    logs = logs_of(("a", 12), ("b", 12), ("c", 12))
    logs["p0"] = replace(logs["p0"], bytes_s=9e6)
    steps = plan(logs, list("abc"))
    assert [(step.pchannel, step.partitions) for step in steps] == [("p0", 4), ("p0", 4)]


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


def test_a_second_plan_is_empty():
    chance = random.Random(1)
    for _ in range(150):
        nodes = list("abcdefg"[: chance.randint(1, 7)])
        sizes = [(chance.choice(nodes), chance.randint(1, 40)) for _ in range(chance.randint(1, 6))]
        zones = {node: chance.choice("xy") for node in nodes}
        logs = logs_of(*sizes, bytes_s=chance.choice((0, 1e6)))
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
    assert imbalance({"a": 8e6, "b": 0}).startswith("a receives 8.0 MB/s, while b")
    assert not any(map(imbalance, ({}, {"a": 8e6}, {"a": 8e6, "b": 3e6}, {"a": 1e5, "b": 0})))
