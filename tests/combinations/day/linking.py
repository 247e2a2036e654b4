"""The value "linked" of the choice "topic"."""

import asyncio
import time
from contextlib import suppress

from tests.combinations.day.clients.base import TIMEOUT_S
from tests.combinations.day.topics import TOPIC, Topic
from tests.kit.faults.archive_kills import fold_of

import woodpecker as wp
from woodpecker.streaming.core.access.grants import possible_topic

INTERVAL_S = 3
SETTINGS = (
    f"archive_interval_ms={INTERVAL_S * 1000},archive_min_age_ms=0,checkpoint_age_ms=1000,"
    "free_interval_ms=500,free_patience_ms=3000,archive_link_bytes=100,archive_link_round_bytes=1"
)


class Linked(Topic):
    """The day's messages count as large, so the archive links their files and the log is trimmed."""

    is_archived = True

    def prepare(self, day):
        day.fixture("monkeypatch").setenv("WOODPECKER_TEST_SETTINGS", SETTINGS)

    def check(self, day):
        super().check(day)
        deadline = time.monotonic() + TIMEOUT_S
        # Such small files are soon released, and on a busy machine a round may copy instead.
        while not asyncio.run(_gets_linked(day, 2 * INTERVAL_S)):
            assert time.monotonic() < deadline, "no slice of the topic is linked"
            day.produce(TOPIC, count=len(day.keys))


async def _gets_linked(day, patience_s):
    until_s = time.monotonic() + patience_s
    connected = wp.connect(day.service.location.store, background=False, **day.operator.settings)
    async with connected as store:
        while not (is_linked := await _is_linked(store)) and time.monotonic() < until_s:
            await asyncio.sleep(0.5)
    return is_linked


async def _is_linked(store):
    """Whether a slice of the day's topic refers to a linked file."""
    for name in await store.list_logs():
        # A trim may overtake the search, which is then repeated.
        with suppress(wp.Corrupt, wp.NotFound, wp.OutOfRange):
            if name.startswith("stream."):
                fold = await fold_of(store, await store.open_log(name))
                for vcid, archive in fold.archives.items():
                    is_own = possible_topic(fold.vchannels[vcid].name) == TOPIC
                    if is_own and any(one.links is not None for one in archive.slices):
                        return True
    return False
