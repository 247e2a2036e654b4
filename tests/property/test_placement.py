"""Placement against a dumb second version that tries every set of nodes; spread and load by statistics."""

import itertools
import random
from collections import Counter
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.tiers import first_in_ci, size

from woodpecker.log.rules.manifest import Options
from woodpecker.log.rules.placement import (
    STRATEGIES,
    Candidate,
    NodeFitness,
    Rule,
    choose,
    has_better_ensemble,
    rule_of,
)
from woodpecker.log.rules.quorum import ack_quorum

FINE = NodeFitness.FINE
USABLE = (NodeFitness.FINE, NodeFitness.AVOIDED, NodeFitness.DRAINING, NodeFitness.FULL)

places = st.sampled_from(["", "a", "b", "c"])


standings_of_all = st.sampled_from(NodeFitness)


@st.composite
def clusters(draw: st.DrawFn, standings: st.SearchStrategy[NodeFitness] = standings_of_all):
    count = draw(st.integers(0, 9))
    return [
        Candidate(
            node=f"n{index}",
            incarnation=f"{index:032x}",
            zone=draw(places),
            group=draw(places),
            standing=draw(standings),
            pressure=draw(st.integers(0, 2)),
            unsealed_bytes=draw(st.sampled_from([0, 1 << 20, 1 << 34])),
            unsealed_segments=draw(st.integers(0, 3)),
        )
        for index in range(count)
    ]


listed = st.sampled_from([frozenset[str](), frozenset({"a"}), frozenset({"b", "c"})])
rules = st.builds(
    Rule,
    replicas=st.sampled_from([3, 5]),
    strategy=st.sampled_from(STRATEGIES),
    is_hard=st.booleans(),
    zones=listed,
    groups=listed,
)


def chances(cluster: list[Candidate], seed: int) -> list[float]:
    rng = random.Random(seed)
    return [rng.random() for _ in cluster]


# --- the dumb version --------------------------------------------------------------------------------


def most_alike(values: list[str]) -> int:
    return max(Counter(values).values())


def grade(wish: str, values: list[str]) -> int:
    """How badly a wish ("single", "multi", "random") is granted; 0 or 1 is as well as can be."""
    if wish == "multi":
        return most_alike(values)
    return len(set(values)) if wish == "single" else 0


def is_within(wish: str, values: list[str]) -> bool:
    """Whether the hard promise is kept."""
    size = len(values)
    if wish == "multi":
        return most_alike(values) <= max(1, size - ack_quorum(size))
    return wish != "single" or len(set(values)) == 1


def wishes(rule: Rule) -> tuple[str, str]:
    if rule.strategy == "random":
        return "random", "random"
    zone, _, group, _ = rule.strategy.split("-")
    return zone, group


def is_allowed(rule: Rule, members: tuple[Candidate, ...]) -> bool:
    zone, group = wishes(rule)
    return not rule.is_hard or (
        all(rule.lists(m) for m in members)
        and is_within(zone, [m.zone for m in members])
        and is_within(group, [m.group for m in members])
    )


def price(rule: Rule, members: tuple[Candidate, ...]) -> tuple[int, int, bool, int, int]:
    """Lower is better, as the module's text says; standing by the worst member."""
    zone, group = wishes(rule)
    return (
        max(m.standing for m in members),
        -len(members),
        not all(rule.lists(m) for m in members),
        grade(zone, [m.zone for m in members]),
        grade(group, [m.group for m in members]),
    )


def best_price(cluster: list[Candidate], rule: Rule) -> tuple[int, int, bool, int, int] | None:
    usable = [c for c in cluster if c.standing in USABLE]
    sets = [
        members
        for size in {rule.replicas, 3, 2}
        for members in itertools.combinations(usable, size)
        if is_allowed(rule, members)
    ]
    return min((price(rule, members) for members in sets), default=None)


# --- properties --------------------------------------------------------------------------------------


