"""How a process divides its budget of memory. ``node/memory.py`` carries these rules out.

Each use has a part of the budget that no other use can take, and caches fill whatever is not
in use. Archiving therefore never waits for clients or tidying, nor producers for consumers. Small
requests and responses, such as heartbeats and commits, need no reservation at all.

As a part fills, responses get smaller. Once it is full, clients wait in the order in which
they first asked. Nobody waits while holding a reservation, so there is no deadlock.

A client that makes no progress loses what it holds, but only if another waits for that memory.
After each disconnection it gets twice the time, so a slow client finishes in the end.

A request that arrives slowly moves to a part of its own, where it delays only its like.

Memory cannot be taken back from a client on a slow link, so one part is kept for the clients
that have held little, and briefly. They wait for it beside their place in line, the lightest first.
Nothing is known of new clients, so they come last and together get only half of that part.

The pool of large buffers has no part of its own. It shares the room of the caches.
"""

from bisect import bisect_left, insort
from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass

SMALL_BYTES = 64 << 10
# A large message is in memory as it was read, as it was encoded, and in the transport.
LARGE_COPIES = 3
STALL_MS = 2_000
# Where a transport shows no progress within a frame, a busy server cannot tell whose fault a delay is.
# The client then gets more time, and must read at least this fast.
UNSEEN_STALL_MS, SLOWEST_BYTES_MS = 10_000, 1_000
# The doubling ends at these values, so that a client that never reads cannot keep memory for good.
LONGEST_STALL_MS, MOST_CUTS = 32_000, 10
# A light client's responses hold no more than this much for this long, on average.
LIGHT_BYTES, LIGHT_MS = 1 << 20, 500
# What a client has held counts half as much after each response, and after each such time without
# one. It never counts for more than this many times the limit.
RESTED_MS, MOST_USE = 10_000, 16
_NEW_RANK, _TICKET_BITS = LIGHT_BYTES * LIGHT_MS + 1, 64


class Purpose(StrEnum):
    """What memory is used for. Large responses have a part of their own, so they delay no others."""

    CACHES = "caches"
    REQUESTS = "requests"
    SLOW_REQUESTS = "slow_requests"
    RESPONSES = "responses"
    LIGHT_RESPONSES = "light_responses"
    LARGE_RESPONSES = "large_responses"
    ARCHIVING = "archiving"
    TIDYING = "tidying"  # merging, moving and compacting slices
    TRANSFERS = "transfers"
    READ_AHEAD = "read_ahead"
    SESSIONS = "sessions"  # of Kafka's producers
    SNAPSHOTS = "snapshots"  # the parts that replicas save and load
    RECENT_KEYS = "recent_keys"  # for conditional writes
    CHANNELS = "channels"  # their records and their rows in the tables


# With all parts full, the budget is exceeded by three quarters. ``server/memory.py`` leaves room.
SHARES = {
    Purpose.REQUESTS: 1 / 4,
    Purpose.SLOW_REQUESTS: 1 / 32,
    Purpose.RESPONSES: 1 / 8,
    Purpose.LIGHT_RESPONSES: 1 / 32,
    Purpose.LARGE_RESPONSES: 1 / 8,
    Purpose.ARCHIVING: 1 / 4,
    Purpose.TIDYING: 1 / 4,
    Purpose.TRANSFERS: 1 / 4,
    Purpose.READ_AHEAD: 1 / 8,
    Purpose.SESSIONS: 1 / 4,
    Purpose.SNAPSHOTS: 1 / 8,
    Purpose.RECENT_KEYS: 1 / 16,
}
# Channels have no part, because nothing can wait for their memory. They only displace the caches.
BESIDE_CACHES = (*SHARES, Purpose.CHANNELS)
CHANNEL_BYTES = 4_500  # measured with ``benchmarks.small_channels`` while it fills a store
UNCOUNTED_CHANNELS = 1_000  # so many fit into the room that a process has beside its budget
# Without any cache, every reader would fetch the same bytes from the store.
LEAST_CACHE_SHARE = 1 / 16
POOL_SHARE, POOL_MOST_BYTES = 1 / 4, 512 << 20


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
    """Return how much caches may hold while all other purposes use ``used_bytes``."""
    return max(budget_bytes - used_bytes, int(budget_bytes * LEAST_CACHE_SHARE))


def channel_bytes(channels: int) -> int:
    """Return how much of the budget the channels in a process's logs take."""
    return CHANNEL_BYTES * max(0, channels - UNCOUNTED_CHANNELS)


def pool_bytes(budget_bytes: int, used_bytes: int) -> int:
    """Return the limit of the pool of buffers while other purposes use ``used_bytes``."""
    return min(POOL_MOST_BYTES, int(cache_bytes(budget_bytes, used_bytes) * POOL_SHARE))


def small_bytes(budget_bytes: int) -> int:
    """Return how much each connection may hold in responses without a reservation."""
    return max(1, min(SMALL_BYTES, budget_bytes >> 10))


def patience_ms(unseen_bytes: int, cuts: int) -> int:
    """Return how long a client may keep others waiting without visible progress.

    Args:
        unseen_bytes: how much it could read unnoticed.
        cuts: how many of its connections were closed for this reason, one after the other.
    """
    factor = 1 << min(cuts, MOST_CUTS)
    pause_ms = min(factor * (UNSEEN_STALL_MS if unseen_bytes else STALL_MS), LONGEST_STALL_MS)
    return pause_ms + factor * unseen_bytes // SLOWEST_BYTES_MS


