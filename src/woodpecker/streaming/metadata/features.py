"""The store's feature level: read, decided for a new store, raised by a person."""

from __future__ import annotations

from woodpecker.streaming.codec.records import COUNTERS, FEATURES, NODES
from woodpecker.streaming.core.features import LEVEL, first_level, too_old
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.store import StreamRecords


async def find_level(records: StreamRecords) -> int:
    """The level in force; a store that nobody has used gets the newest one. Raises: WoodpeckerError."""
    seen = await records.load(FEATURES)
    if seen.record is not None:
        return seen.record.level
    counters = (await records.load(COUNTERS)).record
    wanted = first_level(None, counters)
    if wanted == Features():
        return wanted.level  # as the version that made it left it: without a record
    stored = await records.change(FEATURES, lambda found: found or wanted, seen=seen)
    return stored.record.level


async def raise_level(records: StreamRecords, level: int = LEVEL) -> Features:
    """Let members write what this version knows; versions before it can no longer open the store.

    Owners notice by themselves: at the next request that needs it, or within a minute.

    Raises: Refused: INVALID: a node that is there does not know the level: upgrade or drain it first.
        WoodpeckerError.
    """
    nodes = [stored.record for stored in (await records.all(NODES)).values()]
    old = too_old(nodes, level)
    if old:
        text = f"nodes {', '.join(old)} do not know feature level {level}: upgrade them first"
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))

    def decide(found: Features | None) -> Features:
        found = found or Features()
        return found if found.level >= level else Features(level=level)

    return (await records.change(FEATURES, decide)).record
