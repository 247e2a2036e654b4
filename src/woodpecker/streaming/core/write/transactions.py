"""Decides when a leader aborts a native transaction that is idle or too old.

Only the leader has timers. It writes each abort to the log, so readers need no clock.
"""

from collections.abc import Collection
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass

SLOW_US = 1_000_000  # while the oldest unacknowledged batch is older than this, timers stand still
STILL_US = 2_000_000  # a longer gap between calls is a pause of the process, and counts as this
KEEP_ALIVE_OVER, TOO_OLD = "expired", "too old"  # reasons, as errors.Aborted has them


@dataclass(frozen=True, slots=True, kw_only=True)
class _Timer:
    keep_alive_us: int
    begun_us: int  # of running time
    alive_us: int


class Expiry:
    """The timers of a leader's open transactions.

    They count *running time*, which stops while appends are slow or the process is paused, because
    the producer is not to blame for either. After a takeover, create a new instance and ``begin``
    each open transaction, which then gets its whole keep-alive again.
    """

    def __init__(self, *, max_age_ms: int, monotonic_us: int) -> None:
        """Start the running time at the present ``monotonic_us``."""
        self._max_age_us = max_age_ms * 1000
        self._now_us = monotonic_us
        self._running_us = 0
        self._timers: dict[int, _Timer] = {}

    def advance(self, monotonic_us: int, oldest_unacked_us: int | None) -> None:
        """Advance the running time. Call this at least once a second, and before other methods.

        Args:
            oldest_unacked_us: the age of the oldest unacknowledged batch, or None if there is none.
        """
        passed = min(max(0, monotonic_us - self._now_us), STILL_US)
        slow = max(0, (oldest_unacked_us or 0) - SLOW_US)
        self._running_us += max(0, passed - slow)
        self._now_us = max(self._now_us, monotonic_us)

    def begin(self, txn: int, keep_alive_ms: int) -> None:
        """Start the timers of a transaction that has begun, or was found open at a takeover."""
        now = self._running_us
        self._timers[txn] = _Timer(keep_alive_us=keep_alive_ms * 1000, begun_us=now, alive_us=now)

    def touch(self, txn: int) -> None:
        """Restart the keep-alive after a batch or a KeepAlive. Ignore unknown transactions."""
        timer = self._timers.get(txn)
        if timer is not None:
            self._timers[txn] = replace(timer, alive_us=self._running_us)

    def keep_only(self, still_open: Collection[int]) -> None:
        """Drop the timers of all transactions that are no longer in ``fold.open``."""
        for txn in [txn for txn in self._timers if txn not in still_open]:
            del self._timers[txn]

    def due(self) -> list[tuple[int, str]]:
        """Return each transaction to abort, with the reason. It stays due until it is decided."""
        found = []
        for txn, timer in self._timers.items():
            if self._running_us - timer.begun_us >= self._max_age_us:
                found.append((txn, TOO_OLD))
            elif self._running_us - timer.alive_us >= timer.keep_alive_us:
                found.append((txn, KEEP_ALIVE_OVER))
        return found

    def next_due_us(self) -> int | None:
        """Return the running time until the next timer ends, or None if there is none."""
        ends = [
            min(timer.begun_us + self._max_age_us, timer.alive_us + timer.keep_alive_us)
            for timer in self._timers.values()
        ]
        return max(0, min(ends) - self._running_us) if ends else None
