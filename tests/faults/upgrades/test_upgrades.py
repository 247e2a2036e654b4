"""Runs this folder's scenarios: one rolling upgrade in CI, and all before a release."""

import pytest
from tests.faults.kit import play
from tests.tiers import in_ci

pytestmark = pytest.mark.timeout(900)

LINES = ["rolling-upgrade", "upgrade-with-clients"]


@pytest.mark.parametrize("line", in_ci(LINES[:1], LINES))
def test_an_upgrade_loses_nothing(line, tmp_path):
    assert play(line, tmp_path).is_good


@pytest.mark.slow
def test_the_history_of_a_released_cluster_is_archived(tmp_path):
    assert play("upgrade-to-archive", tmp_path).is_good
