"""Calls the function of a job, and interprets what it returns or raises."""

import asyncio
import inspect
import sys
import threading
import traceback
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import BrokenExecutor, Future
from functools import partial
from typing import Any

from woodpecker.base.runtime.thread_starts import in_thread
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.queues.worker import SharedMessage

Job = Callable[[SharedMessage], object]
Failure = BaseException | None


class JobFailed(Exception):
    """A failure that has no exception in this process. Its text is the whole reason."""


def unusable(function: Job) -> InvalidRequest:
    """Return the error for something that cannot be a job."""
    return InvalidRequest(
        f"run() needs a function that takes a message and does not yield, not {function!r}"
    )


def call_job(function: Job, message: SharedMessage) -> tuple[list[Awaitable[object]], Failure]:
    """Call a function and wait for the futures that it returns, outside the event loop.

    Returns: what is left to await, and the first exception.
    Raises: InvalidRequest: the function has returned work whose outcome cannot be known.
    """
    result, failure = _outcome_of(partial(function, message))
    left, works = [], _unfinished(function, result)
    for work in works:
        if inspect.isawaitable(work):
            left.append(work)
        else:
            result, error = _outcome_of(work.result if isinstance(work, Future) else work.get)
            failure = failure or error
            works += _unfinished(function, result)
    return left, failure


async def await_job(function: Job, result: object) -> Failure:
    """Wait for all work in the result of a function, and return the first exception.

    Raises: as ``call_job``.
    """
    failure, works = None, _unfinished(function, result)
    try:
        for work in works:
            result, error = await awaited(_as_awaitable(work))
            failure = failure or error
            works += _unfinished(function, result)
    except asyncio.CancelledError:
        abandon(works)
        raise
    return failure


def abandon(works: list[Any]) -> None:
    """Cancel work that nobody will wait for, as far as that is possible."""
    for work in works:
        if inspect.iscoroutine(work):
            work.close()
        elif isinstance(work, Future | asyncio.Future):
            work.cancel()


async def awaited(work: Awaitable[object]) -> tuple[object, Failure]:
    """Return the result and the exception of some work. The caller's cancellation is raised."""
    try:
        return await work, None
    except (Exception, asyncio.CancelledError) as error:
        # A job also gets CancelledError if it awaits something that was cancelled.
        task = asyncio.current_task()
        if isinstance(error, asyncio.CancelledError) and task and task.cancelling():
            raise
        return None, error


def _outcome_of(call: Callable[[], object]) -> tuple[object, Failure]:
    try:
        return call(), None
    except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001  the job is retried
        return None, error


def _as_awaitable(work: Any) -> Awaitable[object]:  # noqa: ANN401  from ``_unfinished``
    if inspect.isawaitable(work):
        return work
    return asyncio.wrap_future(work) if isinstance(work, Future) else in_thread(work.get)


def _unfinished(function: Job, result: object) -> list[Any]:
    """Return the awaitables, futures and results of pools in a result, or directly inside it."""
    if result is None:
        return []
    if inspect.iscoroutine(result):
        return [result]
    if isinstance(result, dict):
        result = [*result, *result.values()]
    values = result if isinstance(result, list | tuple | set | frozenset) else (result,)
    pending = (Future, *_loaded("multiprocessing.pool", "AsyncResult"))
    lazy = (map, *_loaded("multiprocessing.pool", "IMapIterator"))
    living = (threading.Thread, *_loaded("multiprocessing.process", "BaseProcess"))
    programs = (*_loaded("subprocess", "Popen"), *_loaded("asyncio.subprocess", "Process"))
    found = []
    for value in values:
        if isinstance(value, str | bytes | int | float):
            continue
        if inspect.isawaitable(value) or isinstance(value, pending):
            found.append(value)
        # A decorator or a lambda hides a generator function from the checks of ``run``.
        elif inspect.isgenerator(value) or inspect.isasyncgen(value) or isinstance(value, lazy):
            raise unusable(function)
        elif (isinstance(value, living) and value.is_alive()) or (
            isinstance(value, programs) and value.returncode is None
        ):
            raise InvalidRequest(
                f"the job {function!r} has returned {value!r} without waiting for it: wait in the "
                "function, and raise an exception if the work has failed"
            )
    return found


def _loaded(module: str, name: str) -> tuple[Any, ...]:
    """Return a class without importing it, because it has no instances until somebody does."""
    kind = getattr(sys.modules.get(module), name, None)
    return (kind,) if isinstance(kind, type) else ()


def reason_of(error: BaseException) -> str:
    """Describe a failure for its dead letter. A group is described by the exceptions inside it."""
    if isinstance(error, JobFailed):
        return str(error)
    texts = ("".join(traceback.format_exception_only(leaf)).strip() for leaf in _leaves(error))
    return "; ".join(dict.fromkeys(texts))


def broken_pool_in(error: Failure) -> BrokenExecutor | None:
    """Return the error of a broken executor, if that is what has made a job fail."""
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        for leaf in _leaves(error):
            if isinstance(leaf, BrokenExecutor):
                return leaf
        error = error.__cause__
    return None


def was_broken_before(error: BrokenExecutor) -> bool:
    """Return whether an executor has refused new work, instead of breaking while it ran some."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    return bool(frames) and frames[-1].f_code.co_name == "submit"


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from _leaves(inner)
    else:
        yield error
