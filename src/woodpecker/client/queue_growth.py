"""Lets a writer's queue grow with its window, because blocks in flight count against the queue."""

from __future__ import annotations

from typing import TYPE_CHECKING

from woodpecker.client.queue import Queue
from woodpecker.client.segment_chain import SegmentChain
from woodpecker.core.ids import Kind
from woodpecker.core.options import is_chosen
from woodpecker.core.window import REQUEST_BYTES, USUAL_SLOTS
from woodpecker.host.memory import Loan

if TYPE_CHECKING:
    from woodpecker.client.writer import LogWriter


class QueueGrowth:
    """Adds memory from the process's budget to the queue of a log in mode ``object``.

    A ``queue_max_bytes`` that the user has chosen stays as it is, and then bounds the window.

    Attributes:
        is_on: whether ``acknowledged`` needs to be called.
        extra_bytes: the queue holds at least this much more than ``queue_max_bytes``.
    """

    def __init__(self, queue: Queue, chain: SegmentChain) -> None:
        self.is_on = False
        self.extra_bytes = 0
        self._queue = queue
        self._chain = chain
        self._loan = Loan()

    def take_options(self) -> None:
        """Apply the log's options at the start of a segment."""
        chain, was_on = self._chain, self.is_on
        self.is_on = chain.kind is Kind.OBJECT and not is_chosen(chain.options, "queue_max_bytes")
        if not (was_on and self.is_on):
            self.extra_bytes = self._loan.resize(0)
            self._queue.max_bytes = chain.options.queue_max_bytes

    def acknowledged(self, freed_bytes: int) -> None:
        """Follow the window, after a block has freed ``freed_bytes`` of the queue."""
        queue, segment = self._queue, self._chain.current
        is_idle = not queue.taken_bytes
        slots = 0 if segment is None or is_idle else segment.slots
        self.extra_bytes = self._loan.resize(max(0, slots - USUAL_SLOTS) * REQUEST_BYTES)
        # Space that was promised to an append must stay free, so the queue shrinks only by what
        # has just left it.
        least_bytes = 0 if is_idle else queue.max_bytes - freed_bytes
        queue.max_bytes = max(self._chain.options.queue_max_bytes + self.extra_bytes, least_bytes)

    def stop(self) -> None:
        """Give the memory back, because the writer has ended."""
        self.is_on = False
        self.extra_bytes = self._loan.resize(0)


def growth_of(writer: LogWriter) -> QueueGrowth:
    """Return the growth of a writer's queue, which is not part of the writer's public interface."""
    return writer._committer.growth  # noqa: SLF001  the two modules belong together
