"""Waiting for a task or a future that several callers share."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

T = TypeVar("T")


class TaskStopped(Exception):
    """The task's owner cancelled it. Its waiters were not cancelled, so they get this error."""


async def result_of(task: asyncio.Task[T]) -> T:
    """Wait for the task's result. Cancelling the caller does not cancel the task.

    Raises: TaskStopped, or the task's own error.
    """
    await asyncio.wait([task])
    if task.cancelled():
        raise TaskStopped
    return task.result()


def share_of(future: asyncio.Future[T]) -> asyncio.Future[T]:
    """A future with the same outcome, which one caller may cancel.

    Since Python 3.14 ``asyncio.shield`` logs an error that comes after its caller gave up.
    """
    own: asyncio.Future[T] = future.get_loop().create_future()

    def pass_on(_: object) -> None:
        if future.cancelled():
            own.cancel()
            return
        error = future.exception()  # retrieve it even if nobody waits, or asyncio would log it
        if own.done():
            return
        if error is None:
            own.set_result(future.result())
        else:
            own.set_exception(error)

    future.add_done_callback(pass_on)
    return own


class SharedCall:
    """Gives each caller the outcome of a run of ``work`` that began after its call.

    Callers that arrive during one run share the next. If a caller is cancelled while it does the
    work, another one starts it again.

    Args:
        gathers: a run first lets in the callers of the same iteration of the event loop.
    """

    def __init__(self, work: Callable[[], Awaitable[None]], *, gathers: bool = False) -> None:
        self._work = work
        self._gathers = gathers
        self._turn = asyncio.Lock()
        self._begun = self._ended = 0
        self._error: Exception | None = None

    async def __call__(self) -> None:
        """Wait for a run. Raises: the error of that run."""
        earlier = self._begun
        async with self._turn:
            if self._ended <= earlier:
                if self._gathers:
                    await asyncio.sleep(0)
                self._begun += 1
                try:
                    await self._work()
                    self._error = None
                except Exception as error:  # noqa: BLE001  every caller raises it below
                    self._error = error
                self._ended = self._begun
            if self._error is not None:
                raise self._error
