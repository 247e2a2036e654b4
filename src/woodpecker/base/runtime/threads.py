"""A small pool of threads for blocking work. They start on demand and end when idle.

A ``Lane`` runs its jobs in order, on one thread at a time. Ten thousand lanes share a handful of
threads, and none keeps a thread for long while others wait.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any

from woodpecker.base.runtime.thread_starts import RETRY_S, is_refusal, warn_of_wait

Work = Callable[[], None]

_IDLE_S = 5.0  # a thread without work ends after this
_TURN = 8  # the jobs that a lane runs before it yields its thread


def post(loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *args: Any) -> bool:  # noqa: ANN401
    """Call back in the loop's thread; False if the loop is closed and nobody listens any more."""
    try:
        loop.call_soon_threadsafe(callback, *args)
    except RuntimeError:
        return False
    return True


class Threads:
    """At most ``limit`` daemon threads: a disk that hangs must not keep the process from ending.

    If the system refuses a thread, the work stays queued, and the event loop tries again.
    """

    def __init__(self, name: str, limit: int) -> None:
        self._name = name
        self._limit = limit
        self._queue: SimpleQueue[Work | None] = SimpleQueue()
        self._lock = threading.Lock()
        self._count = 0
        self._free = 0  # idle threads that no queued job has claimed yet
        self._retries_on: asyncio.AbstractEventLoop | None = None

    def put(self, work: Work) -> None:
        """Do ``work`` (which must not raise) as soon as a thread is free. From any thread."""
        with self._lock:
            self._queue.put(work)
            if self._free:
                self._free -= 1
                return
            if self._count == self._limit:
                return
            self._count += 1
        self._start_thread()

    async def run[T](
        self, work: Callable[[], T], discard: Callable[[T], object] | None = None
    ) -> T:
        """Result of ``work``, done in a thread.

        Cancellation: the work is done nevertheless; ``discard`` then gets its result, in a thread.
        """
        return await _start(self.put, work, discard)

    def stop(self) -> None:
        """Let the threads end once the work that waits is done."""
        with self._lock:
            for _ in range(self._count):
                self._queue.put(None)

    def _serve(self) -> None:
        while True:
            work = self._next()
            if work is not None:
                work()
            elif self._leave():
                return
            del work  # it may hold a buffer, and the next job may not come soon

    def _next(self) -> Work | None:
        try:
            return self._queue.get_nowait()
        except Empty:
            return self._wait()

    def _leave(self) -> bool:
        """Return whether this thread may end. The last one stays if work has just arrived."""
        with self._lock:
            may_end = self._queue.empty() or self._count > 1
            self._count -= may_end
        return may_end

    def _start_thread(self) -> None:
        """Start a thread that has been counted already."""
        try:
            threading.Thread(target=self._serve, name=self._name, daemon=True).start()
        except RuntimeError as error:
            with self._lock:
                self._count -= 1
            if not is_refusal(error):
                raise
            self._retry_later()

    def _retry_later(self) -> None:
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            # Only the pool's own threads put work from outside a loop, and they will get to it.
            return
        if self._retries_on is not loop:
            self._retries_on = loop
            warn_of_wait(self._name)
            loop.call_later(RETRY_S, self._retry, loop)

    def _retry(self, loop: asyncio.AbstractEventLoop) -> None:
        with self._lock:
            is_needed = not self._queue.empty() and self._count < self._limit
            self._count += is_needed
        if is_needed:
            self._start_thread()
            # More work may be waiting, also if this thread has started.
            loop.call_later(RETRY_S, self._retry, loop)
        else:
            self._retries_on = None

    def _wait(self) -> Work | None:
        with self._lock:
            # Nobody would subtract this thread again for a job that is queued already.
            with suppress(Empty):
                return self._queue.get_nowait()
            self._free += 1
        while True:
            try:
                work = self._queue.get(timeout=_IDLE_S)
            except Empty:
                with self._lock:
                    if self._queue.empty():
                        self._free = max(0, self._free - 1)
                        return None
                continue
            if work is None:
                # This thread was stopped, so later work must not count on it.
                with self._lock:
                    self._free = max(0, self._free - 1)
            return work


class Lane:
    """Runs jobs in order on a shared pool, never two at once."""

    def __init__(self, threads: Threads) -> None:
        self._threads = threads
        self._lock = threading.Lock()
        self._work: deque[Work] = deque()
        self._is_running = False

    @property
    def is_idle(self) -> bool:
        """Whether nothing is under way or waiting."""
        return not self._is_running

    def put(self, work: Work) -> None:
        """Do ``work`` (which must not raise) after all that was put before it."""
        with self._lock:
            self._work.append(work)
            if self._is_running:
                return
            self._is_running = True
        self._threads.put(self._turn)

    def start[T](
        self, work: Callable[[], T], discard: Callable[[T], object] | None = None
    ) -> asyncio.Future[T]:
        """Do ``work`` after all that was put before it, even if the future is cancelled: see ``Threads.run``."""
        return _start(self.put, work, discard)

    def _turn(self) -> None:
        for _ in range(_TURN):
            with self._lock:
                if not self._work:
                    self._is_running = False
                    return
                work = self._work.popleft()
            work()
            del work
        self._threads.put(self._turn)


def _start[T](
    put: Callable[[Work], None], work: Callable[[], T], discard: Callable[[T], object] | None
) -> asyncio.Future[T]:
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    def settle(result: T) -> None:
        if not future.done():
            future.set_result(result)
        elif discard is not None:
            put(lambda: _ignore(discard, result))

    def fail(error: BaseException) -> None:
        if not future.done():
            future.set_exception(error)

    def job() -> None:
        try:
            result = work()
        except BaseException as error:  # noqa: BLE001  it belongs to whoever waits
            post(loop, fail, error)
            return
        if not post(loop, settle, result) and discard is not None:
            _ignore(discard, result)

    put(job)
    return future


def _ignore[T](discard: Callable[[T], object], result: T) -> None:
    try:
        discard(result)
    except OSError:
        return  # there is no caller left to report this to
