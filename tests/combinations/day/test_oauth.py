"""A user's whole day with OAuth tokens. In the table, this value would add many cases."""

import pytest
from tests.combinations.day.access import OAuth, OAuthGroups
from tests.combinations.day.scenario import live
from tests.combinations.day.table import CHOICES, name_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

USUAL = {choice: next(iter(values)) for choice, values in CHOICES.items()} | {"access": "oauth"}
GROUPS = USUAL | {"access": "groups"}
CASES = [
    GROUPS | {"client": "kafka", "service": "three"},
    GROUPS
    | {"client": "cli", "topic": "compacted_partitions", "service": "workers", "logs": "split"},
    GROUPS | {"client": "http"},
    USUAL | {"client": "kafka"},
]


@pytest.fixture(autouse=True)
def _with_oauth(monkeypatch):
    monkeypatch.setitem(CHOICES["access"], "oauth", OAuth)
    monkeypatch.setitem(CHOICES["access"], "groups", OAuthGroups)


@pytest.mark.parametrize("case", CASES, ids=name_of)
def test_day(day):
    live(day)
