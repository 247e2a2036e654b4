"""Waiting for a task or a future that several callers share."""

from __future__ import annotations

import asyncio
from typing import TypeVar

T = TypeVar("T")


class Stopped(Exception):
    """The task's owner cancelled it. Its waiters were not cancelled, so they get this error."""


async def result_of(task: asyncio.Task[T]) -> T:
    """Wait for the task's result. Cancelling the caller does not cancel the task.

    Raises: Stopped, or the task's own error.
    """
    await asyncio.wait([task])
    if task.cancelled():
        raise Stopped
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
