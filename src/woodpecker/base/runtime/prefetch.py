"""Fetching ahead: several loads at a time, results in order, bounded in number and bytes."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.tasks import cancel_and_wait

FIRST_AHEAD = 2  # loads started for the first result; doubles with every result taken


@dataclass(frozen=True, slots=True, kw_only=True)
class PrefetchLoad[T]:
    """A planned load: the size of its result, and the function that starts it."""

    size_bytes: int
    start: Callable[[], Coroutine[Any, Any, T]]


@dataclass(slots=True, kw_only=True)
class Width:
    """Limits the number and total size of the loads that are running or not yet consumed.

    The limits may change at any time.
    """

    loads: int
    bytes: int
    starts_gently: bool = True


def in_order[T](
    runtime: Runtime, loads: Iterable[PrefetchLoad[T]], *, max_loads: int, max_bytes: int
) -> AsyncIterator[T]:
    """Call ``in_width`` with a fixed width."""
    return in_width(runtime, loads, Width(loads=max_loads, bytes=max_bytes))


async def in_width[T](
    runtime: Runtime, loads: Iterable[PrefetchLoad[T]], width: Width
) -> AsyncIterator[T]:
    """Yield the results of ``loads`` in their order, while the next ones are under way.

    A gentle start means that a caller that wants one result does not pay for many. A load that is
    larger than the width runs alone. The first failure ends the iteration. Closing the iterator, or
    cancelling the consumer, cancels what runs and waits for that.
    """
    waiting = iter(loads)
    upcoming = next(waiting, None)
    running: deque[tuple[int, asyncio.Task[T]]] = deque()
    held_bytes, allowed = 0, FIRST_AHEAD if width.starts_gently else width.loads
    try:
        while upcoming is not None or running:
            while upcoming is not None and (
                not running
                or (
                    len(running) < min(allowed, width.loads)
                    and held_bytes + upcoming.size_bytes <= width.bytes
                )
            ):
                running.append((upcoming.size_bytes, runtime.spawn(upcoming.start(), "prefetch")))
                held_bytes += upcoming.size_bytes
                upcoming = next(waiting, None)
            result = await running[0][1]
            held_bytes -= running.popleft()[0]
            allowed = min(2 * allowed, 2 * width.loads)
            yield result
            del result
    finally:
        await cancel_and_wait(*(task for _, task in running))


@asynccontextmanager
async def closing[T](iterator: AsyncIterator[T]) -> AsyncIterator[AsyncIterator[T]]:
    """Close ``iterator`` on the way out, now and not when it is collected."""
    try:
        yield iterator
    finally:
        close: Callable[[], Awaitable[None]] | None = getattr(iterator, "aclose", None)
        if close is not None:
            await close()
