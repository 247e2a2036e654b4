"""A few seeds of a streaming service; the same seed is the same run."""

from __future__ import annotations

import pytest
from tests.simulation.mutant_kit import find_mutant

from woodpecker.testing.sim.run import run_seed

LATE_LIFE = 50_421  # a user that was struck is replaced after the faults have ended


@pytest.mark.parametrize("seed", [*range(10), LATE_LIFE])
def test_a_seed_of_a_streaming_service_is_sound(seed: int) -> None:
    result = run_seed(seed, kind="stream")
    assert result.is_good, result.violations


def test_the_same_seed_is_the_same_run() -> None:
    def traced(seed: int) -> list[str]:
        lines: list[str] = []
        run_seed(seed, kind="stream", write=lines.append)
        return lines

    assert traced(2) == traced(2)


FOUND_BY_SEED = {
    "stream_acks_when_sequenced": 2,
    "stream_client_takes_cut_for_unwritten": 8,
    "stream_writes_into_what_is_deleted": 6,
    "stream_migrates_no_subscription": 4,
    "stream_subscriptions_hold_nothing": 9,
    "stream_rights_are_for_ever": 3,
    "stream_child_has_no_subscriptions": 0,
}


@pytest.mark.parametrize("mutant", FOUND_BY_SEED)
def test_a_planted_bug_is_found(mutant: str, record_property) -> None:
    find_mutant(mutant, FOUND_BY_SEED[mutant], record_property, tries=40)
