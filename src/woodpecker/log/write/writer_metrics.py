"""What a writer reports to its client's observer."""

import threading
from collections.abc import Callable, Sized

from woodpecker.log.environment import Environment
from woodpecker.log.formats.block import BlockHeader
from woodpecker.log.rules.ids import Kind
from woodpecker.log.write.queue import AppendQueue
from woodpecker.observability.levels import Level
from woodpecker.observability.names import Counter, Gauge, Histogram
from woodpecker.observability.series import binder_of

# An observer that can wait is told of so many blocks at once, which is far cheaper.
GATHERED_BLOCKS = 64
# Writers share their series, and such an observer may ask for them from another thread.
_TELLING = threading.Lock()


class WriterMetrics:
    """Holds a writer's series for one kind of segment. A writer without an observer has none.

    Attributes:
        is_sampled: whether the observer reads the gauges itself, so that ``show_levels`` is needless.
    """

    def __init__(self, env: Environment, kind: Kind, queue: AppendQueue, in_flight: Sized) -> None:
        binder, label = binder_of(env.observer), str(kind)
        self.kind = kind
        self._entries = binder.counter_of(Counter.APPENDS, kind=label)
        self._payload_bytes = binder.counter_of(Counter.APPENDED_BYTES, kind=label)
        self._blocks = binder.counter_of(Counter.BLOCKS, kind=label)
        self._block_bytes = binder.counter_of(Counter.BLOCK_BYTES, kind=label)
        self._block_size = binder.histogram_of(Histogram.BLOCK_SIZE, kind=label)
        self._latency = binder.histogram_of(Histogram.APPEND_LATENCY, kind=label)
        self._shares: list[tuple[Level, Callable[[], int]]] = [
            (env.levels.of(Gauge.OPEN_WRITERS), lambda: 1),
            (env.levels.of(Gauge.QUEUE_BYTES), lambda: queue.taken_bytes),
            (env.levels.of(Gauge.IN_FLIGHT_BLOCKS, kind=label), lambda: len(in_flight)),
        ]
        for level, share in self._shares:
            level.add(share)
        self.is_sampled = level.is_sampled
        self._untold: list[tuple[int, int, int, float]] = []
        self._stop_deferring = binder.defer(self._tell_safely)

    def count_block(self, header: BlockHeader, payload_bytes: int, latency_ms: float) -> None:
        """Count a block that has become durable."""
        self._untold.append((header.count, payload_bytes, header.size_bytes, latency_ms))
        if self._stop_deferring is None:
            self._tell()
        elif len(self._untold) >= GATHERED_BLOCKS:
            self._tell_safely()
        if not self.is_sampled:
            self.show_levels()

    def _tell_safely(self) -> None:
        with _TELLING:
            self._tell()

    def _tell(self) -> None:
        if not (blocks := self._untold[:]):
            return
        del self._untold[: len(blocks)]
        entries, payload_bytes, block_bytes, latencies_ms = zip(*blocks, strict=True)
        self._entries(sum(entries))
        self._payload_bytes(sum(payload_bytes))
        self._blocks(len(entries))
        self._block_bytes(sum(block_bytes))
        self._block_size(block_bytes)
        self._latency(latencies_ms)

    def show_levels(self) -> None:
        """Report this writer's share of each gauge, if it has changed."""
        for level, share in self._shares:
            level.report(share)

    def close(self) -> None:
        """Take this writer out of the gauges."""
        if self._stop_deferring is not None:
            self._stop_deferring()
            self._stop_deferring = None
            self._tell_safely()
        for level, share in self._shares:
            level.remove(share)
