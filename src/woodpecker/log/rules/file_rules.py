"""The rules for ``file`` segments: the steps of a write and of a takeover, and where a file ends.

- Each block starts on a new unit, and the rest of its last unit is zero.
- [L13] For each block, the writer writes, syncs, checks the fence word, publishes and acknowledges.
  A fence that was set during the sync must be seen before the caller gets its result. The next
  block is written only after the sync, so only the last block can be torn.
- [L14] A takeover sets the fence, makes it visible, and only then scans. If the side file is gone,
  it needs the data file's lock instead. It never creates a new side file.
- An idle writer may be parked, which closes its files and releases the lock. It resumes only if the
  file exists, its lock is free, the side file is the original one, and no fence is set. It checks
  in this order, so either it notices a takeover, or the takeover finds the lock taken.
- The file ends before the first unit that does not hold the next block. If a later block of the
  same writer follows that position, acknowledged data was damaged, and the file is never truncated
  there.
"""

from collections.abc import Iterator
from enum import StrEnum
from typing import Protocol

from msgspec import Struct

UNIT_BYTES = 4096  # writes are aligned to this; at least a sector, so none is written twice
# A recovery scans at most this many bytes, or ``HINT_EVERY_BLOCKS`` blocks.
HINT_EVERY_BYTES = 64 << 20
HINT_EVERY_BLOCKS = 4096

INLINE_MAX_BYTES = 64 << 10
INLINE_MAX_MS = 0.5  # if the mean sync is faster than this, the event loop may wait for each one
# A slower one may block it only after a pause of the same length, and so for at most half the time.
# That is for single messages, which cost less than the switch to a thread and back.
INLINE_AFTER_PAUSE_MS = 1.5
SLOW_SYNC_MS = 5.0  # one sync slower than this moves the following ones to a thread
# They stay there for this multiple of its time, so slow syncs block the loop 5 % of the time.
PAUSE_FACTOR = 20
_EWMA_WEIGHT = 0.1


