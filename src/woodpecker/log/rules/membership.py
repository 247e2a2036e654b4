"""The records of LogStore nodes, and how an observer decides whether a node is alive.

Each node has one record in the metadata store, and rewrites it every second or two as a heartbeat
(``beat``). No clocks are compared. An observer uses its own clock to see whether the record
*changes*, and also whether the node responds. This works on every metadata store, and no safety
rule depends on it. Where writes cost money, heartbeats are less frequent. The record states their
interval, and observers wait accordingly.

etcd tracks liveness itself (``metadata/presence.py``). There a record is rewritten only when it has
news, and a copy of it is stored next to it. Programs that only know heartbeats read the two in
turn, and so see a change each time.

A record is never removed, because its boot number reveals a disk that was restored or wiped.

``state`` is set by an administrator, except that a draining node becomes DRAINED by itself once all
of its data is safe elsewhere. Only then may it be shut down permanently.
"""

from dataclasses import replace
from enum import StrEnum

from woodpecker.base.lazy_dataclasses import dataclass

DEAD_AFTER_MS = 8_000.0  # a node that is silent for this long is considered dead
GAP_LIMIT_MS = 3_000.0  # the most silence that the gap between two reads can add
NEWS_BYTES = 64 << 20  # a node reports a change of this size in the data that it holds
AVOID_FIRST_MS = 15_000.0
AVOID_LIMIT_MS = 300_000.0


class NodeState(StrEnum):
    """A node's administrative state."""

    ACTIVE = "active"
    DRAINING = "draining"  # joins no new segment while two other nodes are alive
    DRAINED = "drained"  # all of its data is safe elsewhere, and it refuses new segments
    FORGOTTEN = "forgotten"  # permanently removed, unless it sends another heartbeat


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """What a node reports with each heartbeat. ``is_safe`` means that losing it would lose no data.

    All journal records with a number below ``synced`` are synced. A change of that field alone does
    not count as news.
    """

    pressure: int = 0  # as in Appended
    unsealed_segments: int = 0
    unsealed_bytes: int = 0
    is_safe: bool = False
    synced: int = 0
    is_stalled: bool = False  # its disk hangs or crawls


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRecord:
    """The record of one LogStore node. Its timestamps are for display only."""

    node: str
    boot: int  # grows with every start; 0: never started
    token: str  # of the process: 32 hex digits, new for each start
    incarnation: str
    past: tuple[str, ...] = ()  # incarnations it still answers for, as lower bounds
    address: str
    http: str = ""  # where metrics and health are served; "" if nowhere
    zone: str = ""
    group: str = ""
    version: str = ""
    state: NodeState = NodeState.ACTIVE
    is_up: bool = True  # False after a clean shutdown
    beat: int = 0
    beat_ms: int = 0  # the mean heartbeat interval; 0 from versions that always use 1.5 s
    load: Load = Load()
    started_at_ms: int = 0
    beat_at_ms: int = 0

    def speaks_for(self, incarnation: str) -> bool:
        """Whether the node can say anything about what that incarnation held."""
        return incarnation == self.incarnation or incarnation in self.past

    @property
    def dead_after_ms(self) -> float:
        """How long the record may stay unchanged before the node is considered dead."""
        return max(DEAD_AFTER_MS, 3.0 * self.beat_ms)


def beaten(record: NodeRecord, load: Load, *, now_ms: int) -> NodeRecord:
    """Return the record for the next heartbeat, with a state that reflects the node's load."""
    state = record.state
    if state is NodeState.DRAINING and load.is_safe:
        state = NodeState.DRAINED
    elif state is NodeState.DRAINED and not load.is_safe:
        state = NodeState.DRAINING
    elif state is NodeState.FORGOTTEN:
        state = NodeState.ACTIVE
    return replace(
        record, state=state, load=load, is_up=True, beat=record.beat + 1, beat_at_ms=now_ms
    )


def is_outdated(found: NodeRecord | None, own: NodeRecord) -> bool:
    """Whether a running node replaces this record, which a loss or a restore has left."""
    return found is None or found.boot < own.boot


def is_news(before: NodeRecord, after: NodeRecord) -> bool:
    """Whether the new record could change others' decisions. A mere heartbeat does not."""
    old, new = before.load, after.load
    moved_bytes = abs(new.unsealed_bytes - old.unsealed_bytes)
    return (
        (before.state, before.is_up) != (after.state, after.is_up)
        or (old.pressure, old.unsealed_segments, old.is_safe, old.is_stalled)
        != (new.pressure, new.unsealed_segments, new.is_safe, new.is_stalled)
        or moved_bytes > max(NEWS_BYTES, old.unsealed_bytes // 4)
    )


def draining(record: NodeRecord) -> NodeRecord:
    """Return the record after a request to drain. It is unchanged unless the node is active."""
    return replace(record, state=NodeState.DRAINING) if record.state is NodeState.ACTIVE else record


def active(record: NodeRecord) -> NodeRecord:
    """Return the record after a drain is cancelled. It is unchanged if there was no drain."""
    is_drained = record.state in (NodeState.DRAINING, NodeState.DRAINED)
    return replace(record, state=NodeState.ACTIVE) if is_drained else record


def forgotten(record: NodeRecord) -> NodeRecord:
    """Return the record of a node that was permanently removed."""
    return replace(record, state=NodeState.FORGOTTEN, is_up=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Sighting:
    """What one watcher knows of one node. Times are of the watcher's own monotonic clock.

    ``silent_ms``: for how long the record has been seen unchanged while nothing was heard of the
    node. ``failing_since_ms``: the time of the first failure since the last response, if any.
    """

    version: str
    seen_ms: float
    silent_ms: float = 0.0
    failing_since_ms: float | None = None
    avoided_until_ms: float = 0.0
    failures: int = 0


def looked(
    before: Sighting | None,
    version: str,
    now_ms: float,
    *,
    is_present: bool = False,
    gap_limit_ms: float = GAP_LIMIT_MS,
) -> Sighting:
    """Record a read of a node's record.

    The silence ends if the record has changed or the store reports the node as alive.

    A long gap between reads counts only as ``gap_limit_ms``, because the store may have accepted no
    writes in the meantime.
    """
    if before is None:
        return Sighting(version=version, seen_ms=now_ms)
    if is_present or before.version != version:
        return replace(before, version=version, seen_ms=now_ms, silent_ms=0.0)
    gap_ms = min(now_ms - before.seen_ms, gap_limit_ms)
    return replace(before, seen_ms=now_ms, silent_ms=before.silent_ms + gap_ms)


def failed(before: Sighting, now_ms: float) -> Sighting:
    """Record that the node did not respond. It is avoided for longer after each such failure."""
    if now_ms < before.avoided_until_ms:
        return before
    avoid_ms = min(AVOID_FIRST_MS * 2.0 ** min(before.failures, 10), AVOID_LIMIT_MS)
    since_ms = now_ms if before.failing_since_ms is None else before.failing_since_ms
    return replace(
        before,
        failing_since_ms=since_ms,
        avoided_until_ms=now_ms + avoid_ms,
        failures=before.failures + 1,
    )


def answered(before: Sighting) -> Sighting:
    """Record that the node responded, which proves it alive whatever its record says."""
    if before.failures == 0 and before.silent_ms == 0.0:
        return before
    return replace(before, silent_ms=0.0, failing_since_ms=None, avoided_until_ms=0.0, failures=0)
