"""The budget of memory of a node and its Kafka port. ``core/memory.py`` has the rules.

Clients' requests and responses take a ``Reservation``. Background work uses ``reserve``.
Transfers never wait: they borrow what is free in their part, through ``base/host/memory.py``.
The caches of ``read/tail.py`` get the rest. ``stalls.py`` takes memory back from stalled clients.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from itertools import count

from woodpecker.base.host.buffer_pool import BufferPool
from woodpecker.streaming.core import memory as rules
from woodpecker.streaming.core.memory import (
    LightLine,
    Line,
    MemoryPart,
    MemoryReport,
    Purpose,
    Usage,
)
from woodpecker.streaming.node.stalls import Stalls
from woodpecker.streaming.settings import DEFAULTS

NAMED_WAITERS, NAME_CHARS = 5, 120
FIT_STEPS = 256  # caches are fitted again whenever this fraction of the budget has been taken


class MemoryBudget:
    """Counts what a node holds, and wakes the clients that wait for room. Use it on one event loop.

    Args:
        rounds_bytes: what the archive's rounds may reserve together, instead of their part.
        now_ms: a monotonic clock, by which it tells light clients from others.

    Attributes:
        small_bytes: a connection may hold this much in responses without a reservation.
        portion_bytes: the most that a response of a queue should have now.
        meters: for each purpose, functions that return what it holds beside reservations.
        buffers: the pool whose spare bytes count among the caches, if this is a server's budget.
        fit_caches: is called soon after the caches' room may have shrunk.
        stalls: watches the clients that hold memory.
    """

    def __init__(
        self,
        limit_bytes: int = DEFAULTS.budget_bytes,
        *,
        rounds_bytes: int = 0,
        now_ms: Callable[[], float] = float,
    ) -> None:
        self.now_ms = now_ms
        self.limit_bytes = limit_bytes
        self.small_bytes = rules.small_bytes(limit_bytes)
        self.fit_bytes = limit_bytes // FIT_STEPS
        self._lines: dict[Purpose, Line[Reservation]] = {
            purpose: Line(rules.part_bytes(limit_bytes, purpose))
            for purpose in (Purpose.REQUESTS, Purpose.RESPONSES, Purpose.LARGE_RESPONSES)
        }
        self.requests, self.responses, self._large = self._lines.values()
        light_bytes = rules.part_bytes(limit_bytes, Purpose.LIGHT_RESPONSES)
        self.light = self._lines[Purpose.LIGHT_RESPONSES] = LightLine[Reservation](light_bytes)
        slow_bytes = rules.part_bytes(limit_bytes, Purpose.SLOW_REQUESTS)
        self.slow_requests = self._lines[Purpose.SLOW_REQUESTS] = Line[Reservation](slow_bytes)
        rounds_bytes = rounds_bytes or rules.part_bytes(limit_bytes, Purpose.ARCHIVING)
        self.archiving = self._lines[Purpose.ARCHIVING] = Line[Reservation](rounds_bytes)
        for purpose in (Purpose.TIDYING, Purpose.SNAPSHOTS):
            self._lines[purpose] = Line(rules.part_bytes(limit_bytes, purpose))
        # Large frames pass this line before ``requests``, so that a crowd of them leaves room there.
        self.large_frames = Line[Reservation](max(1, self.requests.limit_bytes // 2))
        self.frame_bytes = 0  # the part of ``requests`` that native frames hold
        self.portion_bytes = max(self.small_bytes, self.responses.spare_bytes)
        self.meters: dict[Purpose, list[Callable[[], int]]] = {purpose: [] for purpose in Purpose}
        self.buffers: BufferPool | None = None
        self.meters[Purpose.CACHES].append(self._spare_bytes)
        self.fit_caches: Callable[[], None] = lambda: None
        self.tickets = count(1)
        self.stalls = Stalls((*self._lines.values(), self.large_frames))
        self._grown_bytes = 0  # since the caches were last fitted

    @property
    def cache_bytes(self) -> int:
        """How much the caches may hold now."""
        used_bytes = sum(map(self._held_bytes, rules.BESIDE_CACHES))
        return rules.cache_bytes(self.limit_bytes, used_bytes + self._spare_bytes())

    @property
    def pool_bytes(self) -> int:
        """How much the pool of buffers may hold now."""
        return rules.pool_bytes(self.limit_bytes, sum(map(self._held_bytes, rules.BESIDE_CACHES)))

    @property
    def is_unreserved(self) -> bool:
        """Whether nobody holds anything, waits or is watched."""
        lines = *self._lines.values(), self.large_frames
        return self.stalls.is_idle and not any(line.held_bytes or line.waiting for line in lines)

    async def acquire(self, purpose: Purpose, size_bytes: int) -> WorkReservation:
        """Do the same as ``reserve``, for work that ends in another task. Release the result."""
        turn = asyncio.Event()
        reservation = WorkReservation(
            self, lambda: purpose.value, turn.set, line=self._lines[purpose]
        )
        try:
            if not reservation.ask(size_bytes):
                await turn.wait()
        except asyncio.CancelledError:
            reservation.release()
            raise
        return reservation

    @asynccontextmanager
    async def reserve(self, purpose: Purpose, size_bytes: int) -> AsyncIterator[None]:
        """Wait in turn for memory for archiving or tidying, and hold it during the block.

        No size is refused. Ask for everything at once, because a block that waits for another
        reservation of the same purpose can deadlock.
        """
        reservation = await self.acquire(purpose, size_bytes)
        try:
            yield
        finally:
            reservation.release()

    def report(self) -> MemoryReport:
        """Say what holds the memory, and who waits for it."""
        waiting = {purpose: line.waiting for purpose, line in self._lines.items()}
        waiting[Purpose.REQUESTS] = self.requests.waiting + self.large_frames.waiting
        # Light clients are listed among those who wait for the common part.
        del waiting[Purpose.LIGHT_RESPONSES]
        parts = [
            MemoryPart(
                purpose=purpose.value,
                held_bytes=self._held_bytes(purpose),
                waiting=len(waiting.get(purpose, ())),
            )
            for purpose in Purpose
        ]
        first = sorted(waiter for some in waiting.values() for waiter in some[:NAMED_WAITERS])
        waiters = [waiter.name()[:NAME_CHARS] for _, _, waiter in first[:NAMED_WAITERS]]
        return MemoryReport(budget_bytes=self.limit_bytes, parts=parts, waiters=waiters)

    def _spare_bytes(self) -> int:
        return 0 if self.buffers is None else self.buffers.spare_bytes

    def _held_bytes(self, purpose: Purpose) -> int:
        line = self._lines.get(purpose)
        held_bytes = max(line.held_bytes, line.used_bytes) if line else 0
        for meter in self.meters[purpose]:
            held_bytes += meter()
        return held_bytes

    def cost_of(self, size_bytes: int) -> tuple[Line[Reservation], int]:
        """Return the part that pays for a response, and how much it pays."""
        if size_bytes <= self.responses.step_bytes:
            return self.responses, size_bytes
        return self._large, rules.LARGE_COPIES * size_bytes

    def new_usage(self) -> Usage:
        """Begin to follow what the responses of a new client hold."""
        return Usage(self.light, self.now_ms())

    def add(self, line: Line[Reservation], by_bytes: int, usage: Usage | None = None) -> None:
        """Count memory that was taken or, if negative, returned. Then serve those who wait."""
        line.held_bytes += by_bytes
        if usage is not None and by_bytes:
            usage.add(by_bytes, self.now_ms())
        if line.waiting:
            by_bytes += self._serve(line)
        self.portion_bytes = max(self.small_bytes, self.responses.spare_bytes)
        self._grown_bytes = max(0, self._grown_bytes + by_bytes)
        if self._grown_bytes > self.fit_bytes:
            self._grown_bytes = 0
            # The caller may be in the middle of reading a cache.
            asyncio.get_running_loop().call_soon(self.fit_caches)

    def _serve(self, line: Line[Reservation]) -> int:
        """Grant what fits, and return its size. A grant can let the next in the other line advance."""
        lines = (self.responses, self.light) if line in (self.responses, self.light) else (line,)
        total_bytes, is_moving = 0, True
        while is_moving:
            is_moving = False
            for queue in lines:
                while (waiter := queue.grant()) is not None:
                    total_bytes += waiter.granted(queue)
                    is_moving = True
        if line.waiting or lines[0].waiting:
            self.stalls.check_later()
        return total_bytes


class Reservation:
    """The memory of one client for its next response, or else for a request. Release it after use.

    Args:
        name: describes the client to an operator.
        on_turn: is called when a wait has ended. It must only schedule work.
        line: the part that pays, if it is for background work.
        usage: that of its client. With it, a response may come from the part for light clients.

    Attributes:
        size_bytes: what it covers or, while it ``is_waiting``, what it has asked for.
        request_line: the part that ``ask`` uses, or None for a response.
    """

    def __init__(
        self, budget: MemoryBudget, name: Callable[[], str], on_turn: Callable[[], object],
        *, is_request: bool = False, line: Line[Reservation] | None = None,
        usage: Usage | None = None,
    ) -> None:  # fmt: skip
        self.name, self.usage = name, usage
        self.size_bytes = 0
        self.is_waiting = False
        self._budget = budget
        self._on_turn = on_turn
        self.request_line = budget.requests if is_request else line
        self._line = budget.responses
        self._cost_bytes = self._ticket = self._light_ticket = 0

    def ask(self, size_bytes: int) -> bool:
        """Return whether it covers this size. If not, it gives up what it had, and waits in line."""
        if self.is_waiting or size_bytes <= self.size_bytes:
            return not self.is_waiting
        budget, old_line, old_bytes = self._budget, self._line, self._cost_bytes
        line, cost_bytes = (
            (self.request_line, size_bytes) if self.request_line else budget.cost_of(size_bytes)
        )
        self.size_bytes, self._line, self._cost_bytes = size_bytes, line, cost_bytes
        if line.admits(cost_bytes):
            if self.usage is not None:
                self.usage.is_ahead = False
            budget.add(line, cost_bytes, self.usage)
        else:
            self._line_up()
        if old_bytes:
            budget.add(old_line, -old_bytes, self.usage)
        return not self.is_waiting

    def _line_up(self) -> None:
        budget, line, usage = self._budget, self._line, self.usage
        self.is_waiting, self._ticket = True, self._ticket or next(budget.tickets)
        line.join(self._ticket, self._cost_bytes, self)
        if usage is not None:
            usage.add_waits(1, budget.now_ms())
            if line is budget.responses:
                self._light_ticket = budget.light.ticket_for(
                    usage.rank, self._ticket, self._cost_bytes
                )
        if self._light_ticket:
            budget.light.join(self._light_ticket, self._cost_bytes, self)
        budget.add(line, 0)

    def held_in(self, line: Line[Reservation]) -> int:
        """Return how much it holds of a part."""
        return self._cost_bytes if line is self._line and not self.is_waiting else 0

    def grow(self, size_bytes: int) -> bool:
        """Cover this size if there is memory to spare, and return whether it does. It never waits."""
        if size_bytes > self.size_bytes:
            if self._line is not self._budget.responses or size_bytes > self._line.spare_bytes:
                return False
            self.resize(size_bytes)
        return True

    def resize(self, size_bytes: int) -> None:
        """Stop waiting, and cover the true size of a response that already exists."""
        if self.is_waiting:
            self.release()
        budget, old_line, old_bytes = self._budget, self._line, self._cost_bytes
        self.size_bytes = self._cost_bytes = size_bytes
        if old_line is not budget.responses and old_line is not budget.light:
            self._line, self._cost_bytes = budget.cost_of(size_bytes)
        if self._line is old_line:
            budget.add(old_line, self._cost_bytes - old_bytes, self.usage)
        else:
            budget.add(self._line, self._cost_bytes, self.usage)
            budget.add(old_line, -old_bytes, self.usage)

    def hand_over(self) -> tuple[Line[Reservation], int]:
        """Become empty, and leave it to the caller to return the memory with ``MemoryBudget.add``."""
        held = self._line, self._cost_bytes
        self._line, self.size_bytes, self._cost_bytes = self._budget.responses, 0, 0
        if not self.is_waiting:
            self._ticket = 0 if held[1] else self._ticket
            return held
        held[0].leave(self._ticket)
        if self._light_ticket:
            self._budget.light.leave(self._light_ticket)
        self._end_wait()
        return held[0], 0

    def release(self) -> None:
        """Return the memory. If it was still waiting, its next ``ask`` gets the same place."""
        if self.size_bytes:
            line, cost_bytes = self.hand_over()
            self._budget.add(line, -cost_bytes, self.usage)

    def close(self) -> None:
        """Return the memory for good, and drop all that refers to the client."""
        self.release()
        self.name, self._on_turn = str, int

    def granted(self, line: Line[Reservation]) -> int:
        """End the wait, and return what the part has paid. Only the budget calls this."""
        budget, cost_bytes = self._budget, self._cost_bytes
        if line is budget.light:
            budget.responses.remove(self._ticket)
        elif self._light_ticket:
            budget.light.remove(self._light_ticket)
        self._line = line
        self._end_wait()
        if self.usage is not None:
            self.usage.is_ahead = line is budget.light
            self.usage.add(cost_bytes, budget.now_ms())
        self._on_turn()
        return cost_bytes

    def _end_wait(self) -> None:
        self.is_waiting, self._light_ticket = False, 0
        if self.usage is not None:
            self.usage.add_waits(-1, self._budget.now_ms())


class WorkReservation(Reservation):
    """The memory of one piece of background work."""

    _used_bytes = 0

    def fill(self, size_bytes: int) -> None:
        """Count what the work holds now. Its last message can take it beyond its reservation."""
        if size_bytes != self._used_bytes:
            self._line.used_bytes += size_bytes - self._used_bytes
            self._used_bytes = size_bytes
            self._budget.fit_caches()

    def shrink(self) -> None:
        """Return what the work has not filled, once it will not grow any more."""
        kept_bytes = max(self._used_bytes, 1)
        if (spare_bytes := self._cost_bytes - kept_bytes) > 0:
            self.size_bytes = self._cost_bytes = kept_bytes
            self._budget.add(self._line, -spare_bytes)

    def release(self) -> None:
        """Return the memory."""
        self.fill(0)
        super().release()
