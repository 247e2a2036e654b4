"""Back-pressure for one producer, whose queue is limited in bytes."""

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple


class _Ticket(NamedTuple):
    """A waiter's place in the line."""

    size_bytes: int
    turn: asyncio.Future[None]
    has_item: bool = True
    is_in_transaction: bool = False
    holds: bool = False


class Readiness:
    """What the semaphores of one producer share, so that ``ready`` need not ask each of them.

    Attributes:
        is_doubtful: one of them may lack room, have waiters, or belong to a session that has ended.
        is_promised: the next item that does not fit is let in anyway, unless others wait by then.
    """

    __slots__ = ("is_doubtful", "is_promised")

    def __init__(self) -> None:
        self.is_doubtful, self.is_promised = True, False


class ByteSemaphore:
    """A semaphore that counts bytes, and admits its waiters in order of arrival.

    When no bytes are taken, it admits an item of any size. So it does once after ``ready``, which
    cannot know the size of the item that follows.

    [C1022] A message that is queued in pieces *holds* the line until its last piece is in. Only
    the batches of transactions may pass, because it may be waiting for one of them to end.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.taken_bytes = 0
        self._refused_bytes = 0  # the largest item refused since the last call of ``ready``
        self.readiness = Readiness()
        self._line: deque[_Ticket] = deque()
        # The waiters with an item that have their bytes but have not run yet, and the holder.
        self._admitted = 0
        self._is_held = self._is_paused = False

    def take(self, size_bytes: int) -> bool:
        """Acquire the bytes without waiting. Return False if they do not fit or others wait."""
        taken_bytes = self.taken_bytes + size_bytes
        if self._line or self._admitted or taken_bytes > self.limit_bytes:
            self.readiness.is_doubtful = True
            if self.is_contended or not self._has(size_bytes):
                return False
        self.taken_bytes = taken_bytes
        return True

    def take_promised(self, size_bytes: int) -> bool:
        """Keep a promise to an item that ``take`` has refused, or else note its size for ``ready``."""
        if self.readiness.is_promised and not self.is_contended:
            self.readiness.is_promised = False
            self.overdraw(size_bytes)
            return True
        self._refused_bytes = max(self._refused_bytes, size_bytes)
        return False

    def overdraw(self, size_bytes: int) -> None:
        """Acquire the bytes although they do not fit."""
        self.readiness.is_doubtful = True
        self.taken_bytes += size_bytes

    @property
    def is_contended(self) -> bool:
        """Whether others wait, whom no item may overtake."""
        return bool(self._line or self._admitted)

    @property
    def is_ready(self) -> bool:
        """Whether ``ready`` has nothing to do."""
        return not (self.is_contended or self._refused_bytes) and self._has(0)

    async def ready(self) -> None:
        """Wait until the largest refused item would fit, and nobody else waits."""
        size_bytes, self._refused_bytes = self._refused_bytes, 0
        await self.enter(size_bytes, has_item=False)
        self.leave(size_bytes)
        while self.is_contended:
            await self.enter(0, has_item=False)

    async def enter(
        self, size_bytes: int, *, has_item: bool = True, is_in_transaction: bool = False
    ) -> None:
        """Acquire the bytes, waiting in line if needed. Cancellation: nothing is acquired."""
        if not self.take(size_bytes):
            turn = asyncio.get_running_loop().create_future()
            await self._wait(_Ticket(size_bytes, turn, has_item, is_in_transaction))

    async def hold(self) -> None:
        """Wait in line, and then keep later calls out until ``release``."""
        self.readiness.is_doubtful = True
        if self.is_contended:
            turn = asyncio.get_running_loop().create_future()
            await self._wait(_Ticket(0, turn, holds=True))
        else:
            self._is_held = True
            self._admitted += 1

    def release(self) -> None:
        """End a ``hold``."""
        self._is_held = False
        self._admitted -= 1
        self._let_in()

    async def follow_holders(self) -> None:
        """Wait until all earlier calls of ``hold`` have been released."""
        if self._is_held or any(ticket.holds for ticket in self._line):
            await self.enter(0)

    async def _wait(self, ticket: _Ticket) -> None:
        self._line.append(ticket)
        if self._is_held and ticket.is_in_transaction:
            self._let_in()
        try:
            await ticket.turn
        except asyncio.CancelledError:
            if ticket in self._line:
                self._line.remove(ticket)
                self._let_in()
            elif ticket.holds:
                self.release()
            else:
                self._admitted -= ticket.has_item
                self.leave(ticket.size_bytes)
            raise
        if not ticket.holds:
            self._admitted -= ticket.has_item
            self._let_in()

    def leave(self, size_bytes: int) -> None:
        """Release the bytes."""
        self.taken_bytes -= size_bytes
        self._let_in()

    def resize(self, limit_bytes: int) -> None:
        """Change the limit. What is taken stays, even if it exceeds the new one."""
        self.readiness.is_doubtful |= self.taken_bytes > limit_bytes
        self.limit_bytes = limit_bytes
        self._let_in()

    def open_up(self) -> None:
        """Admit all waiters when the producer has ended, so that they can get its error."""
        self.readiness.is_doubtful = True
        while self._line:
            self._admit(self._line.popleft())

    @contextmanager
    def emptied(self) -> Iterator[None]:
        """Admit all present waiters, and keep later ones out until the end of the block."""
        self.open_up()
        self._is_paused = True
        self._admitted += 1
        try:
            yield
        finally:
            self._is_paused = False
            self._admitted -= 1
            self._let_in()

    def _has(self, size_bytes: int) -> bool:
        return self.taken_bytes == 0 or self.taken_bytes + size_bytes <= self.limit_bytes

    def _let_in(self) -> None:
        while self._line and not self._is_paused:
            ticket = self._line[0]
            if self._is_held:
                ticket = next(
                    (waiting for waiting in self._line if waiting.is_in_transaction), ticket
                )
                if not ticket.is_in_transaction:
                    return
            if not self._has(ticket.size_bytes):
                return
            self._line.remove(ticket)
            self._admit(ticket)

    def _admit(self, ticket: _Ticket) -> None:
        self._admitted += ticket.has_item
        self._is_held |= ticket.holds
        self.taken_bytes += ticket.size_bytes
        # A waiter that has just been cancelled releases the bytes itself.
        if not ticket.turn.done():
            ticket.turn.set_result(None)
