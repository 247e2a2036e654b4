"""A day on which everything is archived at once, and retention really frees space."""

from __future__ import annotations

import asyncio
import secrets

from tests.day.clients.base import TIMEOUT_S
from tests.day.topics import Topic

import woodpecker as wp

SETTINGS = (
    "archive_interval_ms=500,archive_min_age_ms=0,checkpoint_age_ms=1000,"
    "archive_apart_bytes=1,free_interval_ms=500,free_patience_ms=0"
)
CLICKS = "clicks"


class Expiring(Topic):
    """The day's topic keeps its messages for a day. Another one in the same logs keeps a second."""

    def __init__(self):
        super().__init__(retention_s=86_400)
        self._has_expired = False

    def prepare(self, day):
        day.fixture("monkeypatch").setenv("WOODPECKER_TEST_SETTINGS", SETTINGS)

    def check(self, day):
        super().check(day)
        if self._has_expired:
            return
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
