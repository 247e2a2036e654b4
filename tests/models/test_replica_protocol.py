"""Standbys and the savers of snapshots, in every order of events; each mutant is caught."""

import pytest
from tests.kit.model.snapshots import SNAPSHOTS
from tests.kit.model.standby import STANDBY
from tests.models.large import check_large

WORLDS = STANDBY.worlds + SNAPSHOTS.worlds


@pytest.mark.parametrize("world", [w for w in WORLDS if not w.is_large], ids=lambda w: w.name)
def test_the_rules_hold_in_every_order_of_events(world):
    result = world.explore()
    assert result.is_complete, result.told()


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("world", [w for w in WORLDS if w.is_large], ids=lambda w: w.name)
def test_the_rules_hold_in_large_worlds(world):
    check_large(world)


@pytest.mark.parametrize("mutant", STANDBY.mutants + SNAPSHOTS.mutants, ids=lambda one: one.name)
def test_a_rule_left_out_is_caught(mutant):
    result = mutant.explore()
    assert result.fault is not None, f"not caught: {result.told()}"
