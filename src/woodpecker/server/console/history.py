"""The recent throughput and latency of the service, which the overview's graphs open with."""

from collections import deque
from collections.abc import Sequence

from woodpecker.server.console.answers import Answer
from woodpecker.streaming.requests import ClusterState

SAMPLE_MS = 5_000
KEPT_SAMPLES = 360

Buckets = Sequence[tuple[float, int]]
"""Pairs of an upper bound in milliseconds and a cumulative count. The last bound is -1."""


class Sample(Answer):
    """The service at one moment. The rates and ``lag_ms`` are null if no coordinator responded.

    The latencies are those of this member's acknowledgements since the previous sample, or null if
    there were none.
    """

    at_ms: int
    messages_s: int | None
    delivered_s: int | None
    bytes_s: float | None
    lag_ms: int | None
    ack_p50_ms: float | None
    ack_p99_ms: float | None


class History(Answer):
    """Up to 30 minutes of samples, oldest first. A restart of the member clears them."""

    samples: list[Sample]


class Recorder:
    """Keeps the newest samples in memory."""

    def __init__(self) -> None:
        self.samples = deque[Sample](maxlen=KEPT_SAMPLES)
        self._acks: Buckets = ()

    def add(self, at_ms: int, state: ClusterState | None, acks: Buckets) -> None:
        """Record a sample. ``state`` is None if no coordinator responded."""
        before, self._acks = dict(self._acks), acks
        new = [(bound, count - before.get(bound, 0)) for bound, count in acks]
        logs = [pchannel.status for pchannel in state.pchannels if pchannel.status] if state else []
        # A graph needs ascending times, also after the clock was set back.
        while self.samples and self.samples[-1].at_ms >= at_ms:
            self.samples.pop()
        self.samples.append(
            Sample(
                at_ms=at_ms,
                messages_s=sum(log.messages_s for log in logs) if state else None,
                delivered_s=sum(log.delivered_s for log in logs) if state else None,
                bytes_s=round(sum(log.bytes_s for log in logs)) if state else None,
                lag_ms=max((log.lag_ms for log in logs), default=0) if state else None,
                ack_p50_ms=_quantile(new, 0.5),
                ack_p99_ms=_quantile(new, 0.99),
            )
        )


def _quantile(buckets: Buckets, share: float) -> float | None:
    """Interpolate within a bucket, as Prometheus does."""
    wanted = share * buckets[-1][1] if buckets else 0
    if wanted <= 0:
        return None
    low, below = 0.0, 0
    for bound, count in buckets[:-1]:
        if count >= wanted:
            return round(low + (bound - low) * (wanted - below) / (count - below), 3)
        low, below = bound, count
    return low
