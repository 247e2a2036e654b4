"""Finds out how many pchannels store consumer groups."""

from contextlib import suppress
from dataclasses import replace

from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.codec.records import COUNTERS
from woodpecker.streaming.core.records import Counters
from woodpecker.streaming.metadata.stamps import Stamps
from woodpecker.streaming.metadata.store import StreamRecords


async def find_homes(records: StreamRecords) -> int:
    """Return how many pchannels hold groups, or 0 if no coordinator has created any yet.

    The number is fixed at the first call in the cluster, so that a group never moves to another
    pchannel [C35].

    Raises:
        WoodpeckerError: The metadata store failed.
    """

    def decide(found: Counters | None) -> Counters:
        found = found or Counters()
        return replace(found, homes=found.homes or found.pchannels)

    seen = await records.load(COUNTERS)
    if seen.record is None or not seen.record.pchannels:
        return 0
    return seen.record.homes or (await records.change(COUNTERS, decide, seen=seen)).record.homes


class Homes:
    """Remembers the result of ``find_homes`` until the service stops for a repair.

    A repair of metadata that lacks the number may choose another one [C35].

    Attributes:
        count: the number, or 0 while it is not known.
    """

    def __init__(self, records: StreamRecords, stamps: Stamps) -> None:
        self.count = 0
        self._records = records
        self._stamps = stamps
        stamps.listeners.append(self._forget)

    async def find(self) -> int:
        """Return the number, or 0 if it cannot be known yet. Raises: WoodpeckerError."""
        if self.count or self._stamps.problem:
            return self.count
        counters = (await self._records.load(COUNTERS)).record or Counters()
        if not (count := counters.homes) and counters.pchannels:
            # A number that is chosen from old metadata would hide the groups from the repair.
            with suppress(StaleMetadata):
                await self._stamps.check(needs_bucket=False)
                count = await find_homes(self._records)
        self.count = 0 if self._stamps.problem else count
        return self.count

    async def chosen(self) -> int:
        """Return the number, or 0 if no group was ever stored. Unlike ``find``, it chooses none.

        Raises: WoodpeckerError.
        """
        return self.count or ((await self._records.load(COUNTERS)).record or Counters()).homes

    def _forget(self) -> None:
        self.count = 0
