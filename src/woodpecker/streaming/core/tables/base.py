"""What all tables of a fold have in common."""

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sized
from itertools import islice
from typing import Any, Self


class Table[K, V](dict[K, V]):
    """A dictionary of immutable rows that can copy and checkpoint itself.

    Readers use it like any dictionary, but only ``Fold.apply`` may change it. The order of the rows
    is part of the state, and a checkpoint preserves it.

    A table that has state beside its rows keeps it in instance attributes. Its constructor takes
    them as keyword arguments, and the checkpoint stores them under the same names.
    """

    def copy(self) -> Self:
        """Return an independent table. The rows are shared, since they never change."""
        make: Callable[..., Self] = type(self)
        return make(self, **vars(self))

    def checkpoint(self, name: str) -> dict[str, Any]:
        """Return the checkpoint fields of this table, with the rows under ``name``."""
        return {name: self, **vars(self)}

    def restore(self, stored: Mapping[str, Any]) -> None:
        """Take the state beside the rows from the fields of a checkpoint."""
        for name in vars(self):
            setattr(self, name, stored[name])

    def vcid_of(self, key: K) -> int:
        """Return the channel that a row follows in a split, or 0 if it stays in its log."""
        raise NotImplementedError

    def retain(self, keeps: Callable[[int], bool]) -> None:
        """Remove the rows that belong to the other side of a split."""
        for key in [key for key in self if not keeps(self.vcid_of(key))]:
            self.remove(key)

    def remove(self, key: K) -> V:
        """Remove a row and return it. A table with an index overrides this."""
        return self.pop(key)


class AgingTable[K, V](Table[K, V]):
    """A table in the order of its rows' ticks. A row whose tick changes must move to the end."""

    # A dictionary finds its first row only by stepping over all that were deleted before it. So the
    # first keys are kept with their ticks. As a slot they are neither copied nor stored.
    __slots__ = ("_front",)
    _front: deque[tuple[K, int]]

    def tick_of(self, row: V) -> int:
        """Return when a row was last used."""
        raise NotImplementedError

    def older_than(self, tick: int) -> Iterator[tuple[K, V]]:
        """Yield the rows from before a tick, oldest first. The table must not change meanwhile."""
        if not hasattr(self, "_front"):
            self._front = deque()
        front, at = self._front, 0
        while at < len(self):
            if at == len(front):
                rows = islice(self.items(), at, at + portion_of(self))
                front.extend([(key, self.tick_of(row)) for key, row in rows])
            key, used_tick = front[at]
            if (row := self.get(key)) is None or self.tick_of(row) != used_tick:
                del front[at]
            elif used_tick >= tick:
                return
            else:
                yield key, row
                at += 1


def portion_of(table: Sized) -> int:
    """Return how many of its oldest rows a table looks up at a time."""
    return max(16, len(table) // 64)


class VcidTable[V](Table[int, V]):
    """A table with at most one row for each channel, whose key is the vcid."""

    def vcid_of(self, key: int) -> int:
        """Return the key."""
        return key


class CoordinatorTable[V](Table[str, V]):
    """A table of groups or transactional ids by name."""

    def vcid_of(self, key: str) -> int:
        """Return 0, because the name alone decides which log coordinates it [C35]."""
        return 0


class PerChannelTable[K, V](Table[tuple[int, K], V]):
    """A table whose keys begin with a vcid. It finds a channel's rows without visiting the others.

    Add and remove rows with ``put`` and ``remove``, which keep the index current.
    """

    # The index is built when it is first needed. As a slot it is neither copied nor stored.
    __slots__ = ("_index",)
    _index: dict[int, dict[K, None]]

    def vcid_of(self, key: tuple[int, K]) -> int:
        """Return the first part of the key."""
        return key[0]

    def keys_of(self, vcid: int) -> list[tuple[int, K]]:
        """Return the keys of one channel."""
        if not hasattr(self, "_index"):
            self._index = {}
            for channel, name in self:
                self._index.setdefault(channel, {})[name] = None
        return [(vcid, name) for name in self._index.get(vcid, ())]

    def put(self, key: tuple[int, K], row: V) -> None:
        """Add or replace a row."""
        self[key] = row
        if hasattr(self, "_index"):
            self._index.setdefault(key[0], {})[key[1]] = None

    def remove(self, key: tuple[int, K]) -> V:
        """Remove a row and return it."""
        if hasattr(self, "_index"):
            names = self._index[key[0]]
            del names[key[1]]
            if not names:
                del self._index[key[0]]
        return self.pop(key)

    def drop_channel(self, vcid: int) -> None:
        """Remove the rows of a deleted channel."""
        for key in self.keys_of(vcid):
            self.remove(key)
