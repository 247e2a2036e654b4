"""One worker of a queue, as the native stream and Kafka's share sessions use it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

from woodpecker.streaming.core.queue_deliveries import NEVER
from woodpecker.streaming.core.queue_records import DELAY_MAX_MS, LOCK_MAX_MS, Disposition
from woodpecker.streaming.core.refusals import Refusal, Refused
from woodpecker.streaming.core.spans import Range, Ranges, merged
from woodpecker.streaming.node.queues.chunks import Handout
from woodpecker.streaming.node.queues.starting import invalid

if TYPE_CHECKING:
    from woodpecker.streaming.node.queues.queue import Queue

UNLIMITED = 1 << 62


class Worker:
    """Holds a worker's credit and passes on what it says. ``Queue.attach`` creates it.

    Deliveries use credit up, and it never comes back by itself. A hung worker therefore stops
    getting messages, even though its locks expire.

    Attributes:
        credit_bytes: one handout may overdraw it, so that a large message is not stuck.
        ended: why the worker is no longer attached, or None.
    """

    def __init__(
        self, queue: Queue, number: int, on_messages: Callable[[Sequence[Handout]], None],
        on_end: Callable[[Refusal], None], *, is_kafka: bool,
    ) -> None:  # fmt: skip
        self.queue = queue
        self.number = number
        self.on_messages = on_messages
        self.on_end = on_end
        self.is_kafka = is_kafka
        self.credit = 0
        self.credit_bytes = 0
        self.ended: Refusal | None = None

    @property
    def held(self) -> int:
        """The number of messages that it has locked."""
        return 0 if self.ended else self.queue.state.held[self.number]

    def add_credit(self, messages: int, size_bytes: int = 0) -> None:
        """Ask for more. Delivery follows in the next turn of the event loop."""
        self.queue.state.hear(self.number)
        self.change_credit(self.credit + messages, self.credit_bytes + size_bytes)
        self.queue.wake()

    def set_credit(self, messages: int, size_bytes: int = UNLIMITED) -> None:
        """Replace the credit. Messages that are in memory are delivered before this returns."""
        self.change_credit(messages, size_bytes)
        if messages > 0:
            self.queue.state.hear(self.number)
            self.queue.run()

    def change_credit(self, messages: int, size_bytes: int) -> None:
        """Replace the credit without delivering anything."""
        if self.ended is None:
            self.credit, self.credit_bytes = min(messages, UNLIMITED), min(size_bytes, UNLIMITED)
            self.queue.state.set_credit(self.number, self.credit if size_bytes > 0 else 0)

    def settle(
        self, disposition: Disposition, ranges: Iterable[Range], *, generation: int | None = None,
        delay_ms: int = 0, reason: str = "",
    ) -> Ranges:  # fmt: skip
        """Apply what the worker says, and return the ranges for which it is refused [C85].

        ``Queue.when_durable`` confirms the rest.

        Args:
            generation: that of the handouts. A Kafka client has none, and needs the lock instead.
            delay_ms: the delay of a NACK, or the new lock time of an EXTEND (0: the usual one).

        Raises: Refused: the worker has ended; INVALID.
        """
        queue, checked = self.queue, self._checked(ranges)
        most_ms = LOCK_MAX_MS if disposition is Disposition.EXTEND else DELAY_MAX_MS
        if not 0 <= delay_ms <= most_ms:
            raise invalid(f"the time of {disposition} must be 0 to {most_ms} ms, not {delay_ms}")
        if generation is not None and generation != queue.state.generation:
            return checked
        if reason:
            # A lone surrogate could not be written, and would block all later records.
            reason = reason.encode(errors="replace").decode()
        queue.wake()
        queue.state.hear(self.number)
        return queue.state.settle(
            self.number, disposition, checked, queue.now_ms(), delay_ms=delay_ms, reason=reason
        )

    def holds(self, ranges: Iterable[Range]) -> bool:
        """Return whether it holds the locks of all these messages."""
        state = self.queue.state
        return not self.ended and all(state.holds(self.number, *one) for one in merged(ranges))

    def reclaim(self, generation: int, ranges: Iterable[Range]) -> Ranges:
        """Lock again what it held before it reconnected, and return what it does not get [C84].

        Raises: Refused: the worker has ended; INVALID.
        """
        queue, checked = self.queue, self._checked(ranges)
        if generation != queue.state.generation:
            return checked
        queue.wake()
        return queue.state.reclaim(self.number, checked, queue.now_ms(), queue.room)

    def detach(self) -> None:
        """Leave the queue. What it still holds comes back, and that delivery counts [C87]."""
        if self.ended is None:
            self.queue.remove(self, invalid("this worker has left its queue").refusal)

    def _checked(self, ranges: Iterable[Range]) -> Ranges:
        if self.ended is not None:
            raise Refused(self.ended)
        given = list(ranges)
        for first, end in given:
            if not 0 <= first <= end < NEVER:
                raise invalid(f"{first} to {end} is not a valid range of offsets")
        return merged(given)
