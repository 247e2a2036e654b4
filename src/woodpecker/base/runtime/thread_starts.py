"""Copes with a system that refuses new threads, as it does at a limit on tasks or memory.

Such a limit often passes, so work in a running process waits for its thread. Something that is only
being opened fails with Unavailable instead, and leaves nothing behind.
"""

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress

from woodpecker.errors import Unavailable

RETRY_S = 0.1
ADVICE = "raise the limit on tasks (ulimit -u, TasksMax, pids.max) or on memory"


_log = logging.getLogger("woodpecker")


def is_refusal(error: RuntimeError) -> bool:
    """Return whether the system has refused a thread. An exiting interpreter says something else."""
    return str(error) == "can't start new thread"


def try_to_start(thread: threading.Thread) -> bool:
    """Start a thread, and return False if the system refuses it."""
    try:
        thread.start()
    except RuntimeError as error:
        if not is_refusal(error):
            raise
        return False
    return True


def no_thread(name: str) -> Unavailable:
    """Return the error for work that cannot wait for its thread."""
    return Unavailable(f"{name}: the system refuses a new thread: {ADVICE}, and try again")


def warn_of_wait(name: str) -> None:
    """Log that work has begun to wait for a thread."""
    _log.warning("%s: the system refuses a new thread, so work waits: %s", name, ADVICE)


async def patiently[T](call: Callable[[], Awaitable[T]]) -> T:
    """Repeat a call for as long as the event loop's executor gets no thread for it.

    That executor keeps what it has refused and may run it later, so it must be harmless to repeat,
    as the lookup of a host name is.
    """
    has_waited = False
    while True:
        try:
            return await call()
        except RuntimeError as error:
            if not is_refusal(error):
                raise
        if not has_waited:
            has_waited = True
            warn_of_wait("asyncio")
        await asyncio.sleep(RETRY_S)


async def in_thread[T](function: Callable[..., T], *args: object) -> T:
    """Like ``asyncio.to_thread`` on an event loop that is not ours, but waits for a thread."""
    result: Future[T] = Future()
    try:
        job = _once(result, lambda: function(*args))
        await patiently(lambda: asyncio.to_thread(job))
        # A try that was refused may have got its turn after all, and still be running.
        return result.result() if result.done() else await asyncio.wrap_future(result)
    finally:
        result.cancel()


class PatientExecutor(ThreadPoolExecutor):
    """An executor for an event loop, whose work waits if the system refuses a thread.

    The standard one raises an error then, but may still run the work.
    """

    _is_short = False

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Schedule the call, from the event loop's thread."""
        result: Future[T] = Future()
        self._offer(result, _once(result, lambda: fn(*args, **kwargs)))
        return result

    def _offer[T](self, result: Future[T], job: Callable[[], None]) -> None:
        try:
            super().submit(job)
        except RuntimeError as error:
            if not is_refusal(error):
                raise
            if not self._is_short:
                warn_of_wait(self._thread_name_prefix or "asyncio")
            self._is_short = True
            asyncio.get_running_loop().call_later(RETRY_S, self._offer_again, result, job)
        else:
            self._is_short = False

    def _offer_again[T](self, result: Future[T], job: Callable[[], None]) -> None:
        if result.running() or result.done():
            return
        try:
            self._offer(result, job)
        except RuntimeError:  # The executor has been shut down.
            result.cancel()


def _once[T](result: Future[T], work: Callable[[], T]) -> Callable[[], None]:
    """Return a job that does ``work`` only the first time that it runs, and settles ``result``."""
    left = [work]

    def job() -> None:
        with suppress(IndexError):
            taken = left.pop()
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(taken())
                except BaseException as error:  # noqa: BLE001  it belongs to whoever waits
                    result.set_exception(error)

    return job
