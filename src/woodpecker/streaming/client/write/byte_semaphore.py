"""Back-pressure for one producer, whose queue is limited in bytes."""

from __future__ import annotations

import asyncio
from collections import deque


class ByteSemaphore:
    """A semaphore that counts bytes, and admits its waiters in order of arrival.

    When no bytes are taken, it admits an item of any size. So it does once after ``ready``, which
    cannot know the size of the item that follows.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.taken_bytes = 0
        self._refused_bytes = 0  # the largest item refused since the last call of ``ready``
        self._is_promised = False
        # Each waiter's size, its turn, and whether it has an item to queue.
        self._line: deque[tuple[int, asyncio.Future[None], bool]] = deque()
        self._admitted = 0  # the waiters with an item that have their bytes, but have not run yet

    def take(self, size_bytes: int) -> bool:
        """Acquire the bytes without waiting. Return False if they do not fit or others wait."""
        if self._line or self._admitted or not self._has(size_bytes):
            return False
        self.taken_bytes += size_bytes
        return True

    def take_or_refuse(self, size_bytes: int) -> bool:
        """Do the same as ``take``, but keep a promise, or else note the size for ``ready``."""
        if self.take(size_bytes):
            return True
        if self._is_promised and not self.is_contended:
            self._is_promised = False
            self.taken_bytes += size_bytes
            return True
        self._refused_bytes = max(self._refused_bytes, size_bytes)
        return False

    @property
    def is_contended(self) -> bool:
        """Whether others wait, whom no item may overtake."""
        return bool(self._line or self._admitted)

    def promise(self) -> None:
        """Let the next item that does not fit in anyway, unless others are waiting by then."""
        self._is_promised = True

    async def ready(self) -> None:
        """Wait until the largest refused item would fit, and nobody else waits."""
        size_bytes, self._refused_bytes = self._refused_bytes, 0
        await self.enter(size_bytes, has_item=False)
        self.leave(size_bytes)
        while self.is_contended:
            await self.enter(0, has_item=False)

    async def enter(self, size_bytes: int, *, has_item: bool = True) -> None:
        """Acquire the bytes, waiting in line if needed. Cancellation: nothing is acquired."""
        if self.take(size_bytes):
            return
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        ticket = (size_bytes, turn, has_item)
        self._line.append(ticket)
        try:
            await turn
        except asyncio.CancelledError:
            if ticket in self._line:
                self._line.remove(ticket)
                self._let_in()
            else:
                self._admitted -= has_item
                self.leave(size_bytes)
            raise
        self._admitted -= has_item
        self._let_in()

    def leave(self, size_bytes: int) -> None:
        """Release the bytes."""
        self.taken_bytes -= size_bytes
        self._let_in()

    def resize(self, limit_bytes: int) -> None:
        """Change the limit. What is taken stays, even if it exceeds the new one."""
        self.limit_bytes = limit_bytes
        self._let_in()

    def open_up(self) -> None:
        """Admit all waiters when the producer has ended, so that they can get its error."""
        while self._line:
            self._admit()

    def _has(self, size_bytes: int) -> bool:
        return self.taken_bytes == 0 or self.taken_bytes + size_bytes <= self.limit_bytes

    def _let_in(self) -> None:
        while self._line and self._has(self._line[0][0]):
            self._admit()

    def _admit(self) -> None:
        size_bytes, turn, has_item = self._line.popleft()
        self._admitted += has_item
        self.taken_bytes += size_bytes
        # A waiter that has just been cancelled releases the bytes itself.
        if not turn.done():
            turn.set_result(None)
