"""One member grows to three as real processes, with a SIGKILL after every step of the split."""

import pytest
from tests.faults.kit import play
from tests.seeds import first_seed
from tests.tiers import first_in_ci

pytestmark = pytest.mark.timeout(1800)


# In mode quorum, every restart also starts a journal. CI has that mode in the simulated splits.
MODES = first_in_ci(1, ["file", "object", "quorum"])


@pytest.mark.parametrize("mode", MODES)
def test_kills_after_every_step_of_a_split_lose_nothing(mode, tmp_path):
    play(f"split --mode {mode}", tmp_path, seed=first_seed())
