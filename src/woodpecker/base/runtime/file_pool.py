"""A few threads for blocking file work, with a time limit for a disk or mount that hangs.

A system call cannot be interrupted. So when work has made no progress for too long, its caller gets
an error and its thread is *abandoned*: the system call may still complete, but the work stops at its
next ``begin_step``. Abandoned threads are not replaced, and do not keep the process from exiting.

Time is counted in the ticks of one timer. A call therefore needs no timer of its own, and a pause of
the whole process is not blamed on the disk.
"""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any, BinaryIO

from woodpecker.base.runtime.thread_starts import no_thread, try_to_start
from woodpecker.errors import Closed, OutcomeUnknown, Unavailable

THREADS_MAX = 8
TICK_S = 1.0
LIMIT_TICKS = 10
# A local disk that keeps a call waiting is more likely busy than gone, so its limit is longer.
LOCAL_PATIENCE = 6
# A step gets one more tick for each so many bytes that it moves.
BYTES_PER_TICK = 1 << 20


# The result, the work, and whether the work must run even after its caller was given an error.
_Job = tuple["asyncio.Future[Any]", Callable[[], Any], bool]


class _Worker(threading.Thread):
    """A thread of a pool, and how its work is getting on."""

    result: asyncio.Future[Any] | None = None
    given_up: asyncio.Future[Any] | None = None
    ticks = 0

    @property
    def is_abandoned(self) -> bool:
        return self.given_up is not None and self.given_up is self.result


