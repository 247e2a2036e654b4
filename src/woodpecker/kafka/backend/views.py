"""Follows the tail of a channel on behalf of Kafka consumers."""

from __future__ import annotations

from bisect import bisect_right
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator

from woodpecker.streaming.core.batch_meta import Cut, Delete, Keep, Trim
from woodpecker.streaming.core.offsets import delivered
from woodpecker.streaming.core.read.marks import Place
from woodpecker.streaming.core.read.tail_buffer import Slot
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.log_batch import Ephemeral, LogBatch

RECENT = 64  # how many of the channel's newest batches are remembered
PLACES = 64  # how many places of lagging consumers are remembered


class PartitionView:
    """Tracks a channel's high watermark and where its batches lie, during one term.

    A view is a ``TailListener`` on the leader's event loop, so it sees each acknowledged batch. It
    remembers the slots of the newest batches. For lagging consumers it remembers how far their
    scans got, so that a fetch that ran out of time resumes there. It holds no messages.

    Attributes:
        end: The offset after the last acknowledged message.
    """

    wants_ticks = False

    def __init__(self, leader: PchannelLeader, vcid: int) -> None:
        self.vcid = vcid
        self.end = leader.sequencer.acked_offset(vcid)
        self._recent: deque[tuple[int, int, int]] = deque(maxlen=RECENT)  # offset, slot, tick
        # Maps an offset to the place from which to scan for it.
        self._places: OrderedDict[int, Place] = OrderedDict()
        self._watchers: dict[int, Callable[[], None]] = {}
        self._made = 0
        self._listeners = leader.listeners
        self._number = leader.listeners.join(self)

    def show(self, slot: Slot[LogBatch | Ephemeral]) -> None:
        """Take note of an acknowledged slot, and wake the watchers if it concerns this channel."""
        meta = slot.meta
        if meta is None or meta.column.vcid != self.vcid:
            return
        if meta.column.offset < 0:
            if isinstance(meta.column.body, Delete | Cut | Trim | Keep):
                self.tell()
            return
        offset = meta.column.offset
        self.end = offset + delivered(meta.column.body, meta.count)
        self._recent.append((offset, slot.number, meta.tick))
        self.tell()

    def close(self) -> None:
        """Stop listening to the tail, and wake the watchers one last time."""
        self._listeners.leave(self, self._number)
        self.tell()

    def tell(self) -> None:
        """Notify all watchers."""
        for watcher in list(self._watchers.values()):
            watcher()

    def watch(self, on_more: Callable[[], None]) -> Callable[[], None]:
        """Call ``on_more`` whenever the partition changes. Return a function that stops this."""
        self._made += 1
        number = self._made
        self._watchers[number] = on_more
        return lambda: self._watchers.pop(number, None) and None

    def recent(self, offset: int) -> Iterator[int] | None:
        """Return the slots from the batch that holds ``offset`` on, or None if it is too old."""
        recent = self._recent
        if not recent or offset < recent[0][0]:
            return None
        if offset >= recent[-1][0]:  # the usual case
            return iter((recent[-1][1],))
        marks = list(recent)
        at = bisect_right(marks, offset, key=lambda mark: mark[0]) - 1
        return iter([slot for _, slot, _ in marks[at:]])

    def tick_before(self, offset: int) -> int:
        """Return a tick at or below that of the message at ``offset``, or -1 if none is known."""
        return next((tick for first, _, tick in reversed(self._recent) if first <= offset), -1)

    def place_of(self, offset: int) -> Place:
        """Return the place that ``remember`` stored for ``offset``, or else seq 0."""
        return self._places.get(offset, (0, 0))

    def remember(self, offset: int, place: Place) -> None:
        """Remember that the batch with ``offset`` begins at ``place`` or later."""
        self._places[offset] = place
        self._places.move_to_end(offset)
        if len(self._places) > PLACES:
            self._places.popitem(last=False)
