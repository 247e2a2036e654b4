"""The bytes that the slots of a log receive and serve: how a leader reports them, and their average."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from woodpecker.lazy_dataclasses import dataclass
from woodpecker.streaming.core.splits.slots import slot_of

# Stands for the vcid and the slot of traffic whose leader is too old to tell the slots apart.
UNKNOWN = -1


@dataclass(frozen=True, slots=True, kw_only=True)
class LogTraffic:
    """The traffic of one log in the last second, in columns with a row for each slot that had any.

    Attributes:
        vcids: the busiest partition of each slot.
        bytes_s: what all partitions of that slot have received and served.
    """

    pchannel: str
    vcids: Sequence[int] = ()
    bytes_s: Sequence[int] = ()


@dataclass(frozen=True, slots=True)
class SlotRate:
    """The average traffic of a slot, and its busiest partition."""

    vcid: int
    bytes_s: float


def report(pchannel: str, bytes_by_vcid: Mapping[int, int]) -> LogTraffic:
    """Add up one second's traffic by slot, so that a report stays small with many partitions."""
    totals: dict[int, int] = {}
    busiest: dict[int, int] = {}
    for vcid, size_bytes in bytes_by_vcid.items():
        slot = slot_of(vcid)
        totals[slot] = totals.get(slot, 0) + size_bytes
        if slot not in busiest or size_bytes > bytes_by_vcid[busiest[slot]]:
            busiest[slot] = vcid
    return LogTraffic(
        pchannel=pchannel, vcids=tuple(busiest.values()), bytes_s=tuple(totals.values())
    )


def rates_in(traffic: LogTraffic | None, written_bytes_s: float) -> dict[int, SlotRate]:
    """Return a report's rates by slot. Without a report, only the log's total is known."""
    if traffic is None:
        return {UNKNOWN: SlotRate(UNKNOWN, written_bytes_s)} if written_bytes_s else {}
    rows = zip(traffic.vcids, traffic.bytes_s, strict=False)
    return {slot_of(vcid): SlotRate(vcid, bytes_s) for vcid, bytes_s in rows}


def averaged(
    before: Mapping[int, SlotRate], latest: Mapping[int, SlotRate], part: float
) -> dict[int, SlotRate]:
    """Move the averages by ``part`` of the way to the latest rates, and drop the idle slots."""
    found = {}
    for slot in before.keys() | latest.keys():
        old, new = before.get(slot, _IDLE), latest.get(slot, _IDLE)
        bytes_s = old.bytes_s + part * (new.bytes_s - old.bytes_s)
        if bytes_s >= 1:
            # While the busiest partition pauses, a quiet neighbour must not get the blame.
            found[slot] = SlotRate(new.vcid if 2 * new.bytes_s >= bytes_s else old.vcid, bytes_s)
    return found


_IDLE = SlotRate(UNKNOWN, 0.0)
