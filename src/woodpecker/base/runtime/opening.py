"""A call that opens a handle and works with both ``await`` and ``async with``."""

from collections.abc import Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Any


class Opening[Handle: AbstractAsyncContextManager[Any]](Coroutine[Any, Any, Handle]):
    """Wraps a coroutine that returns an open handle. ``async with`` also closes the handle.

    It is a coroutine itself, so ``asyncio.create_task`` and ``asyncio.gather`` accept it.
    """

    def __init__(self, work: Coroutine[Any, Any, Handle]) -> None:
        self._work = work

    def __await__(self) -> Generator[Any, None, Handle]:
        return self._work.__await__()

    def send(self, value: object, /) -> object:
        """See ``collections.abc.Coroutine``."""
        return self._work.send(value)

    def throw(self, *error: Any) -> object:  # noqa: ANN401  passed on unchanged
        """See ``collections.abc.Coroutine``."""
        return self._work.throw(*error)

    def close(self) -> None:
        """See ``collections.abc.Coroutine``."""
        self._work.close()

    async def __aenter__(self) -> Handle:
        self._handle = await self._work
        await self._handle.__aenter__()
        return self._handle

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._handle.__aexit__(kind, error, trace)
