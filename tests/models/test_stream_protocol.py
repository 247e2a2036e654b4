"""Streaming, every order of events: the rules hold, and each rule left out is caught.

``python -m tests.kit.model stream-produce`` (stream-ticks, stream-read, stream-tail,
stream-cursors, stream-groups, stream-consumers, stream-records, stream-compact, stream-archive,
stream-archive-overlap, stream-starts, stream-growth, stream-catalog, stream-defaults,
stream-mirrors, stream-subscriptions, stream-queues, stream-restores, stream-splits, stream-sinks,
stream-sink-tombstones, stream-joins, stream-conditions, stream-removals, stream-channel-life,
stream-erasure, stream-links) shows the numbers, with ``--stories`` the counter-examples.
"""

import pytest
from tests.kit.model.cases import Mutant, World
from tests.kit.stream_model.cases import PARTS
from tests.models.large import check_large, with_few_costly

WORLDS = [world for part in PARTS for world in part.worlds]
MUTANTS = [mutant for part in PARTS for mutant in part.mutants]


def name(case: World | Mutant) -> str:
    return case.name


@pytest.mark.parametrize("world", with_few_costly([w for w in WORLDS if not w.is_large]), ids=name)
def test_the_rules_hold_in_every_order_of_events(world: World) -> None:
    result = world.explore()
    assert result.is_complete, result.told()


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("world", [w for w in WORLDS if w.is_large], ids=name)
def test_the_rules_hold_in_large_worlds(world: World) -> None:
    check_large(world)


@pytest.mark.parametrize("mutant", MUTANTS, ids=name)
def test_a_rule_left_out_is_caught(mutant: Mutant) -> None:
    result = mutant.explore()
    assert result.fault is not None, f"not caught: {result.told()}"
    assert result.story or not result.depth
