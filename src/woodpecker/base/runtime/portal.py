"""Runs an event loop in its own thread, as the basis of ``woodpecker.blocking``."""

import asyncio
import threading
import weakref
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError
from contextlib import suppress
from typing import Any

from woodpecker.base.runtime.forks import refuse_after_fork
from woodpecker.base.runtime.greenlets import check_loop_can_start
from woodpecker.base.runtime.senders import warn_at_exit
from woodpecker.base.runtime.tasks import mark_error_seen
from woodpecker.base.runtime.thread_starts import PatientExecutor, no_thread, try_to_start
from woodpecker.errors import Closed, InvalidRequest, WoodpeckerError

LEAVE_S = 30.0  # an overall limit; each client also limits the time that it takes to close
DEFER_S = 0.002  # how long deferred work waits for more, so that one wake-up serves all of it
DEFERRED_MAX = 10_000  # beyond this, the caller waits for the loop


class _Deferred:
    """The calls that wait for the loop. It does not refer to the portal, which may be dropped."""

    def __init__(self) -> None:
        self.calls: deque[tuple[Callable[[Any], object], object]] = deque()
        self.is_due = False

    def run_later(self) -> None:
        asyncio.get_running_loop().call_later(DEFER_S, self._run_due)

    def hurry(self, loop: asyncio.AbstractEventLoop) -> None:
        """Have them run before whatever this thread gives to the loop next."""
        if self.calls:
            # If the loop has just ended, the caller's next step reports that.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(self._run)

    def _run_due(self) -> None:
        # Clear the flag first, so that a call that arrives now wakes the loop again.
        self.is_due = False
        self._run()

    def _run(self) -> None:
        take = self.calls.popleft
        for _ in range(len(self.calls)):
            work, argument = take()
            work(argument)


class _Call[T]:
    """A coroutine for which another thread waits.

    Ctrl-C can strike that thread between any two steps, even while it holds a lock. So the loop
    takes no lock here, as it would with a ``concurrent.futures.Future``. It only releases one.
    """

    __slots__ = ("_work", "ended", "task")
    task: asyncio.Task[T]

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self._work: Coroutine[Any, Any, T] | None = work
        self.ended = threading.Lock()
        self.ended.acquire()

    def start(self) -> None:
        assert self._work is not None
        self.task, self._work = asyncio.get_running_loop().create_task(self._work), None
        self.task.add_done_callback(self._end)

    def _end(self, task: asyncio.Task[T]) -> None:
        mark_error_seen(task)
        self.ended.release()

    def cancel(self) -> None:
        if self._work is None:
            self.task.cancel()
        else:
            self._work.close()


async def _nothing() -> None:
    pass


