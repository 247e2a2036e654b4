"""The tail buffer of a pchannel, which keeps acknowledged batches and ephemerals in memory.

- [C18] A reader at the seq n can attach if and only if first <= n <= next. Checking and attaching
  are one step. An empty buffer has first = next, so a reader of an idle channel attaches without a
  write.
- [C19] Only batches that every reader of the log is guaranteed to see are evicted, oldest first.
  Otherwise a reader could find a batch neither in the buffer nor in the log.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import repeat
from operator import add, attrgetter
from typing import Any

from msgspec import Struct

from woodpecker.streaming.core.batch_meta import NO_OFFSET, BatchMeta, Grant

type Unpack[Content] = Callable[[bytes, bytes, int, int], tuple[BatchMeta, Content]]
"""Turns the payload, encoded column, seq and tick of a packed slot into its metadata and content."""

SWEEP = 1024  # the fewest evicted slots that are removed from the lists at a time
_EVERYBODY = -1  # stands for a channel, for the slots that every reader must see
_SEQ, _COUNT, _TICK = attrgetter("seq"), attrgetter("count"), attrgetter("tick")
_VCID, _OFFSET = attrgetter("column.vcid"), attrgetter("column.offset")


class Slot[Content](Struct, frozen=True, gc=False):
    """One acknowledged batch or, if ``meta`` is None, an ephemeral on ``vcid``."""

    number: int
    end: int  # seq after all batches up to this slot
    content: Content
    meta: BatchMeta | None
    vcid: int


class TailBuffer[Content]:
    """Holds the newest slots of one pchannel, in order.

    Slots are numbered independently of seqs, so that ephemerals have a place between batches. They
    are stored in columns. A batch of one entry can be *packed*: only its payload and its encoded
    stream column are kept, because the objects that describe it would outweigh a small message.

    Attributes:
        first: the seq of the oldest batch in the buffer, or ``next`` if there is none.
        next: the seq after the newest acknowledged batch.
        next_number: the number that the next slot will get.
        size_bytes: the size of all slots.
        ephemeral_bytes: the size of the ephemerals among them.
    """

    def __init__(self, next_seq: int, unpack: Unpack[Content] | None = None) -> None:
        """Create an empty buffer for a log whose acknowledged end is ``next_seq``."""
        self.first = self.next = next_seq
        self.next_number = self.size_bytes = self.ephemeral_bytes = 0
        self._unpack = unpack
        # In each of these columns, the slot ``number`` is at [number - _base].
        self._contents: list[Any] = []  # None once the slot is dropped or evicted
        self._heads: list[BatchMeta | bytes | int | None] = []  # an ephemeral has its vcid here
        self._ends, self._ticks, self._sizes = array("q"), array("q"), array("q")
        self._offsets = array("q")
        self._next_offsets = array("q")  # of the slot's channel, which never fall
        self._base = 0
        self._head = 0  # slots before it in the columns were evicted
        self._lost = 0  # batches were evicted below this number
        self._ephemerals: deque[int] = deque()  # the slot numbers of the ephemerals still held
        self._numbers: defaultdict[int, array[int]] = defaultdict(partial(array, "q"))  # by vcid

    def extend(
        self, metas: Sequence[BatchMeta], contents: Sequence[Content | bytes],
        sizes_bytes: Sequence[int], next_offsets: Sequence[int] = (),
        columns: Sequence[bytes] | None = None,
    ) -> None:  # fmt: skip
        """Add the next acknowledged batches.

        Args:
            next_offsets: each channel's next offset after its batch. Without them, there must be
                only one batch, which takes no offset.
            columns: if given, the batches are packed, and ``contents`` are their payloads.
        """
        assert metas[0].seq == self.next, f"batch {metas[0].seq} where {self.next} must follow"
        vcids: Iterable[int] = map(_VCID, metas)
        if not next_offsets:
            column = metas[0].column
            earlier = self._numbers.get(column.vcid)
            next_offsets = [self._next_offsets[earlier[-1] - self._base] if earlier else NO_OFFSET]
            if type(column.body) is Grant:
                vcids = [_EVERYBODY]
        for number, vcid in enumerate(vcids, self.next_number):
            self._numbers[vcid].append(number)
        self._contents += contents
        self._heads += columns or metas
        self._ends.extend(map(add, map(_SEQ, metas), map(_COUNT, metas), strict=False))
        self._ticks.extend(map(_TICK, metas))
        self._sizes.extend(sizes_bytes)
        self._offsets.extend(map(_OFFSET, metas))
        self._next_offsets.extend(next_offsets)
        self.next, self.next_number = self._ends[-1], number + 1
        self.size_bytes += sum(sizes_bytes)

    def append_ephemeral(
        self, vcid: int, content: Content, size_bytes: int, *, most_bytes: int
    ) -> int:
        """Add an ephemeral, and drop the oldest ones while together they exceed ``most_bytes``.

        Returns: how many were dropped.
        """
        # Ephemerals count as common, so that ``skip`` always stops at a batch.
        self._numbers[_EVERYBODY].append(self.next_number)
        self._ephemerals.append(self.next_number)
        self._contents.append(content)
        self._heads.append(vcid)
        self._ends.append(self.next)
        self._sizes.append(size_bytes)
        for unused in self._ticks, self._offsets, self._next_offsets:
            unused.append(NO_OFFSET)
        self.next_number += 1
        self.size_bytes += size_bytes
        self.ephemeral_bytes += size_bytes
        dropped = 0
        while self.ephemeral_bytes > most_bytes:
            at = self._ephemerals.popleft() - self._base
            self.size_bytes -= self._sizes[at]
            self.ephemeral_bytes -= self._sizes[at]
            self._contents[at], self._sizes[at] = None, 0
            dropped += 1
        return dropped

    def attach(self, seq: int) -> int | None:
        """Return the first slot number for a reader at ``seq``, or None if it must read the log.

        Checking and attaching are one step [C18].
        """
        if not self.first <= seq <= self.next:
            return None
        return self._base + bisect_right(self._ends, seq, lo=self._head)

    def read(self, number: int) -> Slot[Content] | None:
        """Return the first slot at or after ``number``, or None if there is none yet.

        The reader continues at the returned slot's number plus one.

        Raises: KeyError: batches at or after ``number`` were evicted, so the reader must catch up
            from the log.
        """
        if number < self._lost:
            raise KeyError(number)
        for at in range(max(number - self._base, self._head), len(self._contents)):
            content, head, end = self._contents[at], self._heads[at], self._ends[at]
            if content is None or head is None:
                continue
            if isinstance(head, bytes):
                assert self._unpack is not None
                head, content = self._unpack(content, head, end - 1, self._ticks[at])
            elif isinstance(head, int):
                return Slot(self._base + at, end, content, None, head)
            return Slot(self._base + at, end, content, head, head.column.vcid)
        return None

    def rows(self, number: int, count: int) -> Iterator[tuple[int, int, Any, Any]]:
        """Return some slots from one that ``attach`` has just returned, without unpacking them.

        Each comes as its end, tick, metadata or encoded column, and content, which is None if it was
        dropped.
        """
        some = slice(number - self._base, number - self._base + count)
        columns = self._ends[some], self._ticks[some], self._heads[some], self._contents[some]
        return zip(*columns, strict=True)

    def from_offset(self, vcid: int, offset: int) -> Iterator[tuple[int, int, int, int, Any]]:
        """Yield a channel's batches that take offsets, beginning with the one that has ``offset``.

        Each comes as its slot number, last seq, first offset, next offset and content, which is the
        payload if it is packed. Nothing is yielded if the first one was evicted. The buffer must
        not change during the iteration.
        """
        numbers, base = self._numbers.get(vcid, ()), self._base
        for index in range(self._index_of(numbers, offset), len(numbers)):
            at = numbers[index] - base
            if (first := self._offsets[at]) >= 0:
                end = self._next_offsets[at]
                yield base + at, self._ends[at] - 1, first, end, self._contents[at]

    def newest(self, vcid: int, offset: int) -> tuple[int, int, bytes] | None:
        """Return the seq, next offset and payload of a channel's last slot.

        The result is None unless that slot is packed and begins at ``offset``.
        """
        if numbers := self._numbers.get(vcid):
            at = numbers[-1] - self._base
            if self._offsets[at] == offset and type(payload := self._contents[at]) is bytes:
                return self._ends[at] - 1, self._next_offsets[at], payload
        return None

    def tick_at(self, vcid: int, offset: int) -> int:
        """Return the first tick of the batch that has this offset, or -1 if it is not here."""
        numbers = self._numbers.get(vcid, ())
        index = self._index_of(numbers, offset)
        return self._ticks[numbers[index] - self._base] if index < len(numbers) else -1

    def _index_of(self, numbers: Sequence[int], offset: int) -> int:
        """Return which of a channel's slots has ``offset``, or their number if none has it."""
        index, base, ends = len(numbers) - 1, self._base, self._next_offsets
        # A consumer that keeps up wants the newest batch.
        if index >= 0 and not 0 <= self._offsets[numbers[index] - base] <= offset:
            index = bisect_right(numbers, offset, key=lambda number: ends[number - base])
        if 0 <= index < len(numbers):
            at = numbers[index] - base
            if at >= self._head and 0 <= self._offsets[at] <= offset < ends[at]:
                return index
        return len(numbers)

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
        head, ends, sizes = self._head, self._ends, self._sizes
        at, most, freed = head, bisect_right(ends, max(visible, self.first), lo=head), 0
        while at < most and freed < excess_bytes:
            freed += sizes[at]
            at += 1
        if at > head and ends[at - 1] > self.first:
            self.first = ends[at - 1]
            self._lost = self._base + bisect_left(ends, self.first, lo=head) + 1
        while self._ephemerals and self._ephemerals[0] < self._base + at:
            self.ephemeral_bytes -= sizes[self._ephemerals.popleft() - self._base]
        # Free the slots now. Their places in the columns stay until the next sweep.
        self._contents[head:at] = repeat(None, at - head)
        self._heads[head:at] = repeat(None, at - head)
        self._head = at
        self.size_bytes -= freed
        if at >= max(SWEEP, len(ends) // 2):
            self._sweep()
        return freed

    def _sweep(self) -> None:
        head = self._head
        del self._contents[:head], self._heads[:head], self._ends[:head], self._ticks[:head]
        del self._sizes[:head], self._offsets[:head], self._next_offsets[:head]
        self._base, self._head = self._base + head, 0
        for key, numbers in list(self._numbers.items()):
            del numbers[: bisect_left(numbers, self._base)]
            if not numbers:
                del self._numbers[key]
