"""What the coordinator remembers of the nodes of one replica: their reports and their leases.

None of it is stored. A new coordinator takes each lease in the record as just renewed, and learns
from the next reports whose it is.

[C1114] A lease ends if its node is silent for too long, and at the latest after ``LONGEST_MS``.

[C1424] A loader may be silent for longer than others only while its connection lasts.

A node that falls silent without closing has vanished, unless another has begun since its last report.
One that closes with an error is shown as failed for as long as a vanished one is missed.
"""

import math
from collections import deque
from collections.abc import Container
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.replicas.records import ReplicaRecord, SaveLease
from woodpecker.streaming.requests.replicas import (
    CLOSED,
    FAILED,
    LEASE_MS,
    LOAD_LEASE_MS,
    LOADING,
    ReplicaRef,
    ReplicaReport,
)

LONGEST_MS = 6 * 3_600_000
VANISHED_MS = 3_600_000  # for how long a node is missed
REPORT_BYTES = 1_000
MOST_NODES = 1_000  # of one replica; further ones work, but are not shown and get no lease


@dataclass(slots=True)
class Sighting:
    """A node's last report, when that arrived, and since when its reports have been the same."""

    report: ReplicaReport
    heard_ms: float
    moved_ms: float
    is_expected: bool = True  # False once its replica was deleted


@dataclass(slots=True)
class _Lease:
    number: int
    began_ms: float
    heard_ms: float
    lasts_ms: float = LOAD_LEASE_MS
    node: str = ""
    connection: str = ""  # "" if it is unknown
    connected_ms: float = -math.inf  # when that was last seen

    def is_valid(self, now_ms: float) -> bool:
        if self.connection and now_ms - max(self.heard_ms, self.connected_ms) >= LEASE_MS:
            return False
        return now_ms - self.heard_ms < self.lasts_ms and now_ms - self.began_ms < LONGEST_MS


