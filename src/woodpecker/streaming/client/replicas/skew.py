"""Keeps a replica that merges by ticks from waiting for a log whose clock is behind [C1702]."""

import logging
import math
from collections.abc import Iterable

from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.read.consumer import Consumer
from woodpecker.streaming.requests import AlignTicks
from woodpecker.streaming.requests import Channel as ChannelInfo

MOST_SKEW_US = 500_000  # idle leaders signal five times a second
LOOK_MS, LONGEST_PAUSE_MS = 250.0, 8_000.0
WARN_AFTER_MS = 10_000.0

_log = logging.getLogger("woodpecker.replica")


class SkewWatch:
    """Decides when one reader asks the coordinator to align the ticks of its channel's logs.

    A partition that only has much to catch up on, or slow writes, looks the same as one whose clock
    is behind. The request does no harm then, so it is merely repeated less and less often.
    """

    def __init__(self, env: Environment, channel: ChannelInfo) -> None:
        self._env = env
        self._channel = channel
        self._look_ms = -math.inf
        self._pause_ms = LOOK_MS
        self._signals: dict[Consumer, int] = {}  # at the last look
        self._skew_us = 0
        self._failing_ms: float | None = None  # since when its requests have failed
        self._has_warned = False

    def is_due(self, consumers: Iterable[Consumer]) -> bool:
        """Return whether to call ``align``. Call this whenever the merge has to wait."""
        now_ms = self._env.runtime.monotonic_ms()
        if now_ms < self._look_ms:
            return False
        before, self._signals = self._signals, {each: each.signalled for each in consumers}
        # One without credit gets no signals, but its messages tell how far its ticks are.
        newest = max(
            max(each.signalled, each.tail.tick if each.tail else -1) for each in self._signals
        )
        # A leader that has stopped signalling is down, and no clock would help.
        running = (tick for each, tick in self._signals.items() if tick > before.get(each, tick))
        self._skew_us = newest - min(running, default=newest)
        is_due = self._skew_us > MOST_SKEW_US
        self._pause_ms = min(2 * self._pause_ms, LONGEST_PAUSE_MS) if is_due else LOOK_MS
        self._look_ms = now_ms + self._pause_ms
        return is_due

    async def align(self) -> None:
        """Ask once, and say why the replica waits if that keeps failing."""
        name, clock = self._channel.name, self._env.runtime.monotonic_ms
        began_ms = clock()
        try:
            request = AlignTicks(name=name, vcid=self._channel.vcid)
            await ask_coordinator(self._env, request, f"align the ticks of channel {name!r}")
        except WoodpeckerError as error:
            self._failing_ms = began_ms if self._failing_ms is None else self._failing_ms
            if not self._has_warned and clock() - self._failing_ms >= WARN_AFTER_MS:
                self._has_warned = True
                _log.warning(
                    "channel %r: a replica lags, because the ticks of its partitions are %.0f s "
                    "apart and cannot be aligned (%s). Check the clocks with `woodpecker status`, "
                    "and upgrade all members",
                    name, self._skew_us / 1e6, error,
                )  # fmt: skip
        else:
            self._failing_ms, self._has_warned = None, False
