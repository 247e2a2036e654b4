"""Days on which everything is archived at once, and retention really frees space."""

import asyncio
import re
import secrets
import time
from contextlib import suppress

from tests.combinations.day.clients.base import TIMEOUT_S
from tests.combinations.day.topics import NEIGHBOUR, Topic
from tests.kit.faults.archive_kills import fold_of

import woodpecker as wp

JOINED_BYTES = 44_000  # two of the day's waves
SETTINGS = (
    "archive_interval_ms=500,archive_min_age_ms=0,checkpoint_age_ms=1000,"
    "archive_apart_bytes=1,free_interval_ms=500,free_patience_ms=0,archive_dead_age_ms=3000,"
    "archive_block_bytes=1000,archive_built_bytes=4000,archive_object_bytes=40000,"
    f"archive_slice_bytes={JOINED_BYTES}"
)
CLICKS, HISTORY = "clicks", "history"
DAY_S = 86_400


class Expiring(Topic):
    """The day's topic keeps its messages for a day. Another one in the same logs keeps a second.

    The neighbour follows the cluster's default retention, which each check raises by a day. Slices
    are joined as soon as they are due.
    """

    is_archived = True
    settings = f"{SETTINGS},archive_unjoined_slices=0"

    def __init__(self):
        super().__init__(retention_s=DAY_S)
        self._has_expired = False
        self._default_s = 2 * DAY_S

    def prepare(self, day):
        day.fixture("monkeypatch").setenv("WOODPECKER_TEST_SETTINGS", self.settings)
        if day.store.mode == "object":
            day.patch("small_checksums")

    def configure(self, day):
        day.shell.run("cluster", "retention", "--age-s", str(self._default_s))

    def check(self, day):
        if not self._has_expired:
            self._let_a_topic_expire(day)
            self._archive_a_topic(day)
            if day.store.checks_uploads:
                assert _checked_uploads(day)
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

    def _archive_a_topic(self, day):
        payloads = [secrets.token_hex(8_000) for _ in range(3)]
        day.shell.create(HISTORY, Topic())
        for payload in payloads:
            day.shell.produce(HISTORY, [("key", payload)])
        self._wait_for_slices(day)
        assert [payload for _, payload in day.shell.consume(HISTORY)] == payloads
        day.shell.delete(HISTORY)

    def _wait_for_slices(self, day):
        asyncio.run(_wait_while(day, _is_unjoined))


class Unjoined(Expiring):
    """The logs stay below the usual bound on slices, so those that are due are kept."""

    settings = SETTINGS

    def _wait_for_slices(self, day):
        async def is_unarchived(store):
            slices = await slices_of_history(store)
            assert all(one.messages == 1 for one in slices)
            return len(slices) < 3

        asyncio.run(_wait_while(day, is_unarchived))
        # An expiry takes several passes of the archive, each of which could have made the join.
        self._let_a_topic_expire(day)
        asyncio.run(_wait_while(day, is_unarchived))


def _checked_uploads(day):
    """Count the archive objects that the bucket's checksum has proven [C920]."""
    pages = "".join(day.service.page(one, "/metrics").decode() for one in day.service.alive)
    counts = re.findall(r'(?m)^woodpecker_store_proofs_total\S*proof="checksum"\S* (\S+)', pages)
    return sum(map(float, counts))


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
    objects = store.environment.adapters.objects("")
    try:
        for name in await store.list_logs():
            log = await store.open_log(name)
            if any([mark in entry.payload async for entry in log.read()]):
                return True
            async for page in objects.list(f"{log.log_id}/"):
                if any([mark in bytes((await objects.get(one.key))[0]) for one in page]):
                    return True
    except wp.NotFound, wp.OutOfRange:
        return True  # something was freed during the search, so search again
    return False
