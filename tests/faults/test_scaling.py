"""Runs the cycle of scaling without judging its times and rates."""

from __future__ import annotations

import pytest
from tests.faults.kit import play

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


@pytest.mark.alone
def test_load_spreads_and_nothing_is_lost_while_members_come_and_go(tmp_path):
    assert play("scaling", tmp_path).counts["grow"] == 2


def test_a_release_that_expects_every_member_back_fails(tmp_path):
    report = play("scaling --fewer --phase replace --release e1953cc0", tmp_path, code=1)
    assert "alert" in {one.rule for one in report.violations}, report
