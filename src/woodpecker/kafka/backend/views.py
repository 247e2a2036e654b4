"""What one life of an owner shows of a channel to Kafka's consumers: where it ends, and where batches lie.

A view is shown what is acknowledged, as a consumer at the tail is. It remembers the newest batches, and for
consumers behind them the places to which they have come: a fetch whose time ends goes on there. It holds numbers,
never messages.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator

from woodpecker.streaming.core.batch_meta import Delete
from woodpecker.streaming.core.marks import Place
from woodpecker.streaming.core.offsets import delivered
from woodpecker.streaming.core.tail_buffer import Slot
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.log_batch import Ephemeral, LogBatch

RECENT = 64  # batches of the channel
PLACES = 64  # of consumers


class View:
    """See the module; a ``Spectator``. One event loop.

    Attributes:
        end: offset after all that is acknowledged.
    """

    wants_ticks = False

    def __init__(self, leader: PchannelLeader, vcid: int) -> None:
        self.vcid = vcid
        self.end = leader.sequencer.acked_offset(vcid)
        self._recent: deque[tuple[int, int]] = deque(maxlen=RECENT)  # first offset, slot
        # By offset: from where to look for it.
        self._places: OrderedDict[int, Place] = OrderedDict()
        self._watchers: dict[int, Callable[[], None]] = {}
        self._made = 0
        self._listeners = leader.listeners
        self._number = leader.listeners.join(self)

    def show(self, slot: Slot[LogBatch | Ephemeral]) -> None:
        """Something of this channel, or of all, was acknowledged."""
        meta = slot.meta
        if meta is None or meta.column.vcid != self.vcid:
            return
        if isinstance(meta.column.body, Delete):
            self.tell()
        if meta.column.offset < 0:
            return
        offset = meta.column.offset
        self.end = offset + delivered(meta.column.body, meta.count)
        self._recent.append((offset, slot.number))
        self.tell()

    def close(self) -> None:
        """Nothing is shown any more."""
        self._listeners.leave(self, self._number)
        self.tell()

    def tell(self) -> None:
        """Wake all who wait for more."""
        for watcher in list(self._watchers.values()):
            watcher()

    def watch(self, on_more: Callable[[], None]) -> Callable[[], None]:
        """Call it whenever there is more. Returns: how to stop that."""
        self._made += 1
        number = self._made
        self._watchers[number] = on_more
        return lambda: self._watchers.pop(number, None) and None

    def recent(self, offset: int) -> Iterator[int] | None:
        """Slots of the batches from the one that holds ``offset`` on; None: it is older than what is remembered."""
        recent = self._recent
        if not recent or offset < recent[0][0]:
            return None
        if offset >= recent[-1][0]:  # mostly
            return iter((recent[-1][1],))
        marks = list(recent)
        at = bisect_right(marks, offset, key=lambda mark: mark[0]) - 1
        return iter([slot for _, slot in marks[at:]])

    def place_of(self, offset: int) -> Place:
        """From which on ``offset`` is found, left by ``remember``; else seq 0."""
        return self._places.get(offset, (0, 0))

    def remember(self, offset: int, place: Place) -> None:
        """The batch that holds ``offset`` begins there or later."""
        self._places[offset] = place
        self._places.move_to_end(offset)
        if len(self._places) > PLACES:
            self._places.popitem(last=False)