class Portal:
    """Lets other threads run work on an event loop that has its own thread.

    Attributes:
        is_open: false after ``close`` and in a forked child.
    """

    def __init__(self) -> None:
        check_loop_can_start()
        self._loop = asyncio.new_event_loop()
        # The readers that are still open, by id. They are closed before the loop ends.
        self.readers: dict[int, Callable[[], Coroutine[Any, Any, None]]] = {}
        self._thread = threading.Thread(
            target=_run_loop, args=(self._loop, self.readers), name="woodpecker-loop", daemon=True
        )
        self._loop.set_default_executor(PatientExecutor(thread_name_prefix="asyncio"))
        if not try_to_start(self._thread):
            self._loop.close()
            raise no_thread("a blocking client")
        self._leaving: list[Callable[[], Coroutine[Any, Any, object]]] = []
        self._deferred = _Deferred()
        self._close = weakref.finalize(
            self, _stop_loop, self._loop, self._thread, self._leaving, self._deferred
        )
        self._is_inherited = False
        self.is_open = True
        refuse_after_fork(self)

    @property
    def is_inside(self) -> bool:
        """Whether the caller runs in the loop's own thread, and so cannot wait for it."""
        return threading.get_ident() == self._thread.ident

    def call[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run ``work`` in the loop and wait. Raises: what it raises; Closed: the client is closed."""
        if not self._close.alive or threading.get_ident() == self._thread.ident:
            work.close()
            raise self._refusal()
        self._deferred.hurry(self._loop)
        call = _Call(work)
        try:
            self._loop.call_soon_threadsafe(call.start)
            call.ended.acquire()
        except BaseException:
            with suppress(RuntimeError):  # the loop has ended
                self._loop.call_soon_threadsafe(call.cancel)
            raise
        if call.task.cancelled():  # the loop was stopped, by a close in another thread
            raise Closed("this client was closed while a call was waiting")
        return call.task.result()

    async def wait[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Do the same as ``call`` for a task of another event loop."""
        if not self._close.alive:
            work.close()
            raise self._refusal()
        self._deferred.hurry(self._loop)
        try:
            return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._loop))
        except asyncio.CancelledError:
            if (task := asyncio.current_task()) is not None and task.cancelling():
                raise
            raise Closed("this client was closed while a call was waiting") from None

    def close_handle(self, close: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Close a handle through ``call``. A forked child leaves that to its parent."""
        if not self._is_inherited:
            self.call(close())

    def post(self, work: Callable[[], object]) -> None:
        """Schedule ``work`` on the loop without waiting for it. Raises: Closed."""
        if not self._close.alive:
            raise self._refusal()
        try:
            self._loop.call_soon_threadsafe(work)
        except RuntimeError:
            raise self._refusal() from None

    def defer[T](self, work: Callable[[T], object], argument: T) -> None:
        """Have the loop call ``work``, which must not raise, within moments and before any later ``call``.

        Unlike ``post``, it does not wake the loop each time. Raises: Closed.
        """
        if not self.is_open:
            raise self._refusal()
        deferred = self._deferred
        deferred.calls.append((work, argument))
        if not deferred.is_due:
            try:
                # Set the flag before posting, because the loop may clear it at once.
                deferred.is_due = True
                self.post(deferred.run_later)
            except BaseException:
                deferred.is_due = False
                raise
        elif len(deferred.calls) > DEFERRED_MAX and not self.is_inside:
            self.call(_nothing())

    def close_on_exit(self, close: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Have ``close`` run in the loop before it ends, also at the end of the program. Last in, first out."""
        self._leaving.append(close)

    def close(self) -> None:
        """Cancel what still runs, end the loop and join its thread. Idempotent."""
        self.is_open = False
        self._close()

    def on_fork(self) -> None:
        """Disable the portal in a forked child, because its thread exists only in the parent."""
        self._is_inherited, self.is_open = True, False
        self._close.detach()

    def _refusal(self) -> WoodpeckerError:
        if self.is_open and self._close.alive:
            return InvalidRequest(
                "a blocking call inside the client's own thread would deadlock: make the call from another thread, "
                "outside the callback"
            )
        return Closed("this client is closed, or belongs to the process that forked this one")


async def _leave(leaving: list[Callable[[], Coroutine[Any, Any, object]]]) -> None:
    while leaving:
        try:
            await leaving.pop()()
        except WoodpeckerError as error:
            warn_at_exit(error)


def _report(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an unhandled error, unless it only shows that gRPC serves several event loops.

    Whichever loop wakes first passes gRPC's results on to the others. It may find that another loop
    was quicker, or that the result is for a cancelled call of a client that has been closed.
    """
    error = context.get("exception")
    is_harmless = isinstance(error, BlockingIOError) or str(error) == "Event loop is closed"
    if not (is_harmless and "PollerCompletionQueue" in context["message"]):
        loop.default_exception_handler(context)


def _run_loop(
    loop: asyncio.AbstractEventLoop, readers: dict[int, Callable[[], Coroutine[Any, Any, None]]]
) -> None:
    asyncio.set_event_loop(loop)
    loop.set_exception_handler(_report)
    try:
        loop.run_forever()
    finally:
        tasks = asyncio.all_tasks(loop)
        for task in tasks:
            task.cancel()
        loop.run_until_complete(asyncio.gather(*tasks, return_exceptions=True))
        # asyncio would close a reader's nested generators all at once, and they would collide.
        for close in list(readers.values()):
            with suppress(WoodpeckerError):
                loop.run_until_complete(close())
        loop.run_until_complete(loop.shutdown_asyncgens())
        # Waiting for the executor takes a thread, which the system may refuse.
        with suppress(RuntimeError):
            loop.run_until_complete(loop.shutdown_default_executor())
        loop.close()


def _stop_loop(
    loop: asyncio.AbstractEventLoop,
    thread: threading.Thread,
    leaving: list[Callable[[], Coroutine[Any, Any, object]]],
    deferred: _Deferred,
) -> None:
    deferred.hurry(loop)
    deferred.is_due = False  # a later call then tries to wake the loop, and is refused
    if leaving and threading.get_ident() != thread.ident:
        with suppress(RuntimeError, TimeoutError, CancelledError):
            asyncio.run_coroutine_threadsafe(_leave(leaving), loop).result(LEAVE_S)
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(loop.stop)
    if threading.get_ident() != thread.ident:  # the garbage collector may call this in that thread
        thread.join()
