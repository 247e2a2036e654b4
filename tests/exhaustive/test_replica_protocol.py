"""Standbys and the savers of snapshots, in every order of events; each mutant is caught."""

from __future__ import annotations

import pytest

from woodpecker.testing.internal.model.snapshots import SNAPSHOTS
from woodpecker.testing.internal.model.standby import STANDBY

WORLDS = [
    pytest.param(world, id=world.name, marks=[pytest.mark.slow] if world.is_large else [])
    for world in STANDBY.worlds + SNAPSHOTS.worlds
]


@pytest.mark.parametrize("world", WORLDS)
def test_the_rules_hold_in_every_order_of_events(world):
    result = world.explore()
    assert result.is_complete, result.told()


@pytest.mark.parametrize("mutant", STANDBY.mutants + SNAPSHOTS.mutants, ids=lambda one: one.name)
def test_a_rule_left_out_is_caught(mutant):
    result = mutant.explore()
    assert result.fault is not None, f"not caught: {result.told()}"
