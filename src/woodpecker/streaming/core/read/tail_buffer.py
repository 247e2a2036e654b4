"""The tail buffer of a pchannel, which keeps acknowledged batches and ephemerals in memory.

- [C18] A reader at the seq n can attach if and only if first <= n <= next. Checking and attaching
  are one step. An empty buffer has first = next, so a reader of an idle channel attaches without a
  write.
- [C19] Only batches that every reader of the log is guaranteed to see are evicted, oldest first.
  Otherwise a reader could find a batch neither in the buffer nor in the log.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import defaultdict, deque
from typing import Any, Generic, TypeVar

from msgspec import Struct, structs

from woodpecker.streaming.core.batch_meta import BatchMeta, Grant

Content = TypeVar("Content")

SWEEP = 1024  # the fewest evicted slots that are removed from the list at a time
_EVERYBODY = -1  # stands for a channel, for the slots that every reader must see


class Slot(Struct, Generic[Content], frozen=True, kw_only=True, gc=False):
    """One acknowledged batch or, if ``meta`` is None, an ephemeral at ``tick`` on ``vcid``."""

    number: int
    end: int  # seq after all batches up to this slot
    content: Content | None  # None once the slot is dropped or evicted
    size_bytes: int
    meta: BatchMeta | None
    vcid: int
    tick: int


_EVICTED: Slot[Any] = Slot(number=-1, end=-1, content=None, size_bytes=0, meta=None, vcid=0, tick=0)


class TailBuffer(Generic[Content]):
    """Holds the newest slots of one pchannel, in order.

    Slots are numbered independently of seqs, so that ephemerals have a place between batches.

    Attributes:
        first: the seq of the oldest batch in the buffer, or ``next`` if there is none.
        next: the seq after the newest acknowledged batch.
        size_bytes: the size of all slots.
        ephemeral_bytes: the size of the ephemerals among them.
    """

    def __init__(self, next_seq: int) -> None:
        """Create an empty buffer for a log whose acknowledged end is ``next_seq``."""
        self.first = self.next = next_seq
        self.size_bytes = self.ephemeral_bytes = 0
        self._slots: list[Slot[Content]] = []  # the slot ``number`` is at [number - _base]
        self._base = 0
        self._head = 0  # slots before it in the list were evicted
        self._lost = 0  # batches were evicted below this number
        self._ephemerals: deque[int] = deque()  # the slot numbers of the ephemerals still held
        self._numbers: defaultdict[int, array[int]] = defaultdict(lambda: array("q"))  # by vcid

    @property
    def next_number(self) -> int:
        """The number that the next slot will get."""
        return self._base + len(self._slots)

    def append(self, meta: BatchMeta, content: Content, size_bytes: int) -> Slot[Content]:
        """Add the next acknowledged batch and return its slot."""
        assert meta.seq == self.next, f"batch {meta.seq} where {self.next} must follow"
        self.next = meta.end
        return self._add(content, size_bytes, meta, meta.column.vcid, meta.tick)

    def append_ephemeral(
        self, vcid: int, tick: int, content: Content, size_bytes: int, *, most_bytes: int
    ) -> int:
        """Add an ephemeral, and drop the oldest ones while together they exceed ``most_bytes``.

        Returns: how many were dropped.
        """
        self._ephemerals.append(self._add(content, size_bytes, None, vcid, tick).number)
        self.ephemeral_bytes += size_bytes
        dropped = 0
        while self.ephemeral_bytes > most_bytes:
            at = self._ephemerals.popleft() - self._base
            slot = self._slots[at]
            self._slots[at] = structs.replace(slot, content=None, size_bytes=0)
            self.size_bytes -= slot.size_bytes
            self.ephemeral_bytes -= slot.size_bytes
            dropped += 1
        return dropped

    def attach(self, seq: int) -> int | None:
        """Return the first slot number for a reader at ``seq``, or None if it must read the log.

        Checking and attaching are one step [C18].
        """
        if not self.first <= seq <= self.next:
            return None
        return self._base + bisect_right(self._slots, seq, lo=self._head, key=_end_of)

    def read(self, number: int) -> Slot[Content] | None:
        """Return the first slot at or after ``number``, or None if there is none yet.

        The reader continues at the returned slot's number plus one.

        Raises: KeyError: batches at or after ``number`` were evicted, so the reader must catch up
            from the log.
        """
        if number < self._lost:
            raise KeyError(number)
        for at in range(max(number - self._base, self._head), len(self._slots)):
            slot = self._slots[at]
            if slot.content is not None:
                return slot
        return None

    def skip(self, number: int, vcid: int) -> int:
        """Return the number at which a channel's reader can continue instead of at ``number``.

        Only batches of other channels are skipped, and no Grants. The last of them is not skipped,
        because it tells the reader which seq and tick it has reached.
        """
        wanted = self.next_number
        for key in (vcid, _EVERYBODY):
            numbers = self._numbers.get(key)
            if numbers and numbers[-1] >= number:
                wanted = min(wanted, numbers[bisect_left(numbers, number)])
        return max(number, wanted - 1)

    def evict(self, *, visible: int, excess_bytes: int) -> int:
        """Evict the oldest slots until ``excess_bytes`` are free, and return the bytes freed.

        Eviction stops at the first batch that ends beyond ``visible``, the seq up to which the
        writer guarantees that every reader of the log sees it [C19].
        """
        freed = 0
        while self._head < len(self._slots) and freed < excess_bytes:
            slot = self._slots[self._head]
            if slot.meta is not None and slot.end > visible:
                break
            # Free the slot now. Its place in the list stays until the next sweep.
            self._slots[self._head] = _EVICTED
            self._head += 1
            freed += slot.size_bytes
            if slot.meta is not None:
                self.first, self._lost = slot.end, slot.number + 1
            elif slot.content is not None:
                self._ephemerals.popleft()
                self.ephemeral_bytes -= slot.size_bytes
        self.size_bytes -= freed
        if self._head >= max(SWEEP, len(self._slots) // 2):
            self._sweep()
        return freed

    def _sweep(self) -> None:
        del self._slots[: self._head]
        self._base, self._head = self._base + self._head, 0
        for key, numbers in list(self._numbers.items()):
            del numbers[: bisect_left(numbers, self._base)]
            if not numbers:
                del self._numbers[key]

    def _add(
        self, content: Content, size_bytes: int, meta: BatchMeta | None, vcid: int, tick: int
    ) -> Slot[Content]:
        slot = Slot(
            number=self._base + len(self._slots),
            end=self.next,
            content=content,
            size_bytes=size_bytes,
            meta=meta,
            vcid=vcid,
            tick=tick,
        )
        self.size_bytes += size_bytes
        self._slots.append(slot)
        # Ephemerals count as common, so that ``skip`` always stops at a batch.
        is_common = meta is None or type(meta.column.body) is Grant
        self._numbers[_EVERYBODY if is_common else vcid].append(slot.number)
        return slot


def _end_of(slot: Slot[Content]) -> int:
    return slot.end
