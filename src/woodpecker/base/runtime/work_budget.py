"""Cuts the long computations of one reader or connection into turns."""

import asyncio
from collections.abc import Callable, Generator

from woodpecker.base.runtime.scheduler import Account, Kind, Scheduler

# The unit of work is the parsing of one small record, so this takes a few milliseconds.
TURN_WORK = 1_000
WORK_US = 2


class WorkBudget:
    """Counts work that is done in steps. It is full again in the next iteration of the loop.

    One budget covers all the batches of its owner, because many small ones cost as much as a large
    one. The last step may overdraw it.

    Args:
        scheduler: That of a server. A spent budget then waits for a turn of this ``kind``.
    """

    __slots__ = ("__weakref__", "_account", "_kind", "_most", "_scheduler", "_spent", "_waiting")

    def __init__(
        self, scheduler: Scheduler | None = None, kind: Kind = Kind.LARGE, *, work: int = TURN_WORK
    ) -> None:
        self._scheduler, self._kind = scheduler, kind
        self._account: Account | None = None
        self._most = work
        self._spent = 0
        self._waiting: dict[Callable[[], None], None] = {}

    @property
    def is_spent(self) -> bool:
        """Whether the next step must wait."""
        return self._spent >= self._most

    def charge(self, work: int) -> None:
        """Count a step that was done."""
        if work and not self._spent:
            asyncio.get_running_loop().call_soon(self._end_turn)
        self._spent += work

    def when_refilled(self, resume: Callable[[], None]) -> None:
        """Call ``resume`` once the budget, which must be spent, is full again."""
        assert self.is_spent
        self._waiting[resume] = None

    async def spend(self, work: int) -> None:
        """Count a step that was done, and wait until the next one may follow."""
        self.charge(work)
        while self.is_spent:
            refilled = asyncio.Event()
            self.when_refilled(refilled.set)
            await refilled.wait()

    async def run[T](self, steps: Generator[int, None, T]) -> T:
        """Run a generator that yields the work of each step, and return its result."""
        await self.spend(0)
        while True:
            try:
                work = next(steps)
            except StopIteration as end:
                result: T = end.value
                return result
            await self.spend(work)

    def attempt[T](self, steps: Generator[int, None, T]) -> T | None:
        """Do the same as ``run`` without waiting, or give up and return None."""
        while not self.is_spent:
            try:
                self.charge(next(steps))
            except StopIteration as end:
                result: T = end.value
                return result
        return None

    def _end_turn(self) -> None:
        if self._scheduler is None or self._scheduler.has_room or not self.is_spent:
            self._refill()
        else:
            self._account = self._account or Account()
            self._scheduler.join(self._kind, self._refill, self._account)

    def _refill(self) -> None:
        if self._scheduler is not None:
            # The next turn will be about as long as this one was.
            self._scheduler.charge(self._kind, self._spent * WORK_US, self._account)
        self._spent, waiting = 0, self._waiting
        # Those that share a budget take turns, because one that waits again goes to the back.
        try:
            while waiting and not self.is_spent:
                del waiting[resume := next(iter(waiting))]
                resume()
        finally:
            # An error of one must not leave the others waiting.
            if waiting:
                self.charge(1)
