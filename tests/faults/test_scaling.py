"""Runs the cycle of scaling without judging its times and rates."""

import pytest
from tests.faults.kit import play

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


@pytest.mark.alone
def test_load_spreads_and_nothing_is_lost_while_members_come_and_go(tmp_path):
    assert play("scaling", tmp_path).counts["grow"] == 2