@pytest.mark.deep
@settings(max_examples=size(100, full=300), deadline=None)
@given(cluster=clusters(), rule=rules, seed=st.integers(0, 2**32))
def test_the_choice_is_as_good_as_the_best_of_all_sets(cluster, rule, seed):
    chosen = choose(cluster, rule, chances(cluster, seed))
    best = best_price(cluster, rule)
    if isinstance(chosen, str):
        assert best is None, chosen
        return
    assert best is not None
    assert len({m.node for m in chosen}) == len(chosen)
    assert all(m in cluster for m in chosen)
    found = price(rule, chosen)
    # with several zones where one was wished for, groups come as they may
    exact = 4 if wishes(rule)[0] == "single" and found[3] > 1 else 5
    assert found[:exact] == best[:exact]


cells = st.tuples(st.sampled_from("abcde"), st.sampled_from("vwxyz"))


@pytest.mark.deep
@settings(max_examples=size(100, full=300), deadline=None)
@given(nodes=st.lists(cells, min_size=2, max_size=9), seed=st.integers(0, 2**32))
def test_both_dimensions_are_kept_wherever_that_can_be_done(nodes, seed):
    cluster = [
        Candidate(node=f"n{index}", zone=zone, group=group)
        for index, (zone, group) in enumerate(nodes)
    ]
    for replicas in (3, 5):
        rule = Rule(replicas=replicas, is_hard=True)
        chosen = choose(cluster, rule, chances(cluster, seed))
        best = best_price(cluster, rule)
        assert (None if isinstance(chosen, str) else -len(chosen)) == (best and best[1])


@pytest.mark.deep
@settings(max_examples=size(100, full=300), deadline=None)
@given(cluster=clusters(), rule=rules, seed=st.integers(0, 2**32))
def test_the_same_chances_give_the_same_choice(cluster, rule, seed):
    drawn = chances(cluster, seed)
    assert choose(cluster, rule, drawn) == choose(list(cluster), rule, list(drawn))


@pytest.mark.deep
@settings(max_examples=size(100, full=300), deadline=None)
@given(cluster=clusters(), rule=rules, seed=st.integers(0, 2**32))
def test_what_was_just_chosen_is_not_bettered(cluster, rule, seed):
    """Else a writer would roll for ever."""
    chosen = choose(cluster, rule, chances(cluster, seed))
    if isinstance(chosen, str):
        return
    members = [(m.node, m.incarnation) for m in chosen]
    assert not has_better_ensemble(cluster, rule, members)


@pytest.mark.deep
@settings(max_examples=size(100, full=300), deadline=None)
@given(
    cluster=clusters(standings=st.just(FINE)),
    strategy=st.sampled_from(STRATEGIES),
    zones=listed,
    seed=st.integers(0, 2**32),
)
def test_soft_always_finds_a_full_ensemble_where_enough_live(cluster, strategy, zones, seed):
    rule = Rule(strategy=strategy, zones=zones)
    chosen = choose(cluster, rule, chances(cluster, seed))
    if len(cluster) < 2:
        assert isinstance(chosen, str)
    else:
        assert len(chosen) == min(3, len(cluster))


@pytest.mark.deep
@settings(max_examples=size(100, full=300), deadline=None)
@given(cluster=clusters(), rule=rules, seed=st.integers(0, 2**32))
def test_a_refusal_names_every_node_that_is_out(cluster, rule, seed):
    cluster = [replace(c, why="is silent") if c.standing is NodeFitness.OUT else c for c in cluster]
    refusal = choose(cluster, rule, chances(cluster, seed))
    if isinstance(refusal, str):
        assert all(
            f"{c.node} is silent" in refusal for c in cluster if c.standing is NodeFitness.OUT
        )
        usable = [c.node for c in cluster if c.standing is not NodeFitness.OUT]
        assert all(node in refusal for node in usable)


