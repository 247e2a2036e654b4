"""Backups beside a busy owner or a pruning, and restores of a topic, in every order of events; each mutant is caught."""

import pytest
from tests.kit.model.adoption import ADOPTION
from tests.kit.model.backup import BACKUP
from tests.kit.model.backup_place import PLACE
from tests.kit.model.backup_verdicts import VERDICTS

PARTS = (BACKUP, PLACE, VERDICTS, ADOPTION)


@pytest.mark.parametrize(
    "world", [one for part in PARTS for one in part.worlds], ids=lambda world: world.name
)
def test_the_rules_hold_in_every_order_of_events(world):
    result = world.explore()
    assert result.is_complete, result.told()


@pytest.mark.parametrize(
    "mutant", [one for part in PARTS for one in part.mutants], ids=lambda mutant: mutant.name
)
def test_a_rule_left_out_is_caught(mutant):
    result = mutant.explore()
    assert result.fault is not None, f"not caught: {result.told()}"
