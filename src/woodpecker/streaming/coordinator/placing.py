"""Chooses the pchannel for a new channel."""

import asyncio
import math
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager

from woodpecker.base.text import counted
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.modes import Modes
from woodpecker.streaming.coordinator.owners import NOBODY, PATIENCE_MS
from woodpecker.streaming.coordinator.pchannels import Pchannels
from woodpecker.streaming.core.channels.leader_epochs import epochs_after, epochs_of
from woodpecker.streaming.core.channels.modes import mode_of
from woodpecker.streaming.core.cluster.balance import alternate_zones
from woodpecker.streaming.core.cluster.placement import deal, logs_in_use
from woodpecker.streaming.core.records import PchannelRecord, VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused

PLACE_AGAIN_MS = 100.0


class Placing:
    """Places a channel on the emptiest of the shared pchannels in use, or on a dedicated one.

    Only pchannels that are pinned to the channel's mode are considered, and only unpinned ones if
    it has none [C291]. Use it on one event loop.

    Args:
        pchannels: returns the current pchannels by name.
        maker: creates more pchannels.
        zone_of: returns the zone in which a pchannel is served, or "".
        bytes_s: returns the recent traffic of a pchannel.
        modes: is asked before a mode gets more shared pchannels.
        catalog: has what remains of the removed tombstones.

    Attributes:
        counts: the number of channels in each pchannel.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        pchannels: Callable[[], Mapping[str, PchannelRecord]],
        maker: Pchannels,
        zone_of: Callable[[PchannelRecord], str],
        bytes_s: Callable[[PchannelRecord], float],
        modes: Modes,
        catalog: ChannelCatalog,
    ) -> None:
        self.counts: Counter[str] = Counter()
        self._runtime = context.runtime
        self._pchannels = pchannels
        self._limit = context.settings.vchannels_per_pchannel
        self._maker = maker
        self._zone_of = zone_of
        self._bytes_s = bytes_s
        self._modes = modes
        self._snapshot = catalog.snapshot
        self._taken: set[str] = set()  # for channels that are being made
        self._turn = asyncio.Lock()
        # When the term began, or shared logs were added.
        self._newest_ms = self._runtime.monotonic_ms()

    async def take(self, wanted: str, mode: str, *, is_own: bool) -> str:
        """Choose the pchannel of a new channel, and count the channel there at once.

        Raises: as ``place`` and ``own``.
        """
        if is_own:
            async with self.own(1, mode) as (name,):
                return await self.take(name, mode, is_own=False)
        name = await self.place(wanted, mode)
        self.counts[name] += 1
        return name

    async def place(self, wanted: str, mode: str) -> str:
        """The pchannel wanted, or the one with the fewest channels.

        With patience where all have just started: pchannels have owners in a moment then. Later it is said at
        once: a caller whose time is up while it asks cannot know that nothing was done.

        Raises: Refused: INVALID, LATER. Unavailable, OutcomeUnknown.
        """
        if not wanted:
            await self._make_room(1, mode)
        while True:
            try:
                return self._place(wanted, mode)
            except Refused as error:
                is_young = self._runtime.monotonic_ms() - self._newest_ms < PATIENCE_MS
                if error.refusal.kind is not ErrorCode.LATER or not is_young:
                    raise
            await self._runtime.sleep_ms(PLACE_AGAIN_MS)

    async def _make_room(self, count: int, mode: str) -> None:
        """Let the shared pchannels grow with the nodes, and so that ``count`` more channels fit."""
        async with self._turn:
            if mode:
                has_grown = await self._grow_pinned(count, mode)
            else:
                channels = count + sum(self.counts[name] for name in self._shared(mode))
                has_grown = await self._maker.grow(math.ceil(channels / self._limit))
            if has_grown:
                self._newest_ms = self._runtime.monotonic_ms()

    async def _grow_pinned(self, count: int, mode: str) -> bool:
        """Add only logs that will get a channel, because a mode may have a single small one."""
        await self._maker.wait_loaded()
        shared = self._shared(mode)
        channels = count + sum(self.counts[name] for name in shared)
        wanted = max(min(channels, self._logs_wanted(mode)), math.ceil(channels / self._limit))
        if wanted <= len(shared) or (shared and await self._modes.problem(mode)):
            return False
        await self._maker.add_pinned(mode, wanted - len(shared))
        return True

    def _shared(self, mode: str) -> dict[str, str]:
        """Return the node that leads each shared pchannel of a mode."""
        return {
            name: "" if record.owner is None else record.owner.node
            for name, record in self._pchannels().items()
            if not record.is_own and record.mode == mode
        }

    def _logs_wanted(self, mode: str) -> int:
        leading = {record.owner.node for record in self._pchannels().values() if record.owner}
        return self._maker.logs_wanted(len(leading), is_pinned=bool(mode))

    def _room(self, names: Iterable[str]) -> dict[str, int]:
        return {name: self._limit - self.counts[name] for name in names}

    def _in_use(self, count: int, mode: str) -> list[str]:
        """Return the shared pchannels for ``count`` new channels, the emptiest first."""
        owners = self._shared(mode)
        if not owners:
            raise _refused(ErrorCode.LATER, "there is no pchannel yet: try again", after_ms=500)
        records = self._pchannels()
        busy = {name for name in owners if self.counts[name] and self._bytes_s(records[name])}
        names = logs_in_use(owners, self._room(owners), self._logs_wanted(mode), count, busy)
        return sorted(names or owners, key=lambda name: (self.counts[name], name))

    def _place(self, wanted: str, mode: str) -> str:
        records = self._pchannels()
        if wanted and wanted not in records:
            raise _refused(ErrorCode.INVALID, f"there is no pchannel {wanted!r}")
        name = wanted or self._in_use(1, mode)[0]
        if (pin := records[name].mode) != mode:
            which = f"in mode {pin}" if pin else "without a mode"
            text = f"pchannel {name} is only for channels {which}: name another, or none"
            raise _refused(ErrorCode.INVALID, text)
        if self.counts[name] >= self._limit:
            text = f"pchannel {name} has {counted(self._limit, 'channel')}, which is the limit: add pchannels"
            raise _refused(ErrorCode.INVALID, text)
        if records[name].owner is None:
            text = f"pchannel {name}: {NOBODY}; nothing was done"
            raise _refused(ErrorCode.LATER, text, after_ms=500)
        return name

    @asynccontextmanager
    async def spread(self, topic: VchannelRecord, count: int) -> AsyncIterator[Sequence[str]]:
        """Choose pchannels for more partitions, the emptiest of each zone first. Raises: as ``own``."""
        mode = mode_of(topic.attributes)
        if topic.own_log:
            async with self.own(count, mode) as own:
                yield own
            return
        await self._make_room(count, mode)
        zones = {name: self._zone_of(record) for name, record in self._pchannels().items()}
        names = alternate_zones(self._in_use(count, mode), zones, self.holder(topic))
        dealt = deal(names, self._room(names), count)
        # A repeat also counts the partitions that exist. Any other is refused by its full log.
        yield dealt + names[:1] * (count - len(dealt))

    @asynccontextmanager
    async def own(self, count: int, mode: str) -> AsyncIterator[Sequence[str]]:
        """Reserve empty dedicated pchannels. Those that the block leaves empty are free again.

        Raises: Refused: INVALID: too many; LATER: nobody serves them yet. Unavailable, OutcomeUnknown.
        """
        async with self._turn:
            if mode:
                await self._maker.wait_loaded()
            # Another coordinator may have created one of the next names as a shared pchannel.
            while (missing := count - len(self._free(mode))) > 0:
                if mode:
                    await self._maker.add_pinned(mode, missing, is_own=True)
                else:
                    await self._maker.add(missing, is_own=True)
            names = self._free(mode)[:count]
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

    def _free(self, mode: str) -> list[str]:
        return [
            name
            for name, record in self._pchannels().items()
            if record.is_own and record.mode == mode
            if not self.counts[name] and name not in self._taken
        ]

    def holder(self, record: VchannelRecord) -> str:
        """Return the log that has a channel now. Its record names the one where it was created."""
        return self._maker.holders.of(record.pchannel, record.vcid)

    def epoch_after(self, before: VchannelRecord | None, pchannel: str, vcid: int) -> int:
        """For a name made again there: with the term it is above all that was ever told of the name."""
        return self.epoch_at(before, self.term_of(self._maker.holders.of(pchannel, vcid)))

    def term_of(self, pchannel: str) -> int:
        """Return the newest term of a pchannel."""
        return self._pchannels()[pchannel].term

    def epoch_at(self, before: VchannelRecord | None, term: int) -> int:
        """Do the same as ``epoch_after`` for a log with this term."""
        last = self.last_epoch(before)
        return epochs_after(last, term).base if last else 0

    def last_epoch(self, before: VchannelRecord | None) -> int:
        """Return the highest leader epoch that a name with this tombstone may have had, or 0."""
        pchannels = self._pchannels()
        if before is None or before.pchannel not in pchannels:
            return self._snapshot.head.floors.epoch
        return epochs_of(before).of(pchannels[self.holder(before)].term)


def _refused(kind: ErrorCode, message: str, *, after_ms: int = 0) -> Refused:
    return Refused(Refusal(kind=kind, message=message, after_ms=after_ms))
