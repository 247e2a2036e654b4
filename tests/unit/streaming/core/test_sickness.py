"""The rule that judges a member sick."""

import random
from dataclasses import replace
from itertools import permutations

import pytest
from tests.seeds import seeds

from woodpecker.streaming.core.cluster import sickness
from woodpecker.streaming.core.cluster.health import BrokenLink, HealthReport
from woodpecker.streaming.core.cluster.sickness import Findings, Vitals

PASSING = HealthReport(passing_ms=10_000)
FAILING = HealthReport(store_fault="403 AccessDenied", failing_ms=10_000)


def member(*reports, **more):
    return Vitals(incarnation="first", reports=reports, **more)


WELL, ILL = member(PASSING), member(FAILING)
DEAD = member(is_alive=False, is_eligible=False)


class Judge:
    def __init__(self):
        self.found, self.now_ms = Findings(), 0

    def watch(self, seconds, links="", **members):
        """Judge once a second, and return the sick members. The link "ab" leads from a to b."""
        broken = [BrokenLink(source=one[0], target=one[1]) for one in links.split()]
        for _ in range(seconds):
            self.now_ms += 1000
            self.found = sickness.judged(self.found, members, broken, self.now_ms)
        return "".join(sorted(self.found.sick))


def test_one_failing_worker_makes_its_member_sick_and_the_store_is_quoted():
    judge = Judge()
    assert judge.watch(1, a=WELL, b=member(PASSING, FAILING)) == "b"
    assert judge.found.sick["b"].endswith("403 AccessDenied")


@pytest.mark.parametrize(
    "other",
    [
        ILL,
        DEAD,
        member(is_old=True),
        member(HealthReport(passing_ms=2_000)),
        member(PASSING, HealthReport()),
        member(PASSING, is_eligible=False),
    ],
)
def test_nobody_is_blamed_unless_another_member_can_do_the_work(other):
    assert not Judge().watch(60, a=other, b=ILL)


@pytest.mark.parametrize(
    "excused", [member(is_old=True), member(FAILING, HealthReport(is_flooded=True))]
)
def test_old_and_flooded_members_are_not_blamed(excused):
    assert not Judge().watch(60, "ab", a=WELL, b=excused)


@pytest.mark.parametrize(
    ("links", "yields"), [("ab ba", "b"), ("ca", "a"), ("ac", "a"), ("ab ac", "a"), ("ac bc", "c")]
)
def test_one_end_of_a_link_yields_until_it_is_repaired(links, yields):
    judge, members = Judge(), {"a": WELL, "b": WELL, "c": replace(WELL, is_coordinator=True)}
    assert not judge.watch(7, links, **members)
    assert judge.watch(100, links, **members) == yields
    assert not sickness.needs_witness(judge.found, members)
    assert not judge.watch(30, **members)


def test_each_relapse_doubles_the_probation_until_the_member_has_long_been_well():
    judge = Judge()
    for well_s, wait_s in [(0, 30), (9, 60), (9, 120), (9, 240), (9, 480), (9, 600), (1800, 30)]:
        judge.watch(well_s, a=WELL, b=WELL)
        judge.watch(5, a=WELL, b=ILL)
        assert judge.watch(wait_s - 1, a=WELL, b=WELL) == "b"
        assert not judge.watch(1, a=WELL, b=WELL)


@pytest.mark.parametrize(
    ("a", "b", "sick"),
    [
        (DEAD, ILL, ""),
        (ILL, WELL, "a"),
        (ILL, ILL, "b"),
        (replace(WELL, is_eligible=False), WELL, ""),
        (WELL, replace(WELL, incarnation="second"), ""),
    ],
)
def test_a_probation_ends_early_if_the_member_is_needed_or_has_restarted(a, b, sick):
    judge = Judge()
    judge.watch(1, a=WELL, b=ILL)
    assert judge.watch(1, a=a, b=b) == sick


@pytest.mark.parametrize("seed", seeds(10, fast=1))
def test_somebody_stays_eligible_and_verdicts_settle_whatever_the_faults(seed):
    rng, judge = random.Random(seed), Judge()
    for _ in range(25):
        members = {name: rng.choice((WELL, WELL, ILL, DEAD)) for name in "abcd"}
        alive = [name for name, one in members.items() if one.is_alive]
        links = " ".join(a + b for a, b in permutations(alive, 2) if rng.random() < 0.2)
        verdicts = []
        for _ in range(30):
            judge.now_ms += 100_000
            verdicts.append(judge.watch(1, links, **members))
            assert not alive or set(alive) - set(verdicts[-1])
        assert len(set(verdicts[-10:])) == 1
