"""Waiting for a task or a future that several callers share."""

import asyncio
from collections.abc import Awaitable, Callable, Hashable

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.tasks import mark_error_seen

# After this long, a question may hang, and no longer delays the next one.
OVERTAKE_MS = 250.0


class TaskStopped(Exception):
    """The task's owner cancelled it. Its waiters were not cancelled, so they get this error."""


async def result_of[T](task: asyncio.Task[T]) -> T:
    """Wait for the task's result. Cancelling the caller does not cancel the task.

    Raises: TaskStopped, or the task's own error.
    """
    await asyncio.wait([task])
    if task.cancelled():
        raise TaskStopped
    return task.result()


def share_of[T](future: asyncio.Future[T]) -> asyncio.Future[T]:
    """A future with the same outcome, which one caller may cancel.

    Unlike ``asyncio.shield``, it does not log an error that comes after its caller gave up.
    """
    if future.done():
        return future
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

    def give_up(_: object) -> None:
        # A future may outlive many callers, so all that give up leave one callback behind.
        if not future.done():
            future.remove_done_callback(pass_on)
            future.remove_done_callback(mark_error_seen)
            future.add_done_callback(mark_error_seen)

    future.add_done_callback(pass_on)
    own.add_done_callback(give_up)
    return own


class SharedCall:
    """Gives each caller the outcome of a run of ``work`` that began after its call.

    Callers that arrive during one run share the next. If a caller is cancelled while it does the
    work, another one starts it again. Those that have waited resume in one iteration of the event
    loop, so that their next steps can be shared too.

    Args:
        gathers: a run first lets in the callers of the same iteration of the event loop.
    """

    def __init__(self, work: Callable[[], Awaitable[None]], *, gathers: bool = False) -> None:
        self._work = work
        self._gathers = gathers
        self._running: asyncio.Event | None = None  # is set when the current run ends
        self._begun = self._ended = 0
        self._error: Exception | None = None

    async def __call__(self) -> None:
        """Wait for a run. Raises: the error of that run."""
        earlier = self._begun
        while self._ended <= earlier:
            await (self._run() if self._running is None else self._running.wait())
        if self._error is not None:
            raise self._error

    async def _run(self) -> None:
        running = self._running = asyncio.Event()
        try:
            if self._gathers:
                await asyncio.sleep(0)
            self._begun += 1
            try:
                await self._work()
                self._error = None
            except Exception as error:  # noqa: BLE001  every caller raises it
                self._error = error
            self._ended = self._begun
        finally:
            self._running = None
            running.set()


class _Round[T]:
    """The callers that share one answer."""

    def __init__(self) -> None:
        self.futures: dict[asyncio.Future[T], None] = {}
        self.task: asyncio.Task[None] | None = None


class SharedQuestions[Key: Hashable, T]:
    """Gives each caller the answer to a question that was asked after its call began [C641].

    Callers with the same key that arrive during one question share the next. Unlike ``SharedCall``,
    it is only for reads, because questions can overlap. A question is cancelled with its last
    caller, so there is nothing to close.
    """

    def __init__(self, runtime: Runtime, ask: Callable[[Key], Awaitable[T]]) -> None:
        self._runtime, self._ask = runtime, ask
        self._gathering: dict[Key, _Round[T]] = {}
        self._asking: dict[Key, asyncio.Task[None] | None] = {}  # the newest question

    async def __call__(self, key: Key) -> T:
        """Return the answer, which must not be changed. Raises: the error of that question."""
        shared = self._gathering.get(key)
        if shared is None:
            shared = self._gathering[key] = _Round()
            shared.task = self._runtime.spawn(self._serve(key, shared), "shared question")
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        shared.futures[future] = None
        try:
            return await future
        except asyncio.CancelledError:
            del shared.futures[future]
            if not shared.futures and shared.task is not None:
                self._close(key, shared)
                shared.task.cancel()
                shared.task = None
            raise

    def _close(self, key: Key, shared: _Round[T]) -> None:
        """Make later callers wait for another question."""
        if self._gathering.get(key) is shared:
            del self._gathering[key]

    async def _serve(self, key: Key, shared: _Round[T]) -> None:
        own = shared.task
        try:
            if (earlier := self._asking.get(key)) is not None:
                await asyncio.wait([earlier], timeout=OVERTAKE_MS / 1000)
            self._close(key, shared)
            self._asking[key] = own
            answer = await self._ask(key)
            for future in shared.futures:
                if not future.done():
                    future.set_result(answer)
        except Exception as error:  # noqa: BLE001  every caller raises it
            for future in shared.futures:
                if not future.done():
                    future.set_exception(error)
        except asyncio.CancelledError:
            for future in shared.futures:
                future.cancel()
            raise
        finally:
            if self._asking.get(key) is own:
                self._asking.pop(key, None)
