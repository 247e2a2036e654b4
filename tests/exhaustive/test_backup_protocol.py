"""A backup beside a busy owner, in every order of events; each rule left out is caught."""

from __future__ import annotations

import pytest

from woodpecker.testing.internal.model.backup import BACKUP


@pytest.mark.parametrize("world", BACKUP.worlds, ids=lambda world: world.name)
def test_the_rules_hold_in_every_order_of_events(world):
    result = world.explore()
    assert result.is_complete, result.told()


@pytest.mark.parametrize("mutant", BACKUP.mutants, ids=lambda mutant: mutant.name)
def test_a_rule_left_out_is_caught(mutant):
    result = mutant.explore()
    assert result.fault is not None, f"not caught: {result.told()}"
