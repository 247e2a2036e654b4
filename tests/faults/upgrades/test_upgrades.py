"""Runs this folder's scenarios: one rolling upgrade in CI, and all before a release."""

from __future__ import annotations

import pytest
from tests.faults.kit import play
from tests.faults.surroundings import RELEASES
from tests.tiers import in_ci

pytestmark = pytest.mark.timeout(900)

ROLLING = [f"rolling-upgrade --release {release}" for release in RELEASES]
# Only the upgrade from the previous release is promised. The others check that stored data opens.
IN_CI = ROLLING[-1:]
OTHERS = [
    "upgrade-with-spares",
    "upgrade-with-users",
    "upgrade-uneven",
    "upgrade-roles",
    "roles-to-members",
    "upgrade-to-joins",
    "upgrade-with-backlog",
    "upgrade-to-replicas",
]


@pytest.mark.parametrize("line", in_ci(IN_CI, ROLLING + OTHERS))
def test_an_upgrade_loses_nothing(line, tmp_path):
    assert play(line, tmp_path).is_good


def test_the_history_of_a_released_cluster_is_archived(tmp_path):
    assert play("upgrade-to-archive", tmp_path).is_good
