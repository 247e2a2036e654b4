"""Chooses the pchannel for a new channel."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager

from woodpecker.runtime.runtime import Runtime
from woodpecker.streaming.coordinator.owners import NOBODY, PATIENCE_MS
from woodpecker.streaming.coordinator.pchannels import Pchannels
from woodpecker.streaming.core.cluster.balance import alternate_zones
from woodpecker.streaming.core.records import PchannelRecord, VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused

PLACE_AGAIN_MS = 100.0


class Placing:
    """Places a channel on the shared pchannel with the fewest channels, or on a dedicated one.

    Use it on one event loop.

    Args:
        pchannels: returns the current pchannels by name.
        limit: the most channels that one pchannel may have.
        maker: creates more pchannels.
        zone_of: returns the zone in which a pchannel is served, or "".

    Attributes:
        counts: the number of channels in each pchannel.
    """

    def __init__(
        self,
        runtime: Runtime,
        pchannels: Callable[[], Mapping[str, PchannelRecord]],
        limit: int,
        maker: Pchannels,
        zone_of: Callable[[PchannelRecord], str],
    ) -> None:
        self.counts: Counter[str] = Counter()
        self._runtime = runtime
        self._pchannels = pchannels
        self._limit = limit
        self._maker = maker
        self._zone_of = zone_of
        self._taken: set[str] = set()  # for channels that are being made
        self._turn = asyncio.Lock()
        self._newest_ms = runtime.monotonic_ms()  # when the term began or shared logs were added

    async def take(self, wanted: str, *, is_own: bool) -> str:
        """Choose the pchannel of a new channel, and count the channel there at once.

        Raises: as ``place`` and ``own``.
        """
        if is_own:
            async with self.own(1) as (name,):
                return await self.take(name, is_own=False)
        name = await self.place(wanted)
        self.counts[name] += 1
        return name

    async def place(self, wanted: str) -> str:
        """The pchannel wanted, or the one with the fewest channels.

        With patience where all have just started: pchannels have owners in a moment then. Later it is said at
        once: a caller whose time is up while it asks cannot know that nothing was done.

        Raises: Refused: INVALID, LATER. Unavailable, OutcomeUnknown.
        """
        if not wanted:
            await self._make_room(1)
        while True:
            try:
                return self._place(wanted)
            except Refused as error:
                is_young = self._runtime.monotonic_ms() - self._newest_ms < PATIENCE_MS
                if error.refusal.kind is not ErrorCode.LATER or not is_young:
                    raise
            await self._runtime.sleep_ms(PLACE_AGAIN_MS)

    async def _make_room(self, count: int) -> None:
        """Let the shared pchannels grow with the nodes, and so that ``count`` more channels fit."""
        channels = count + sum(self.counts[name] for name in self._shared())
        async with self._turn:
            if await self._maker.grow(math.ceil(channels / self._limit)):
                self._newest_ms = self._runtime.monotonic_ms()

    def _shared(self) -> list[str]:
        return [name for name, record in self._pchannels().items() if not record.is_own]

    def _place(self, wanted: str) -> str:
        records = self._pchannels()
        names = [wanted] if wanted else self._shared()
        if wanted and wanted not in records:
            raise _refused(ErrorCode.INVALID, f"there is no pchannel {wanted!r}")
        if not names:
            raise _refused(ErrorCode.LATER, "there is no pchannel yet: try again", after_ms=500)
        name = min(names, key=lambda name: (self.counts[name], name))
        if self.counts[name] >= self._limit:
            raise _refused(
                ErrorCode.INVALID,
                f"pchannel {name} has {self._limit} channels, which is the limit: add pchannels",
            )
        if records[name].owner is None:
            text = f"pchannel {name}: {NOBODY}; nothing was done"
            raise _refused(ErrorCode.LATER, text, after_ms=500)
        return name

    @asynccontextmanager
    async def spread(self, topic: VchannelRecord, count: int) -> AsyncIterator[Sequence[str]]:
        """Choose pchannels for more partitions, the emptiest of each zone first. Raises: as ``own``."""
        if topic.own_log:
            async with self.own(count) as own:
                yield own
            return
        await self._make_room(count)
        zones = {name: self._zone_of(record) for name, record in self._pchannels().items()}
        emptiest = sorted(self._shared(), key=lambda name: (self.counts[name], name))
        names = alternate_zones(emptiest, zones, self.holder(topic))
        yield [names[number % len(names)] for number in range(count)]

    @asynccontextmanager
    async def own(self, count: int) -> AsyncIterator[Sequence[str]]:
        """Reserve empty dedicated pchannels. Those that the block leaves empty are free again.

        Raises: Refused: INVALID: too many; LATER: nobody serves them yet. Unavailable, OutcomeUnknown.
        """
        async with self._turn:
            missing = count - len(self._free())
            if missing > 0:
                await self._maker.add(missing, is_own=True)
            names = self._free()[:count]
            self._taken.update(names)
        until_ms = self._runtime.monotonic_ms() + PATIENCE_MS
        try:
            while any(self._pchannels()[name].owner is None for name in names):
                if self._runtime.monotonic_ms() >= until_ms:
                    raise _refused(ErrorCode.LATER, "the new logs have no leader yet: try again")
                await self._runtime.sleep_ms(PLACE_AGAIN_MS)
            yield names
        finally:
            self._taken.difference_update(names)

    def _free(self) -> list[str]:
        return [
            name
            for name, record in self._pchannels().items()
            if record.is_own and not self.counts[name] and name not in self._taken
        ]

    def holder(self, record: VchannelRecord) -> str:
        """Return the log that has a channel now. Its record names the one where it was created."""
        return self._maker.holders.of(record.pchannel, record.vcid)

    def epoch_after(self, before: VchannelRecord | None, pchannel: str, vcid: int) -> int:
        """For a name made again there: with the term it is above all that was ever told of the name."""
        pchannels = self._pchannels()
        if before is None or before.pchannel not in pchannels:
            return 0
        told = before.epoch + pchannels[self.holder(before)].term
        return max(0, told + 1 - pchannels[self._maker.holders.of(pchannel, vcid)].term)


def _refused(kind: ErrorCode, message: str, *, after_ms: int = 0) -> Refused:
    return Refused(Refusal(kind=kind, message=message, after_ms=after_ms))
