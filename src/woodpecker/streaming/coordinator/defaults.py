"""Keeps the cluster's default retention, and has the topics that follow it updated [C180]."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from woodpecker.streaming.codec.records import TOPIC_DEFAULTS
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.core.channels.default_retention import FOREVER, inherited_ms, is_outdated
from woodpecker.streaming.core.records import Life, TopicDefaults, VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests.retention import (
    DefaultRetention,
    GetDefaultRetention,
    SetDefaultRetention,
)

UPDATE_WAIT_MS = 3_000.0


class Defaults:
    """Holds the default in memory during one term.

    Args:
        repair: has the named topics updated in the background, and waits for that up to a time.

    Attributes:
        is_loaded: False at first, and after a write whose outcome is unknown.
    """

    def __init__(
        self,
        records: StreamRecords,
        catalog: ChannelCatalog,
        repair: Callable[[Sequence[str], float], Awaitable[None]],
    ) -> None:
        self.is_loaded = False
        self._records = records
        self._catalog = catalog
        self._repair = repair
        self._known = TopicDefaults()
        self._turn = asyncio.Lock()

    @property
    def _retention_ms(self) -> int:
        return FOREVER if self._known.retention_ms is None else self._known.retention_ms

    def is_outdated(self, record: VchannelRecord) -> bool:
        """Return whether a topic still has an earlier default."""
        return self.is_loaded and is_outdated(record.attributes, self._retention_ms)

    async def load(self) -> int:
        """Return the milliseconds that topics inherit. Raises: Unavailable.

        The first call reads them, and resumes an interrupted update of the topics.
        """
        await self._catalog.wait_loaded()
        async with self._turn:
            if not self.is_loaded:
                self._known = (await self._records.load(TOPIC_DEFAULTS)).record or TopicDefaults()
                self.is_loaded = True
                await self._repair(self._outdated(), 0)
        return self._retention_ms

    async def get(self, _request: GetDefaultRetention) -> DefaultRetention:
        """Describe the default. Raises: Unavailable."""
        await self.load()
        return self._described()

    async def set(self, request: SetDefaultRetention) -> DefaultRetention:
        """Store the default, and wait a few seconds for the topics to get it.

        Raises: Refused: INVALID. Unavailable, OutcomeUnknown: ask again.
        """
        if (request.retention_ms or 0) < FOREVER:
            text = f"a retention of {request.retention_ms} ms is invalid: give -1 for no limit"
            raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
        wanted = TopicDefaults(retention_ms=request.retention_ms)
        async with self._turn:
            self.is_loaded = False
            await self._records.change(TOPIC_DEFAULTS, lambda _: wanted)
            # This fails if there is a successor, which may have read the record before the write.
            await self._catalog.confirm_all("")
        await self.load()
        await self._repair(self._outdated(), UPDATE_WAIT_MS)
        return self._described()

    def _followers(self) -> list[VchannelRecord]:
        return [
            channel
            for channel in self._catalog.channels.values()
            if channel.state is Life.ACTIVE and inherited_ms(channel.attributes) is not None
        ]

    def _outdated(self) -> list[str]:
        followers = self._followers()
        return [
            follower.name
            for follower in followers
            if self.is_outdated(follower) or follower.is_policy_unsettled
        ]

    def _described(self) -> DefaultRetention:
        return DefaultRetention(
            retention_ms=self._known.retention_ms,
            topics=len(self._followers()),
            pending=len(self._outdated()),
        )
