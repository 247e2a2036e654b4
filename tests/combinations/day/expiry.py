"""A day on which everything is archived at once, and retention really frees space."""

from __future__ import annotations

import asyncio
import secrets
import time

from tests.combinations.day.clients.base import TIMEOUT_S
from tests.combinations.day.topics import NEIGHBOUR, Topic

import woodpecker as wp

SETTINGS = (
    "archive_interval_ms=500,archive_min_age_ms=0,checkpoint_age_ms=1000,"
    "archive_apart_bytes=1,free_interval_ms=500,free_patience_ms=0"
)
CLICKS = "clicks"
DAY_S = 86_400


class Expiring(Topic):
    """The day's topic keeps its messages for a day. Another one in the same logs keeps a second.

    The neighbour follows the cluster's default retention, which each check raises by a day.
    """

    def __init__(self):
        super().__init__(retention_s=DAY_S)
        self._has_expired = False
        self._default_s = 2 * DAY_S

    def prepare(self, day):
        day.fixture("monkeypatch").setenv("WOODPECKER_TEST_SETTINGS", SETTINGS)

    def configure(self, day):
        day.shell.run("cluster", "retention", "--age-s", str(self._default_s))

    def check(self, day):
        if not self._has_expired:
            self._let_a_topic_expire(day)
            day.shell.run("cluster", "retention", "--apply-to", NEIGHBOUR)
        assert day.client.describe(NEIGHBOUR) == (1, self._default_s)
        self._default_s += DAY_S
        self.configure(day)
        # On a busy machine, the change continues in the background.
        deadline = time.monotonic() + TIMEOUT_S
        while (found := day.client.describe(NEIGHBOUR)) != (1, self._default_s):
            assert time.monotonic() < deadline, found
            time.sleep(0.2)
        super().check(day)

    def _let_a_topic_expire(self, day):
        mark = secrets.token_hex(16)
        day.shell.create(CLICKS, Topic(partitions=3, retention_s=1))
        day.shell.produce(CLICKS, [(f"user-{number}", mark) for number in range(8)])
        asyncio.run(_until_gone(day.service.location, day.operator, mark.encode()))
        assert day.shell.consume(CLICKS) == []
        day.shell.delete(CLICKS)
        self._has_expired = True


async def _until_gone(location, login, mark):
    # In mode quorum, the end of a log is read from the members' journals.
    connected = wp.connect(
        location.store, metadata=location.metadata, background=False, **login.settings
    )
    async with asyncio.timeout(TIMEOUT_S), connected as store:
        while await _is_stored(store, mark):
            await asyncio.sleep(0.5)


async def _is_stored(store, mark):
    """Whether a log has an entry with these bytes, or any object of a log contains them."""
    objects = store.environment.places.objects("")
    try:
        for name in await store.list_logs():
            log = await store.open_log(name)
            if any([mark in entry.payload async for entry in log.read()]):
                return True
            async for page in objects.list(f"{log.log_id}/"):
                if any([mark in bytes((await objects.get(one.key))[0]) for one in page]):
                    return True
    except (wp.NotFound, wp.OutOfRange):
        return True  # something was freed during the search, so search again
    return False
