"""A few seeds of work queues with native workers and share consumers."""

from __future__ import annotations

import pytest
from tests.simulation.mutant_kit import find_mutant

from woodpecker.testing.sim.mutants import all_mutants
from woodpecker.testing.sim.run import run_seed

SLOW_LOOKUP = 17  # a member leaves while a heartbeat's topics are being looked up
SLOW_OPENING = 98  # a member leaves while it opens the queues of a share group

FOUND_BY_SEED = {
    "queue_passes_open_transactions": 1,
    "queue_loses_dead_letters": 3,
    "queue_has_no_timer": 0,
    "queue_ignores_keys": 8,
    "queue_blames_every_lost_job": 23,
}


@pytest.mark.parametrize("seed", [*range(6), SLOW_LOOKUP, SLOW_OPENING])
def test_a_seed_of_work_queues_is_sound(seed):
    result = run_seed(seed, kind="queue")
    assert result.is_good, result.violations


def test_the_same_seed_is_the_same_run():
    def traced(seed):
        lines = []
        run_seed(seed, kind="queue", write=lines.append)
        return lines

    assert traced(2) == traced(2)


@pytest.mark.parametrize("mutant", [name for name in all_mutants() if name.startswith("queue_")])
def test_a_planted_bug_is_found(mutant, record_property):
    find_mutant(mutant, FOUND_BY_SEED[mutant], record_property, tries=150)
