"""The check for lost blocks is right in every order of events, and needs each of its rules."""

import pytest
from tests.kit.model.gaps import GAPS


def test_an_evident_loss_is_found_and_no_other():
    (world,) = GAPS.worlds
    result = world.explore()
    assert result.is_complete, result.told()


@pytest.mark.parametrize("mutant", GAPS.mutants, ids=lambda one: one.name)
def test_a_rule_left_out_is_caught(mutant):
    assert mutant.explore().fault is not None
