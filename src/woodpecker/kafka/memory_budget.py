"""Divides the memory for unanswered requests among all Kafka connections of a server.

A request is *waiting* until it starts, for example behind a quota, and *writing* from then until
its response. Each kind has its own part of the budget, so a throttled backlog takes nothing from
producers that are served. Within a part, a connection may hold as much as is still free. Busy
connections therefore get equal shares, and leave one more share for a newcomer.

No connection waits for another one: it is read again at the latest when its own requests are
answered. In return, each may exceed the budget by ``OWN_BYTES``, one read and one request.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import NamedTuple

WAITING_BYTES, WRITING_BYTES = 96 << 20, 160 << 20
# A connection that holds no more than this is always read, and is not counted.
OWN_BYTES = 256 << 10


class Held(NamedTuple):
    """The size of the requests of one connection, or of all."""

    waiting: int = 0
    writing: int = 0


NOTHING = Held()


def has_room(own: Held, total: Held, *, most_bytes: int, borrowed_bytes: int) -> bool:
    """Return whether a connection may read more.

    Args:
        total: What all connections hold, including this one.
        most_bytes: What one connection may hold, unless the logs have borrowed memory.
        borrowed_bytes: What the logs have borrowed to keep more in flight to a distant bucket.
    """
    if sum(own) > most_bytes and sum(total) > most_bytes + borrowed_bytes:
        return False
    if own.waiting and own.waiting > WAITING_BYTES - total.waiting:
        return False
    return min(own.writing, most_bytes) <= WRITING_BYTES + borrowed_bytes - total.writing


class MemoryBudget:
    """Keeps the sum of what the connections hold.

    Args:
        borrowed_bytes: Returns ``Partitions.borrowed_bytes``.
    """

    def __init__(self, borrowed_bytes: Callable[[], int] = int) -> None:
        self.total = NOTHING
        self._borrowed_bytes = borrowed_bytes
        self._held: dict[Hashable, Held] = {}

    def admits(self, connection: Hashable, own: Held, most_bytes: int) -> bool:
        """Note what a connection holds now, and return whether it may read more."""
        self._add(own, self._held.get(connection, NOTHING))
        self._held[connection] = own
        borrowed_bytes = self._borrowed_bytes()
        return has_room(own, self.total, most_bytes=most_bytes, borrowed_bytes=borrowed_bytes)

    def release(self, connection: Hashable) -> None:
        """Stop counting a connection."""
        self._add(NOTHING, self._held.pop(connection, NOTHING))

    def _add(self, new: Held, old: Held) -> None:
        waiting, writing = self.total
        self.total = Held(waiting + new.waiting - old.waiting, writing + new.writing - old.writing)
