"""When an append may skip the queue and be written at once, as a block of its own.

An append normally waits for the end of the event loop's iteration, so that other appends can join
its block. A caller that writes alone only loses time by that. It cannot be known whether others are
about to write, so the rule goes by the recent past, and a wrong guess costs one small block.
"""

MAX_BYTES = 64 << 10  # for larger entries the time in the queue does not matter
STREAK_BLOCKS = 8  # this many lone blocks in a row show that nobody else writes
# On a slower store the queue's share of the latency is small, and a wrong guess is expensive.
QUICK_MS = 3.0
# A fast local disk completes an append without suspending the caller. These limits say for how long
# one task may keep the event loop in that way. The count is for clocks that are coarse or virtual.
HOLD_MS = 2.0
HOLD_APPENDS = 16


class LoneStreak:
    """Tracks whether one writer has a single caller at a time. It is mutable.

    Attributes:
        is_established: whether the recent blocks were all lone and quick.
    """

    __slots__ = ("_blocks", "_held_appends", "_held_until_ms", "_holder", "is_established")

    def __init__(self) -> None:
        self.is_established = False
        self._blocks = 0
        self._holder: object = None
        self._held_appends = 0
        self._held_until_ms = 0.0

    def acknowledged(self, *, is_alone: bool, took_ms: float) -> None:
        """Learn from a block. It ``is_alone`` if it has one entry and nothing waits behind it."""
        self._blocks = self._blocks + 1 if is_alone and took_ms <= QUICK_MS else 0
        self.is_established = self._blocks >= STREAK_BLOCKS

    def allows(self, caller: object, now_ms: float) -> bool:
        """Whether ``caller`` may skip the queue now, given that the streak is established."""
        if not self._held_appends:
            return True
        if caller is not self._holder:
            # Two tasks append in one iteration of the loop, so they should share their blocks.
            self._blocks, self.is_established = 0, False
            return False
        return now_ms < self._held_until_ms and self._held_appends < HOLD_APPENDS

    def hold(self, caller: object, began_ms: float) -> bool:
        """Record an append that did not suspend ``caller``.

        Returns: whether it is the first in this iteration of the loop. The driver must then have
        ``release`` called in the next iteration.
        """
        self._held_appends += 1
        if self._held_appends > 1:
            return False
        self._holder, self._held_until_ms = caller, began_ms + HOLD_MS
        return True

    def release(self) -> None:
        """Record that the event loop has moved on, so that other tasks have had their turn."""
        self._holder, self._held_appends = None, 0
