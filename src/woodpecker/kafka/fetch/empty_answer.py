"""Lets a Fetch that has found no records wait longer while the server is busy.

A consumer asks again as soon as it has its answer, so idle consumers then poll less often. Records
still end the wait at once.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from woodpecker.base.runtime.scheduler import Kind, Scheduler

EMPTY_US = 100
# kafka-go, which uses no later version of Fetch than 10, gives up a fraction of a second after the
# wait that it has asked for.
PATIENT_VERSION = 11


class EmptyAnswer:
    """Holds back the end of the one Fetch that waits on a connection."""

    __slots__ = ("_end_wait", "_is_urgent")

    def __init__(self) -> None:
        self._end_wait: Callable[[], None] | None = None
        self._is_urgent = False

    def when_due(self, scheduler: Scheduler, version: int, end_wait: Callable[[], None]) -> None:
        """Call ``end_wait`` now or in its turn, unless ``cancel`` is called first."""
        self._end_wait = end_wait
        if scheduler.has_room or self._is_urgent:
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
