"""Divides the memory for unanswered requests among all Kafka connections of a server.

A request is *waiting* until it starts, for example behind a quota, and *writing* from then until
its response. Each kind has its own part of the budget, so a throttled backlog takes nothing from
producers that are served. Within a part, a connection may hold as much as is still free. Busy
connections therefore get equal shares, and leave one more share for a newcomer.

A connection is read again at the latest when its own requests are answered. Only a request that is
larger than ``OWN_BYTES`` may then have to wait for other connections, before the rest of it is read.

Where the logs are on disks, a connection may be writing no more than a native stream. That
keeps a disk busy, and anything more would only queue in front of the other producers' messages.
"""

from collections.abc import Callable, Hashable
from typing import NamedTuple

from woodpecker.streaming.core.memory import Purpose
from woodpecker.streaming.node.memory import MemoryBudget

# Both shrink in proportion if the budget has less for requests.
WAITING_BYTES, WRITING_BYTES = 96 << 20, 160 << 20
# A connection that holds no more than this is always read, and is not counted.
OWN_BYTES = 256 << 10
DISK_WRITING_BYTES = 16 << 20


class Held(NamedTuple):
    """The size of the requests of one connection, or of all."""

    waiting: int = 0
    writing: int = 0


NOTHING = Held()


def has_room(
    own: Held, total: Held, limits: Held, *, most_bytes: int, borrowed_bytes: int,
    writes_objects: bool,
) -> bool:  # fmt: skip
    """Return whether a connection may read more.

    Args:
        total: What all connections hold, including this one.
        most_bytes: What one connection may hold, unless the logs have borrowed memory.
        borrowed_bytes: What the logs have borrowed to keep more in flight to a distant bucket.
        writes_objects: Whether any log is in mode ``object``.
    """
    if own.writing > DISK_WRITING_BYTES and not writes_objects:
        return False
    if sum(own) > most_bytes and sum(total) > most_bytes + borrowed_bytes:
        return False
    if own.waiting and own.waiting > limits.waiting - total.waiting:
        return False
    return min(own.writing, most_bytes) <= limits.writing + borrowed_bytes - total.writing


class RequestShares:
    """Keeps the sum of what the connections hold, and counts it in the budget of the process.

    Args:
        borrowed_bytes, writes_objects: Return those attributes of ``LedPartitions``.
    """

    def __init__(
        self,
        memory: MemoryBudget | None = None,
        borrowed_bytes: Callable[[], int] = int,
        writes_objects: Callable[[], bool] = lambda: True,
    ) -> None:
        self.total = NOTHING
        self.memory = memory or MemoryBudget()
        scale = min(1.0, self.memory.requests.limit_bytes / (WAITING_BYTES + WRITING_BYTES))
        self._limits = Held(int(scale * WAITING_BYTES), int(scale * WRITING_BYTES))
        self._borrowed_bytes = borrowed_bytes
        self._writes_objects = writes_objects
        self._held: dict[Hashable, Held] = {}
        self._reserved_bytes = 0
        # These are only measured, because nobody should wait in line for a throttled client.
        # Requests other than Produce count with much more than their size, hence the limit.
        meters = self.memory.meters[Purpose.REQUESTS]
        meters.append(lambda: min(self.total.waiting, self._limits.waiting))
        self.orphaned_bytes = 0
        self._orphans: dict[Hashable, int] = {}
        meters.append(lambda: self.orphaned_bytes)

    def note_orphaned(self, connection: Hashable, size_bytes: int) -> None:
        """Note what a connection still holds after its client has left."""
        self.orphaned_bytes += size_bytes - self._orphans.pop(connection, 0)
        if size_bytes:
            self._orphans[connection] = size_bytes

    def admits(self, connection: Hashable, own: Held, most_bytes: int) -> bool:
        """Note what a connection holds now, and return whether it may read more."""
        borrowed_bytes = self._borrowed_bytes()
        self._add(own, self._held.get(connection, NOTHING), borrowed_bytes)
        self._held[connection] = own
        return has_room(
            own, self.total, self._limits, most_bytes=most_bytes, borrowed_bytes=borrowed_bytes,
            writes_objects=self._writes_objects(),
        )  # fmt: skip

    def release(self, connection: Hashable) -> None:
        """Stop counting a connection."""
        if connection in self._held:
            self._add(NOTHING, self._held.pop(connection), self._borrowed_bytes())

    def _add(self, new: Held, old: Held, borrowed_bytes: int) -> None:
        waiting, writing = self.total
        self.total = Held(waiting + new.waiting - old.waiting, writing + new.writing - old.writing)
        if by_bytes := max(0, self.total.writing - borrowed_bytes) - self._reserved_bytes:
            self._reserved_bytes += by_bytes
            self.memory.add(self.memory.requests, by_bytes)
