"""A user's whole day with every pair of values of the table. CI draws one case."""

from __future__ import annotations

import pytest
from tests.combinations.day.scenario import live
from tests.combinations.day.table import CASES, name_of
from tests.seeds import drawn

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]


@pytest.mark.parametrize("case", drawn(1, CASES), ids=name_of)
def test_day(day):
    live(day)
