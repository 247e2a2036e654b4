"""Turns the samples of a fleet into figures, and judges them."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

from woodpecker.bench.figures import percentile
from woodpecker.bench.fleet.plan import Fleet

COLUMNS = (
    "second", "acked_s", "read_s", "slowest_s", "p50_ms", "p99_ms", "latest_ms", "light_p99_ms",
    "pause_ms", "failed", "joined", "lost", "cores", "client_cores", "memory_mb",
)  # fmt: skip
# An interval is normal if each group reads this share of the rate, with at most this p99.
NORMAL_SHARE, NORMAL_P99_MS = 0.6, 5000
_RATES = {"acked_s": "acked", "cores": "cpu", "client_cores": "client_cpu"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """The counts at one moment, and the waits since the previous sample.

    ``second`` is when it was due, and ``at_s`` when it was taken. ``read`` is by group.
    ``latest_ms`` is the longest latency in the groups of the first program, which may be a guest.
    """

    second: float
    at_s: float
    counts: Mapping[str, float]
    read: Sequence[int]
    latencies_ms: Sequence[float] = ()
    latest_ms: float = 0
    light_latencies_ms: Sequence[float] = ()
    pause_ms: float = 0


def span_figures(samples: Sequence[Sample]) -> dict[str, float]:
    """Return the figures between the first sample and the last."""
    first, last, later = samples[0], samples[-1], samples[1:]
    seconds = last.at_s - first.at_s
    found = {name: (last.counts[of] - first.counts[of]) / seconds for name, of in _RATES.items()}
    read = [(after - before) / seconds for before, after in zip(first.read, last.read, strict=True)]
    found |= {"read_s": sum(read), "slowest_s": min(read)}
    if busy := sorted(value for one in later for value in one.latencies_ms):
        found |= {"p50_ms": percentile(busy, 0.5), "p99_ms": percentile(busy, 0.99)}
    if light := sorted(value for one in later for value in one.light_latencies_ms):
        found["light_p99_ms"] = percentile(light, 0.99)
    found["latest_ms"] = max(one.latest_ms for one in later)
    found["pause_ms"] = max(one.pause_ms for one in later)
    found |= {name: last.counts[name] - first.counts[name] for name in ("failed", "lost")}
    found["joined"] = last.counts["joined"]
    found["memory_mb"] = max(one.counts["memory_mb"] for one in later)
    return {name: found[name] for name in COLUMNS if name in found}


def summary_figures(samples: Sequence[Sample]) -> dict[str, float]:
    """Return the figures of several intervals, with the p99 of the worst one."""
    found = span_figures(samples)
    if "p99_ms" in found:
        found["worst_p99_ms"] = max(span_figures(two).get("p99_ms", 0) for two in pairwise(samples))
    return found


def failover_figures(
    samples: Sequence[Sample], fleet: Fleet, away_until_s: float | None
) -> dict[str, float]:
    """Return how late the latest message was after the kill, and after the return if there was one.

    Args:
        away_until_s: the last time at which the killed server led nothing, if it leads again.
    """
    found: dict[str, float] = {}
    for sample in samples:
        if sample.second > fleet.kill_at_s:
            is_back = away_until_s is not None and sample.at_s > away_until_s
            name = "return_late_ms" if is_back else "failover_late_ms"
            found[name] = max(found.get(name, 0), sample.latest_ms)
    return found


def recovered_s(samples: Sequence[Sample], fleet: Fleet) -> float | None:
    """Return the time from the kill or the excess's end until all intervals are normal, if ever."""
    last_bad_s = 0.0
    for two in pairwise(samples):
        found = span_figures(two)
        if found["slowest_s"] < NORMAL_SHARE * fleet.rate or found.get("p99_ms", 0) > NORMAL_P99_MS:
            last_bad_s = two[1].second
    return None if last_bad_s == samples[-1].second else max(0, last_bad_s - fleet.trouble_ends_s)
