"""When a slow PUT is sent a second time, so that one straggler does not hold up all later blocks.

Both requests create the same bytes at the same key, so at most one takes effect and it does not matter
which. Every PUT earns a small part of a hedge, which bounds the extra requests on any bucket.
"""

from msgspec import Struct

SHARE = 0.02  # the most hedges per PUT
MOST_SAVED = 4.0
LATE_FACTOR = 2.5  # a PUT is late when it has taken this many times the typical latency
LEAST_DELAY_MS = 50.0
# The typical latency is kept for each MiB of size. Larger objects are not worth sending twice.
SIZE_CLASSES = 8
SMOOTHING = 1 / 16


class Hedging(Struct, frozen=True, kw_only=True, gc=False):
    """The hedges that may still be sent, and the typical latencies by size (0: not known yet)."""

    credit: float = 0.0
    typical_ms: tuple[float, ...] = (0.0,) * SIZE_CLASSES


def delay_ms(hedging: Hedging, size_bytes: int) -> float | None:
    """Return how long a PUT may take before it is sent again, or None if it will not be."""
    size_class = size_bytes >> 20
    if hedging.credit < 1 or size_class >= SIZE_CLASSES or not hedging.typical_ms[size_class]:
        return None
    return max(LEAST_DELAY_MS, LATE_FACTOR * hedging.typical_ms[size_class])


def after_hedge(hedging: Hedging) -> Hedging | None:
    """Pay for one hedge. Return None if other PUTs have used up the credit."""
    if hedging.credit < 1:
        return None
    return Hedging(credit=hedging.credit - 1, typical_ms=hedging.typical_ms)


def after_put(hedging: Hedging, *, latency_ms: float, size_bytes: int) -> Hedging:
    """Learn from a PUT that has succeeded."""
    size_class, typical = size_bytes >> 20, list(hedging.typical_ms)
    if size_class < SIZE_CLASSES:
        before = typical[size_class] or latency_ms
        # A straggler counts only as a late PUT, or it would delay the next hedges.
        typical[size_class] = before + SMOOTHING * (min(latency_ms, LATE_FACTOR * before) - before)
    return Hedging(credit=min(MOST_SAVED, hedging.credit + SHARE), typical_ms=tuple(typical))
