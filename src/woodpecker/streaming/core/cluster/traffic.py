"""The load of a log's slots and coordinators: how a leader reports it, and its average.

A *load* is in bytes a second. Requests add the bytes that would take as much CPU time. That
time is estimated from counts, so it depends neither on the machine nor on how busy it is.
"""

from collections.abc import Mapping, Sequence
from types import MappingProxyType

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.splits.slots import slot_of

# Stands for the vcid and the slot of the log's groups and transactional ids, which no split can take away.
COORDINATION = -2

# These follow the rates that fill a process, from docs/reference/sizing.md.
BYTES_PER_US = 100
BATCH_US = 50  # to write a batch, or to serve one read of a partition
LOOKUP_US = 200  # to find a group or a transactional id for a request, and to answer that
RECORD_US = 300  # to write a record of offsets or of a transaction
# The requests of a whole cluster are free up to this time a second, which is 2% of a core.
FREE_US = 20_000

_NONE: Mapping[int, int] = MappingProxyType({})


@dataclass(frozen=True, slots=True, kw_only=True)
class LogTraffic:
    """The traffic of one log in the last second, in columns with a row for each slot that had any.

    Attributes:
        vcids: the busiest partition of each slot.
        bytes_s: what all partitions of that slot have received and served.
        request_us: the estimated CPU time of their batches.
        coordination_us: the same for the log's groups and transactional ids.
    """

    pchannel: str
    vcids: Sequence[int] = ()
    bytes_s: Sequence[int] = ()
    request_us: Sequence[int] = ()
    coordination_us: int = 0

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to report."""
        return not (self.vcids or self.coordination_us)


@dataclass(frozen=True, slots=True)
class SlotRate:
    """The average traffic of a slot, and its busiest partition."""

    vcid: int
    bytes_s: float
    request_us: float = 0.0  # in each second

    @property
    def load(self) -> float:
        """Its bytes and requests together."""
        return load_of(self.bytes_s, self.request_us)


def load_of(bytes_s: float, request_us: float) -> float:
    """Combine the bytes of a second with the time of its requests."""
    return bytes_s + BYTES_PER_US * request_us


def counted_part(request_us: float) -> float:
    """Return the part of each request's time that counts, given that of the whole cluster.

    A few heartbeats must not cause a split. The part grows gradually, so that no plan depends on
    which side of a threshold the cluster is on.
    """
    return max(0.0, 1 - FREE_US / max(request_us, 1.0))


def report(
    pchannel: str,
    bytes_by_vcid: Mapping[int, int],
    batches_by_vcid: Mapping[int, int] = _NONE,
    coordination_us: int = 0,
) -> LogTraffic:
    """Add up one second's traffic by slot, so that a report stays small with many partitions."""
    totals: dict[int, int] = {}
    times_us: dict[int, int] = {}
    busiest: dict[int, int] = {}
    for vcid, size_bytes in bytes_by_vcid.items():
        slot = slot_of(vcid)
        totals[slot] = totals.get(slot, 0) + size_bytes
        times_us[slot] = times_us.get(slot, 0) + BATCH_US * batches_by_vcid.get(vcid, 0)
        if slot not in busiest or size_bytes > bytes_by_vcid[busiest[slot]]:
            busiest[slot] = vcid
    return LogTraffic(
        pchannel=pchannel,
        vcids=tuple(busiest.values()),
        bytes_s=tuple(totals.values()),
        request_us=tuple(times_us.values()),
        coordination_us=coordination_us,
    )


def rates_in(traffic: LogTraffic | None) -> dict[int, SlotRate]:
    """Return a report's rates by slot. An idle log has no report."""
    if traffic is None:
        return {}
    rows = zip(traffic.vcids, traffic.bytes_s, traffic.request_us, strict=False)
    found = {slot_of(vcid): SlotRate(vcid, bytes_s, time_us) for vcid, bytes_s, time_us in rows}
    if traffic.coordination_us:
        found[COORDINATION] = SlotRate(COORDINATION, 0, traffic.coordination_us)
    return found


def averaged(
    before: Mapping[int, SlotRate], latest: Mapping[int, SlotRate], part: float
) -> dict[int, SlotRate]:
    """Move the averages by ``part`` of the way to the latest rates, and drop the idle slots."""
    found = {}
    for slot in before.keys() | latest.keys():
        old, new = before.get(slot, IDLE), latest.get(slot, IDLE)
        bytes_s = old.bytes_s + part * (new.bytes_s - old.bytes_s)
        request_us = old.request_us + part * (new.request_us - old.request_us)
        if bytes_s >= 1 or request_us >= 1:
            # While the busiest partition pauses, a quiet neighbour must not get the blame.
            vcid = new.vcid if new is not IDLE and 2 * new.bytes_s >= bytes_s else old.vcid
            found[slot] = SlotRate(vcid, bytes_s, request_us)
    return found


IDLE = SlotRate(vcid=-1, bytes_s=0.0)
