"""Finds out whether a job is the cause of its worker's failures.

The leader halves the groups of suspects, and this module sees only those that are left alone.
A queue sends such a suspect to a worker that holds nothing else, but it knows only its own
partition, and cannot tell a prefetched message from a running one. The client therefore runs the
suspect alone among all partitions, and tells the leader before it does [C140].
"""

# ruff: noqa: SLF001  the private fields of messages belong to the client

import asyncio
import math
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress

from woodpecker.streaming.client.queues.worker import SharedMessage, Worker
from woodpecker.streaming.core.queues.rules import alone_wait_ms, is_exhausted

# The answer only proves that the report has left the process. After this long that is certain too.
NOTED_S = 1.0

_Job = tuple[Worker, int]  # with its offset


class Suspects:
    """Decides when the program of one subscription gets its suspects.

    Args:
        workers: the subscription's workers.
        ready: returns its ordinary prefetched messages.

    Attributes:
        waiting: the suspects that the program has not taken, oldest first.
    """

    def __init__(self, workers: list[Worker], ready: Callable[[], Iterable[SharedMessage]]) -> None:
        self.waiting: deque[SharedMessage] = deque()
        self.ack_wait_ms = 0
        self._workers = workers
        self._ready = ready
        self._drain_until_ms: float | None = None
        self._alone: _Job | None = None
        self._alone_until_ms = 0.0
        self._beside_others: set[_Job] = set()
        self._sole: _Job | None = None  # the only running job at the last ``report_overdue``

    def hold_up_others(self, now_ms: float) -> bool:
        """Return whether the program must get no ordinary message now."""
        return bool(self.waiting) or self._runs_alone(now_ms)

    def is_due(self, now_ms: float) -> bool:
        """Return whether a program that asks for a message may get the first suspect.

        The program's other jobs get a moment to finish. If that has once been too short,
        later suspects do not wait again until one of them has found the program idle.
        """
        if not self.waiting or self._runs_alone(now_ms):
            return False
        if self._drain_until_ms is None:
            self._drain_until_ms = now_ms + alone_wait_ms(self.ack_wait_ms)
        return now_ms >= self._drain_until_ms or not self._running(now_ms)

    async def take(self, now_ms: float) -> SharedMessage | None:
        """Return the suspect that is due, or None if it has gone back to the queue meanwhile.

        Cancelling it loses nothing.
        """
        suspect = self.waiting[0]
        worker, offset = job = _job_of(suspect)
        if now_ms - suspect._arrival.at_ms >= self.ack_wait_ms / 20:
            # The time that it has waited here must not be missing from its run.
            worker.extend([offset], now_ms)
        if self._running(now_ms):
            self._beside_others.add(job)
            return self.waiting.popleft()
        is_last = is_exhausted(suspect.delivery_count, worker.max_deliveries)
        if is_last:
            # A crash could otherwise always be faster than the report.
            worker.report_running(offset, is_alone=True)
            with suppress(TimeoutError):
                async with asyncio.timeout(NOTED_S):
                    await worker.wait_noted()
            if not self.waiting or self.waiting[0] is not suspect:
                return None
        self._alone, self._drain_until_ms = job, None
        self._alone_until_ms = math.inf if is_last else now_ms + alone_wait_ms(self.ack_wait_ms)
        return self.waiting.popleft()

    def report_overdue(self, now_ms: float) -> None:
        """Report the jobs that have used half of their time, if no other job can be the reason.

        That is true of a suspect, which is never part of a batch, and of a job that has been the
        only one since the last call.
        """
        running = self._running(now_ms)
        self._beside_others.intersection_update(running)
        before, self._sole = self._sole, next(iter(running)) if len(running) == 1 else None
        for job, locked_ms in running.items():
            worker, offset = job
            is_own = job in self._beside_others or job == before == self._sole != self._alone
            if is_own and worker.max_deliveries and now_ms - locked_ms >= self.ack_wait_ms / 2:
                worker.report_running(offset, is_alone=False)

    def _runs_alone(self, now_ms: float) -> bool:
        if self._alone is not None and (
            now_ms >= self._alone_until_ms or self._alone not in self._running(now_ms)
        ):
            self._alone = None
        return self._alone is not None

    def _running(self, now_ms: float) -> dict[_Job, float]:
        """Return the jobs that the program has taken and still holds, and when they were locked."""
        untaken = {_job_of(message) for message in (*self._ready(), *self.waiting)}
        return {
            (worker, offset): locked_ms
            for worker in self._workers
            for offset, locked_ms in worker.unsettled().items()
            if (worker, offset) not in untaken and now_ms - locked_ms < self.ack_wait_ms
        }


def _job_of(message: SharedMessage) -> _Job:
    return message._arrival.worker, message._offset
