"""How a process divides its budget of memory. ``node/memory.py`` carries these rules out.

[C540] Each use has a part of the budget that no other use can take, and caches fill whatever is not
in use. Archiving therefore never waits for clients, nor do producers wait for consumers. Small
requests and responses, such as heartbeats and commits, need no reservation at all.

[C541] As a part fills, responses get smaller. Once it is full, clients wait in the order in which
they first asked. Nobody waits while holding a reservation, so there is no deadlock.

[C542] While memory is short, a client that makes no progress loses what it holds.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Sequence
from enum import StrEnum
from typing import Generic, TypeVar

from woodpecker.lazy_dataclasses import dataclass

Waiter = TypeVar("Waiter")

SMALL_BYTES = 64 << 10
# A large message is in memory as it was read, as it was encoded, and in the transport.
LARGE_COPIES = 3
STALL_MS = 2_000
# Where a transport shows no progress within a frame, a busy server cannot tell whose fault a delay is.
# The client then gets more time, and must read at least this fast.
UNSEEN_STALL_MS, SLOWEST_BYTES_MS = 10_000, 1_000


class Purpose(StrEnum):
    """What memory is used for. Large responses have a part of their own, so they delay no others."""

    CACHES = "caches"
    REQUESTS = "requests"
    RESPONSES = "responses"
    LARGE_RESPONSES = "large_responses"
    ARCHIVING = "archiving"
    TRANSFERS = "transfers"
    READ_AHEAD = "read_ahead"


# With all parts full, the budget is exceeded by a fifth, for which ``server/memory.py`` leaves room.
SHARES = {
    Purpose.REQUESTS: 1 / 4,
    Purpose.RESPONSES: 1 / 8,
    Purpose.LARGE_RESPONSES: 1 / 8,
    Purpose.ARCHIVING: 1 / 4,
    Purpose.TRANSFERS: 1 / 4,
    Purpose.READ_AHEAD: 1 / 8,
}
# Without any cache, every reader would fetch the same bytes from the store.
LEAST_CACHE_SHARE = 1 / 16


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryPart:
    """The memory that is held for one purpose, and the number of clients that wait for more."""

    purpose: str
    held_bytes: int = 0
    waiting: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryReport:
    """The state of one process's budget. ``waiters`` names the first few clients that wait."""

    budget_bytes: int
    parts: Sequence[MemoryPart] = ()
    waiters: Sequence[str] = ()


def part_bytes(budget_bytes: int, purpose: Purpose) -> int:
    """Return the part of the budget that is kept for a purpose other than caches."""
    return max(1, int(budget_bytes * SHARES[purpose]))


def cache_bytes(budget_bytes: int, used_bytes: int) -> int:
    """Return how much caches may hold while all other purposes use ``used_bytes`` [C540]."""
    return max(budget_bytes - used_bytes, int(budget_bytes * LEAST_CACHE_SHARE))


def small_bytes(budget_bytes: int) -> int:
    """Return how much each connection may hold in responses without a reservation."""
    return max(1, min(SMALL_BYTES, budget_bytes >> 10))


def has_stalled(still_ms: int, unseen_bytes: int) -> bool:
    """Return whether a client has stalled, if it could have read ``unseen_bytes`` unnoticed [C542]."""
    if unseen_bytes:
        return still_ms >= UNSEEN_STALL_MS + unseen_bytes // SLOWEST_BYTES_MS
    return still_ms >= STALL_MS


class Line(Generic[Waiter]):
    """One part of the budget, and the clients that wait for it [C541].

    Attributes:
        step_bytes: a reservation of any size is granted once this much is free. So nothing is too
            large to be served, and the part is exceeded by at most one reservation.
        waiting: the ticket, the size and the waiter of each request. Tickets are unique.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.step_bytes = max(1, limit_bytes // 4)
        self.held_bytes = 0
        self.waiting: list[tuple[int, int, Waiter]] = []

    @property
    def is_short(self) -> bool:
        """Whether somebody waits, or the part is exceeded."""
        return bool(self.waiting) or self.held_bytes > self.limit_bytes

    @property
    def spare_bytes(self) -> int:
        """The size up to which a response may grow, which leaves as much again for others."""
        return 0 if self.waiting else max(0, self.limit_bytes - self.held_bytes) // 2

    def admits(self, size_bytes: int) -> bool:
        """Return whether a newcomer may reserve this much without waiting."""
        return not self.waiting and self._fits(size_bytes)

    def join(self, ticket: int, size_bytes: int, waiter: Waiter) -> None:
        """Add a waiter. One that returns with its old ticket gets its old place."""
        insort(self.waiting, (ticket, size_bytes, waiter))

    def leave(self, ticket: int) -> None:
        """Remove a waiter."""
        self.waiting = [one for one in self.waiting if one[0] != ticket]

    def grant(self) -> Waiter | None:
        """Reserve for the first waiter and return it, if there is room."""
        if not self.waiting or not self._fits(self.waiting[0][1]):
            return None
        _, size_bytes, waiter = self.waiting.pop(0)
        self.held_bytes += size_bytes
        return waiter

    def _fits(self, size_bytes: int) -> bool:
        return self.held_bytes + min(size_bytes, self.step_bytes) <= self.limit_bytes
