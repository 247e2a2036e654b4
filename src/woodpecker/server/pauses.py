"""Measures the pauses of a server's event loop, and keeps those of garbage collection short."""

from __future__ import annotations

import gc

from woodpecker.host.allocator import heap_trimmer
from woodpecker.host.garbage import GARBAGE
from woodpecker.host.memory import available_bytes
from woodpecker.observability.base import Observer
from woodpecker.observability.names import Histogram
from woodpecker.runtime.runtime import Runtime

PROBE_MS = 100.0
YOUNG_MS = 250.0
# A full collection follows after this many times the duration of the last, within these bounds.
FULL_FACTOR = 10_000
FULL_LEAST_MS, FULL_MOST_MS = 120_000.0, 3_600_000.0
# This much known garbage is collected early, after the requests that still use it have ended.
MUCH_GARBAGE_BYTES, GARBAGE_WAIT_MS = 50_000_000, 10_000.0


async def measure_loop_lag(runtime: Runtime, observer: Observer) -> None:
    """Report how late a timer fires, until cancelled. A request would have waited as long."""
    while True:
        due_ms = runtime.monotonic_ms() + PROBE_MS
        await runtime.sleep_ms(PROBE_MS)
        observer.observe(Histogram.EVENT_LOOP_LAG, max(0.0, runtime.monotonic_ms() - due_ms))


async def collect_garbage(runtime: Runtime) -> None:
    """Collect reference cycles by the clock, until cancelled.

    Python collects when the number of objects has grown. In a server that frees about as many as it
    creates, that happens rarely. Closed connections then keep their memory for hours, and the
    collection that finally comes has to visit everything that was created meanwhile.
    """
    full_due_ms = runtime.monotonic_ms() + FULL_LEAST_MS
    early_due_ms: float | None = None
    # A server has just collected what its start left behind.
    GARBAGE.size_bytes = 0
    trim_heap = heap_trimmer(available_bytes())
    while True:
        await runtime.sleep_ms(YOUNG_MS)
        trim_heap()
        begun_ms = runtime.monotonic_ms()
        if early_due_ms is None and GARBAGE.size_bytes >= MUCH_GARBAGE_BYTES:
            GARBAGE.size_bytes, early_due_ms = 0, begun_ms + GARBAGE_WAIT_MS
        if early_due_ms is not None and begun_ms >= early_due_ms:
            early_due_ms = None
            # A server freezes all that exists after its start, which includes its first leaders.
            gc.unfreeze()
            gc.collect()
            gc.freeze()
        elif begun_ms < full_due_ms:
            gc.collect(1)
        else:
            gc.collect()
            interval_ms = FULL_FACTOR * (runtime.monotonic_ms() - begun_ms)
            full_due_ms = begun_ms + min(max(interval_ms, FULL_LEAST_MS), FULL_MOST_MS)