class Nodes:
    """The nodes by session. All times are of the coordinator's monotonic clock."""

    def __init__(self) -> None:
        self.seen: dict[str, Sighting] = {}
        self._vanished: dict[str, tuple[str, float]] = {}  # names and times, oldest first
        self._failed: dict[str, Sighting] = {}  # closed with an error, oldest first
        self._arrivals_ms = deque[float](maxlen=MOST_NODES)  # of nodes that have replaced none
        self._loads: dict[str, _Lease] = {}
        self._inherited: dict[int, _Lease] = {}
        self._pins: tuple[int, ...] = ()
        self._save: _Lease | None = None

    def __bool__(self) -> bool:
        return bool(self.seen or self._loads or self._vanished or self._failed)

    def follow(self, record: ReplicaRecord | None, now_ms: float) -> None:
        """Note the leases of a record, which another coordinator may have granted."""
        pins, saving = (record.pinned, record.saving) if record else ((), None)
        known = {*self._pins, *(lease.number for lease in self._loads.values())}
        self._inherited = {
            number: self._inherited.get(number) or _Lease(number, now_ms, now_ms)
            for number in pins
            if number in self._inherited or number not in known
        }
        self._pins = pins
        if saving is None:
            self._save = None
        elif self._save is None or self._save.number != saving.number:
            self._save = _Lease(saving.number, now_ms, now_ms, LEASE_MS)

    def hear(self, report: ReplicaReport, now_ms: float) -> None:
        """Note a report."""
        before = self.seen.get(report.session)
        if report.state == CLOSED:
            self.seen.pop(report.session, None)
            self._vanished.pop(report.session, None)
            if report.error:
                self._keep_error(replace(report, state=FAILED), before, now_ms)
        elif before is not None or len(self.seen) < MOST_NODES:
            moved_ms = now_ms
            if before and _progress(before.report) == _progress(report):
                moved_ms = before.moved_ms
            self.seen[report.session] = Sighting(report, now_ms, moved_ms)
            if before is None:
                self._arrive(report.session, now_ms)

    def _arrive(self, session: str, now_ms: float) -> None:
        if self._vanished:
            del self._vanished[session if session in self._vanished else next(iter(self._vanished))]
        elif self._failed:
            del self._failed[next(iter(self._failed))]
        else:
            self._arrivals_ms.append(now_ms)

    def _take_successor(self, since_ms: float) -> bool:
        successor_ms = next((at_ms for at_ms in self._arrivals_ms if at_ms > since_ms), None)
        if successor_ms is not None:
            self._arrivals_ms.remove(successor_ms)
        return successor_ms is not None

    def _keep_error(self, report: ReplicaReport, before: Sighting | None, now_ms: float) -> None:
        if before is None:  # it failed before its first report
            self._arrive(report.session, now_ms)
        failed_ms = before.moved_ms if before and before.report.state == FAILED else now_ms
        if self._take_successor(failed_ms) or (before and not before.is_expected):
            return
        if len(self._failed) < MOST_NODES:
            self._failed[report.session] = Sighting(report, now_ms, failed_ms)

    def _miss(self, seen: Sighting, now_ms: float) -> None:
        if not self._take_successor(seen.heard_ms) and seen.is_expected:
            self._vanished[seen.report.session] = seen.report.node, now_ms

    @property
    def vanished(self) -> list[str]:
        """The names of the nodes that have lately fallen silent, and that none has replaced."""
        return sorted(name for name, _ in self._vanished.values())

    def dismiss(self) -> None:
        """Miss no node that does not report again, because the replica was deleted."""
        self._vanished.clear()
        self._failed.clear()
        for seen in self.seen.values():
            seen.is_expected = False

    def begin_load(
        self, session: str, number: int, now_ms: float, node: str = "", connection: str = ""
    ) -> None:
        """Give a session the lease on a snapshot, instead of any that it had."""
        if session in self._loads or len(self._loads) < MOST_NODES:
            self._loads[session] = _Lease(number, now_ms, now_ms, node=node, connection=connection)

    @property
    def has_loads(self) -> bool:
        """Whether any session has asked for a snapshot."""
        return bool(self._loads)

    def note_connections(self, connections: Container[str], now_ms: float) -> None:
        """Note which clients are still connected [C1424]."""
        for lease in self._loads.values():
            if lease.connection in connections:
                lease.connected_ms = now_ms

    def sightings(self, replica: ReplicaRef, now_ms: float) -> list[Sighting]:
        """Return the last reports, and one for each node that has a lease but has never reported."""
        unheard = [
            Sighting(
                ReplicaReport(replica=replica, session=session, node=lease.node, state=LOADING),
                lease.heard_ms,
                lease.began_ms,
            )
            for session, lease in self._loads.items()
            if lease.node and session not in self.seen and lease.is_valid(now_ms)
        ]
        return [*self.seen.values(), *self._failed.values(), *unheard]

    def renew_load(self, report: ReplicaReport, now_ms: float) -> None:
        """Renew a session's lease. One that an earlier coordinator has granted becomes its own."""
        if report.session not in self._loads and report.loading_number in self._inherited:
            self.begin_load(report.session, report.loading_number, now_ms)
        lease = self._loads.get(report.session)
        if lease is not None and lease.number == report.loading_number:
            lease.heard_ms, lease.lasts_ms = now_ms, _patience_ms(report)

    def end_load(self, session: str) -> None:
        """End a session's lease, if it has one."""
        self._loads.pop(session, None)

    def load_of(self, session: str, now_ms: float) -> int | None:
        """Return the snapshot on which a session has a valid lease."""
        lease = self._loads.get(session)
        return lease.number if lease and lease.is_valid(now_ms) else None

    def pins(self, now_ms: float) -> set[int]:
        """Return the snapshots that have a valid lease."""
        leases = (*self._loads.values(), *self._inherited.values())
        return {lease.number for lease in leases if lease.is_valid(now_ms)}

    def renew_save(self, now_ms: float) -> None:
        """Renew the lease of the running save."""
        if self._save is not None:
            self._save.heard_ms = now_ms

    def end_save(self, now_ms: float) -> None:
        """Let the lease of the running save expire, because its node has closed or failed."""
        if self._save is not None:
            self._save.began_ms = now_ms - LONGEST_MS

    def has_expired(self, saving: SaveLease | None, now_ms: float) -> bool:
        """Whether a save's lease should be removed."""
        return saving is not None and self._save is not None and not self._save.is_valid(now_ms)

    def excuse(self, now_ms: float) -> None:
        """Renew all leases, because the coordinator could not hear the nodes."""
        for lease in (*self._loads.values(), *self._inherited.values()):
            lease.heard_ms = now_ms
        self.renew_save(now_ms)

    def forget_silent(self, now_ms: float) -> None:
        """Drop the nodes that have not reported for a while."""
        for session, seen in list(self.seen.items()):
            if now_ms - seen.heard_ms >= _patience_ms(seen.report) + LEASE_MS:
                del self.seen[session]
                self._miss(seen, now_ms)
        for session, (_, since_ms) in list(self._vanished.items()):
            if now_ms - since_ms >= VANISHED_MS:
                del self._vanished[session]
        for session, seen in list(self._failed.items()):
            if now_ms - seen.heard_ms >= VANISHED_MS:
                del self._failed[session]
        for session, lease in list(self._loads.items()):
            if now_ms - lease.heard_ms >= lease.lasts_ms + LEASE_MS:
                del self._loads[session]

    @property
    def size_bytes(self) -> int:
        """Roughly the memory that the reports take."""
        kept = (*self.seen.values(), *self._failed.values())
        reports_bytes = sum(size_of(seen.report) for seen in kept)
        return reports_bytes + REPORT_BYTES * len(self._vanished)

    def running(self, now_ms: float) -> list[str]:
        """Return the names of the nodes that have lately reported that they work."""
        return sorted(
            seen.report.node
            for seen in self.seen.values()
            if now_ms - seen.heard_ms < LEASE_MS and seen.report.state != FAILED
        )


def size_of(report: ReplicaReport) -> int:
    """Return roughly the memory that a report takes."""
    return REPORT_BYTES + len(report.bookmark) + len(report.error)


def _progress(report: ReplicaReport) -> tuple[str, str]:
    return report.state, report.bookmark


def _patience_ms(report: ReplicaReport) -> int:
    return LOAD_LEASE_MS if report.state == LOADING else LEASE_MS
