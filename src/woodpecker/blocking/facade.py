"""Parts of the blocking API: methods, iterators and queues that wait for another thread's loop."""

from __future__ import annotations

import asyncio
import functools
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from typing import Any, Concatenate, ParamSpec, Protocol, Self, TypeVar

from woodpecker.base.runtime.portal import Portal
from woodpecker.base.runtime.senders import closing_after
from woodpecker.errors import Closed

P = ParamSpec("P")
T = TypeVar("T")
A = TypeVar("A")
A_co = TypeVar("A_co", covariant=True)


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
