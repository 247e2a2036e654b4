"""Keeps requests in flight, and takes hashing and file work off the event loop."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Self

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.base.runtime.tasks import mark_error_seen
from woodpecker.base.runtime.thread_starts import in_thread

WINDOW_BYTES = 64 << 20
INLINE_BYTES = 128 << 10  # less work than this is done sooner than a thread is woken


def has_threads() -> bool:
    """Whether the running loop can wait for a thread, which that of a simulation cannot."""
    return bool(getattr(asyncio.get_running_loop(), "has_threads", True))


async def off_loop[T](work: Callable[[], T], size_bytes: int | None = None) -> T:
    """Do some work in a thread, unless it moves only a few bytes.

    Cancellation: it waits for the work, whose files the caller is about to close or delete.
    """
    if (size_bytes is not None and size_bytes <= INLINE_BYTES) or not has_threads():
        return work()
    running = asyncio.gather(in_thread(work))
    running.add_done_callback(mark_error_seen)
    try:
        return (await share_of(running))[0]
    except asyncio.CancelledError:
        await asyncio.gather(running, return_exceptions=True)
        raise


class Window:
    """Runs up to ``most`` operations at once. Unlike in a wave, a slow one delays no other.

    Leaving it waits for them also after an error, so that no write lands behind the cleanup.
    """

    def __init__(self, runtime: Runtime, most: int) -> None:
        self._scope = Scope(runtime)
        self._room = asyncio.Semaphore(most)
        self._error: Exception | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, _: object) -> None:
        try:
            if error is None or isinstance(error, Exception):
                await asyncio.gather(*self._scope)
        finally:
            await self._scope.close()
        if error is None and self._error is not None:
            raise self._error

    async def start(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Wait for room, and start an operation. Raises: the first error of an earlier one."""
        await self._room.acquire()
        if self._error is not None:
            raise self._error
        self._scope.background(self._run(work), "part of a snapshot")

    async def _run(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        try:
            await work()
        except Exception as error:  # noqa: BLE001  raised by the next call
            self._error = self._error or error
        finally:
            self._room.release()