def begin_step(size_bytes: int = 0) -> None:
    """Restart the time limit of this thread's work, with extra time for ``size_bytes``.

    Call it in long loops, and before each change that others can see.

    Raises: OutcomeUnknown: the limit has passed already, so the work must stop.
    """
    worker = threading.current_thread()
    if isinstance(worker, _Worker):
        if worker.given_up is worker.result:
            raise OutcomeUnknown(f"{worker.name}: the work was stopped after its time limit")
        worker.ticks = -(size_bytes // BYTES_PER_TICK)


def close_if_late(file: BinaryIO) -> BinaryIO:
    """Return a file that this thread has just opened, or close it and raise as ``begin_step``."""
    try:
        begin_step()
    except OutcomeUnknown:
        file.close()
        raise
    return file


async def run_limited[T](name: str, work: Callable[[], T], patience: int = 1) -> T:
    """Run one piece of work in a thread, with the time limit. It must be harmless if it ends late.

    Raises: Unavailable: the directory ``name`` does not answer. Also whatever ``work`` raises.
    """
    # A loop with virtual time cannot wait for a thread.
    if not getattr(asyncio.get_running_loop(), "has_threads", True):
        return work()
    pool = ThreadPool(name, lambda: patience)
    try:
        return await pool.run(work)
    except OutcomeUnknown as error:
        raise Unavailable(str(error)) from error
    finally:
        pool.stop()


async def run_on_path[T](path: Path, work: Callable[[], T]) -> T:
    """Like ``run_limited``, but with the longer limit, because ``path`` may be on a busy disk."""
    return await run_limited(str(path), work, LOCAL_PATIENCE)


class ThreadPool:
    """Runs functions in its own daemon threads, started one by one as they are needed.

    Args:
        patience: returns the factor by which the time limit is longer than usual.
    Concurrency: ``run`` and ``close`` on one event loop.
    """

    def __init__(self, name: str, patience: Callable[[], int] = lambda: 1) -> None:
        self._name = name
        self._patience = patience
        self._queue: SimpleQueue[_Job | None] = SimpleQueue()
        self._workers: list[_Worker] = []
        self._unfinished = 0
        self._timer: asyncio.TimerHandle | None = None
        self._drained = asyncio.Event()
        self._closed = False

    async def run[T](self, work: Callable[[], T], *, is_cleanup: bool = False) -> T:
        """Run ``work`` in a thread. Cancellation: work that has been handed over may still run.

        Args:
            is_cleanup: run it whenever a thread becomes free, even after Unavailable.
        Raises:
            OutcomeUnknown: it ran out of time, and its current step may still take effect.
            Unavailable: all threads hang, or there is none, so it was not started.
            Closed: after ``close``; and whatever ``work`` raises.
        """
        if self._closed:
            raise Closed(f"{self._name} is closed; open a new store")
        if self._unfinished >= len(self._workers) < THREADS_MAX:
            self._start_thread()
        loop = asyncio.get_running_loop()
        result: asyncio.Future[T] = loop.create_future()
        self._unfinished += 1
        if self._timer is None:
            self._timer = loop.call_later(TICK_S, self._tick)
        self._queue.put((result, work, is_cleanup))
        return await result

    async def close(self) -> None:
        """Stop, and wait until all work has ended or has run out of time."""
        self.stop()
        await self._drained.wait()

    def stop(self) -> None:
        """Refuse new work, and let the threads end after the work that they were given."""
        if not self._closed:
            self._closed = True
            for _ in self._workers:
                self._queue.put(None)
            self._finish_if_drained()

    def _start_thread(self) -> None:
        # A program that keeps reconnecting must not leave more threads behind each time.
        if not self._workers and _count_abandoned(self._name) >= THREADS_MAX:
            raise Unavailable(self._silence())
        worker: _Worker = _Worker(target=lambda: self._work(worker), name=self._name, daemon=True)
        if try_to_start(worker):
            self._workers.append(worker)
        elif not self._workers:
            raise no_thread(self._name)

    def _work(self, worker: _Worker) -> None:
        while (job := self._queue.get()) is not None:
            result, work, _ = job
            worker.ticks, worker.result = 0, result
            value: Any = None
            error: BaseException | None = None
            try:
                value = work()
            except BaseException as raised:  # noqa: BLE001  it belongs to the one who waits
                error = raised
            worker.result = worker.given_up = None
            try:
                result.get_loop().call_soon_threadsafe(self._deliver, result, value, error)
            except RuntimeError:  # the loop was closed meanwhile: nobody waits any more
                return
            del job, work, result, value, error  # an idle thread must not keep buffers alive

    def _deliver(
        self, result: asyncio.Future[Any], value: object, error: BaseException | None
    ) -> None:
        self._unfinished -= 1
        if self._closed:
            self._finish_if_drained()
        if result.done():
            return
        if error is not None:
            result.set_exception(error)
        else:
            result.set_result(value)

    def _tick(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(TICK_S, self._tick) if self._unfinished else None
        for worker in self._workers:
            if (result := worker.result) is not None:
                worker.ticks += 1
                if worker.ticks > LIMIT_TICKS * self._patience():
                    worker.given_up = result
                    if not result.done():
                        result.set_exception(OutcomeUnknown(self._silence()))
        if all(worker.is_abandoned for worker in self._workers):
            self._refuse_waiting()
            if self._closed:
                self._finish()
        elif self._closed:
            self._finish_if_drained()

    def _refuse_waiting(self) -> None:
        """Fail the queued work. No thread can start what has been taken out of the queue."""
        jobs = []
        with suppress(Empty):
            while True:
                jobs.append(self._queue.get_nowait())
        for job in jobs:
            if job is not None:
                result, _, is_cleanup = job
                if not result.done():
                    result.set_exception(Unavailable(self._silence()))
                if not is_cleanup:
                    self._unfinished -= 1
                    continue
            self._queue.put(job)

    def _finish_if_drained(self) -> None:
        if self._unfinished == sum(worker.is_abandoned for worker in self._workers):
            self._finish()

    def _finish(self) -> None:
        self._drained.set()
        if self._timer is not None:
            self._timer.cancel()

    def _silence(self) -> str:
        limit_s = LIMIT_TICKS * self._patience() * TICK_S
        return f"{self._name} has not answered for {limit_s:g} s; check the disk or mount"


def _count_abandoned(name: str) -> int:
    workers = (thread for thread in threading.enumerate() if isinstance(thread, _Worker))
    return sum(worker.name == name and worker.is_abandoned for worker in workers)
