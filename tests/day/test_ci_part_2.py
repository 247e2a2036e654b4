"""A third of the cases that CI runs. They are in three files because a file stays with one worker."""

from __future__ import annotations

import pytest
from tests.day.scenario import live
from tests.day.table import CI_CASES, name_of

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]


@pytest.mark.parametrize("case", CI_CASES[1::3], ids=name_of)
def test_day(day):
    live(day)
