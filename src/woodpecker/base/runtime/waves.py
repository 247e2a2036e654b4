"""Runs many similar operations concurrently, a bounded number at a time."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence

from woodpecker.base.runtime.tasks import cancel_and_wait


async def in_waves[Item, Result](
    work: Callable[[Item], Awaitable[Result]],
    items: Iterable[Item],
    most: int,
    weight: Callable[[Item], int] = lambda _: 1,
) -> list[Result]:
    """Apply ``work`` to all items, and return the results in their order.

    Consecutive items run together as long as their weights add up to at most ``most``. A heavier
    item runs alone.

    Raises: the first error of a wave, once the whole wave has ended. No further wave begins.
    """
    results: list[Result] = []
    wave: list[Item] = []
    load = 0
    for item in items:
        if wave and load + weight(item) > most:
            results += await together(work, wave)
            wave, load = [], 0
        wave.append(item)
        load += weight(item)
    return results + await together(work, wave)


async def in_pool[Item, Result](
    work: Callable[[Item], Awaitable[Result]], items: Sequence[Item], most: int
) -> list[Result]:
    """Apply ``work`` to ``most`` items at a time, and return the results in their order.

    Unlike in a wave, a slow item delays no other. That suits long runs of requests to a store.

    Raises: an error of ``work``, once the running items have ended. No further item begins.
    """
    results: dict[int, Result] = {}
    waiting = deque(enumerate(items))

    async def take_turns(_: int) -> None:
        try:
            while waiting:
                number, item = waiting.popleft()
                results[number] = await work(item)
        finally:
            waiting.clear()

    await together(take_turns, range(min(most, len(items))))
    return [results[number] for number in range(len(items))]


async def together[Item, Result](
    work: Callable[[Item], Awaitable[Result]], wave: Sequence[Item]
) -> list[Result]:
    """Apply ``work`` to all items at once, and raise the first error when all have ended."""
    # One item is the usual case, and needs no task.
    if len(wave) <= 1:
        return [await work(item) for item in wave]
    results = []
    for outcome in await asyncio.gather(*map(work, wave), return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        results.append(outcome)
    return results


async def both[Result, Other](
    first: Awaitable[Result], second: Awaitable[Other]
) -> tuple[Result, Other]:
    """Run two operations at once, but fail as if the second had followed the first."""
    task = asyncio.ensure_future(second)
    try:
        return await first, await task
    finally:
        await cancel_and_wait(task)
