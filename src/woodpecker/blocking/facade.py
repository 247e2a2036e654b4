"""Parts of the blocking API: methods, iterators and queues that wait for another thread's loop."""

from __future__ import annotations

import asyncio
import functools
import weakref
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import suppress
from operator import length_hint
from typing import Any, Concatenate, ParamSpec, Protocol, Self, TypeVar

from woodpecker.base.runtime.portal import Portal
from woodpecker.base.runtime.senders import Submissions, WatchedFuture, closing_after
from woodpecker.errors import Closed

P = ParamSpec("P")
T = TypeVar("T")
A = TypeVar("A")
A_co = TypeVar("A_co", covariant=True)

INBOX_BYTES = 1 << 20  # how far the submitting threads may be ahead of the event loop
CALL_BYTES = 1 << 10  # what a call counts besides its payload


class Facade(Protocol[A_co]):
    """What ``mirror`` needs from a wrapper: the asynchronous object and the portal to its loop."""

    @property
    def _inner(self) -> A_co: ...

    @property
    def _portal(self) -> Portal: ...


def mirror(
    method: Callable[Concatenate[A, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Facade[A], P], T]:
    """Return the blocking form of an asynchronous method whose result needs no wrapping."""

    def call(self: Facade[A], /, *args: P.args, **kwargs: P.kwargs) -> T:
        # Look the method up by name, because a subclass may override it.
        bound: Callable[P, Coroutine[Any, Any, T]] = getattr(self._inner, method.__name__)
        return self._portal.call(bound(*args, **kwargs))

    functools.update_wrapper(call, method)
    return call


class Shown:
    """Gives a wrapper the ``repr`` of the object it wraps, for notebooks and debuggers."""

    def __repr__(self) -> str:
        # Each subclass declares ``_inner`` with its own type, so it is looked up by name.
        return repr(vars(self)["_inner"])


class Handle:
    """A handle that is closed at the end of a ``with`` block."""

    def close(self) -> None:
        """Release the handle's resources. Every subclass implements this."""
        raise NotImplementedError

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        with closing_after(exc[1]):
            self.close()


class Walk(Handle, Iterator[T]):
    """A blocking iterator over an asynchronous one, for one thread at a time.

    Its resources are released by ``close``, by ``with``, or when the last reference is dropped.
    """

    def __init__(self, inner: AsyncIterator[T], portal: Portal) -> None:
        self._inner = inner
        self._portal = portal
        self._is_closed = False
        self._close = weakref.finalize(self, _drop, inner, portal)
        self._close.atexit = False
        portal.readers[id(inner)] = functools.partial(_aclose, inner, portal.readers)

    def __repr__(self) -> str:
        return f"<{type(self).__name__}, {'closed' if self._is_closed else 'to be iterated over'}>"

    def __next__(self) -> T:
        if self._is_closed:
            raise Closed("this reader is closed: open a new one")
        try:
            return self._portal.call(next_of(self._inner))
        except Over:
            raise StopIteration from None
        except (KeyboardInterrupt, SystemExit):
            # The read was cancelled midway. The next call must not look like a normal end.
            self._is_closed = True
            raise

    def close(self) -> None:
        """Stop reading. Calling this again has no effect."""
        self._is_closed = True
        if self._close.detach():
            with suppress(Closed):
                self._portal.call(_aclose(self._inner, self._portal.readers))


class Over(Exception):
    """Signals that the asynchronous iterator is exhausted."""


async def next_of(items: AsyncIterator[T]) -> T:
    """Return the next item. Raises: Over, at the end."""
    try:
        return await anext(items)
    except StopAsyncIteration:
        raise Over from None


async def _aclose(items: AsyncIterator[Any], readers: dict[int, Any]) -> None:
    readers.pop(id(items), None)
    close: Callable[[], Awaitable[None]] | None = getattr(items, "aclose", None)
    if close is not None:
        await close()


def _drop(items: AsyncIterator[Any], portal: Portal) -> None:
    """Close an unreferenced reader without waiting. This may run in any thread."""
    with suppress(Closed):
        portal.post(lambda: asyncio.ensure_future(_aclose(items, portal.readers)))  # noqa: TID251  nobody awaits it


def unchanging(value: Any) -> Any:  # noqa: ANN401  whatever a user has passed
    """Copy an argument that the caller could change before the loop's thread looks at it."""
    if isinstance(value, bytearray | memoryview):
        return bytes(value)
    return value.copy() if isinstance(value, dict | list) else value


class Inbox:
    """Queues calls of ``submit`` for the event loop, so that one wake-up serves many of them.

    A call never waits here, or a later ``send`` or ``flush`` of its thread would overtake it. A full
    queue takes it all the same, and the next call waits for room in its own thread instead.

    Args:
        ready: waits until the queue has room, or raises the error that has ended its owner.
    """

    def __init__(
        self,
        portal: Portal,
        submissions: Submissions,
        ready: Callable[[], Coroutine[Any, Any, None]],
    ) -> None:
        self._portal = portal
        self._submissions = submissions
        submissions.is_blocking = True
        self._ready = ready
        self._calls: deque[tuple[Callable[[], asyncio.Future[Any]], WatchedFuture[Any]]] = deque()
        self._size_bytes = 0  # approximate, because threads add to it without a lock
        self._is_awake = False

    def put(self, submit: Callable[[], asyncio.Future[T]], payload: object) -> Future[T]:
        """Call ``submit`` in the loop, in FIFO order. The future receives its result or error."""
        is_full = self._submissions.must_wait or self._size_bytes > INBOX_BYTES
        if is_full and not self._portal.is_inside:
            self._portal.call(self._wait_for_room())
        result: WatchedFuture[T] = WatchedFuture()
        # Mark the future as running, because a queued call cannot be cancelled.
        result.set_running_or_notify_cancel()
        self._size_bytes += CALL_BYTES + length_hint(payload)
        self._calls.append((submit, result))
        if not self._is_awake:
            # Set the flag before posting, because the loop may clear it at once.
            self._is_awake = True
            try:
                self._portal.post(self._take_in)
            except BaseException:
                self._is_awake = False
                raise
        return result

    async def _wait_for_room(self) -> None:
        if self._submissions.must_wait:
            await self._ready()
            self._submissions.must_wait = False

    def _take_in(self) -> None:
        # Clear the flag before draining, so that a call that arrives now wakes the loop again.
        self._is_awake = False
        self._size_bytes = 0
        while self._calls:
            submit, result = self._calls.popleft()
            try:
                inner = submit()
            except Exception as error:  # noqa: BLE001  passed to whoever waits for the future
                self._fail(result, error)
            else:
                inner.add_done_callback(functools.partial(self._pass_on, result))

    def _pass_on(self, result: WatchedFuture[T], inner: asyncio.Future[T]) -> None:
        if inner.cancelled():
            self._fail(result, Closed("the client was closed while this call was in progress"))
        elif error := inner.exception():
            self._fail(result, error)
        else:
            result.set_result(inner.result())

    def _fail(self, result: WatchedFuture[T], error: BaseException) -> None:
        # A program that never flushes must still learn that its writer or producer has ended.
        self._submissions.must_wait = True
        result.set_exception(error)
        self._submissions.add_failed(result)
