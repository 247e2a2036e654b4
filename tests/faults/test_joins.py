"""Real processes get a SIGKILL after every step of a join. CI has joins in the simulators."""

import pytest
from tests.faults.kit import play
from tests.seeds import first_seed

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


@pytest.mark.parametrize("mode", ["file", "object"])
def test_kills_after_every_step_of_a_join_lose_nothing(mode, tmp_path):
    play(f"joins --mode {mode}", tmp_path, seed=first_seed())
