"""The kind ``kafka`` also runs topics of mode ``quorum``."""

from __future__ import annotations

from woodpecker.testing.internal.kafka_sim.plan import MIXED_SEEDS
from woodpecker.testing.sim.run import run_seed


def test_some_seeds_commit_over_two_modes_while_journals_are_killed():
    for seed in range(MIXED_SEEDS[0], 200, 20):
        result = run_seed(seed, kind="kafka")
        assert result.is_good, result.violations
        if result.coverage["message Append"] and result.coverage["node starts"] > 3:
            return
    raise AssertionError("no journal was restarted in a run that wrote to journals")