# --- statistics --------------------------------------------------------------------------------------

DRAWS = 3000


def cluster_of(**by_zone: int) -> list[Candidate]:
    return [
        Candidate(node=f"{zone}{index}", zone=zone)
        for zone, count in by_zone.items()
        for index in range(count)
    ]


def shares(cluster: list[Candidate], rule: Rule) -> dict[str, float]:
    """How often each node was chosen, per draw."""
    rng = random.Random(7)
    counts: Counter[str] = Counter()
    for _ in range(DRAWS):
        chosen = choose(cluster, rule, [rng.random() for _ in cluster])
        counts.update(m.node for m in chosen if not isinstance(m, str))
    return {c.node: counts[c.node] / DRAWS for c in cluster}


@pytest.mark.deep
@pytest.mark.parametrize("strategy", first_in_ci(1, STRATEGIES))
def test_equal_nodes_are_chosen_equally_often(strategy):
    found = shares(cluster_of(a=3, b=3, c=3), Rule(strategy=strategy))
    assert all(share == pytest.approx(1 / 3, abs=0.03) for share in found.values())


@pytest.mark.deep
def test_every_zone_gets_its_share_however_many_nodes_it_has():
    found = shares(cluster_of(a=6, b=2, c=1), Rule())
    assert found["c0"] == 1.0
    assert found["b0"] == pytest.approx(1 / 2, abs=0.03)
    assert found["a0"] == pytest.approx(1 / 6, abs=0.03)


@pytest.mark.deep
def test_who_holds_more_is_chosen_less():
    nodes = cluster_of(a=6)
    nodes[0] = replace(nodes[0], unsealed_bytes=8 << 30)
    nodes[1] = replace(nodes[1], unsealed_bytes=1 << 30)
    nodes[2] = replace(nodes[2], unsealed_segments=1 << 10)
    found = shares(nodes, Rule())
    assert found["a0"] < 0.15
    assert found["a0"] < found["a1"] < found["a3"]
    assert found["a1"] == pytest.approx(found["a2"], abs=0.03)  # a segment counts as 1 MiB
    assert found["a3"] == pytest.approx(found["a5"], abs=0.03)


@pytest.mark.deep
def test_small_differences_do_not_matter():
    nodes = cluster_of(a=4)
    nodes[0] = replace(nodes[0], unsealed_bytes=1 << 20)
    assert shares(nodes, Rule())["a0"] == pytest.approx(3 / 4, abs=0.03)


# --- single cases ------------------------------------------------------------------------------------


def taken(cluster: list[Candidate], rule: Rule = Rule()) -> set[str]:  # noqa: B008
    chosen = choose(cluster, rule, [0.5] * len(cluster))
    assert not isinstance(chosen, str), chosen
    return {m.node for m in chosen}


def with_standing(cluster: list[Candidate], **standings: NodeFitness) -> list[Candidate]:
    return [replace(c, standing=standings.get(c.node, c.standing)) for c in cluster]


def test_two_go_on_as_two_of_two_while_a_third_drains_or_is_in_doubt():
    cluster = cluster_of(a=1, b=1, c=1)
    for standing in (NodeFitness.AVOIDED, NodeFitness.DRAINING, NodeFitness.FULL, NodeFitness.OUT):
        assert taken(with_standing(cluster, c0=standing)) == {"a0", "b0"}


def test_a_draining_node_is_taken_if_there_is_no_other_way():
    cluster = with_standing(cluster_of(a=1, b=1, c=1), b0=NodeFitness.DRAINING, c0=NodeFitness.OUT)
    assert taken(cluster) == {"a0", "b0"}


def test_five_fall_back_to_three():
    assert len(taken(cluster_of(a=4), Rule(replicas=5))) == 3
    rule = Rule(replicas=5, strategy="multi-az-single-rg", is_hard=True)
    assert len(taken(cluster_of(a=2, b=2, c=1), rule)) == 5
    assert len(taken(cluster_of(a=3, b=1, c=1), rule)) == 3


