"""A user's whole day with every value of the table, or at full size with every pair of values."""

from __future__ import annotations

import pytest
from tests.day.scenario import live
from tests.day.table import CASES, FEW_CASES, name_of
from tests.tiers import size

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]


@pytest.mark.parametrize("case", size(FEW_CASES, full=CASES), ids=name_of)
def test_day(day):
    live(day)
