"""Finds out how many pchannels store consumer groups."""

from __future__ import annotations

from dataclasses import replace

from woodpecker.streaming.codec.records import COUNTERS
from woodpecker.streaming.core.records import Counters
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
