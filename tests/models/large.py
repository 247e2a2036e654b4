"""Checks a world that takes minutes to explore whole."""

from __future__ import annotations

from tests.tiers import is_full_size

from woodpecker.testing.internal.model.checker import explore

# The search is breadth first, so these are the states that the fewest events lead to.
FIRST_STATES = 20_000


def check_large(world):
    if is_full_size():
        result = world.explore()
        assert world.holds(result), result.told()
    else:
        result = explore(world.make(), max_states=FIRST_STATES, max_depth=world.max_depth)
        assert result.fault is None, result.told()
        assert result.states >= FIRST_STATES or world.holds(result), result.told()
