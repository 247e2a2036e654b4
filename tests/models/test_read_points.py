"""Journals prove a read point in every order of events, and the proof needs each of its rules."""

import pytest
from tests.kit.model.read_points import READ_POINTS


@pytest.mark.parametrize("world", READ_POINTS.worlds, ids=lambda one: one.name)
def test_no_read_point_misses_a_write_of_the_successor(world):
    result = world.explore()
    assert result.is_complete, result.told()


@pytest.mark.parametrize("mutant", READ_POINTS.mutants, ids=lambda one: one.name)
def test_a_rule_left_out_is_caught(mutant):
    assert mutant.explore().fault is not None
