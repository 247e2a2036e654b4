"""No acknowledged message is lost with an earlier deletion, on real processes."""

import pytest
from tests.faults.kit import play
from tests.seeds import first_seed
from tests.tiers import size

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def test_writers_race_with_expiry_and_conditional_deletions(tmp_path):
    counts = play(f"expiry --kills {size(3, full=12)}", tmp_path, seed=first_seed()).counts
    assert all(counts[one] for one in ("deleted", "refused", "expired"))
