"""A few seeds of Kafka applications on a service with an archive. The same seed is the same run."""

from __future__ import annotations

import pytest
from tests.simulation.mutant_kit import find_mutant

from woodpecker.testing.sim.mutants import all_mutants
from woodpecker.testing.sim.run import run_seed

LATE_CONSUMER = 286  # a consumer begins while its stream is ending
MIXED_MODES = 29
SLOW_FETCH = 383  # one Fetch meets many native transactions, and none of them is cached

FOUND_BY_SEED = {
    "kafka_takes_abandoned_requests": 38,
    "kafka_timeout_keeps_the_epoch": 1,
    "kafka_shows_aborted_batches": 1,
    "kafka_archive_passes_open_transactions": 1,
    "kafka_tombstones_go_at_once": 27,
    "kafka_compaction_keeps_the_oldest": 1,
    "kafka_never_sweeps": 8,
    "kafka_parent_deletes_shared_objects": 7,
    "kafka_parent_trims_for_itself_alone": 57,
}


@pytest.mark.parametrize("seed", [*range(20), LATE_CONSUMER, SLOW_FETCH])
def test_a_seed_of_kafka_applications_is_sound(seed):
    result = run_seed(seed, kind="kafka")
    assert result.is_good, result.violations


def test_some_seeds_commit_over_two_modes_while_journals_are_killed():
    result = run_seed(MIXED_MODES, kind="kafka")
    assert result.is_good, result.violations
    assert result.coverage["message Append"]
    assert result.coverage["node starts"] > 3


def test_the_same_seed_is_the_same_run():
    def traced(seed):
        lines = []
        run_seed(seed, kind="kafka", write=lines.append)
        return lines

    assert traced(2) == traced(2)


@pytest.mark.parametrize("mutant", [name for name in all_mutants() if name.startswith("kafka_")])
def test_a_planted_bug_is_found(mutant, record_property):
    find_mutant(mutant, FOUND_BY_SEED[mutant], record_property, tries=150)
