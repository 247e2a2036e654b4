"""Decides when a native consumer may take messages in, and when it must let go of them.

A consumer reserves before it reads, and until the outbox has its messages. If it must pause while
others need that memory, it is *parked*: it drops what it has read, and reads that again later.
"""

from collections.abc import Awaitable, Callable

from woodpecker.streaming.frames import ConsumeDown
from woodpecker.streaming.node.memory import Reservation
from woodpecker.streaming.node.outbox import Outbox
from woodpecker.streaming.node.read.runs import RUN_BYTES


class ConsumerMemory(Reservation):
    """The reservation of one consumer.

    Args:
        on_needed: Is called when the consumer has paused, and others need its memory.

    Attributes:
        run_bytes: What it reserves before it reads the log or the archive.
        is_parked: True from when it has to let go until it may be able to send again.
        is_offered: Its client has said that it pauses, so others need not wait for it to stall.
    """

    def __init__(
        self, outbox: Outbox[ConsumeDown], channel: str, on_turn: Callable[[], None],
        on_needed: Callable[[], None],
    ) -> None:  # fmt: skip
        super().__init__(
            outbox.memory, lambda: f"a consumer of {channel}", on_turn, usage=outbox.usage
        )
        self._outbox, self._on_needed = outbox, on_needed
        self.run_bytes = min(RUN_BYTES, self._budget.responses.step_bytes)
        self.is_parked = self.is_offered = False

    def covers(self, size_bytes: int) -> bool:
        """Return whether the consumer may take in this much. If not, it waits in line."""
        is_small = size_bytes + self._outbox.size_bytes <= self._budget.small_bytes
        return is_small or self.ask(size_bytes)

    def settle(self, progress: Callable[[], int], *, is_holding: bool) -> None:
        """Keep the memory only for messages that are held, and only while they move."""
        if self.is_waiting:
            return
        if not is_holding:
            self.release()
        elif self.is_offered:
            self._budget.stalls.offer(self._on_needed, self.held_in)
        elif not self._budget.stalls.is_watched(self._on_needed):
            self._budget.stalls.watch(self._on_needed, self.held_in, progress)

    async def keep_during(self, pause: Callable[[], Awaitable[None]]) -> bool:
        """Pause with messages in memory, and return False if the consumer was parked."""
        line = self._budget.responses
        # A large message costs too much to read again, unless its client has really stopped.
        if line.is_short and 0 < self.size_bytes <= line.step_bytes:
            self._on_needed()
        if not self.is_parked:
            if self.size_bytes and self.is_offered:
                self._budget.stalls.offer(self._on_needed, self.held_in)
            elif self.size_bytes:
                self._budget.stalls.watch(self._on_needed, self.held_in)
            await pause()
            self.end_pause()
        return not self.is_parked

    def set_offered(self, *, is_offered: bool) -> None:
        """Note whether its client pauses."""
        stalls = self._budget.stalls
        if is_offered and stalls.is_watched(self._on_needed):
            stalls.offer(self._on_needed, self.held_in)
        elif self.is_offered and not is_offered:
            self.end_pause()
        self.is_offered = is_offered

    def end_pause(self) -> None:
        """Keep the memory from being reclaimed, because the consumer is about to continue."""
        self._budget.stalls.unwatch(self._on_needed)

    def release(self) -> None:
        """Return the memory."""
        self.end_pause()
        super().release()

    def close(self) -> None:
        """Return the memory for good, and drop all that refers to the consumer."""
        super().close()
        self._on_needed = lambda: None
