"""Adds to the traffic of a process's logs what their clients cost without sending or reading.

The planner can only move logs, so each cost is given to the partitions that it would follow.
"""

from collections.abc import Mapping, Sequence
from dataclasses import field

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.cluster.traffic import LogTraffic
from woodpecker.streaming.core.splits.slots import slot_of

# An empty answer is followed by the next request, which costs more than the answer.
IDLE_FACTOR = 2.5
SESSION_US = 1  # in each second, because a million sessions fill the memory of a usual process
MANY_NEW_US = 50_000  # the time of connections in a second, which is enough for about fifty clients


@dataclass(frozen=True, slots=True, kw_only=True)
class LogClients:
    """The clients of one log, by vcid.

    Attributes:
        free_sessions: so many may be old, because the log does not evict them for a day.
    """

    consumers: Mapping[int, int]
    sessions: Mapping[int, int]
    free_sessions: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientLoad:
    """The time a second that a process spends on its clients, besides their traffic.

    Attributes:
        slots: for each log and slot, one of its vcids and the time of its consumers and sessions.
        connection_us: the time of new connections, which belong to no log yet.
    """

    slots: Mapping[str, Mapping[int, tuple[int, float]]] = field(default_factory=dict)
    connection_us: float = 0.0

    @property
    def has_many_new_clients(self) -> bool:
        """Whether so many clients are connecting that a move should wait for them."""
        return self.connection_us >= MANY_NEW_US


def client_load(
    logs: Mapping[str, LogClients], *, empty_us: float, connection_us: float
) -> ClientLoad:
    """Divide the time of empty answers by the partitions' consumers, and add that of sessions."""
    consumers = sum(sum(log.consumers.values()) for log in logs.values())
    consumer_us = IDLE_FACTOR * empty_us / max(consumers, 1)
    found: dict[str, dict[int, tuple[int, float]]] = {}
    for name, log in logs.items():
        sessions = sum(log.sessions.values())
        session_us = SESSION_US * max(sessions - log.free_sessions, 0) / max(sessions, 1)
        for counts, each_us in ((log.consumers, consumer_us), (log.sessions, session_us)):
            for vcid, count in counts.items() if each_us else ():
                slots, slot = found.setdefault(name, {}), slot_of(vcid)
                slots[slot] = vcid, slots.get(slot, (0, 0.0))[1] + count * each_us
    return ClientLoad(slots=found, connection_us=connection_us)


def with_clients(reports: Sequence[LogTraffic], load: ClientLoad) -> Sequence[LogTraffic]:
    """Return the reports of a process's logs with that load. Connections follow the requests."""
    if not (load.slots or load.connection_us):
        return reports
    given = {report.pchannel: report for report in reports}
    logs = [
        _with_slots(given.get(name) or LogTraffic(pchannel=name), load.slots.get(name, {}))
        for name in {**given, **load.slots}
    ]
    request_us = sum(sum(log.request_us) + log.coordination_us for log in logs)
    factor = 1 + load.connection_us / max(request_us, 1)
    return [
        LogTraffic(
            pchannel=log.pchannel,
            vcids=log.vcids,
            bytes_s=log.bytes_s,
            request_us=tuple(round(factor * time_us) for time_us in log.request_us),
            coordination_us=round(factor * log.coordination_us),
        )
        for log in logs
    ]


def _with_slots(report: LogTraffic, added: Mapping[int, tuple[int, float]]) -> LogTraffic:
    columns = report.vcids, report.bytes_s, report.request_us
    rows = {slot_of(row[0]): row for row in zip(*columns, strict=True)}
    for slot, (some_vcid, added_us) in added.items():
        vcid, bytes_s, time_us = rows.get(slot, (some_vcid, 0, 0))
        rows[slot] = vcid, bytes_s, time_us + round(added_us)
    return LogTraffic(
        pchannel=report.pchannel,
        vcids=tuple(row[0] for row in rows.values()),
        bytes_s=tuple(row[1] for row in rows.values()),
        request_us=tuple(row[2] for row in rows.values()),
        coordination_us=report.coordination_us,
    )
