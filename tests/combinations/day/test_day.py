"""A user's whole day with every pair of values of the table. CI runs the first case."""

import pytest
from tests.combinations.day.scenario import live
from tests.combinations.day.table import CASES, name_of
from tests.tiers import first_in_ci

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]


@pytest.mark.parametrize("case", first_in_ci(1, CASES), ids=name_of)
def test_day(day):
    live(day)
