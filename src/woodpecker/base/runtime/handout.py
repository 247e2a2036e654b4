"""Lets a program take items from an event loop one by one, without a thread switch for each."""

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any

# A blocking reader gathers what has arrived until it has this much. Switching threads then costs
# little beside the work for the items themselves.
GATHER_ITEMS, GATHER_BYTES = 1_000, 1 << 20


class Handout[T]:
    """Items that the event loop has prepared. It can always tell which of them the program has taken.

    Attributes:
        items: Any number of threads may take from it, and each item goes to one of them. Write
            ``for item in items: return item``, because Python handles signals after a call of
            ``next``, where Ctrl-C would lose the item.
    """

    __slots__ = ("_count", "_first_recalled", "_queue", "items")

    def __init__(self, items: Iterable[T] = ()) -> None:
        # Unlike a list, a queue keeps nothing alive that the program has taken.
        self._queue: deque[Any] = deque(items)
        self._count = len(self._queue)
        self._queue.append(None)
        self._first_recalled: T | None = None
        self.items: Iterator[T] = iter(self._queue.popleft, None)

    @property
    def left(self) -> int:
        """The number of items that can still be taken."""
        return (len(self._queue) or 1) - 1

    @property
    def taken(self) -> int:
        """The number of items that the program has taken."""
        return self._count + 1 - (len(self._queue) or 1)

    @property
    def first_untaken(self) -> T | None:
        """The first item that the program has not taken, even if it was recalled."""
        try:
            return self._queue[0]  # type: ignore[no-any-return]  # an item, or the None at the end
        except IndexError:
            return self._first_recalled

    def recall(self) -> list[T]:
        """Take back all that is left, in one step."""
        if rest := list(self.items):
            self._count -= len(rest)
            self._first_recalled = rest[0]
        return rest
