"""The rules by which compaction reaches the values that a moved key has left in another partition.

Each partition of a compacted channel that has grown reads the tombstones that the others have compacted
beyond their cuts, and removes its own values that those delete. It then reports how far it has read.

- [C1425] A value is removed from outside its partition only by a tombstone that lies beyond a later cut,
  and only if murmur2 has placed both. A later value removes nothing in another partition, because a
  program may write one key to several on purpose. Tombstones are never removed in this way.
- [C1426] A tombstone beyond a cut is removed only ``delete.retention.ms`` after every other partition
  has reported that it has no value left which the tombstone deletes. A partition reports that once its
  removals are durable, and once it has examined all that it was given before the tombstone.
  A tombstone that murmur2 has not placed stays, because nobody looks for its values.

Nothing of this is stored. A new leader reads from the beginning and waits again, which only delays.
"""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import field
from enum import Enum, auto
from typing import NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.channels.growth import Cuts, count_of_offset, tombstones_kept_from
from woodpecker.streaming.core.channels.partitioning import partition_of


class Verdict(Enum):
    """What a tombstone in another partition means for a value."""

    GOES = auto()
    STAYS = auto()
    KEEPS_TOMBSTONE = auto()  # it stays, and would come back to life without that tombstone


@dataclass(frozen=True, slots=True)
class Division:
    """The numbers by which the keys of a channel have been divided, as partition ``number`` sees it.

    Attributes:
        first: the number before the first cut, or 0 if that is unknown.
        counts: those of the cuts of all partitions, in ascending order.
    """

    number: int
    first: int
    counts: Sequence[int]

    def has_had(self, key: bytes, count: int) -> bool:
        """Whether the key was this partition's at some time up to the cut for ``count``."""
        before = (self.first,) if self.first else range(self.number + 1, self.counts[0])
        earlier = (*before, *(one for one in self.counts if one <= count))
        return any(partition_of(key, one) == self.number for one in earlier)

    def may_be_elsewhere(self, key: bytes, count: int) -> bool:
        """Whether another partition has had the key since the cut for ``count``."""
        return any(partition_of(key, one) != self.number for one in self.counts if one >= count)

    def judge(self, key: bytes, count: int, deleted: int) -> Verdict:
        """Decide on a value that lies beyond the cut for ``count``, or before all with 0 [C1425].

        ``deleted`` names the cut before the key's newest tombstone elsewhere, or is -1 without one.
        """
        if deleted < count:
            return Verdict.STAYS
        if deleted > count and self.has_had(key, count):
            return Verdict.GOES
        return Verdict.KEEPS_TOMBSTONE


def placed_by(key: bytes, offset: int, cuts: Cuts, number: int) -> int:
    """Return the count by which murmur2 has put a message beyond a cut into its partition, or 0."""
    count = count_of_offset(cuts, offset)
    return count if count and partition_of(key, count) == number else 0


class Goal(NamedTuple):
    """How far each partition had compacted, and this one's next offset after that was known."""

    clean_offsets: Sequence[int]
    own_end: int


@dataclass(slots=True)
class Erasure:
    """What a leader knows of the moved keys of one partition. Other partitions go by their numbers.

    Attributes:
        vcids: those of all partitions.
        scanned_to: below this offset, only ``suspects`` has values whose keys may be elsewhere.
        suspects: ranges of offsets.
        read_to: how far the tombstones of each other partition have been applied here.
        blocked: from where their tombstones delete a value that must stay.
        blocked_by_last: the same for the archive's last message, while it ends at ``last_end``.
        cleared_to: no other partition has a value that a tombstone below this offset deletes.
        released_to: that has been so for ``delete.retention.ms``.
    """

    division: Division
    vcids: Sequence[int]
    goal: Goal | None = None
    scanned_to: int = 0
    suspects: list[tuple[int, int]] = field(default_factory=list)
    read_to: dict[int, int] = field(default_factory=dict)
    blocked: dict[int, int] = field(default_factory=dict)
    blocked_by_last: dict[int, int] = field(default_factory=dict)
    last_end: int = 0
    cleared_to: int = 0
    released_to: int = 0
    _waiting: deque[tuple[float, int]] = field(default_factory=deque)

    def report(self, number: int) -> int:
        """Return below where another partition's tombstones delete nothing here [C1426]."""
        read_to = self.read_to.get(number, 0)
        return min(self.blocked.get(number, read_to), self.blocked_by_last.get(number, read_to))

    def unread(self, clean_offsets: Sequence[int]) -> dict[int, range]:
        """Return the offsets of each other partition whose tombstones are still to be applied."""
        return {
            number: offsets
            for number, end in enumerate(clean_offsets)
            if number != self.division.number
            and (offsets := range(self.read_to.get(number, 0), end))
        }

    def note_applied(
        self, reached: Mapping[int, int], blocked: Iterable[int], blocked_by_last: Iterable[int]
    ) -> None:
        """Note that more tombstones have been applied durably, and whose must stay."""
        for known, numbers in ((self.blocked, blocked), (self.blocked_by_last, blocked_by_last)):
            for number in numbers:
                offset = self.read_to.get(number, 0)
                known[number] = min(known.get(number, offset), offset)
        self.read_to.update(reached)

    def note_end(self, end_offset: int) -> None:
        """Read again what only the archive's last message has blocked, once another follows it."""
        if end_offset != self.last_end:
            self.read_to.update(self.blocked_by_last)
            self.blocked_by_last, self.last_end = {}, end_offset

    def note_reports(self, reports: Iterable[int], now_ms: float, retention_ms: int) -> None:
        """Take the reports of all other partitions, and release what has waited [C1426]."""
        if (offset := min(reports)) > self.cleared_to:
            self.cleared_to = offset
            self._waiting.append((now_ms, offset))
        while self._waiting and now_ms >= self._waiting[0][0] + retention_ms:
            self.released_to = self._waiting.popleft()[1]


def kept_from(cuts: Cuts, erasure: Erasure | None, offset: int) -> int:
    """Lower an offset to that from which tombstones wait for other partitions [C964, C1426]."""
    released_to = 0 if erasure is None else erasure.released_to
    return max(tombstones_kept_from(cuts, offset), min(offset, released_to))


def is_stray(key: bytes, offset: int, cuts: Cuts, erasure: Erasure | None) -> bool:
    """Whether a tombstone stays for good, because other partitions are not told of it [C1426]."""
    if erasure is None or not count_of_offset(cuts, offset):
        return False
    return not placed_by(key, offset, cuts, erasure.division.number)
