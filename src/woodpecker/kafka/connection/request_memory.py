"""Holds memory for a large Kafka request while it arrives.

A request that keeps others waiting moves to the part of the budget for slow requests, where it
delays only other slow ones.
"""

from collections.abc import Callable

from woodpecker.kafka.connection.frame_reader import GROWTH, FrameReader
from woodpecker.kafka.connection.request_shares import OWN_BYTES
from woodpecker.streaming.node.memory import MemoryBudget, Reservation
from woodpecker.streaming.node.stalls import Client


class RequestMemory:
    """A request that keeps others waiting moves to the part for slow requests.

    Args:
        on_change: Is called when ``may_receive`` may give another answer. It must only schedule work.
        on_stall: Closes the connection.
    """

    def __init__(
        self, budget: MemoryBudget, reader: FrameReader, client: Client, name: Callable[[], str],
        *, on_change: Callable[[], object], on_stall: Callable[[], None],
    ) -> None:  # fmt: skip
        self._budget, self._reader, self._client = budget, reader, client
        self._on_change, self._on_stall = on_change, on_stall
        self._reservation = Reservation(budget, name, on_change, is_request=True)
        self._is_slow = self._is_watched = False

    def may_receive(self) -> bool:
        """Reserve for the whole request, and return whether its rest may be read."""
        if not self._reservation.ask(self._reader.large_bytes):
            return False
        if not self._is_watched:
            self._is_watched = True
            if self._is_slow:
                self._demand(self._reader.filled_bytes)
            else:
                self._budget.stalls.watch(self._step_aside, self._reservation.held_in)
        return True

    def release(self) -> None:
        """Return the memory."""
        self._budget.stalls.unwatch(self._step_aside)
        self._budget.stalls.unwatch(self._on_stall)
        self._reservation.release()

    def _demand(self, progress: Callable[[], int]) -> None:
        self._budget.stalls.watch(
            self._on_stall, self._reservation.held_in, progress, client=self._client
        )

    def _step_aside(self) -> None:
        reader, line = self._reader, self._budget.slow_requests
        # A request that waits is not counted, so its buffer must be no larger than a newcomer's.
        if line.admits(reader.large_bytes) or reader.buffer_bytes <= GROWTH * OWN_BYTES:
            self._reservation.release()
            self._reservation.request_line = line
            self._is_slow, self._is_watched = True, False
            self.may_receive()
            self._on_change()
        else:
            self._demand(lambda: reader.filled_bytes() // OWN_BYTES)
