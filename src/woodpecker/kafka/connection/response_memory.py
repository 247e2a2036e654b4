"""Holds memory for the records of one Kafka connection, from before they are read until they are sent."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from woodpecker.streaming.core.memory import Line
from woodpecker.streaming.node.memory import MemoryBudget, Reservation

# A Fetch that has waited for memory in vain costs about as much time as a response of this size.
STARVED_BYTES = 1 << 20


class ResponseMemory:
    """A connection builds one response with records at a time, but several may be unsent.

    Attributes:
        next: The reservation for the response that is being built.
        unsent: The memory of finished responses.
        last_bytes: The cost of the previous response if it was large or starved, and otherwise 0.
        is_starved: Whether the previous Fetch has waited for memory in vain.
    """

    def __init__(self, budget: MemoryBudget, name: Callable[[], str]) -> None:
        self.last_bytes, self.is_starved = 0, False
        self._budget = budget
        self._turn = asyncio.Event()
        self.next = Reservation(budget, name, self._turn.set, usage=budget.new_usage())
        self.unsent: list[tuple[Line[Reservation], int]] = []

    async def wait(self, most_ms: float) -> bool:
        """Return whether ``next`` was granted in time. If not, the client keeps its place in line."""
        self._turn.clear()
        if self.next.is_waiting:
            with suppress(TimeoutError):
                async with asyncio.timeout(most_ms / 1000):
                    await self._turn.wait()
        if not self.next.is_waiting:
            return True
        self.next.release()
        self.last_bytes, self.is_starved = STARVED_BYTES, True
        return False

    def finish(self, size_bytes: int) -> None:
        """Keep the memory of a finished response until ``sent`` is called."""
        if size_bytes <= self._budget.small_bytes:
            self.next.release()
        else:
            self.last_bytes = size_bytes
            self.next.resize(size_bytes)
            self.unsent.append(self.next.hand_over())

    def held_in(self, line: Line[Reservation]) -> int:
        """Return how much the finished responses hold of a part of the budget."""
        return sum(cost_bytes for own, cost_bytes in self.unsent if own is line)

    def sent(self) -> None:
        """Return the memory of all finished responses."""
        while self.unsent:
            line, cost_bytes = self.unsent.pop()
            self._budget.add(line, -cost_bytes, self.next.usage)
