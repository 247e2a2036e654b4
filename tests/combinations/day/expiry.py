"""A day on which everything is archived and joined at once, and retention really frees space."""

from __future__ import annotations

import asyncio
import secrets
import time
from contextlib import suppress

from tests.combinations.day.clients.base import TIMEOUT_S
from tests.combinations.day.topics import NEIGHBOUR, Topic

import woodpecker as wp
from woodpecker.testing.internal.faults.archive_kills import fold_of

JOINED_BYTES = 44_000  # two of the day's waves
SETTINGS = (
    "archive_interval_ms=500,archive_min_age_ms=0,checkpoint_age_ms=1000,"
    "archive_apart_bytes=1,free_interval_ms=500,free_patience_ms=0,archive_dead_age_ms=3000,"
    "archive_block_bytes=1000,archive_built_bytes=4000,archive_object_bytes=40000,"
    f"archive_slice_bytes={JOINED_BYTES},archive_unjoined_slices=0"
)
CLICKS, HISTORY = "clicks", "history"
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
            _let_a_topic_be_joined(day)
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
        asyncio.run(_wait_while(day, lambda store: _is_stored(store, mark.encode())))
        assert day.shell.consume(CLICKS) == []
        day.shell.delete(CLICKS)
        self._has_expired = True


def _let_a_topic_be_joined(day):
    payloads = [secrets.token_hex(8_000) for _ in range(3)]
    day.shell.create(HISTORY, Topic())
    for payload in payloads:
        day.shell.produce(HISTORY, [("key", payload)])
    asyncio.run(_wait_while(day, _is_unjoined))
    assert [payload for _, payload in day.shell.consume(HISTORY)] == payloads
    day.shell.delete(HISTORY)


async def _is_unjoined(store):
    return all(one.messages == 1 for one in await slices_of_history(store))


async def slices_of_history(store):
    for name in await store.list_logs():
        with suppress(wp.Corrupt, wp.NotFound, wp.OutOfRange):
            if name.startswith("stream."):
                fold = await fold_of(store, await store.open_log(name))
                for vcid, archive in fold.archives.items():
                    if fold.vchannels[vcid].name == HISTORY:
                        return archive.slices
    return []


async def _wait_while(day, condition):
    location, login = day.service.location, day.operator
    # In mode quorum, the end of a log is read from the members' journals.
    connected = wp.connect(
        location.store, metadata=location.metadata, background=False, **login.settings
    )
    async with asyncio.timeout(TIMEOUT_S), connected as store:
        while await condition(store):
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
