"""The kind ``kafka`` runs topics of mode ``quorum``, and reaches the short cuts of transactions."""

import pytest
from tests.kit.kafka_sim.plan import MIXED_SEEDS, draw
from tests.kit.sim.run import run_seed
from tests.spares_kit import PATHS, count_paths


def test_some_seeds_commit_over_two_modes_while_journals_are_killed():
    for seed in range(MIXED_SEEDS[0], 200, 20):
        result = run_seed(seed, kind="kafka")
        assert result.is_good, result.violations
        if result.coverage["message Append"] and result.coverage["node starts"] > 3:
            return
    raise AssertionError("no journal was restarted in a run that wrote to journals")


def test_some_seeds_reach_claims_early_markers_and_spares_after_a_failover(monkeypatch):
    counts = count_paths(monkeypatch)
    for seed in (one for one in range(100) if draw(one).theme == "successors"):
        result = run_seed(seed, kind="kafka")
        assert result.is_good, result.violations
        if set(+counts) == PATHS:
            return
    pytest.fail(f"the seeds reach only {counts}")
