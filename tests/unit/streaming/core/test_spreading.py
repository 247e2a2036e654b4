"""When the coordinator rebalances by itself, and how many logs that leaves."""

import itertools
import random
from collections import Counter
from dataclasses import replace
from statistics import mean

import pytest
from tests.seeds import seeds
from tests.unit.streaming.core.test_rebalancing import applied, loaded, logs_of

from woodpecker.streaming.core.cluster import spreading
from woodpecker.streaming.core.cluster.placement import deal, logs_in_use
from woodpecker.streaming.core.cluster.rebalancing import plan, shares
from woodpecker.streaming.settings import DEFAULTS

BUSY = dict.fromkeys(range(1, 13), 10_000)


class Coordinator:
    """Applies the rules to logs that are plain values."""

    def __init__(self, logs):
        self.logs, self.watch, self.now_ms = logs, spreading.Watch(), 0

    def run(self, nodes, seconds, settle_ms=DEFAULTS.settle_ms, full=()):
        """Let time pass with these nodes, and return the kinds of the steps."""
        kinds, found = [], shares(self.logs, nodes, ())
        for _ in range(0, seconds, 5):
            watch = spreading.with_members(self.watch, [(one, "") for one in nodes], self.now_ms)
            partitions = {one.node: one.before for one in found}
            traffic = {one.node: one.before_bytes_s for one in found}
            watch = spreading.with_load(watch, partitions, traffic, self.now_ms)
            self.watch, occasion = spreading.due(watch, self.now_ms, 60_000, settle_ms)
            if occasion is not None:
                steps, _ = spreading.steps_for(occasion, self.logs, full=full)
                self.watch, steps = spreading.paced(
                    self.watch, occasion, steps, self.logs, self.now_ms, full
                )
                self.logs = applied(self.logs, steps)
                found = shares(self.logs, nodes, ())
                kinds += ["split" if step.slots else "move" for step in steps]
            self.now_ms += 5_000
        return kinds


def test_moves_wait_ten_seconds_and_splits_a_minute():
    cluster = Coordinator(loaded(logs_of(("a", 6), ("a", 6)), BUSY))
    found = [cluster.run("abcd", seconds) for seconds in (10, 5, 45, 5, 600)]
    assert found == [[], ["move"], [], ["split", "split"], []]


@pytest.mark.parametrize(
    "logs",
    [
        loaded(logs_of(("a", 12)), dict.fromkeys(BUSY, 5_000)),
        loaded(logs_of(("a", 8), ("b", 4)), BUSY),
    ],
    ids=["quiet", "nearly even"],
)
def test_nothing_is_split_without_need(logs):
    assert Coordinator(logs).run("ab", 600) == []


def test_a_member_that_keeps_crashing_gets_nothing_and_delays_only_splits():
    cluster = Coordinator(loaded(logs_of(("a", 6), ("a", 6)), BUSY))
    for nodes in ["abcd", "acd"] * 30:
        cluster.run(nodes, 5)
    assert sorted(log.node for log in cluster.logs.values()) == ["a", "c"]


def test_a_member_gets_no_log_until_it_has_settled():
    cluster = Coordinator(loaded(logs_of(("a", 6), ("a", 6)), BUSY))
    assert [cluster.run("ab", seconds, settle_ms=30_000) for seconds in (30, 5)] == [[], ["move"]]


def test_a_member_that_returns_gets_twice_as_many_busy_logs_in_each_round():
    cluster = Coordinator(loaded(logs_of(*[("a", 1)] * 20), dict.fromkeys(range(1, 21), 10_000)))
    rounds = [len(cluster.run("ab", seconds)) for seconds in (15, 20, 20, 600)]
    assert rounds == [1, 2, 4, 3]


def test_idle_logs_move_at_once():
    assert len(Coordinator(logs_of(*[("a", 1)] * 20)).run("ab", 15)) == 10


def test_a_full_member_gets_no_log_but_gives_its_own_away():
    cluster = Coordinator(loaded(logs_of(("a", 6), ("a", 6)), BUSY))
    assert cluster.run("ab", 40, full="ab") == []
    assert cluster.run("ab", 20, full="a") == ["move"]
    cluster = Coordinator(loaded(logs_of(("a", 6), ("a", 6)), BUSY))
    assert cluster.run("ab", 900, full="b") == []
    assert cluster.run("abc", 15, full="b") == ["move"]
    assert {log.node for log in cluster.logs.values()} == {"a", "c"}


def test_a_load_that_follows_a_log_does_not_send_it_back_for_five_minutes():
    cluster, moves = Coordinator(logs_of(("a", 4), ("b", 4), ("a", 4))), []
    for minute in range(12):
        # Whichever process has two logs seems to have nearly all of the load.
        nodes = [log.node for log in cluster.logs.values()]
        rates = {
            vcid: 20_000 if nodes.count(log.node) == 2 else 100
            for log in cluster.logs.values()
            for vcid in log.vcids
        }
        before = cluster.logs = loaded(cluster.logs, rates)
        cluster.run("ab", 60)
        moves += [(minute, name) for name in before if cluster.logs[name].node != before[name].node]
    assert moves
    for (first, name), (second, other) in itertools.combinations(moves, 2):
        assert name != other or second - first >= 5


