"""The future that a blocking ``submit`` returns."""

import asyncio
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from concurrent.futures._base import FINISHED, RUNNING
from contextlib import suppress
from typing import Any


class WatchedFuture[T](Future[T]):
    """A future that an event loop completes for other threads. It cannot be cancelled.

    It knows whether anybody has retrieved its error. A writer or producer holds it in place of
    a future of asyncio, and calls ``done``, ``set_result`` and ``set_exception``.

    A ``Future``'s condition costs more than all the rest of a ``submit``, and mostly nobody waits.
    So it is made at its first use, by a method of ``Future`` or by ``concurrent.futures.wait``.
    Until then, a lock that many futures share guards the state.

    Ctrl-C can leave a condition locked, which would stop the event loop for good. So ``result`` and
    ``exception`` do without it, and wait for a lock of their own, which the loop only releases.

    Attributes:
        submit, argument: the call that it stands for, until the loop makes that. A separate object
            would double the garbage collector's work.
    """

    __slots__ = (
        "_done_callbacks",
        "_lock",
        "_made_condition",
        "_result",
        "_state",
        "argument",
        "submit",
    )

    is_retrieved = False
    _exception = None
    _sleepers: Sequence[threading.Lock] = ()

    def __init__(
        self, lock: threading.RLock, submit: Callable[[Any, Any], object], argument: object
    ) -> None:
        self._lock = lock
        self.submit = submit
        self.argument = argument
        self._state = RUNNING
        self._result: Any = None
        self._made_condition: threading.Condition | None = None
        self._done_callbacks: Sequence[Callable[[Future[T]], object]] = ()

    @property
    def _condition(self) -> threading.Condition:  # type: ignore[override]  # nobody sets it
        try:
            with self._lock:
                if self._made_condition is None:
                    self._waiters, self._done_callbacks = [], list(self._done_callbacks)
                    self._made_condition = threading.Condition()
                return self._made_condition
        except BaseException:
            self._unlock()
            raise

    def _unlock(self) -> None:
        """Release the shared lock if Ctrl-C has struck between taking it and entering the block."""
        with suppress(RuntimeError):
            self._lock.release()

    def done(self) -> bool:
        """See ``concurrent.futures.Future``."""
        return self._state == FINISHED

    def result(self, timeout: float | None = None) -> T:
        """See ``concurrent.futures.Future``."""
        if (error := self.exception(timeout)) is None:
            result: T = self._result
            return result
        try:
            raise error
        finally:
            del self, error  # the traceback refers to this frame

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """See ``concurrent.futures.Future``."""
        if self._state != FINISHED:
            self._sleep(timeout)
        self.is_retrieved = True
        return self._exception

    def _sleep(self, timeout: float | None) -> None:
        woken = threading.Lock()
        woken.acquire()
        # The loop sets the state before it reads this list, so one of the two sees the other.
        sleepers = vars(self).setdefault("_sleepers", [])
        sleepers.append(woken)
        try:
            if self._state != FINISHED:
                woken.acquire(timeout=-1 if timeout is None else max(timeout, 0))
        finally:
            sleepers.remove(woken)
        if self._state != FINISHED:
            raise TimeoutError

    def add_done_callback(self, fn: Callable[[Future[T]], object]) -> None:
        """See ``concurrent.futures.Future``."""
        try:
            with self._lock:
                if self._made_condition is None and self._state != FINISHED:
                    self._done_callbacks = (*self._done_callbacks, fn)
                    return
        except BaseException:
            self._unlock()
            raise
        super().add_done_callback(fn)

    def set_result(self, result: T) -> None:
        """See ``concurrent.futures.Future``."""
        with self._lock:
            if self._made_condition is None:
                self._result = result
                self._state = FINISHED
                if self._done_callbacks or self._sleepers:
                    self._invoke_callbacks()
                return
        super().set_result(result)

    def _invoke_callbacks(self) -> None:
        for woken in tuple(self._sleepers):
            woken.release()
        # Users' code must not run in the middle of a writer's or producer's bookkeeping.
        if self._done_callbacks:
            asyncio.get_running_loop().call_soon(super()._invoke_callbacks)  # type: ignore[misc]  # the stubs omit it
