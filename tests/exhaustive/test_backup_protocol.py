"""Backups beside a busy owner or a pruning, in every order of events; each mutant is caught."""

from __future__ import annotations

import pytest

from woodpecker.testing.internal.model.backup import BACKUP
from woodpecker.testing.internal.model.backup_place import PLACE


@pytest.mark.parametrize("world", BACKUP.worlds + PLACE.worlds, ids=lambda world: world.name)
def test_the_rules_hold_in_every_order_of_events(world):
    result = world.explore()
    assert result.is_complete, result.told()


@pytest.mark.parametrize("mutant", BACKUP.mutants + PLACE.mutants, ids=lambda mutant: mutant.name)
def test_a_rule_left_out_is_caught(mutant):
    result = mutant.explore()
    assert result.fault is not None, f"not caught: {result.told()}"