def test_more_logs_are_advised_only_against_a_clear_imbalance():
    nearly_even = logs_of(("a", 4), ("a", 3), ("b", 3), ("b", 2))
    assert any(step.slots for step in plan(nearly_even, "ab", is_bounded=False))
    assert not spreading.stays_uneven(plan(nearly_even, "ab"), nearly_even, "ab")
    uneven = logs_of(("a", 12), ("b", 0), ("b", 0), ("b", 0))
    assert spreading.stays_uneven(plan(uneven, "ab"), uneven, "ab")


def test_short_bursts_move_nothing():
    cluster = Coordinator(logs_of(("a", 3), ("a", 3), ("b", 3), ("b", 3)))
    for busy in [BUSY, range(1, 7)] * 5:
        cluster.logs = loaded(cluster.logs, dict.fromkeys(busy, 100_000))
        assert cluster.run("ab", 50) == []


def test_a_failed_plan_is_retried_after_five_minutes():
    cluster = Coordinator(loaded(logs_of(("a", 12)), BUSY))
    cluster.run("ab", 60)
    cluster.watch = spreading.failed(cluster.watch, cluster.now_ms)
    assert [cluster.run("ab", 300), cluster.run("ab", 5)] == [[], ["split"]]


def test_the_bound_counts_the_shared_logs_of_one_mode():
    logs = logs_of(("a", 12), ("a", 0), ("b", 0), ("b", 0))
    assert plan(logs, "ab") == []
    assert plan(logs, "ab", is_bounded=False)[0].slots
    for other in (replace(logs["p1"], is_own=True), replace(logs["p1"], mode="quorum")):
        assert plan(logs | {"p1": other}, "ab")[0].slots


def test_a_new_node_gets_its_share_also_in_a_large_cluster():
    nodes = [f"n{number}" for number in range(50)]
    steps = plan(logs_of(*((node, 1) for node in nodes * 4)), [*nodes, "new"])
    assert [step.target for step in steps] == ["new"] * 3


def test_no_node_stays_idle_while_another_has_two_logs():
    (step,) = plan(logs_of(("a", 30), ("b", 1), ("b", 1)), "abc", most_splits=0)
    assert (step.source, step.target) == ("b", "c")


class Seasons(Coordinator):
    """Has twenty topics of twelve partitions, whose traffic is skewed and drifts."""

    def __init__(self, seed):
        super().__init__(logs_of(("a", 0), ("b", 0), ("a", 0)))
        self._chance, self._topics, self._firsts = random.Random(seed), {}, itertools.count(1, 12)
        for _ in range(20):
            self._create_topic()

    def _create_topic(self):
        logs, first = self.logs, next(self._firsts)
        vcids, room = range(first, first + 12), dict.fromkeys(logs, 1_000)
        self._topics[vcids] = self._chance.lognormvariate(11, 1)
        owners = {name: log.node for name, log in logs.items()}
        names = logs_in_use(owners, room, 3, 12, [name for name in logs if logs[name].vcids])
        names.sort(key=lambda name: len(logs[name].vcids))
        for vcid, name in zip(vcids, deal(names, room, 12), strict=True):
            logs[name] = replace(logs[name], vcids=[*logs[name].vcids, vcid])

    def replace_a_topic(self):
        del self._topics[gone := self._chance.choice(list(self._topics))]
        for name, log in self.logs.items():
            self.logs[name] = replace(log, vcids=[one for one in log.vcids if one not in gone])
        self._create_topic()

    def resize(self, count):
        """Return the share of the busiest member two minutes later."""
        nodes, traffic = "abcdefgh"[:count], {}
        for vcids, rate in self._topics.items():
            traffic |= dict.fromkeys(vcids, rate * self._chance.lognormvariate(0, 0.3))
        self.logs = loaded(self.logs, traffic)
        for name, log in self.logs.items():
            if log.node not in nodes:
                held = Counter(one.node for one in self.logs.values())
                self.logs[name] = replace(log, node=min(nodes, key=held.__getitem__))
        self.run(nodes, 120)
        found = [one.before_bytes_s for one in shares(self.logs, nodes, ())]
        return max(found) / mean(found)


def ninety_days(seed):
    """Return the number of logs at the end, and the busiest member's share at each peak."""
    cluster, peaks = Seasons(seed), []
    for _ in range(90):
        day = {count: cluster.resize(count) for count in (3, 4, 5, 6, 7, 8, 7, 6, 5, 4, 3, 2)}
        peaks.append(day[8])
        cluster.replace_a_topic()
    return len(cluster.logs), peaks


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1))
def test_ninety_days_of_two_to_eight_members_end_with_at_most_sixteen_logs(seed):
    logs, peaks = ninety_days(seed)
    assert logs <= 16
    assert mean(peaks) <= 1.5
