"""A user's whole day while producers are slowed. In the table, this value would add many cases."""

import time

import pytest
from tests.combinations.day.access import UsersWithTls
from tests.combinations.day.clients.base import TIMEOUT_S
from tests.combinations.day.scenario import live
from tests.combinations.day.table import CHOICES, name_of
from tests.combinations.day.topics import NEIGHBOUR

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

USUAL = {choice: next(iter(values)) for choice, values in CHOICES.items()} | {"access": "slowed"}
CASES = [
    USUAL | {"client": "kafka", "service": "workers", "logs": "split"},
    USUAL | {"client": "blocking", "topic": "compacted_partitions"},
]


class Slowed(UsersWithTls):
    def prepare(self, day):
        super().prepare(day)
        day.patch("slowed")

    def check(self, day):
        super().check(day)
        deadline = time.monotonic() + TIMEOUT_S
        while f"'{NEIGHBOUR}'" not in _lines_about_slowing(day):
            assert time.monotonic() < deadline
            for _ in range(2):
                day.produce(NEIGHBOUR, count=1, size=15_000)


def _lines_about_slowing(day):
    return " ".join(line for line in day.shell.run("status").splitlines() if "are slowed" in line)


@pytest.fixture(autouse=True)
def _with_slowing(monkeypatch):
    monkeypatch.setitem(CHOICES["access"], "slowed", Slowed)


@pytest.mark.parametrize("case", CASES, ids=name_of)
def test_day(day):
    live(day)
