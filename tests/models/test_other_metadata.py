"""Clients and nodes choose the right metadata in every order of events [C583] [C584]."""

import pytest
from tests.kit.model.other_metadata import OTHER_METADATA


@pytest.mark.parametrize("world", OTHER_METADATA.worlds, ids=lambda one: one.name)
def test_the_rules_hold(world):
    result = world.explore()
    assert result.is_complete, result.told()


@pytest.mark.parametrize("mutant", OTHER_METADATA.mutants, ids=lambda one: one.name)
def test_a_rule_left_out_is_caught(mutant):
    assert mutant.explore().fault is not None
