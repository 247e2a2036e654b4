"""A user's whole day in every case of the covering set."""

from __future__ import annotations

import pytest
from tests.day.scenario import live
from tests.day.table import CASES, name_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.mark.parametrize("case", CASES, ids=name_of)
def test_day(day):
    live(day)
