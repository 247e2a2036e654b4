"""Stopping single tasks. ``scope.py`` owns them."""

import asyncio
from contextlib import suppress
from typing import Any


async def cancel_and_wait(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel the tasks in the order given, then wait until all of them have ended.

    Their results and errors are dropped. ``None`` stands for a task that was never started. If
    there is no task at all, the call does not yield to the event loop.

    Cancellation: the tasks are cancelled once more, and the caller still waits for them to end.
    """
    started = [task for task in tasks if task is not None]
    for task in started:
        task.cancel()
    if started:
        await asyncio.gather(*started, return_exceptions=True)
    for task in started:
        # Until it is asked for it, a cancelled task keeps its error and the frames in it. Those
        # usually refer to the task's owner, which would then stay until a garbage collection.
        if task.cancelled():
            with suppress(asyncio.CancelledError):
                task.result()


def mark_error_seen(future: asyncio.Future[Any]) -> None:
    """A done callback that keeps asyncio from logging an error for which nobody waits any more."""
    if not future.cancelled():
        future.exception()
