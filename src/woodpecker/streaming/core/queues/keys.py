"""The order of the messages of each key in a queue with ``ordered="key"``.

[C88] A key's next message is delivered only when the previous one is durably finished or rejected,
and no longer locked. Otherwise a new leader could deliver the first after the second, or two
workers could run both at once. Messages without a key are in no order.

[C1601] A redriven message follows those of its key that were in the channel at the redrive, one of
which may be running. The log has that point, so every leader arrives at the same order.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import takewhile

from woodpecker.streaming.core.queues.records import Turn
from woodpecker.streaming.core.queues.spans import Spans


class KeyOrder:
    """Links the open messages of each key. ``Deliveries`` tells it what is read and closed.

    A message that an earlier leader has delivered is the first open one of its key, so it may be
    delivered again before its key has been read.

    Attributes:
        unread: the offsets that are not closed, and whose keys are not known yet.
        turns: by offset and in their order, the redriven messages that wait to be linked.
    """

    __slots__ = ("_after", "_before", "_keys", "_last", "_linked", "turns", "unread")

    def __init__(self, unread: Spans[None]) -> None:
        self.unread = unread
        self.turns: dict[int, Turn] = {}
        self._linked: Spans[None] = Spans()
        self._keys: dict[int, int] = {}
        self._last: dict[int, int] = {}  # by key, the newest open offset
        self._before: dict[int, int] = {}
        self._after: dict[int, int] = {}

    def add(self, first: int, end: int, keys: Sequence[int | None]) -> None:
        """Link the next messages. ``keys`` has a digest of each key, or None if there is no key.

        Digests keep the memory small. If two are equal, messages only wait longer than needed.
        """
        for a, b, _ in self.unread.take(first, end):
            self._linked.put(a, b, None)
            for offset, key in enumerate(keys[a - first : b - first], a):
                if key is None:
                    continue
                before = self._last.get(key)
                if before is not None:
                    self._before[offset], self._after[before] = before, offset
                self._keys[offset], self._last[key] = key, offset

    def expect(self, redriven: Iterable[tuple[int, int, Turn]]) -> None:
        """Take note of redriven messages, which come after all that it knows of already."""
        for first, end, turn in sorted(redriven, key=lambda row: (row[2].behind, row[2].number)):
            self._linked.put(first, end, None)
            self.turns.update(dict.fromkeys(range(first, end), turn))

    def link_due(self) -> list[int]:
        """Link the redriven messages whose predecessors have all been read, and return them."""
        reached = self.unread.rows[0][0]
        due = list(takewhile(lambda offset: self.turns[offset].behind <= reached, self.turns))
        for offset in due:
            if (key := self.turns.pop(offset).key) is not None:
                if (before := self._last.get(key)) is not None:
                    self._before[offset], self._after[before] = before, offset
                self._keys[offset], self._last[key] = key, offset
        return due

    def is_blocked(self, offset: int) -> bool:
        """Return whether an earlier message of the same key is still open."""
        return offset in self._before

    def newest_of_busiest(self) -> int | None:
        """Return the last offset of the key with the most open messages, if any key has several."""
        if not self._before:
            return None
        ((key, _),) = Counter(self._keys.values()).most_common(1)
        return self._last[key]

    def close(self, first: int, end: int) -> list[int]:
        """Forget closed messages, and return the offsets that have become the first of a key."""
        self.unread.take(first, end)
        freed = []
        for a, b, _ in self._linked.take(first, end):
            for offset in range(a, b):
                after = self._unlink(offset)
                if after is not None and not first <= after < end:
                    freed.append(after)
        return freed

    def _unlink(self, offset: int) -> int | None:
        key = self._keys.pop(offset, None)
        if key is None:
            self.turns.pop(offset, None)
            return None
        before, after = self._before.pop(offset, None), self._after.pop(offset, None)
        if after is None:
            if before is None:
                del self._last[key]
            else:
                self._last[key] = before
                del self._after[before]
        elif before is None:
            del self._before[after]
            return after
        else:
            self._before[after], self._after[before] = before, after
        return None

    def copy(self) -> KeyOrder:
        """Return an independent copy."""
        other = KeyOrder(self.unread.copy())
        other._linked, other.turns = self._linked.copy(), dict(self.turns)
        other._keys, other._last = dict(self._keys), dict(self._last)
        other._before, other._after = dict(self._before), dict(self._after)
        return other

    def state(self) -> tuple[object, ...]:
        """Return a hashable value that is equal for equal states."""
        links = tuple(sorted(self._keys.items())), tuple(sorted(self._before.items()))
        return tuple(self.unread), tuple(self._linked), links, tuple(self.turns.items())
