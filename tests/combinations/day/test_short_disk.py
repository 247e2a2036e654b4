"""A user's whole day on a short disk. Only directories have one, so it is not in the table."""

import time
from pathlib import Path

import pytest
from tests.combinations.day import expiry
from tests.combinations.day.access import UsersWithTls
from tests.combinations.day.clients.base import TIMEOUT_S
from tests.combinations.day.scenario import live
from tests.combinations.day.table import CHOICES, name_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

USUAL = {choice: next(iter(values)) for choice, values in CHOICES.items()} | {
    "access": "short_disk"
}
CASES = [
    USUAL | {"client": "kafka", "service": "workers", "logs": "split", "backup": "place"},
    USUAL | {"client": "blocking", "topic": "compacted_partitions"},
    USUAL | {"client": "cli", "topic": "retention", "service": "three", "store": "quorum"},
]


class ShortDisk(UsersWithTls):
    def prepare(self, day):
        super().prepare(day)
        day.patch("short_disk")

    def check(self, day):
        super().check(day)
        deadline = time.monotonic() + TIMEOUT_S
        while not any(
            Path(disk["directory"], "freeing-reserve").exists()
            for disk in day.shell.json("status")["disks"]
        ):
            assert time.monotonic() < deadline


async def _is_unarchived(store):
    return sum(one.messages for one in await expiry.slices_of_history(store)) < 3


@pytest.fixture(autouse=True)
def _with_short_disk(monkeypatch):
    # Slices that would exceed a step must not be joined, so they can only be archived.
    monkeypatch.setattr(expiry, "_is_unjoined", _is_unarchived)
    monkeypatch.setitem(CHOICES["access"], "short_disk", ShortDisk)


@pytest.mark.parametrize("case", CASES, ids=name_of)
def test_day(day):
    live(day)
