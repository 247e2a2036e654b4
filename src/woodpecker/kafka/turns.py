"""Lets the connections that have a backlog of requests take turns."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

# However many connections wait, the event loop looks at its other work after this many turns.
TURNS_AT_ONCE = 4


class Turns:
    """Gives each connection in the line one turn, in the order in which they joined it."""

    def __init__(self) -> None:
        self._line: deque[Callable[[], None]] = deque()
        self._is_scheduled = False

    def join(self, take_turn: Callable[[], None]) -> None:
        """Call ``take_turn`` once, in a later iteration of the event loop. It must not raise."""
        self._line.append(take_turn)
        self._schedule()

    def _schedule(self) -> None:
        if self._line and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._run)

    def _run(self) -> None:
        for _ in range(min(len(self._line), TURNS_AT_ONCE)):
            self._line.popleft()()
        self._is_scheduled = False
        self._schedule()
