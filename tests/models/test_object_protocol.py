"""Kind object, every order of events: the rules hold, and each rule left out is caught.

``python -m tests.kit.model object`` shows the numbers, with ``--stories`` the counter-examples.
"""

import pytest
from tests.kit.model.cases import Mutant, World
from tests.kit.model.object.cases import MUTANTS, WORLDS
from tests.models.large import check_large, with_few_costly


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
    assert len(result.story) == result.depth
