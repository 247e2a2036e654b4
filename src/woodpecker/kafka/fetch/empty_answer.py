"""Lets a Fetch that has found no records wait longer while the server is busy.

A consumer asks again as soon as it has its answer, so idle consumers then poll less often. Records
still end the wait at once.

A crowd that polls also slows a move, each step of which waits for the event loop. So during a move,
such answers wait for its end, and a crowd's a little longer, until the busy consumers have reconnected.
"""

import asyncio
from collections.abc import Callable
from functools import partial

from woodpecker.base.runtime.scheduler import Kind, Scheduler

EMPTY_US = 100
# kafka-go, which uses no later version of Fetch than 10, gives up a fraction of a second after the
# wait that it has asked for.
PATIENT_VERSION = 11
# Together with the scheduler's patience, this stays below the 10 s that franz-go allows.
LULL_S = 3.5
LINGER_S = 0.001  # after the end of a move, for each answer that waits


class Lull:
    """Keeps the empty answers of one server back from the beginning of a move, for ``LULL_S`` at most.

    Attributes:
        waiting: What to call at its end, at most once for each Fetch. It is None between lulls.
    """

    def __init__(self) -> None:
        self.waiting: list[Callable[[], None]] | None = None
        self._is_moving = False
        self._timer: asyncio.TimerHandle | None = None
        self._latest_s = 0.0

    def follow(self, *, is_moving: bool) -> None:
        """Note whether any log is between two leaders."""
        if is_moving == self._is_moving:
            return
        self._is_moving, loop = is_moving, asyncio.get_running_loop()
        if self.waiting is None:
            if not is_moving:
                return
            self.waiting, self._latest_s = [], loop.time() + LULL_S
        if self._timer is not None:
            self._timer.cancel()
        linger_s = LULL_S if is_moving else LINGER_S * len(self.waiting)
        self._timer = loop.call_at(min(loop.time() + linger_s, self._latest_s), self._end)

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
