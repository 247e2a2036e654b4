"""Owning background tasks, and stopping them."""

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import suppress
from typing import Any

from woodpecker.base.runtime.runtime import Runtime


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


class TaskSet:
    """Starts tasks and holds each of them until it ends.

    Unlike ``asyncio.TaskGroup``, it lets the other tasks go on when one fails. It iterates in the
    order in which the tasks were started, so that a simulated run can be repeated.
    """

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._tasks: dict[asyncio.Task[Any], None] = {}

    def __iter__(self) -> Iterator[asyncio.Task[Any]]:
        return iter(self._tasks)

    def spawn[T](self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        """Start a task that belongs to this set."""
        task = self._runtime.spawn(work, name)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task
