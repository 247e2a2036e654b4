"""The check for old metadata is right in every order of events, and needs each of its rules."""

import pytest
from tests.kit.model.staleness import STALENESS


@pytest.mark.parametrize("world", STALENESS.worlds, ids=lambda one: one.name)
def test_old_metadata_is_found_and_no_other(world):
    result = world.explore()
    assert result.is_complete, result.told()


@pytest.mark.parametrize("mutant", STALENESS.mutants, ids=lambda one: one.name)
def test_a_rule_left_out_is_caught(mutant):
    assert mutant.explore().fault is not None
