"""Estimates the CPU time of idle consumers, sessions and new connections, for the balancer.

A leader reports the traffic of its log, which misses these clients because they move no messages.
The balancer can only move a log, or split it by *slots*, which are groups of partitions. So each
cost is charged to the slots that would take it along to another member:

- An idle consumer keeps getting empty responses. Their time is divided evenly among all consumers
  of the process, and each share is charged to that consumer's partition.
- The session of a Kafka producer takes memory, which is priced as time and charged to its partition.
- A new connection belongs to no partition yet. The time of connecting is therefore spread over all
  slots, in proportion to the time of their requests.

All times are microseconds of CPU time per second. ``node/client_meter.py`` measures the inputs.
"""

from collections.abc import Mapping, Sequence
from dataclasses import field, replace
from typing import NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.cluster.traffic import LogTraffic
from woodpecker.streaming.core.splits.slots import slot_of

# Only the empty response is measured, but the request that follows it costs more than that.
IDLE_FACTOR = 2.5
# A million sessions fill the memory of a usual process, so they count as one whole core.
SESSION_US = 1
MANY_NEW_US = 50_000  # about fifty clients that connect in each second


@dataclass(frozen=True, slots=True, kw_only=True)
class LogClients:
    """The clients of one log.

    Attributes:
        consumers, sessions: how many each partition has, by its vcid.
        free_sessions: how many sessions are not charged. A log keeps that many for a day, so their
            producers may be long gone.
    """

    consumers: Mapping[int, int]
    sessions: Mapping[int, int]
    free_sessions: int


class SlotCharge(NamedTuple):
    """The time that is charged to a slot. Reports name a slot by any one ``vcid`` in it."""

    vcid: int
    time_us: float


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientLoad:
    """The time that a process spends on its clients, besides their traffic.

    Attributes:
        slots: that of consumers and sessions, by the name of the log and then by the slot.
        connection_us: that of new connections.
    """

    slots: Mapping[str, Mapping[int, SlotCharge]] = field(default_factory=dict)
    connection_us: float = 0.0

    @property
    def has_many_new_clients(self) -> bool:
        """Whether so many clients are connecting that a move should wait for them."""
        return self.connection_us >= MANY_NEW_US


def client_load(
    logs: Mapping[str, LogClients], *, empty_us: float, connection_us: float
) -> ClientLoad:
    """Charge the consumers and sessions of a process to the slots of its logs.

    Args:
        empty_us: the time that the process spends on empty responses.
        connection_us: the time that it spends on new connections.
    """
    consumers = sum(sum(log.consumers.values()) for log in logs.values())
    consumer_us = IDLE_FACTOR * empty_us / max(consumers, 1)
    charged = {name: _charges_of(log, consumer_us) for name, log in logs.items()}
    slots = {name: charges for name, charges in charged.items() if charges}
    return ClientLoad(slots=slots, connection_us=connection_us)


def _charges_of(log: LogClients, consumer_us: float) -> dict[int, SlotCharge]:
    # Nobody knows which sessions are the free ones, so all share the price of the others.
    sessions = sum(log.sessions.values())
    session_us = SESSION_US * max(sessions - log.free_sessions, 0) / max(sessions, 1)
    charges: dict[int, SlotCharge] = {}
    for counts, price_us in ((log.consumers, consumer_us), (log.sessions, session_us)):
        if not price_us:
            continue
        for vcid, count in counts.items():
            slot = slot_of(vcid)
            earlier_us = charges[slot].time_us if slot in charges else 0.0
            charges[slot] = SlotCharge(vcid, earlier_us + count * price_us)
    return charges


def with_clients(reports: Sequence[LogTraffic], load: ClientLoad) -> Sequence[LogTraffic]:
    """Add the load of clients to the reports of a process's logs. An idle log may get a report."""
    if not (load.slots or load.connection_us):
        return reports
    by_name = {report.pchannel: report for report in reports}
    for name, charges in load.slots.items():
        by_name[name] = _with_charges(by_name.get(name) or LogTraffic(pchannel=name), charges)
    total_us = sum(sum(log.request_us) + log.coordination_us for log in by_name.values())
    # This raises the total by the time of the connections.
    factor = 1 + load.connection_us / max(total_us, 1)
    return [_scaled(report, factor) for report in by_name.values()]


def _with_charges(report: LogTraffic, charges: Mapping[int, SlotCharge]) -> LogTraffic:
    """Add each charge to the report's row for its slot, or else as a new row."""
    vcids, bytes_s, times_us = [*report.vcids], [*report.bytes_s], [*report.request_us]
    row_of_slot = {slot_of(vcid): row for row, vcid in enumerate(vcids)}
    for slot, charge in charges.items():
        if slot in row_of_slot:
            times_us[row_of_slot[slot]] += round(charge.time_us)
        else:
            vcids.append(charge.vcid)
            bytes_s.append(0)
            times_us.append(round(charge.time_us))
    return replace(report, vcids=tuple(vcids), bytes_s=tuple(bytes_s), request_us=tuple(times_us))


def _scaled(report: LogTraffic, factor: float) -> LogTraffic:
    return replace(
        report,
        request_us=tuple(round(factor * time_us) for time_us in report.request_us),
        coordination_us=round(factor * report.coordination_us),
    )
