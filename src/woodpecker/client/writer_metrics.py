"""The counters, histograms and gauges that one writer reports for its blocks."""

from __future__ import annotations

from woodpecker.client.environment import Environment
from woodpecker.codec.block import BlockHeader
from woodpecker.observability.names import Counter, Gauge, Histogram


class WriterMetrics:
    """Reports to the client's observer. A writer without an observer has no such object."""

    def __init__(self, env: Environment) -> None:
        self._observer = env.observer
        self._levels = env.levels
        self._open_writers = self._queue_bytes = -1
        self._in_flight = (-1, "")

    def count_block(
        self, kind: str, header: BlockHeader, payload_bytes: int, latency_ms: float
    ) -> None:
        """Count a block that has become durable."""
        observer = self._observer
        observer.count(Counter.APPENDS, header.count, kind=kind)
        observer.count(Counter.APPENDED_BYTES, payload_bytes, kind=kind)
        observer.count(Counter.BLOCKS, kind=kind)
        observer.count(Counter.BLOCK_BYTES, header.size_bytes, kind=kind)
        observer.observe(Histogram.BLOCK_SIZE, header.size_bytes, kind=kind)
        observer.observe(Histogram.APPEND_LATENCY, latency_ms, kind=kind)

    def show_levels(self, kind: str, open_writers: int, queue_bytes: int, in_flight: int) -> None:
        """Report this writer's share of each gauge, if it has changed."""
        if open_writers != self._open_writers:
            self._open_writers = open_writers
            self._levels.put(self, Gauge.OPEN_WRITERS, open_writers)
        if queue_bytes != self._queue_bytes:
            self._queue_bytes = queue_bytes
            self._levels.put(self, Gauge.QUEUE_BYTES, queue_bytes)
        if (in_flight, kind) != self._in_flight:
            self._in_flight = (in_flight, kind)
            self._levels.put(self, Gauge.IN_FLIGHT_BLOCKS, in_flight, kind=kind)