def test_hard_goes_on_with_two_of_two_in_two_zones_but_not_with_three_in_two():
    rule = Rule(strategy="multi-az-multi-rg", is_hard=True)
    cluster = [replace(c, group=c.node) for c in cluster_of(a=2, b=2)]
    assert {node[0] for node in taken(cluster, rule)} == {"a", "b"}
    refusal = choose(cluster[:2], rule, [0.5] * 2)
    assert refusal == (
        "placement multi-az-multi-rg, affinity hard: fewer than 2 nodes fit, of a0 (zone a, group a0), "
        "a1 (zone a, group a1)"
    )


def test_both_dimensions_are_kept_where_a_careless_first_pick_would_spoil_it():
    """Any of x alone is fine for both zones and groups; only one way fills all three."""
    cells = [("a", "x"), ("a", "y"), ("b", "x"), ("b", "y"), ("c", "x"), ("a", "z")]
    cluster = [Candidate(node=z + g, zone=z, group=g) for z, g in cells]
    rule = Rule(is_hard=True)
    for seed in range(50):
        chosen = choose(cluster, rule, chances(cluster, seed))
        assert {m.node for m in chosen if not isinstance(m, str)} == {"az", "by", "cx"}


def test_pressed_nodes_are_left_out_where_the_place_allows():
    cluster = [replace(c, pressure=1) if c.node == "a0" else c for c in cluster_of(a=2, b=1, c=1)]
    assert taken(cluster) == {"a1", "b0", "c0"}
    assert "a0" in taken(cluster[:1] + cluster[2:])


def test_no_node_at_all():
    assert choose([], Rule(), []) == (
        "fewer than 2 LogStore nodes can be used: none has ever registered"
    )


# --- when to roll ------------------------------------------------------------------------------------


def better(cluster: list[Candidate], *members: str, rule: Rule = Rule()) -> bool:  # noqa: B008
    return has_better_ensemble(cluster, rule, [(node, "") for node in members])


def test_a_third_node_is_back():
    assert better(cluster_of(a=3), "a0", "a1")
    assert not better(cluster_of(a=2), "a0", "a1")
    assert not better(with_standing(cluster_of(a=3), a2=NodeFitness.AVOIDED), "a0", "a1")


def test_a_draining_member_can_be_done_without():
    cluster = with_standing(cluster_of(a=3), a2=NodeFitness.DRAINING)
    assert better(cluster, "a0", "a1", "a2")
    assert not better(with_standing(cluster, a1=NodeFitness.OUT), "a0", "a2")


@pytest.mark.parametrize("standing", [NodeFitness.AVOIDED, NodeFitness.FULL, NodeFitness.OUT])
def test_a_useless_member_is_replaced_by_a_fine_one_but_not_by_none(standing):
    cluster = with_standing(cluster_of(a=4), a2=standing)
    assert better(cluster, "a0", "a1", "a2")
    assert not better(cluster[:3], "a0", "a1", "a2")


def test_another_incarnation_is_another_node():
    assert has_better_ensemble(cluster_of(a=3), Rule(), [("a0", ""), ("a1", ""), ("a2", "old")])


def test_pressure_moves_a_log_only_where_somebody_has_none():
    cluster = [replace(c, pressure=1) if c.node == "a0" else c for c in cluster_of(a=4)]
    assert better(cluster, "a0", "a1", "a2")
    assert not better(cluster[:3], "a0", "a1", "a2")
    assert not better([replace(c, pressure=1) for c in cluster], "a0", "a1", "a2")


def test_the_rule_is_read_from_the_options():
    options = Options(replicas=5, affinity="hard", placement="random", placement_zones="a,b")
    assert rule_of(options) == Rule(
        replicas=5, strategy="random", is_hard=True, zones=frozenset({"a", "b"})
    )
