"""The store's feature level: reading it, deciding it for a new store, and raising it."""

from dataclasses import replace

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.codec.records import COORDINATOR, COUNTERS, FEATURES, NODES, PCHANNELS
from woodpecker.streaming.core.cluster.placement import LOGS_PER_PROCESS
from woodpecker.streaming.core.features import (
    AUTOSCALING,
    LEVEL,
    first_level,
    level_problem,
    too_old,
)
from woodpecker.streaming.core.records import Counters, Features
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
        # The first release wrote no record. But a new store may have got both since the first read.
        return ((await records.load(FEATURES)).record or wanted).level
    stored = await records.change(FEATURES, lambda found: found or wanted, seen=seen)
    return stored.record.level


class KnownLevel:
    """Remembers the store's level, which never falls.

    Attributes:
        known: the level as last read, or 0.
    """

    def __init__(self, records: StreamRecords) -> None:
        self.known = 0
        self._records = records

    async def read(self) -> int:
        """Return the level in force, without a request once it is the newest. Raises: Unavailable."""
        if self.known < LEVEL:
            self.known = max(await read_level(self._records), self.known)
        return self.known


async def require_served_level(records: StreamRecords) -> None:
    """Keep this version from changing a service that it cannot serve. It writes nothing.

    Raises: InvalidRequest: the store is too old or too new. Unavailable.
    """
    if problem := level_problem(await read_level(records)):
        raise InvalidRequest(problem)


async def read_level(records: StreamRecords) -> int:
    """Return what ``find_level`` would, without writing anything. Raises: WoodpeckerError."""
    # A new store gets its level before its first log, so the counters are read first.
    counters = (await records.load(COUNTERS)).record
    return first_level((await records.load(FEATURES)).record, counters).level


async def check_members(records: StreamRecords, level: int) -> str:
    """Check that the nodes and the active coordinator know ``level``.

    Returns: The address of that coordinator, or "" if there is none.
    Raises: Refused: INVALID: one of them is too old. WoodpeckerError.
    """
    nodes = [stored.record for stored in (await records.all(NODES)).values()]
    old = too_old(nodes, level)
    if old:
        text = f"nodes {', '.join(old)} do not know feature level {level}: upgrade them first"
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
    # A coordinator that runs by itself has no node record, and an old one would ignore ACLs.
    leading = (await records.load(COORDINATOR)).record
    if leading is not None and leading.holder and leading.features_max < level:
        text = (
            f"the coordinator at {leading.address} does not know feature level {level}: "
            "start it with this version first"
        )
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
    return leading.address if leading is not None and leading.holder else ""


async def raise_level(records: StreamRecords, level: int = LEVEL) -> Features:
    """Let members write what this version knows; versions before it can no longer open the store.

    Owners notice by themselves: at the next request that needs it, or within a minute.

    Raises: Refused: INVALID: a node or the coordinator does not know the level: upgrade or drain it first.
        WoodpeckerError.
    """
    await check_members(records, level)
    return await write_level(records, level)


async def write_level(records: StreamRecords, level: int) -> Features:
    """Raise the store to at least ``level``, whoever runs. Raises: WoodpeckerError."""
    if ((await records.load(FEATURES)).record or Features()).level < AUTOSCALING:
        await _keep_logs_fast(records)

    def decide(found: Features | None) -> Features:
        found = found or Features()
        return found if found.level >= level else Features(level=level)

    return (await records.change(FEATURES, decide)).record


async def _keep_logs_fast(records: StreamRecords) -> None:
    """Record the number of shared logs as chosen if it exceeds the budget.

    Otherwise the upgrade would slow logs that the operator has added on purpose.
    """
    logs = [stored.record for stored in (await records.all(PCHANNELS)).values()]
    # A killed node's record still says that it is up, and a stopped one may still be an owner.
    up = {name for name, stored in (await records.all(NODES)).items() if stored.record.is_up}
    leading = up & {log.owner.node for log in logs if log.owner}
    shared = sum(not (log.is_own or log.mode) for log in logs)
    if shared > LOGS_PER_PROCESS * max(1, len(leading)):
        await record_chosen(records, shared)


async def record_chosen(records: StreamRecords, count: int) -> None:
    """Record that the operator wants at least so many shared logs. Raises: WoodpeckerError."""

    def decide(found: Counters | None) -> Counters:
        found = found or Counters()
        return replace(found, chosen=max(found.chosen, count))

    await records.change(COUNTERS, decide)
