"""Back-pressure: appends that wait until a writer's queue has room, first come, first served."""

from __future__ import annotations

import asyncio
from collections import deque

from woodpecker.client.queue import AppendQueue


class _Ticket:
    """A waiting append. Once it is admitted, its bytes stay reserved until its task resumes."""

    __slots__ = ("cost_bytes", "is_holding", "turn")

    def __init__(self, cost_bytes: int) -> None:
        self.cost_bytes = cost_bytes
        self.is_holding = False
        self.turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()


class RoomLine:
    """A FIFO queue of the appends that wait for space. A new append cannot overtake them."""

    def __init__(self, queue: AppendQueue) -> None:
        self._queue = queue
        self._line: deque[_Ticket] = deque()
        self._entering = 0  # admitted appends whose tasks have not resumed yet

    @property
    def is_crowded(self) -> bool:
        """Whether any append is waiting, or was admitted and has not resumed yet."""
        return bool(self._line or self._entering)

    def is_open(self, cost_bytes: int) -> bool:
        """Whether an item of this cost need not wait."""
        return not self.is_crowded and self._queue.has_room(cost_bytes)

    async def enter(self, cost_bytes: int) -> None:
        """Wait for space. The caller must queue its entry before it awaits anything else."""
        ticket = _Ticket(cost_bytes)
        self._line.append(ticket)
        self._queue.close_fast_path()
        self._queue.has_waiters = True
        self.let_in()
        try:
            await ticket.turn
        except asyncio.CancelledError:
            if ticket in self._line:
                self._line.remove(ticket)
            self._enter(ticket)
            self.let_in()
            raise
        self._enter(ticket)
        # The space may stay unused: the entry can still be refused, for example for a full disk or
        # a bad timestamp, or the caller may only have waited in ``ready``.
        asyncio.get_running_loop().call_soon(self.let_in)

    def _enter(self, ticket: _Ticket) -> None:
        if ticket.is_holding:
            ticket.is_holding = False
            self._entering -= 1
            self._queue.hold(-ticket.cost_bytes)
        self._queue.has_waiters = self.is_crowded

    def let_in(self) -> None:
        """Admit waiting appends in order, for as long as they fit."""
        while self._line and self._queue.has_room(self._line[0].cost_bytes):
            ticket = self._line.popleft()
            if not ticket.turn.done():
                ticket.is_holding = True
                self._queue.hold(ticket.cost_bytes)
                self._entering += 1
                ticket.turn.set_result(None)

    def open_up(self) -> None:
        """Wake all waiters, so that they find out that the writer no longer accepts entries."""
        while self._line:
            ticket = self._line.popleft()
            if not ticket.turn.done():
                ticket.turn.set_result(None)
