"""Holds memory for a producer's large frame, from before it is read until it has been handled."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from woodpecker.streaming.core.memory import Line
from woodpecker.streaming.node.memory import MemoryBudget, Reservation

LARGE_BYTES = 2 << 20
DELAY_S = 0.25  # well below the shortest keep-alive of a transaction

_log = logging.getLogger("woodpecker.streaming")


class FrameReservation:
    """The ``FrameMemory`` of one Produce stream. It shares the part for requests with Kafka's.

    Attributes:
        on_delay: is called again and again while a frame waits for memory.
    """

    def __init__(self, budget: MemoryBudget, host: str, cut: Callable[[], None]) -> None:
        self._budget = budget
        self._client = budget.stalls.client(host)
        self._cut = cut
        self.on_delay: Callable[[], object] = int
        self._turn = asyncio.Event()
        self._reservation = Reservation(
            budget, lambda: f"a producer at {host}", self._turn.set, is_request=True
        )
        self._large_frame = Reservation(
            budget, self._reservation.name, self._turn.set, line=budget.large_frames
        )
        self._size_bytes = 0

    async def reserve(self, size_bytes: int, progress: Callable[[], int | None] | None) -> None:
        """See ``FrameMemory.reserve``."""
        budget = self._budget
        budget.stalls.unwatch(self._drop_silent)
        if size_bytes > self._size_bytes:
            self.release()
            if size_bytes > LARGE_BYTES:
                await self._wait_for(self._large_frame, size_bytes)
            await self._wait_for(self._reservation, size_bytes)
            self._size_bytes = size_bytes
            budget.frame_bytes += size_bytes
        if progress is not None:
            budget.stalls.watch(
                self._drop_silent, self._held_in, progress, size_bytes, self._client
            )

    def _held_in(self, line: Line[Reservation]) -> int:
        return self._reservation.held_in(line) + self._large_frame.held_in(line)

    async def _wait_for(self, reservation: Reservation, size_bytes: int) -> None:
        self._turn.clear()
        while not reservation.ask(size_bytes):
            self.on_delay()
            with suppress(TimeoutError):
                async with asyncio.timeout(DELAY_S):
                    await self._turn.wait()

    def release(self) -> None:
        """Return the memory, or leave the line. Idempotent."""
        self._budget.stalls.unwatch(self._drop_silent)
        self._budget.frame_bytes -= self._size_bytes
        self._size_bytes = 0
        self._reservation.release()
        self._large_frame.release()

    def _drop_silent(self) -> None:
        _log.warning(
            "a stream from %s is closed, because it has stopped in the middle of a batch while "
            "memory is short", self._client.host,
        )  # fmt: skip
        self._cut()
