"""Measures the pauses of a server's event loop, and keeps those of garbage collection short."""

import gc
import sys

from woodpecker.base.host.allocator import heap_trimmer
from woodpecker.base.host.garbage import GARBAGE
from woodpecker.base.host.memory import available_bytes
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.observability.base import Observer
from woodpecker.observability.names import Histogram

PROBE_MS = 100.0
YOUNG_MS, YOUNG_MOST_MS = 250.0, 2_000.0
# A young collection of this length is worth putting off, unless it then grows by this factor.
YOUNG_COSTLY_MS, YOUNG_GROWTH = 5.0, 1.5
# A full collection follows after this many times the duration of the last, within these bounds.
FULL_FACTOR = 10_000
FULL_LEAST_MS, FULL_MOST_MS = 120_000.0, 3_600_000.0
# Collecting a heap of this many more blocks than at the start takes about a quarter of a second.
# Thousands of connections make one without any garbage, so it is collected only if it keeps growing.
LARGE_HEAP_BLOCKS, HEAP_GROWTH = 800_000, 1.5
# This much known garbage is collected early, after the requests that still use it have ended.
MUCH_GARBAGE_BYTES, GARBAGE_WAIT_MS = 50_000_000, 10_000.0


async def measure_loop_lag(runtime: Runtime, observer: Observer) -> None:
    """Report how late a timer fires, until cancelled. A request would have waited as long."""
    while True:
        due_ms = runtime.monotonic_ms() + PROBE_MS
        await runtime.sleep_ms(PROBE_MS)
        observer.observe(Histogram.EVENT_LOOP_LAG, max(0.0, runtime.monotonic_ms() - due_ms))


class LargeHeap:
    """Decides whether a full collection that is due is worth its pause."""

    def __init__(self, start_blocks: int) -> None:
        self._large_blocks = start_blocks + LARGE_HEAP_BLOCKS
        self._least_blocks: int | None = None  # since the heap became large, or was collected

    def is_worth_collecting(self, blocks: int) -> bool:
        """Return True unless the heap is large and has grown little since earlier calls."""
        self._least_blocks = min(blocks, self._least_blocks or blocks)
        if self._large_blocks <= blocks < HEAP_GROWTH * self._least_blocks:
            return False
        self._least_blocks = None
        return True


class YoungPace:
    """Spaces young collections further apart for as long as that does not make them longer.

    With thousands of requests in flight, each collection visits those, however soon it comes.
    """

    def __init__(self) -> None:
        self._interval_ms, self._usual_ms = YOUNG_MS, 0.0

    def interval_after(self, took_ms: float) -> float:
        """Return the time until the next collection, given how long the last one took."""
        if self._interval_ms == YOUNG_MS:
            self._usual_ms = took_ms
        is_flat = YOUNG_COSTLY_MS <= took_ms <= YOUNG_GROWTH * self._usual_ms
        self._interval_ms = min(2 * self._interval_ms, YOUNG_MOST_MS) if is_flat else YOUNG_MS
        return self._interval_ms


async def collect_garbage(runtime: Runtime) -> None:
    """Collect reference cycles by the clock, until cancelled.

    Python collects when the number of objects has grown. In a server that frees about as many as it
    creates, that happens rarely. Closed connections then keep their memory for hours, and the
    collection that finally comes has to visit everything that was created meanwhile.
    """
    full_due_ms = runtime.monotonic_ms() + FULL_LEAST_MS
    early_due_ms: float | None = None
    young, young_due_ms = YoungPace(), 0.0
    # A server has just collected what its start left behind.
    GARBAGE.size_bytes = 0
    trim_heap, heap = heap_trimmer(available_bytes()), LargeHeap(sys.getallocatedblocks())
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
            if begun_ms >= young_due_ms:
                gc.collect(1)
                young_due_ms = begun_ms + young.interval_after(runtime.monotonic_ms() - begun_ms)
        elif not heap.is_worth_collecting(sys.getallocatedblocks()):
            full_due_ms = begun_ms + FULL_LEAST_MS
        else:
            gc.collect()
            interval_ms = FULL_FACTOR * (runtime.monotonic_ms() - begun_ms)
            full_due_ms = begun_ms + min(max(interval_ms, FULL_LEAST_MS), FULL_MOST_MS)
