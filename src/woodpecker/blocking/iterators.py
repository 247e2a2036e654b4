"""The blocking iterators. Each takes from a ``Handout``, and switches threads only when it is empty."""

# ruff: noqa: SLF001  the asynchronous readers keep these calls from their users

import asyncio
import functools
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Any, Protocol

from woodpecker.base.runtime.handout import GATHER_BYTES, GATHER_ITEMS, Handout
from woodpecker.base.runtime.portal import Portal
from woodpecker.blocking.facade import Handle
from woodpecker.errors import Closed, InvalidRequest

CLOSED = "this reader is closed: open a new one"


class Taking[T](Iterator[T]):
    """An iterator that asks the event loop only when nothing has been handed out to it.

    Args:
        take: returns an item that was handed out, if there is one. It runs in the caller's thread.
    """

    def __init__(self, portal: Portal, take: Callable[[], T | None]) -> None:
        self._portal = portal
        self._take = take

    def __next__(self) -> T:
        item = self._take() if self._portal.is_open else None
        while item is None:
            item = self._fetch()
        return item

    def _fetch(self) -> T | None:
        """Wait for the event loop. Return an item, or None to try again. Raises: StopIteration."""
        raise NotImplementedError


class Source[T](Protocol):
    """An asynchronous reader that another thread can take from."""

    def _take(self) -> T | None:
        """Return an item that was handed out, if there is one. Any one thread may call it."""

    async def _fill(self) -> bool:
        """Wait until there is something to take, or return False at the end."""

    async def aclose(self) -> None:
        """Release everything."""


class Walk[T](Handle, Taking[T]):
    """A blocking iterator over an asynchronous reader, for one thread at a time.

    Its resources are released by ``close``, by ``with``, or when the last reference is dropped.
    """

    def __init__(self, inner: Source[T], portal: Portal) -> None:
        super().__init__(portal, inner._take)
        self._inner = inner
        self._is_closed = False
        self._close = weakref.finalize(self, _drop, inner, portal)
        self._close.atexit = False
        portal.readers[id(inner)] = functools.partial(_aclose, inner, portal.readers)

    def __repr__(self) -> str:
        return f"<{type(self).__name__}, {'closed' if self._is_closed else 'to be iterated over'}>"

    def _fetch(self) -> T | None:
        if self._is_closed:
            raise Closed(CLOSED)
        try:
            has_more = self._portal.call(self._inner._fill())
        except KeyboardInterrupt, SystemExit:
            # The read was cancelled midway. The next call must not look like a normal end.
            self._refuse_more()
            raise
        if not has_more:
            raise StopIteration
        return self._take()

    def _refuse_more(self) -> None:
        self._is_closed, self._take = True, lambda: None

    def close(self) -> None:
        """Stop reading. Calling this again has no effect."""
        self._refuse_more()
        if self._close.detach():
            with suppress(Closed):
                self._portal.call(_aclose(self._inner, self._portal.readers))


async def _aclose(source: Source[Any], readers: dict[int, Any]) -> None:
    readers.pop(id(source), None)
    await source.aclose()


def _drop(source: Source[Any], portal: Portal) -> None:
    """Close an unreferenced reader without waiting. This may run in any thread."""
    with suppress(Closed):
        portal.post(lambda: asyncio.ensure_future(_aclose(source, portal.readers)))  # noqa: TID251  nobody awaits it


class Pump[T]:
    """Makes a ``Source`` of an asynchronous iterator that keeps no position for the program.

    Such an iterator cannot say whether its next item is at hand. A task therefore reads it until it
    first has to wait, and keeps the item that it was waiting for until the program asks again.

    Args:
        size_bytes: returns the memory that an item holds. Without it, nothing is read ahead.

    Attributes:
        asked: set while the program waits for an item.
    """

    def __init__(
        self, items: AsyncIterator[T], size_bytes: Callable[[T], int] = lambda _: GATHER_BYTES
    ) -> None:
        self.asked = asyncio.Event()
        self._items = items
        self._size_bytes = size_bytes
        self._handout = Handout[T]()
        self._found: list[T] = []
        self._end: Exception | None = None  # what came after those
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._is_filling = self._is_closed = False

    def _take(self) -> T | None:
        for item in self._handout.items:
            return item
        return None

    async def _fill(self) -> bool:
        if self._is_filling:
            raise InvalidRequest("another thread is waiting in this reader: give each its own")
        self._is_filling = True
        try:
            while not (self._is_closed or self._handout.left or self._found or self._end):
                if self._task is None or self._task.done():
                    self._task = asyncio.ensure_future(self._read())  # noqa: TID251  the portal's loop has no runtime
                self.asked.set()
                self._changed.clear()
                await self._changed.wait()
        except asyncio.CancelledError:
            self._stop()
            raise
        finally:
            self._is_filling = False
        return self._hand_out()

    def _hand_out(self) -> bool:
        if self._is_closed:
            raise Closed(CLOSED)
        if self._found and not self._handout.left:
            self._handout, self._found = Handout(self._found), []
        if self._handout.left or self._end is None:
            return True
        end, self._end = self._end, None
        if isinstance(end, StopAsyncIteration):
            return False
        raise end

    async def _read(self) -> None:
        size_bytes = 0
        try:
            while self._is_filling and size_bytes < GATHER_BYTES:
                item = await anext(self._items)
                self._found.append(item)
                size_bytes += max(self._size_bytes(item), GATHER_BYTES // GATHER_ITEMS)
                self.asked.clear()
                self._changed.set()
        except Exception as error:  # noqa: BLE001  the program gets it after the items before it
            self._end = error
            self._changed.set()

    def _stop(self) -> None:
        self._is_closed, self._found = True, []
        self._handout.recall()
        self._changed.set()
        if self._task is not None and not self._task.cancelling():
            self._task.cancel()

    async def aclose(self) -> None:
        """Stop reading, and close the iterator."""
        self._stop()
        if self._task is not None:
            await asyncio.gather(self._task, return_exceptions=True)
        close: Callable[[], Awaitable[None]] | None = getattr(self._items, "aclose", None)
        if close is not None:
            await close()


def call_or_undo[T](
    portal: Portal, work: Callable[[], Awaitable[T]], undo: Callable[[T], None]
) -> T:
    """Like ``Portal.call``, but the loop calls ``undo`` with a result that Ctrl-C kept from the caller."""
    results: list[T] = []
    is_abandoned = False

    def settle() -> None:
        if is_abandoned and results:
            undo(results.pop())

    async def call() -> T:
        results.append(result := await work())
        settle()
        return result

    try:
        return portal.call(call())
    except KeyboardInterrupt, SystemExit:
        is_abandoned = True
        with suppress(Closed):
            portal.post(settle)
        raise
