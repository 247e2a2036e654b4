"""Lets a Fetch that has found no records wait longer while the server is busy.

A consumer asks again as soon as it has its answer, so idle consumers then poll less often. Records
still end the wait at once.

A crowd that polls also slows a move, each step of which waits for the event loop. So during a move,
such answers wait for its end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from woodpecker.base.runtime.scheduler import Kind, Scheduler

EMPTY_US = 100
# kafka-go, which uses no later version of Fetch than 10, gives up a fraction of a second after the
# wait that it has asked for.
PATIENT_VERSION = 11
# Together with the scheduler's patience, this stays below the 10 s that franz-go allows.
LULL_S = 2.0


class Lull:
    """Keeps the empty answers of one server back from the beginning of a move, for ``LULL_S`` at most.

    Attributes:
        waiting: What to call at its end, at most once for each Fetch. It is None between lulls.
    """

    def __init__(self) -> None:
        self.waiting: list[Callable[[], None]] | None = None
        self._timer: asyncio.TimerHandle | None = None  # stays set until the move has ended

    def follow(self, *, is_moving: bool) -> None:
        """Note whether any log is between two leaders."""
        if is_moving and self._timer is None:
            self.waiting = []
            self._timer = asyncio.get_running_loop().call_later(LULL_S, self._end)
        elif not is_moving and self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._end()

    def _end(self) -> None:
        waiting, self.waiting = self.waiting, None
        for line_up in waiting or ():
            line_up()


class EmptyAnswer:
    """Holds back the end of the one Fetch that waits on a connection."""

    __slots__ = ("_end_wait", "_is_urgent")

    def __init__(self) -> None:
        self._end_wait: Callable[[], None] | None = None
        self._is_urgent = False

    def when_due(
        self, scheduler: Scheduler, lull: Lull, version: int, end_wait: Callable[[], None]
    ) -> None:
        """Call ``end_wait`` now or in its turn, unless ``cancel`` is called first."""
        self._end_wait = end_wait
        if lull.waiting is not None and version >= PATIENT_VERSION and not self._is_urgent:
            send = partial(self._send, scheduler, end_wait)
            lull.waiting.append(partial(scheduler.join, Kind.EMPTY_ANSWER, send))
        elif scheduler.has_room or self._is_urgent:
            self._send(scheduler, end_wait)
        else:
            kind = Kind.EMPTY_ANSWER if version >= PATIENT_VERSION else Kind.OTHER
            scheduler.join(kind, partial(self._send, scheduler, end_wait))

    def hurry(self) -> None:
        """Hold nothing back, because another request waits on the connection."""
        self._is_urgent = True
        if (end_wait := self._end_wait) is not None:
            self._end_wait = None
            end_wait()

    def cancel(self) -> None:
        """Note that the Fetch has ended."""
        self._end_wait, self._is_urgent = None, False

    def _send(self, scheduler: Scheduler, end_wait: Callable[[], None]) -> None:
        if self._end_wait is end_wait:
            self._end_wait = None
            scheduler.charge(Kind.EMPTY_ANSWER, EMPTY_US)
            end_wait()
