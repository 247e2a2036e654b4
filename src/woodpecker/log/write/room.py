"""Back-pressure: appends that wait until a writer's queue has room, first come, first served."""

import asyncio
from collections import deque

from woodpecker.log.write.queue import AppendQueue


class _Waiter:
    """A waiting append. Once it is admitted, its bytes stay reserved until its task resumes."""

    __slots__ = ("cost_bytes", "is_delaying", "turn")

    def __init__(self, cost_bytes: int) -> None:
        self.cost_bytes = cost_bytes
        self.is_delaying = False
        self.turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()


class AdmissionQueue:
    """A FIFO queue of the appends that wait for space. A new append cannot overtake them."""

    def __init__(self, queue: AppendQueue) -> None:
        self._queue = queue
        self._waiters: deque[_Waiter] = deque()
        self._entering = 0  # admitted appends whose tasks have not resumed yet
        self._appends = 0  # the callers of ``enter`` that have an entry, and have not resumed yet
        self._is_shut = False

    @property
    def is_contended(self) -> bool:
        """Whether any append is waiting, or was admitted and has not resumed yet."""
        return bool(self._waiters or self._entering)

    def is_open(self, cost_bytes: int) -> bool:
        """Whether an item of this cost need not wait."""
        return not self.is_contended and self._queue.has_room(cost_bytes)

    @property
    def keeps_promise(self) -> bool:
        """Whether the next item is admitted whatever its size, because ``ready`` has returned."""
        return self._queue.promised_seq == self._queue.next_seq and not self._appends

    async def ready(self, cost_bytes: int) -> None:
        """Wait until an item of this cost fits and no append waits. Then promise the next item room."""
        if not self.is_open(cost_bytes):
            await self._wait(cost_bytes)
            while self._appends and not self._is_shut:
                if self._waiters:
                    await self._wait(0)
                else:
                    await asyncio.sleep(0)  # noqa: TID251  only lets the admitted appends resume
        self._queue.promised_seq = self._queue.next_seq

    async def enter(self, cost_bytes: int) -> None:
        """Wait for space. The caller must queue its entry before it awaits anything else."""
        self._appends += 1
        try:
            await self._wait(cost_bytes)
        finally:
            self._appends -= 1

    async def _wait(self, cost_bytes: int) -> None:
        waiter = _Waiter(cost_bytes)
        self._waiters.append(waiter)
        self._queue.close_fast_path()
        self._queue.has_waiters = True
        self.admit_waiters()
        try:
            await waiter.turn
        except asyncio.CancelledError:
            if waiter in self._waiters:
                self._waiters.remove(waiter)
            self._enter(waiter)
            self.admit_waiters()
            raise
        self._enter(waiter)
        # The space may stay unused: the entry can still be refused, for example for a full disk or
        # a bad timestamp, or the caller may only have waited in ``ready``.
        asyncio.get_running_loop().call_soon(self.admit_waiters)

    def _enter(self, waiter: _Waiter) -> None:
        if waiter.is_delaying:
            waiter.is_delaying = False
            self._entering -= 1
            self._queue.hold(-waiter.cost_bytes)
        self._queue.has_waiters = self.is_contended

    def admit_waiters(self) -> None:
        """Admit waiting appends in order, for as long as they fit."""
        while self._waiters and self._queue.has_room(self._waiters[0].cost_bytes):
            waiter = self._waiters.popleft()
            if not waiter.turn.done():
                waiter.is_delaying = True
                self._queue.hold(waiter.cost_bytes)
                self._entering += 1
                waiter.turn.set_result(None)

    def wake_all(self) -> None:
        """Wake all waiters, so that they find out that the writer no longer accepts entries."""
        self._is_shut = True
        while self._waiters:
            waiter = self._waiters.popleft()
            if not waiter.turn.done():
                waiter.turn.set_result(None)
