"""Remembers where the ordinary subscriptions of a log stand, so that metrics need not read them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from woodpecker.streaming.core.values import Position

Key = tuple[int, str]  # the vcid and the name of a subscription


class CursorPositions:
    """One leader's copy of the positions. Only metrics may rely on it.

    Attributes:
        changes: the number of attempts to write or delete a subscription.
    """

    def __init__(self) -> None:
        self.done: dict[Key, Position] = {}
        self.changes = 0
        self._newer: set[Key] | None = None  # what has changed since a reload began

    def put(self, key: Key, done: Position | None) -> None:
        """Note a subscription's new position, or None if it was deleted."""
        if self._newer is not None:
            self._newer.add(key)
        if done is None:
            self.done.pop(key, None)
        else:
            self.done[key] = done

    @contextmanager
    def reloading(self) -> Iterator[dict[Key, Position]]:
        """Replace the copy with what the caller reads into the mapping. Later changes win."""
        newer, stored = set[Key](), dict[Key, Position]()
        self._newer = newer
        try:
            yield stored
        finally:
            self._newer = None
        self.done = {
            **{key: done for key, done in stored.items() if key not in newer},
            **{key: done for key, done in self.done.items() if key in newer},
        }
