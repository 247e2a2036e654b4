"""What a node may conclude from a manifest about the copies that it holds.

- A copy is deleted only on positive evidence from a linearizable read of the manifest: its segment
  is SEALED, trimmed or dropped, or a tombstone or grave names its log. A missing name, or one that
  belongs to an unknown log, proves nothing, because an old copy of the metadata may have been
  restored.
- The *floor* of a log is its first segment that is not SEALED. Segments are sealed in order and ids
  are never reused, so no copy below the floor can be needed. This one number replaces a record of
  every past segment.
- The replicas of a CLOSED segment take turns to seal it. The first starts at once. Each other one
  starts if it is still unsealed after a delay that grows with the replica's index in the ensemble
  and the segment's size.
- A node takes a log over only if a live writer would have left its OPEN segment long ago, and
  nothing was heard from the writer for just as long. A writer leaves when a replica is draining,
  full or permanently gone and a better ensemble is available, which even idle writers check
  periodically. A node also completes a takeover that was abandoned that long ago. In all other
  cases a silent writer may be alive, and ``silent_writers.py`` applies.
"""

from collections.abc import Iterator

from woodpecker.log.rules.ids import Kind, State
from woodpecker.log.rules.manifest import Manifest, Segment
from woodpecker.log.rules.segment_copy import Identity

FORGET_ALL = 1 << 62
"""Floor of a log that is gone: above every segment id."""

SEAL_STEP_MS = 15_000.0  # each replica waits this much longer than the previous one
SEAL_BYTES_PER_MS = 16 << 10  # plus the time to write the object at 16 MiB per second
ABSENT_MS = (
    600_000.0  # a writer is considered gone if it is silent and overdue to roll for this long
)


def floor_of(manifest: Manifest, log_id: str) -> int:
    """Return the floor that the manifest proves for the log ``log_id``, or 0 if it proves none."""
    if any(grave.log_id == log_id for grave in manifest.graves):
        return FORGET_ALL
    if manifest.log_id != log_id:
        return 0
    if manifest.is_tombstone:
        return FORGET_ALL
    for segment in manifest.segments:
        if segment.state is not State.SEALED:
            return segment.id
    return manifest.next_segment_id


def ensemble_index(me: Identity, segment: Segment) -> int | None:
    """Return this node's index among the replicas of a quorum segment, or None."""
    if segment.kind is not Kind.QUORUM or segment.ensemble is None:
        return None
    for index, member in enumerate(segment.ensemble.members):
        if member.node == me.node and member.incarnation in (me.incarnation, *me.past):
            return index
    return None


def first_closed(manifest: Manifest) -> Segment | None:
    """The oldest CLOSED segment: it is sealed next, or dropped if it is trimmed."""
    return next((s for s in manifest.segments if s.state is State.CLOSED), None)


def closed_here(me: Identity, manifest: Manifest) -> Iterator[Segment]:
    """Yield the CLOSED segments of which this node is a replica. Their ends are known."""
    for segment in manifest.segments:
        if segment.state is State.CLOSED and ensemble_index(me, segment) is not None:
            yield segment


def seal_delay_ms(index: int, segment: Segment) -> float:
    """Return how long the replica at index ``index`` leaves sealing to the earlier replicas.

    The time counts from when it learned of the segment's end.
    """
    return index * (SEAL_STEP_MS + segment.bytes / SEAL_BYTES_PER_MS)


def may_close(me: Identity, manifest: Manifest, *, left_ms: float, idle_ms: float) -> bool:
    """Whether this node may close the OPEN segment in place of a writer that is gone.

    Args:
        left_ms: how long a live writer would have continuously wanted to leave the segment.
        idle_ms: the time since the node last heard from the segment's writer.
    """
    segment = manifest.open_segment
    if segment is None or manifest.deleting or manifest.is_tombstone:
        return False
    index = ensemble_index(me, segment)
    return index is not None and min(left_ms, idle_ms) >= ABSENT_MS + index * SEAL_STEP_MS