def padded(size_bytes: int) -> int:
    """``size_bytes`` rounded up to whole units."""
    return -(-size_bytes // UNIT_BYTES) * UNIT_BYTES


class Step(StrEnum):
    """Steps of writing one block, and the three ways it ends."""

    WRITE = "write"
    SYNC = "sync"
    LOOK = "look"  # check the fence word; this succeeds if it is clear
    PUBLISH = "publish"
    ACKNOWLEDGED = "acknowledged"
    FENCED = "fenced"
    FAILED = "failed"


ENDS = frozenset({Step.ACKNOWLEDGED, Step.FENCED, Step.FAILED})
_NEXT = {
    (Step.WRITE, True): Step.SYNC,
    (Step.WRITE, False): Step.FAILED,
    (Step.SYNC, True): Step.LOOK,
    (Step.SYNC, False): Step.FAILED,
    (Step.LOOK, True): Step.PUBLISH,
    (Step.LOOK, False): Step.FENCED,
    (Step.PUBLISH, True): Step.ACKNOWLEDGED,
}


def after(step: Step, *, ok: bool) -> Step:
    """The step after ``step``. FENCED and FAILED end the writer: the block may be in the log."""
    return _NEXT[step, ok]


def _order() -> Iterator[Step]:
    step = Step.WRITE
    while step not in ENDS:
        yield step
        step = after(step, ok=True)


ORDER = tuple(_order())  # the steps of a successful write


class Act(StrEnum):
    """The steps of a takeover, in the order of its plan."""

    FENCE = "fence"  # set the fence word
    BARRIER = "barrier"  # make the fence visible to every CPU before anything is read
    SCAN = "scan"  # from the disk, not from the page cache
    SYNC = "sync"  # what was read may still be in the disk's cache only


def takeover_plan(
    *, is_locked: bool, is_same_boot: bool, is_side_sound: bool
) -> tuple[Act, ...] | None:
    """Return the steps of a takeover, or None if the writer may be alive and cannot be fenced.

    Args:
        is_locked: we hold the data file's lock, so its writer is dead or parked.
        is_same_boot: the machine has not rebooted since the segment was opened.
        is_side_sound: the side file exists and is the one that was created with the segment.
    """
    if not is_same_boot:
        return (Act.SCAN, Act.SYNC)
    # Fence even if we hold the lock, because a parked writer holds none and may resume.
    if is_side_sound:
        return (Act.FENCE, Act.BARRIER, Act.SCAN, Act.SYNC)
    return (Act.SCAN, Act.SYNC) if is_locked else None


class HeaderFacts(Protocol):
    """What the rules look at in a block header whose CRC is right."""

    @property
    def log_id(self) -> str: ...
    @property
    def segment_id(self) -> int: ...
    @property
    def epoch(self) -> int: ...
    @property
    def number(self) -> int: ...
    @property
    def base_seq(self) -> int: ...
    @property
    def end_seq(self) -> int: ...
    @property
    def size_bytes(self) -> int: ...
    @property
    def digest(self) -> bytes: ...
    @property
    def prev_digest(self) -> bytes: ...


class Identity(Struct, frozen=True, kw_only=True, gc=False):
    """Identifies a file's own blocks, since payloads may contain blocks of this or other logs."""

    log_id: str
    segment_id: int
    epoch: int

    def owns(self, header: HeaderFacts) -> bool:
        """Whether a block was written by the writer of this segment."""
        return (
            header.segment_id == self.segment_id
            and header.epoch == self.epoch
            and header.log_id == self.log_id
        )


class Position(Struct, frozen=True, kw_only=True, gc=False):
    """A position between two blocks: where the next one starts, and what it must match."""

    offset: int
    block: int  # number of the next block
    seq: int  # its base_seq
    digest: bytes  # of the block before

    def is_followed_by(self, header: HeaderFacts) -> bool:
        """Whether a block of the same writer continues the chain here."""
        return (
            header.number == self.block
            and header.base_seq == self.seq
            and header.prev_digest == self.digest
        )

    def after(self, header: HeaderFacts) -> Position:
        """Return the position after that block."""
        return Position(
            offset=self.offset + padded(header.size_bytes),
            block=header.number + 1,
            seq=header.end_seq,
            digest=header.digest,
        )


class FileVerdict(StrEnum):
    """What was found at a position."""

    NEXT = "next"  # the next block of the chain
    NOTHING = "nothing"  # the end or a torn block; check what follows
    DAMAGE = "damage"  # a valid block of this writer that does not belong here


def judge(
    identity: Identity, position: Position, header: HeaderFacts | None, *, is_sound: bool
) -> FileVerdict:
    """Judge what was read at ``position``.

    Args:
        header: None if there is no header whose CRC is right.
        is_sound: the whole block is there and its digest is right.
    """
    if header is None or not is_sound or not identity.owns(header):
        return FileVerdict.NOTHING
    if position.is_followed_by(header):
        return FileVerdict.NEXT
    return FileVerdict.DAMAGE if header.number >= position.block else FileVerdict.NOTHING


def proves_damage(identity: Identity, position: Position, header: HeaderFacts) -> bool:
    """Whether a header found after ``position``, where the chain stops, forbids truncating there.

    Block n+1 is written only after block n was synced. So a header of the same writer with the
    expected number or a higher one means that a synced block is gone. Lower numbers are old blocks
    inside payloads.
    """
    return identity.owns(header) and header.number >= position.block


def cuts_published(position: Position, published_bytes: int) -> bool:
    """Whether a log that ended at ``position`` would lose what its writer published in this boot.

    Args:
        published_bytes: the word as read before the scan began. It was set after the sync of all
            blocks below it, so a scan that ends before it has met damage, whatever follows.
    """
    return position.offset < published_bytes


class Pace:
    """Tracks one disk's sync latency, to decide whether the event loop may block on a sync.

    It is mutable.
    """

    __slots__ = ("_ended_ms", "_max_ms", "_mean_ms", "_thread_until_ms")

    def __init__(self, max_ms: float = INLINE_MAX_MS) -> None:
        self._max_ms = max_ms
        self._mean_ms = max_ms  # nothing is known yet: the first syncs go to a thread
        self._ended_ms = float("inf")
        self._thread_until_ms = 0.0

    def took(self, sync_ms: float, now_ms: float) -> None:
        """Learn from one write and sync of a block of at most INLINE_MAX_BYTES."""
        self._mean_ms += _EWMA_WEIGHT * (sync_ms - self._mean_ms)
        self._ended_ms = now_ms
        if sync_ms > SLOW_SYNC_MS:
            self._thread_until_ms = now_ms + sync_ms * PAUSE_FACTOR

    def allows_inline(self, now_ms: float, size_bytes: int = INLINE_MAX_BYTES) -> bool:
        """Whether a small block may be written and synced in the event loop now."""
        if now_ms < self._thread_until_ms:
            return False
        return self._mean_ms < self._max_ms or (
            size_bytes <= UNIT_BYTES
            and self._mean_ms < min(INLINE_AFTER_PAUSE_MS, now_ms - self._ended_ms)
        )
