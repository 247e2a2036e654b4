"""How long a distant bucket takes to answer, and a count of what it was asked."""

import random
from collections import Counter
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, kw_only=True)
class Distance:
    """A request takes a log-normal latency, plus the time to move its bytes.

    Attributes:
        put_ms, get_ms: median latencies. Listings and HEADs take ``get_ms``, deletions ``put_ms``.
        sigma: the spread of the latencies. With 0.35, p99 is 2.3 times the median.
        request_mb_s: how fast one request moves its bytes.
        straggler_share: the share of requests whose latency is ten times as long.
        seed: the same seed draws the same latencies.
    """

    put_ms: float = 100.0
    get_ms: float = 25.0
    sigma: float = 0.35
    request_mb_s: float = 80.0
    straggler_share: float = 0.0
    seed: int = 0

    def latency_s(self, kind: str, chance: random.Random) -> float:
        """Draw the latency of one request of a kind that ``Traffic`` names."""
        median_ms = self.put_ms if kind in {"put", "delete"} else self.get_ms
        factor = 10 if chance.random() < self.straggler_share else 1
        return factor * median_ms * chance.lognormvariate(0, self.sigma) / 1000

    def transfer_s(self, size_bytes: int) -> float:
        """Return how long one request takes to move this many bytes."""
        return size_bytes / (self.request_mb_s * 1e6)


# For a proxy that only counts requests.
NO_DISTANCE = Distance(put_ms=0, get_ms=0, request_mb_s=1e9)


@dataclass(slots=True)
class Traffic:
    """Requests and their bytes by kind: ``put``, ``get``, ``head``, ``list`` and ``delete``.

    The start, each part and the completion of a multipart upload count as a ``put``, as on S3's bill.
    """

    requests: Counter[str] = field(default_factory=Counter)
    bytes: Counter[str] = field(default_factory=Counter)

    def add(self, kind: str, size_bytes: int) -> None:
        """Count one request."""
        self.requests[kind] += 1
        self.bytes[kind] += size_bytes

    def __sub__(self, earlier: Traffic) -> Traffic:
        return Traffic(self.requests - earlier.requests, self.bytes - earlier.bytes)
