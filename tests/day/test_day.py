"""A user's whole day with every pair of values of the table. CI draws cases that have every value."""

from __future__ import annotations

import pytest
from tests.day.covering import with_every_value
from tests.day.scenario import live
from tests.day.table import CASES, name_of
from tests.seeds import chance, in_ci

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]


@pytest.mark.parametrize("case", in_ci(with_every_value(CASES, chance()), CASES), ids=name_of)
def test_day(day):
    live(day)
