"""The segments of one writer, every order of events: the rules hold, and each rule left out is caught.

``python -m tests.kit.model segments`` shows the numbers, with ``--stories`` the counter-examples.
"""

import pytest
from tests.kit.model.cases import Mutant, World
from tests.kit.model.segment_life.cases import SEGMENTS


def name(case: World | Mutant) -> str:
    return case.name


@pytest.mark.parametrize("world", SEGMENTS.worlds, ids=name)
def test_the_rules_hold_in_every_order_of_events(world: World) -> None:
    result = world.explore()
    assert result.is_complete, result.told()


@pytest.mark.parametrize("mutant", SEGMENTS.mutants, ids=name)
def test_a_rule_left_out_is_caught(mutant: Mutant) -> None:
    result = mutant.explore()
    assert result.fault is not None, f"not caught: {result.told()}"
