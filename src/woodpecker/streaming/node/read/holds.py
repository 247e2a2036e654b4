"""Tells whoever moves a channel's start how far its subscriptions have come [C22]."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.read.cursor_positions import CursorPositions


class HoldChanges:
    """Knows the subscriptions of one leader, including those that are being created or reset.

    Args:
        reload: reads the stored subscriptions into ``positions``.
    """

    def __init__(self, positions: CursorPositions, reload: Callable[[], Awaitable[object]]) -> None:
        self._positions = positions
        self._reload = reload
        self._loading = asyncio.Lock()
        self._is_loaded = False
        self._placing: list[tuple[int, int]] = []  # the vcid and seq of each unfinished write

    async def load(self) -> None:
        """Read the subscriptions, unless they are known. Raises: WoodpeckerError."""
        async with self._loading:
            if not self._is_loaded:
                await self._reload()
                self._is_loaded = True

    @contextmanager
    def placing(self, vcid: int, seq: int) -> Iterator[None]:
        """Hold a channel from ``seq`` on while a subscription is being put there."""
        self._placing.append((vcid, seq))
        try:
            yield
        except BaseException:
            # The write may have succeeded all the same.
            self._is_loaded = False
            raise
        finally:
            self._placing.remove((vcid, seq))

    def lowest(self, vcid: int) -> Position | None:
        """Return the lowest position of a channel's subscriptions."""
        stored = [done for key, done in self._positions.done.items() if key[0] == vcid]
        unfinished = [Position(seq) for other, seq in self._placing if other == vcid]
        return min([*stored, *unfinished], default=None)
