"""The rules that delay or hurry the next block of a busy log in a distant bucket.

On a busy log, the next block would leave the moment the last one is acknowledged. A client that
waits for each response would always just miss it, and so wait for two PUTs instead of one.

A delay does not help a client that comes from another log, because it arrives at a random time.
Its block can be hurried instead, which means that it is sent beside the one in flight.
"""

import math

# This covers the default linger of Kafka's clients and a round trip of 5 ms.
DELAY_MS = 12.0
# With faster PUTs, delaying a block would cost about as much as missing it.
SLOW_PUT_MS = 20.0
SMOOTHING = 16
# A prolonged delay lasts at most this share of a PUT. Any longer, it would save its client little.
LONGEST_SHARE = 0.75
# A client that was answered late does not linger again, so this only covers its round trip.
RETURN_MS = 6.0
# A hurried block can add a PUT to the bill. A log may hurry one this often, and saves up a few.
HURRY_EVERY_MS, SAVED_HURRIES = 125.0, 4


class BlockDelay:
    """Delays a partial block until as many batches have arrived as were just acknowledged.

    Attributes:
        until_ms: no partial block is sent before this time.
    """

    def __init__(self) -> None:
        self.until_ms = self._begun_ms = self._hurried_until_ms = -math.inf
        self._put_ms = 0.0
        self._missing = 0

    @property
    def cycle_ms(self) -> float:
        """The time for one PUT and the delay after it, or 0 before the first block."""
        return self._put_ms + (DELAY_MS if self._put_ms >= SLOW_PUT_MS else 0)

    def acknowledged(self, now_ms: float, *, batches: int, took_ms: float, in_flight: int) -> None:
        """Record a block that has become durable, while ``in_flight`` others have not."""
        self._put_ms += (took_ms - self._put_ms) / (SMOOTHING if self._put_ms else 1)
        begins = batches > 0 and not in_flight and self._put_ms >= SLOW_PUT_MS
        self.until_ms = now_ms + DELAY_MS if begins else -math.inf
        self._missing, self._begun_ms = batches, now_ms

    def prolong(self, now_ms: float) -> None:
        """Record a client that has come back, but must wait for a read before it can write."""
        if self.until_ms > now_ms:
            self.until_ms = max(self.until_ms, self._begun_ms + LONGEST_SHARE * self._put_ms)

    def answered(self, now_ms: float) -> None:
        """Record that the read of such a client has ended."""
        self.until_ms = min(self.until_ms, max(self._begun_ms + DELAY_MS, now_ms + RETURN_MS))

    def may_hurry(self, now_ms: float, *, in_flight: int) -> bool:
        """Return whether a partial block would wait now, and may skip that wait."""
        would_wait = in_flight == 1 or (not in_flight and self.until_ms > now_ms)
        return would_wait and self._put_ms >= SLOW_PUT_MS and self._hurried_until_ms <= now_ms

    def hurried(self, now_ms: float) -> None:
        """Record a block that has skipped its wait."""
        saved_from_ms = now_ms - SAVED_HURRIES * HURRY_EVERY_MS
        self._hurried_until_ms = max(self._hurried_until_ms, saved_from_ms) + HURRY_EVERY_MS

    def arrived(self, batches: int) -> None:
        """Record batches that have just been queued."""
        self._missing -= batches
        if self._missing <= 0:
            self.until_ms = -math.inf
