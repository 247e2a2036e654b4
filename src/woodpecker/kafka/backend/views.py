"""Follows the tail of a channel on behalf of Kafka consumers."""

from collections import OrderedDict
from collections.abc import Callable

from woodpecker.streaming.core.read.marks import BatchStart
from woodpecker.streaming.node.leader import PchannelLeader

REMEMBERED_STARTS = 64  # how many places of lagging consumers are remembered


class PartitionView:
    """Knows a channel's high watermark and where its batches lie, during one term.

    For lagging consumers it remembers how far their scans got, so that a fetch that ran out of time
    resumes there. It holds no messages, and costs nothing when a batch is written.
    """

    def __init__(self, leader: PchannelLeader, vcid: int) -> None:
        self.vcid = vcid
        self._ends = leader.tail.next_offsets
        self._ends[vcid] = leader.durable.end_offset(vcid)
        # Maps an offset to the position from which to scan for it.
        self._scan_starts: OrderedDict[int, BatchStart] = OrderedDict()
        self._listeners = leader.listeners

    @property
    def end(self) -> int:
        """The offset after the last acknowledged message, or 0 once the channel is deleted."""
        return self._ends.get(self.vcid, 0)

    def close(self) -> None:
        """Wake the watchers one last time."""
        self._listeners.tell([self.vcid])

    def watch(self, on_more: Callable[[], None]) -> Callable[[], None]:
        """Call ``on_more`` whenever the partition changes. Return a function that stops this."""
        return self._listeners.watch(self.vcid, on_more)

    def scan_start_of(self, offset: int) -> BatchStart:
        """Return the position that ``remember`` stored for ``offset``, or else seq 0."""
        return self._scan_starts.get(offset, (0, 0))

    def remember(self, offset: int, scan_start: BatchStart) -> None:
        """Remember that the batch with ``offset`` begins at ``scan_start`` or later."""
        self._scan_starts[offset] = scan_start
        self._scan_starts.move_to_end(offset)
        if len(self._scan_starts) > REMEMBERED_STARTS:
            self._scan_starts.popitem(last=False)
