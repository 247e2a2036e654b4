"""Holds back blocks that are not full, so that more entries share a request.

``log/rules/costs.py`` and ``log/rules/block_delay.py`` have the rules.
"""

import asyncio
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.log.rules.block_delay import BlockDelay
from woodpecker.log.rules.costs import due_ms, paid_until, spaced_until
from woodpecker.log.rules.ids import Kind
from woodpecker.log.write.segment_chain import SegmentChain


class Pacer:
    """Decides when a writer may send a block that is not full. Use it on the writer's event loop.

    Three things can delay a block, and they overlap: the log's stored options ``linger_ms`` and
    ``max_cost_per_month``, a spacing that the owner of the writer sets while it runs, and the delay
    for clients that were just answered.

    Args:
        on_due: is called when a block that had to wait may be sent.

    Attributes:
        spacing_ms: the least average time between two blocks, or 0. Set it with ``space``.
        blocks: the number of blocks that the writer has sent.
        last_put_ms: how long the PUT of a service's newest block took. Its reader may clear it.
        serves_clients: whether the log is one of the streaming service. Only such a log holds
            blocks, so only its writer calls ``acknowledged``.
        is_delaying: whether a delay may be on, so that ``arrived`` must be called.
    """

    def __init__(self, runtime: Runtime, chain: SegmentChain, on_due: Callable[[], None]) -> None:
        self.spacing_ms = self.last_put_ms = 0.0
        self.blocks = 0
        self.serves_clients = self.is_delaying = False
        self._delay = BlockDelay()
        self._runtime = runtime
        self._chain = chain
        self._on_due = on_due
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due_ms = 0.0
        self._paid_until_ms = runtime.monotonic_ms()
        self._spaced_until_ms = -math.inf

    @property
    def may_wait(self) -> bool:
        """Whether any block can be delayed at all."""
        return self._chain.may_linger or self.spacing_ms > 0 or self.is_delaying

    @property
    def writes_objects(self) -> bool:
        """Whether each block is a PUT request."""
        return self._chain.kind is Kind.OBJECT

    @property
    def cycle_ms(self) -> float:
        """The time between two PUTs of a busy log without a spacing, or 0 if that is unknown."""
        return self._delay.cycle_ms

    def space(self, spacing_ms: float) -> None:
        """Change the spacing. A shorter one also applies to the block that is waiting."""
        self.spacing_ms = spacing_ms
        latest_ms = self._runtime.monotonic_ms() + spacing_ms
        if latest_ms < self._spaced_until_ms:
            self._spaced_until_ms = latest_ms
            self._on_due()

    def is_due(self, first_ms: float) -> bool:
        """Return whether a block whose first entry came at ``first_ms`` may be sent now.

        If it may not, ``on_due`` is called later.
        """
        if not self.may_wait:
            return True
        due = max(due_ms(self._chain.options, first_ms, self._paid_until_ms), self._spaced_until_ms)
        due = max(due, self._delay.until_ms)
        left_ms = due - self._runtime.monotonic_ms()
        if left_ms <= 0:
            return True
        # The deadline can become earlier when the log's options or the spacing are changed.
        if due < self._timer_due_ms:
            self.cancel()
        if self._timer is None:
            self._timer_due_ms = due
            self._timer = asyncio.get_running_loop().call_later(left_ms / 1000, self._ring)
        return False

    def sent(self, now_ms: float) -> None:
        """Account for a block that was sent, whether it was full or not."""
        self.blocks += 1
        if self._chain.dollars is not None:
            self._paid_until_ms = paid_until(self._paid_until_ms, now_ms, self._chain.dollars)
        if self.spacing_ms:
            self._spaced_until_ms = spaced_until(self._spaced_until_ms, now_ms, self.spacing_ms)

    def acknowledged(self, batches: int, took_ms: float, in_flight: int) -> None:
        """Account for a durable block, after which the next one may be held."""
        if not self.writes_objects:
            return
        now_ms, self.last_put_ms = self._runtime.monotonic_ms(), took_ms
        self._delay.acknowledged(now_ms, batches=batches, took_ms=took_ms, in_flight=in_flight)
        self.is_delaying = self._delay.until_ms > now_ms

    def arrived(self, batches: int) -> None:
        """Account for batches that were just queued, which may end the delay."""
        self._delay.arrived(batches)
        if self._delay.until_ms <= self._runtime.monotonic_ms():
            self.is_delaying = False
            self._on_due()

    def may_hurry(self, in_flight: int) -> bool:
        """Return whether a partial block may skip its wait. Any wish to save PUTs forbids that."""
        if not self.writes_objects or self._chain.may_linger or self.spacing_ms:
            return False
        return self._delay.may_hurry(self._runtime.monotonic_ms(), in_flight=in_flight)

    def hurried(self) -> None:
        """Account for a block that has skipped its wait."""
        self._delay.hurried(self._runtime.monotonic_ms())

    @contextmanager
    def expecting(self) -> Iterator[None]:
        """Prolong the delay during a read whose client will write as soon as it is answered."""
        # If no block is waiting, the client has none to miss.
        if self.is_delaying and self._timer is not None:
            self._delay.prolong(self._runtime.monotonic_ms())
        try:
            yield
        finally:
            self._delay.answered(self._runtime.monotonic_ms())
            if self._timer is not None:
                self._on_due()

    def cancel(self) -> None:
        """Cancel the pending call of ``on_due``, if there is one."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _ring(self) -> None:
        self._timer = None
        self._on_due()
