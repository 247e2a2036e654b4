"""Decides from the free space of a directory's disk how early space is freed, and who may use it.

Freeing needs room itself. A segment goes only when all of it has been copied, and an object only
when its live slices have been moved. The free space therefore has three parts:

1. The *headroom* is for records, checkpoints and copies. Producers never use it.
2. The *reserve* is what the logs need in order to free a segment each. Producers never use
   it either, so the oldest segment can always be freed. It is only a number, not a file.
3. The rest is *usable*.

A disk passes through these states as it fills. Each adds to the one above, and the sizes are the
defaults. The first four are in ``Room``, and the last is ``is_exhausted``.

    state      begins below              what changes
    ample                                Work goes by the clock, as in a bucket.
    short      4 GiB usable              Segments shrink, space is freed early, producers get a
                                         rate, and the set-aside file is created.
    tight      128 MiB usable            Costly ways to free space, such as early compaction, begin.
    full       1 byte usable             Producers are refused, and moves may use the set-aside file.
    exhausted  8 MiB free                Even a record may not fit, so all of that file is given up.

A sixteenth of the usable space is a *step*. If that is less than a whole segment, the disk is
*short*. A segment then holds one step, and every kind of work that frees space begins as soon as a
step waits for it. Less usable space makes smaller steps, so whatever waits keeps fitting.

Producers may write a quarter of the usable space each second, and are refused when none is left.

Copies that free a whole object come before those that free a part of a segment. They may use
nearly all the headroom, of which rounds leave half unless they can finish their segment.

The free space decides only when work begins. What may be deleted does not depend on
it, so a short disk overrides no retention, subscription or backup.

Another program can take the headroom too. A short disk therefore keeps some space in the
*set-aside file*, which is given up only for work that frees space. Although its name on disk is
``freeing-reserve``, it has nothing to do with the reserve: that holds back our own producers, and
the file holds back other programs.

The file grows with the logs, and goes when the disk is no longer short or the service stops.
It stays on a tight disk, where the next start may need it in order to free space.

While the disk was ample, the archive may have linked whole segments. Such a file goes only when all
its live bytes have been copied, which can be more than the headroom. So the set-aside file also holds
as much as the largest of them needs, and producers do not get that part while it is lent.

A program that is still filling the disk would take that space as well. On a nearly exhausted
disk, it is therefore given up only once the free space stands still, or after twenty seconds.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from enum import Enum, auto
from typing import NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.space import Layout

# --- The states ---
HEADROOM_BYTES = 128 << 20
# All other sizes are multiples of the size of an archive's objects, which only tests change.
OBJECT_BYTES = 32 << 20
SEGMENT_OBJECTS = 8
# Several kinds of work may each have a step waiting, and all of them must fit together.
STEPS = 16
LEAST_STEP_PARTS = 32  # of an object, because tiny segments would cost more than they free
TIGHT_OBJECTS = 4  # with less usable space, even costly ways to free it are worthwhile

# --- Work on a short disk ---
ROUND_PARTS = 32  # of the free space, because several rounds of several logs are written at once
SLOWING_S = 4  # producers need this long to fill the usable space, so several looks see it coming
# An object is rewritten for its dead bytes if a log has this many steps of them, and they are at
# least this share of the object.
DEAD_STEPS, LEAST_DEAD_SHARE = 4, 1 / 16
TIGHT_DIRTY_RATIO = 0.1

# --- Planning and measuring ---
# Retained data should take at most the first share of a disk, and does not fit beyond the second.
# The second leaves out what the file system keeps for itself.
PLANNED_SHARE, FITTING_SHARE = 0.7, 0.8
# A large disk is measured again before producers could make it short at this speed.
FASTEST_BYTES_MS = 1 << 20
SHORTEST_LOOK_MS, LONGEST_LOOK_MS = 250.0, 10_000.0

# --- The set-aside file ---
LENT_MS = 10_000.0  # for how long its space stays free after it was needed
# It grows in parts, each as large as what records need. A copy begins only if several times
# its size is free, so every stored byte counts many times.
ASIDE_PARTS, ASIDE_PER_STORED_BYTE = 6, 16
# The file waits until the free space stands still for this long, but only so many times.
STILL_MS, STILL_LOOKS = 1_000.0, 20


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskSpace:
    """One measurement of a disk. ``aside_bytes`` are in the set-aside file, and so are not free."""

    total_bytes: int
    free_bytes: int
    headroom_bytes: int
    aside_bytes: int = 0


def headroom_of(total_bytes: int) -> int:
    """Return the space that bulk data must leave free on a disk of this size."""
    return min(HEADROOM_BYTES, total_bytes // 4)


@dataclass(frozen=True, slots=True, kw_only=True)
class Room:
    """What the free space allows.

    Attributes:
        step_bytes: the size of a segment, and how much may wait for each kind of work.
        round_bytes: the most that one round copies.
        is_short, is_tight, is_full: the states in the table above. Each implies those before it.
        rate_bytes_s: what the producers of one log may write, or 0 if there is no limit.
        look_ms: when to measure again.
    """

    step_bytes: int
    round_bytes: int
    is_short: bool = False
    is_tight: bool = False
    is_full: bool = False
    rate_bytes_s: int = 0
    look_ms: float = LONGEST_LOOK_MS


def ample_room(object_bytes: int = OBJECT_BYTES) -> Room:
    """Return the room in a bucket, where all work goes by the clock."""
    return Room(step_bytes=SEGMENT_OBJECTS * object_bytes, round_bytes=object_bytes)


def room_on(
    disk: DiskSpace, *, reserve_bytes: int = 0, writers: int = 1, object_bytes: int = OBJECT_BYTES
) -> Room:
    """Decide how to use a disk.

    Args:
        reserve_bytes: the sum of ``reserve_of`` for all logs on the disk.
        writers: the number of those logs that are being written.
    """
    usable_bytes = disk.free_bytes - disk.headroom_bytes - reserve_bytes
    segment_bytes, least_bytes = SEGMENT_OBJECTS * object_bytes, object_bytes // LEAST_STEP_PARTS
    spare_bytes = usable_bytes - STEPS * segment_bytes
    # A file system that reports no size has no known limit.
    if spare_bytes >= 0 or not disk.total_bytes:
        look_ms = spare_bytes / FASTEST_BYTES_MS if disk.total_bytes else LONGEST_LOOK_MS
        look_ms = min(max(look_ms, 4 * SHORTEST_LOOK_MS), LONGEST_LOOK_MS)
        return Room(step_bytes=segment_bytes, round_bytes=object_bytes, look_ms=look_ms)
    return Room(
        step_bytes=max(usable_bytes // STEPS, least_bytes, 1),
        round_bytes=min(max(disk.free_bytes // ROUND_PARTS, least_bytes, 1), object_bytes),
        is_short=True,
        is_tight=usable_bytes < TIGHT_OBJECTS * object_bytes,
        is_full=usable_bytes <= 0,
        rate_bytes_s=max(usable_bytes // SLOWING_S // max(writers, 1), least_bytes, 1),
        look_ms=SHORTEST_LOOK_MS,
    )


def copying_bytes(log: Layout, needed_from: int, backlog_bytes: int, segment_bytes: int) -> int:
    """Estimate the most that must be copied from a log before another segment can go.

    Args:
        needed_from: the first seq that is not copied yet.
        backlog_bytes: the size of the messages from there on, without those that were removed.
        segment_bytes: the usual size of the segments in a page.
    """
    sizes, largest_bytes = [log.open_bytes], log.open_bytes
    for extent in log.closed:
        if extent.end_seq > needed_from:
            entries = max(extent.end_seq - extent.base_seq, 1)
            sizes.append(extent.size_bytes * min(extent.end_seq - needed_from, entries) // entries)
            largest_bytes = max(
                largest_bytes, min(sizes[-1], segment_bytes) if extent.is_page else sizes[-1]
            )
    return min(largest_bytes, largest_bytes * backlog_bytes // max(sum(sizes), 1))


def reserve_of(log: Layout, copy_bytes: int, *, seals_by_copying: bool) -> int:
    """Return the space that a log needs in order to free its oldest segment.

    Nothing is freed until the record that allows it is sealed, with all that precedes it [C58].

    Args:
        copy_bytes: the result of ``copying_bytes``, or 0 for a log that is not archived.
    """
    return copy_bytes + (log.unsealed_bytes + log.open_bytes if seals_by_copying else 0)


class Copy(Enum):
    """The kinds of copies, from the one that may use the most space to the one that may use least."""

    REWRITE = auto()  # a merge, move or compaction, which replaces objects that then go
    BULK = auto()  # a round, a large slice, a restore, or a snapshot that lets messages go
    SNAPSHOT = auto()  # of a replica, if it lets no message go
    JOIN = auto()  # it frees nothing


def snapshot_kind(*, frees_messages: bool, replaces_one: bool = False) -> Copy:
    """Return how far a snapshot may fill a disk. One that lets messages go may use the reserve."""
    if not frees_messages:
        return Copy.SNAPSHOT
    return Copy.REWRITE if replaces_one else Copy.BULK


def may_copy(disk: DiskSpace, size_bytes: int, kind: Copy) -> bool:
    """Return whether an object may be written now.

    A small one may go further than a large one, so that a few live messages never keep a whole
    segment from being freed.
    """
    headroom_bytes = disk.headroom_bytes
    floor_bytes = min(headroom_bytes // 2, 8 * size_bytes)
    if kind is Copy.REWRITE:
        floor_bytes = min(floor_bytes, _for_records_bytes(disk))
    elif kind is Copy.SNAPSHOT:
        # A large one leaves producers as much again as the headroom, which they cannot use.
        floor_bytes = min(2 * headroom_bytes, headroom_bytes // 2 + 4 * size_bytes)
    elif kind is Copy.JOIN:
        floor_bytes = headroom_bytes + size_bytes
    return not headroom_bytes or disk.free_bytes - size_bytes >= floor_bytes


def may_begin_round(disk: DiskSpace, round_bytes: int, copy_bytes: int) -> bool:
    """Return whether a log may copy more, given the result of ``copying_bytes``."""
    leaves_half = disk.free_bytes - round_bytes >= disk.headroom_bytes // 2
    return leaves_half or disk.free_bytes - copy_bytes >= _for_records_bytes(disk)


def may_join(room: Room, size_bytes: int, partitions: int) -> bool:
    """Return whether a log with so many partitions may join slices of this size.

    Each partition keeps up to one slice beyond its retention, and together those must fit a step.
    """
    return not room.is_short or size_bytes * partitions <= room.step_bytes


class PartlyDead(NamedTuple):
    """An object that still has live slices. ``is_due`` if it would be rewritten on any disk."""

    token: int
    size_bytes: int
    live_bytes: int
    is_due: bool


def to_rewrite(
    objects: Sequence[PartlyDead], disk: DiskSpace, room: Room, deleting_bytes: int
) -> Iterable[int]:
    """Yield the tokens of the objects of one log whose live slices are moved next.

    They are those that free most for their work, and only as many as can be finished.

    Args:
        deleting_bytes: the size of the objects that await deletion. That needs no copy, so it comes
            first. If a backup delays it, moves would only fill the disk.
    """
    excess_bytes = sum(obj.size_bytes - obj.live_bytes for obj in objects)
    excess_bytes -= DEAD_STEPS * room.step_bytes
    fitting_bytes = disk.free_bytes - _for_records_bytes(disk) - deleting_bytes
    # Other logs may do the same at this moment, and producers need their part unless they wait.
    wanted_bytes = max(fitting_bytes // (2 if room.is_full else 8), DEAD_STEPS * room.step_bytes)
    wanted_bytes -= deleting_bytes
    for obj in sorted(objects, key=lambda obj: obj.live_bytes / obj.size_bytes):
        dead_bytes = obj.size_bytes - obj.live_bytes
        is_needed = excess_bytes > 0 and dead_bytes >= LEAST_DEAD_SHARE * obj.size_bytes
        if (obj.is_due or is_needed) and wanted_bytes > 0 and obj.live_bytes <= fitting_bytes:
            excess_bytes -= dead_bytes
            fitting_bytes -= obj.live_bytes
            wanted_bytes -= obj.live_bytes
            yield obj.token


def set_aside_bytes(disk: DiskSpace, stored_bytes: int, release_bytes: int = 0) -> int:
    """Return the size that the set-aside file should have on a short disk.

    Args:
        stored_bytes: what the logs and their archives take of the disk.
        release_bytes: the most that must be copied before one linked file can go.
    """
    own_bytes = disk.free_bytes + disk.aside_bytes
    wanted_bytes = _wanted_aside_bytes(disk, stored_bytes)
    # Producers keep half, or this alone could make the disk full, and keep it so after a remedy.
    wanted_bytes += min(release_bytes, max(own_bytes - wanted_bytes - disk.headroom_bytes, 0) // 2)
    spare_bytes = own_bytes - 2 * _for_records_bytes(disk)
    # It never shrinks here, because its space is given up only for work that frees space.
    return max(min(wanted_bytes, spare_bytes), disk.aside_bytes)


def keeps_aside_when_stopped(disk: DiskSpace, room: Room, stored_bytes: int) -> bool:
    """Return whether the set-aside file outlasts a node that stops."""
    # A larger file is for the larger logs of another worker.
    is_shared = disk.aside_bytes > _wanted_aside_bytes(disk, stored_bytes)
    return room.is_tight and (stored_bytes >= _for_records_bytes(disk) or is_shared)


def _wanted_aside_bytes(disk: DiskSpace, stored_bytes: int) -> int:
    part_bytes = max(_for_records_bytes(disk), 1)
    return part_bytes * min(1 + ASIDE_PER_STORED_BYTE * stored_bytes // part_bytes, ASIDE_PARTS)


def lent_to_copies(disk: DiskSpace) -> DiskSpace:
    """Return the disk as it is once the set-aside file has only the part that is for records."""
    kept_bytes = min(disk.aside_bytes, _for_records_bytes(disk))
    free_bytes = disk.free_bytes + disk.aside_bytes - kept_bytes
    return replace(disk, free_bytes=free_bytes, aside_bytes=kept_bytes)


def may_lend(disk: DiskSpace, before: DiskSpace | None) -> bool:
    """Return whether the set-aside file may shrink now, given the disk of ``STILL_MS`` ago."""
    if disk.free_bytes >= disk.headroom_bytes // 2:
        return True
    # The service's own heartbeats take a little all the time.
    noise_bytes = disk.headroom_bytes // 1024
    return before is not None and abs(disk.free_bytes - before.free_bytes) <= noise_bytes


def is_exhausted(disk: DiskSpace) -> bool:
    """Return whether even a record, a checkpoint or a new segment may find no room."""
    return disk.free_bytes < _for_records_bytes(disk)


def limits_fit(limit_bytes: int, capacity_bytes: int) -> bool:
    """Return whether channels with these size limits fit into the space that a store can use."""
    return limit_bytes <= FITTING_SHARE * capacity_bytes


def _for_records_bytes(disk: DiskSpace) -> int:
    """Return the part of the headroom that only records, checkpoints and new segments may use."""
    return disk.headroom_bytes // 16
