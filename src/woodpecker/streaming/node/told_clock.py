"""The node's wall clock as it is reported to coordinators."""

from woodpecker.base.runtime.runtime import Runtime

MOST_JUMP_US = 60_000_000  # a larger step between two readings counts as a jump
SETTLED_US = 5_000_000  # the time that coordinators need to learn of a jump
AGREED_FOR_US = (
    5_000_000  # how long the agreed time is valid; it is resent each second while needed
)


class ToldClock:
    """Reports a node's wall clock to coordinators and detects when it jumps.

    Coordinators assign nothing to a node whose clock is wrong, but they learn of a jump only after
    a delay. No term may start during that delay, because the ticks of a log can never go back.
    """

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._ahead_us: int | None = None  # wall minus monotonic clock at the last reading
        self._jumped_us = 0
        self._until_us = 0  # the monotonic time until which the last jump is reported
        # The time that a coordinator last sent, and the monotonic time at which it arrived.
        self._agreed: tuple[int, int] | None = None

    def tell(self) -> int:
        """Return the wall clock in microseconds for a coordinator, and record any jump."""
        now_us, monotonic_us = self._runtime.now_us(), int(self._runtime.monotonic_ms() * 1000)
        ahead_us = now_us - monotonic_us
        jumped_us = 0 if self._ahead_us is None else ahead_us - self._ahead_us
        if abs(jumped_us) > MOST_JUMP_US:
            self._jumped_us, self._until_us = jumped_us, monotonic_us + SETTLED_US
        elif monotonic_us >= self._until_us:
            self._jumped_us = 0
        self._ahead_us = ahead_us
        return now_us

    @property
    def jumped_us(self) -> int:
        """The size of a recent jump of the clock.

        It is 0 if the jump was too small to matter, if coordinators have had time to learn of it,
        or if the clock has never been reported to one.
        """
        if self._ahead_us is not None:
            self.tell()
        return self._jumped_us

    def hear(self, agreed_us: int) -> None:
        """Record the time that most members agree on. 0 means that the coordinator sent none."""
        if agreed_us:
            self._agreed = agreed_us, int(self._runtime.monotonic_ms() * 1000)

    @property
    def agreed_us(self) -> int | None:
        """The time that most members agree on, if a coordinator has sent it recently."""
        if self._agreed is None:
            return None
        passed_us = int(self._runtime.monotonic_ms() * 1000) - self._agreed[1]
        return self._agreed[0] + passed_us if passed_us <= AGREED_FOR_US else None

    @property
    def usual_us(self) -> int:
        """The agreed time if there is one, and otherwise that of this node."""
        return self._runtime.now_us() if (agreed_us := self.agreed_us) is None else agreed_us

    @property
    def cautious_us(self) -> int:
        """The earlier of the two, at which a term may begin, since ticks never go back [C1701]."""
        return min(self._runtime.now_us(), self.usual_us)
