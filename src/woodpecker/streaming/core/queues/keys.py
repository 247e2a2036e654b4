"""The order of the messages of each key in a queue with ``ordered="key"``.

[C88] A key's next message is delivered only when the previous one is durably finished or rejected,
and no longer locked. Otherwise a new leader could deliver the first after the second, or two
workers could run both at once. Messages without a key are in no order.
"""

from collections import Counter
from collections.abc import Sequence

from woodpecker.streaming.core.queues.spans import Spans


class KeyOrder:
    """Links the open messages of each key. ``Deliveries`` tells it what is read and closed.

    A message that an earlier leader has delivered is the first open one of its key, so it may be
    delivered again before its key has been read.

    Attributes:
        unread: the offsets that are not closed, and whose keys are not known yet.
    """

    __slots__ = ("_after", "_before", "_keys", "_last", "_linked", "unread")

    def __init__(self, unread: Spans[None]) -> None:
        self.unread = unread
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
                if after is not None and after >= end:
                    freed.append(after)
        return freed

    def _unlink(self, offset: int) -> int | None:
        key = self._keys.pop(offset, None)
        if key is None:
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
        other._linked = self._linked.copy()
        other._keys, other._last = dict(self._keys), dict(self._last)
        other._before, other._after = dict(self._before), dict(self._after)
        return other

    def state(self) -> tuple[object, ...]:
        """Return a hashable value that is equal for equal states."""
        return tuple(self.unread), tuple(self._linked), tuple(sorted(self._keys.items()))
