"""The scope that owns the tasks and calls of an object, or of a block of code."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from typing import Any, Self
from weakref import WeakSet

from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.tasks import cancel_and_wait, mark_error_seen
from woodpecker.errors import Closed, WoodpeckerError

FIRST_RESTART_MS = 200.0
RESTART_LIMIT_MS = 10_000.0


class Scope:
    """Starts tasks, reports their unexpected errors, and ends them when it is closed.

    The method that starts a task says who learns of its error:

    - ``loop`` logs it, and starts the function again after a pause.
    - ``background`` logs it, and tells ``on_failure``.
    - ``task`` leaves it to whoever awaits the task.
    - ``call`` raises it to the caller.

    Errors are logged through the event loop's exception handler, so they appear even if logging is
    not set up, and they fail a simulation. ``Closed`` is not logged and also ends a loop, because a
    program may close a client before its handles.

    Unlike ``asyncio.TaskGroup``, a scope lets the other tasks continue after an error. It iterates
    over its tasks, and cancels them, in the order of their start, so that a simulated run can be
    repeated. ``async with`` closes it at the end of the block.

    Args:
        owner: the subject of the sentence "... is closed".
        on_failure: makes the owner fail, if it cannot do without its ``background`` tasks.
    """

    __slots__ = ("_finished", "_on_failure", "_owner", "_runtime", "_tasks", "is_closed")

    def __init__(
        self,
        runtime: Runtime,
        owner: str = "the handle",
        *,
        on_failure: Callable[[Exception], object] | None = None,
    ) -> None:
        self._runtime = runtime
        self._owner = owner
        self._on_failure = on_failure
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._finished: WeakSet[asyncio.Task[Any]] | None = None  # from ``task``, and still in use
        self.is_closed = False

    def __len__(self) -> int:
        return len(self._tasks)

    def __iter__(self) -> Iterator[asyncio.Task[Any]]:
        return iter(self._tasks)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    def loop(self, work: Callable[[], Awaitable[object]], name: str) -> asyncio.Task[None]:
        """Run ``work`` until it returns, and start it again after each error."""
        return self.background(self._restart(work, name), name)

    def background[T](self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        """Start work that handles every error that it expects. A closed scope never runs it."""
        task = self._runtime.spawn(work, name)
        self._tasks[task] = None
        task.add_done_callback(self._ended)
        if self.is_closed:
            task.cancel()
        return task

    def task[T](self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        """Start work whose result or error the caller collects. Raises: Closed."""
        if self.is_closed:
            work.close()
            raise self._refusal()
        task = self._runtime.spawn(work, name)
        self._tasks[task] = None
        task.add_done_callback(self._keep_weakly)
        return task

    async def call[T](self, work: Coroutine[Any, Any, T], name: str) -> T:
        """Run a user's call, so that no part of it runs once ``close`` has returned.

        Raises: what ``work`` raises; Closed: the scope was closed before the call ended.
        """
        try:
            return await self.task(work, name)
        except asyncio.CancelledError:
            if self.is_closed and not _is_cancelling():
                raise self._refusal() from None
            raise

    def cancel(self) -> None:
        """Refuse new tasks and cancel the others, where the owner cannot wait for their end."""
        self.is_closed, self._on_failure = True, None
        for task in self._tasks:
            task.cancel()

    async def close(self) -> None:
        """Refuse new tasks, cancel the others, and wait until they have ended.

        One of the tasks may call this, and then continues. Without tasks, it does not yield.
        """
        self.is_closed, self._on_failure = True, None
        await self.clear()

    async def clear(self) -> None:
        """End the tasks as ``close`` does, but accept new ones, for an owner that starts again."""
        caller = asyncio.current_task()
        await cancel_and_wait(*[task for task in self._tasks if task is not caller])
        # An owner that has met one error does not collect those of its other tasks.
        finished, self._finished = self._finished, None
        for task in finished or ():
            mark_error_seen(task)

    def _keep_weakly(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        if self._finished is None:
            self._finished = WeakSet()
        self._finished.add(task)

    def _refusal(self) -> Closed:
        return Closed(f"{self._owner} is closed")

    async def _restart(self, work: Callable[[], Awaitable[object]], name: str) -> None:
        backoff = None
        while True:
            try:
                await work()
                return
            # A cancellation that is not this task's own came from something that it awaited.
            except (Exception, asyncio.CancelledError) as error:
                if self.is_closed or _is_cancelling() or isinstance(error, Closed):
                    raise
                _report(f'Woodpecker\'s task "{name}" failed, and will start again', error)
            backoff = backoff or Backoff(
                self._runtime, first_ms=FIRST_RESTART_MS, limit_ms=RESTART_LIMIT_MS
            )
            await backoff.pause()

    def _ended(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        if task.cancelled() or not isinstance(error := task.exception(), Exception):
            return
        # The cleanup of a cancelled task may find a store or a peer gone.
        if task.cancelling() and isinstance(error, WoodpeckerError):
            return
        if not isinstance(error, Closed):
            _report(f'Woodpecker\'s task "{task.get_name()}" failed', error)
        if self._on_failure is not None:
            self._on_failure(error)


def _is_cancelling() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


def _report(message: str, error: BaseException) -> None:
    asyncio.get_running_loop().call_exception_handler({"message": message, "exception": error})
