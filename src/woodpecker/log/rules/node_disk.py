"""Decides the incarnation of a node's disk, and when the disk needs a new one.

[L23] An incarnation promises to keep everything that it has acknowledged. If the disk may have lost
something, its incarnation becomes *past*: it accepts no more blocks, and its votes are only lower
bounds (``segment_copy.py``). The lost record may have been a fence, or a block that only one other
replica has. A disk may have lost something in these cases:

- Its journal has a *scar* that has not been handled yet: a torn end was truncated, or records are
  damaged and cannot be identified.
- Its journal is gone, or does not end where it did at the last clean shutdown.
- The node was seen with a higher boot number, or with its journal synced up to a later record. So
  an older state of the disk was restored, or the disk was copied while the node was running.

An empty disk counts as a new node, and knows only its own incarnation.
"""

from collections.abc import Collection, Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.segment_copy import Identity

Scar = tuple[int, int]
"""Number of a journal file and the offset in it where records may be missing."""

Closing = tuple[int, int, int]
"""Where a journal ends: number of the file, offset in it, number of the next record."""

Joint = tuple[int, int]
"""The number of the journal file that was last at some startup, and of the first record after it."""

SyncedRecord = tuple[str, int]
"""An incarnation and a record number from a heartbeat. All earlier records were synced."""

NO_JOURNAL: Closing = (0, 0, 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskState:
    """The state stored on a node's disk.

    ``incarnations`` runs from the oldest to the current one.
    """

    node: str
    incarnations: tuple[str, ...]
    boot: int  # grows with every start
    scars: tuple[Scar, ...] = ()  # those that have been handled
    joints: tuple[Joint, ...] = ()  # anything in a file past its joint was discarded
    closed: Closing | None = None  # set while the node is stopped after a clean shutdown

    @property
    def identity(self) -> Identity:
        """The identity under which the node answers requests."""
        return Identity(
            node=self.node,
            incarnation=self.incarnations[-1],
            past=frozenset(self.incarnations[:-1]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Start:
    """The state with which a node starts. It must be durable before the node answers any request.

    ``lost``: why the last incarnation became past; "" if it did not.
    """

    state: DiskState
    lost: str = ""


def new_disk(node: str, token: str, boot_seen: int) -> Start:
    """Return the starting state for an empty disk."""
    return Start(state=DiskState(node=node, incarnations=(token,), boot=boot_seen + 1))


def started(
    state: DiskState,
    *,
    token: str,
    boot_seen: int,
    files: Collection[int],
    scars: Sequence[Scar],
    end: Closing,
    progress: SyncedRecord = ("", 0),
) -> Start:
    """Return the starting state for a disk that was used before.

    Args:
        token: the new incarnation, should one be needed.
        boot_seen: highest boot number anybody knows of this node; 0 if none.
        files, scars, end: of the journal, as found now.
        progress: the latest progress that this node is known to have reported.
    """
    lost = _lost(state, boot_seen, scars, end) or _behind(state, end, progress)
    joints = {file: record for file, record in state.joints if file in files}
    if end != NO_JOURNAL:
        joints.setdefault(end[0], end[2])
    return Start(
        state=DiskState(
            node=state.node,
            incarnations=(*state.incarnations, token) if lost else state.incarnations,
            boot=max(state.boot, boot_seen) + 1,
            scars=tuple(sorted(scars)),
            joints=tuple(sorted(joints.items())),
        ),
        lost=lost,
    )


def _lost(state: DiskState, boot_seen: int, scars: Sequence[Scar], end: Closing) -> str:
    fresh = sorted(set(scars) - set(state.scars))
    if fresh:
        locations = ", ".join(f"file {file} at {offset}" for file, offset in fresh[:3])
        return f"records of the journal are missing or damaged ({locations})"
    if end == NO_JOURNAL:
        return "the journal is gone"
    if state.closed is not None and state.closed != end:
        return f"the journal ends at {end}, but was stopped in good order at {state.closed}"
    if state.boot < boot_seen:
        return f"boot {boot_seen} of this node was seen, its disk knows {state.boot} only"
    return ""


def _behind(state: DiskState, end: Closing, progress: SyncedRecord) -> str:
    """Return why the journal is an old copy, or "".

    Progress of the node's other disks is ignored.
    """
    incarnation, record = progress
    if incarnation not in state.incarnations or end[2] >= record:
        return ""
    return f"the journal ends before record {end[2]}, and record {record - 1} had been synced: it is an older copy"