class Stall(NamedTuple):
    """A holder whose time is up. ``disconnects`` says whether it would lose its connection."""

    held_bytes: int
    still_ms: int
    disconnects: bool


def to_reclaim[Holder](stalls: Mapping[Holder, Stall], lacking_bytes: int) -> list[Holder]:
    """Choose just enough holders: those that stay connected, and then the longest stalled."""
    chosen = []
    for holder in sorted(stalls, key=lambda key: (stalls[key].disconnects, -stalls[key].still_ms)):
        if lacking_bytes <= 0:
            break
        chosen.append(holder)
        lacking_bytes -= stalls[holder].held_bytes
    return chosen


class Line[Waiter]:
    """One part of the budget, and the clients that wait for it.

    Attributes:
        step_bytes: a reservation of any size is granted once this much is free. So nothing is too
            large to be served, and the part is exceeded by at most one reservation.
        used_bytes: what its holders say that they really have. The caches give way to that.
        waiting: the ticket, the size and the waiter of each request. Tickets are unique.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.step_bytes = max(1, limit_bytes // 4)
        self.held_bytes = self.used_bytes = 0
        self.waiting: list[tuple[int, int, Waiter]] = []
        self._missed_bytes = 0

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
        """Remove a waiter that was not served."""
        self._missed_bytes = next((size for own, size, _ in self.waiting if own == ticket), 0)
        self.waiting = [other for other in self.waiting if other[0] != ticket]

    def remove(self, ticket: int) -> None:
        """Remove a waiter that another part has served."""
        del self.waiting[bisect_left(self.waiting, (ticket,))]

    def end_round(self) -> int:
        """Return how much must be freed to serve all who wait.

        A Kafka consumer leaves the line between two requests, so one that left in this round counts.
        """
        sizes = [size for _, size, _ in self.waiting] or [self._missed_bytes]
        self._missed_bytes = 0
        wanted_bytes = sum(sizes[:-1]) + min(sizes[-1], self.step_bytes)
        return max(0, self.held_bytes + wanted_bytes - self.limit_bytes) if wanted_bytes else 0

    def grant(self) -> Waiter | None:
        """Reserve for the first waiter and return it, if there is room."""
        if not self.waiting or not self._fits(self.waiting[0][1]):
            return None
        _, size_bytes, waiter = self.waiting.pop(0)
        self._missed_bytes = 0
        self.held_bytes += size_bytes
        return waiter

    def _fits(self, size_bytes: int) -> bool:
        return self.held_bytes + min(size_bytes, self.step_bytes) <= self.limit_bytes


class Usage:
    """What one client's responses hold, and how much they have lately held for how long.

    Attributes:
        is_ahead: whether its last reservation came from the part for light clients.
    """

    __slots__ = ("_at_ms", "_byte_ms", "_held_bytes", "_is_known", "_most", "_waits", "is_ahead")

    def __init__[Waiter](self, line: LightLine[Waiter], now_ms: float) -> None:
        self._most = min(LIGHT_BYTES, line.step_bytes) * LIGHT_MS
        self._held_bytes, self._waits, self._byte_ms, self._at_ms = 0, 0, 0.0, now_ms
        self._is_known = self.is_ahead = False

    def add(self, by_bytes: int, now_ms: float) -> None:
        """Count memory that the client has taken or, if negative, returned."""
        self._advance(now_ms)
        self._held_bytes += by_bytes
        # A client that gives up its memory to wait for more has not had its response yet.
        if not self._held_bytes and not self._waits:
            self._is_known, self._byte_ms = True, self._byte_ms / 2

    def add_waits(self, count: int, now_ms: float) -> None:
        """Count reservations that begin or cease to wait. A client that waits does not rest."""
        self._advance(now_ms)
        self._waits += count

    @property
    def rank(self) -> int | None:
        """Its place among the light clients, or None if it is not one."""
        if self._byte_ms > self._most:
            return None
        return int(self._byte_ms) if self._is_known else _NEW_RANK

    def _advance(self, now_ms: float) -> None:
        passed_ms, self._at_ms = now_ms - self._at_ms, now_ms
        if self._held_bytes:
            self._byte_ms = min(self._byte_ms + self._held_bytes * passed_ms, MOST_USE * self._most)
        elif passed_ms >= RESTED_MS and not self._waits:
            self._is_known = True
            self._byte_ms *= 0.5 ** (passed_ms // RESTED_MS)


class LightLine[Waiter](Line[Waiter]):
    """The part for light clients. Its waiters also wait for the common part."""

    def ticket_for(self, rank: int | None, ticket: int, size_bytes: int) -> int:
        """Return the ticket here for a client with a ``Usage.rank``, or 0 if it may not come."""
        if rank is None or (rank == _NEW_RANK and size_bytes > self.limit_bytes // 2):
            return 0
        return rank << _TICKET_BITS | ticket

    def grant(self) -> Waiter | None:
        """Reserve for the lightest waiter and return it, if there is room."""
        if self.waiting:
            ticket, size_bytes, _ = self.waiting[0]
            is_new = ticket >> _TICKET_BITS == _NEW_RANK
            if is_new and self.held_bytes + size_bytes > self.limit_bytes // 2:
                return None
        return super().grant()
