"""Turns the samples of a lasting load into figures, and judges them."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import mean

from woodpecker.bench.figures import latency_figures

LEAST_RATE_SHARE = 0.95  # of the offered rate, and for the consumer of the acknowledged one
LEAST_SETTLED_SHARE = 0.8  # of the rate just before, if producers send as fast as they can
MOST_GROWTH_SHARE = 0.05  # of the acknowledged rate
# A light load waits minutes for its next round, and its debt grows until then.
HARMLESS_DEBT_MB = 32
# From the middle third to the last. What grows steadily from the start gains at least a half.
MOST_MERGING_GROWTH = 1.25
# The store and the caches have levelled off this long after a topic has reached its size limit.
LEVEL_AFTER_S, MOST_SIZE_GROWTH = 300, 1.25
RETURNED_S = 1.0  # A consumer is back once it lacks only what is written in this time.
# A warm-up has at most this many steps. It ends once the rate of the last two steps exceeds that of
# the two before them by no more than this factor.
WARM_UP_STEPS, MOST_WARM_GAIN = 15, 1.05

# Each figure with its count and its unit. A server that lacks a count has no such figure.
RATES = {
    "mb_s": ("acknowledged", 1e6),
    "messages_s": ("messages", 1),
    "commits_s": ("commits", 1),
    "transactions_s": ("transactions", 1),
    "followed_mb_s": ("followed", 1e6),
    "cores": ("cpu", 1),
    "client_cores": ("client_cpu", 1),
    "archived_mb_s": ("archived", 1e6),
    "written_mb_s": ("written", 1e6),
    "fetched_mb_s": ("fetched", 1e6),
    "requests_s": ("requests", 1),
    "writes_and_lists_s": ("writes", 1),
    "reads_s": ("reads", 1),
}
PEAKS = {
    "behind_mb": ("behind", 1e6),
    "debt_mb": ("debt", 1e6),
    "merge_debt_mb": ("merge_debt", 1e6),
    "unsettled": ("unsettled", 1),
    "slices": ("slices", 1),
    "slowed": ("slowed", 1),
    "memory_mb": ("memory", 1e6),
    "peak_memory_mb": ("peak_memory", 1e6),
    "stored_mb": ("stored", 1e6),
}
COSTS = {
    "cpu_s_per_gb": ("cpu", 1e9),
    "faults_per_mb": ("faults", 1e6),
    "written_per_byte": ("written", 1),
    "fetched_per_byte": ("fetched", 1),
    "log_read_per_byte": ("log_read", 1),
    "writes_and_lists_per_tb": ("writes", 1e12),
    "reads_per_tb": ("reads", 1e12),
    "streamed_uploads_per_tb": ("uploads", 1e12),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """The counts at one moment, and the seconds from send to receipt since the previous sample."""

    at_s: float
    counts: Mapping[str, float]
    latencies: Sequence[float] = ()
    quiet_latencies: Sequence[float] = ()


def span_figures(samples: Sequence[Sample]) -> dict[str, float]:
    """Return the rates, latencies and peaks between the first sample and the last."""
    known, later = samples[-1].counts, samples[1:]
    found = {name: _rate(samples, of) / unit for name, (of, unit) in RATES.items() if of in known}
    if busy := latency_figures([value for one in later for value in one.latencies]):
        found |= {"p50_ms": busy["p50_ms"], "p99_ms": busy["p99_ms"]}
    if quiet := latency_figures([value for one in later for value in one.quiet_latencies]):
        found |= {"quiet_p50_ms": quiet["p50_ms"], "quiet_p99_ms": quiet["p99_ms"]}
    if "loop_probes" in known and (probes_s := _rate(samples, "loop_probes")):
        found["loop_lag_ms"] = _rate(samples, "loop_lag") / probes_s
    return found | {
        name: _peak(later, of) / unit for name, (of, unit) in PEAKS.items() if of in known
    }


def cost_figures(
    before: Mapping[str, float], after: Mapping[str, float], moved_bytes: float
) -> dict[str, float]:
    """Return what the server has used between two counts, in proportion to ``moved_bytes``."""
    return {
        name: (after[of] - before.get(of, 0)) / moved_bytes * unit
        for name, (of, unit) in COSTS.items()
        if of in after and moved_bytes
    }


def last_third_figures(samples: Sequence[Sample]) -> dict[str, float]:
    """Return the figures by which a run is judged."""
    last = _third(samples, 2)
    before, after = last[0].counts, last[-1].counts
    found = span_figures(last)
    if "acknowledged" in after:
        found |= cost_figures(before, after, after["acknowledged"] - before["acknowledged"])
    # These rise and fall with every round, so growth is measured from one third's peak to the next.
    for name in ("debt", "memory", "stored"):
        if name in after:
            growth = _peak(last, name) - _peak(_third(samples, 1), name)
            found[f"{name}_growth_mb_s"] = growth / (last[-1].at_s - last[0].at_s) / 1e6
    return found


def whole_run_figures(samples: Sequence[Sample]) -> dict[str, float]:
    """Return the rate and the latencies of the whole run, and what went wrong in it."""
    first, last = samples[0].counts, samples[-1].counts
    shown = ("mb_s", "messages_s", "commits_s", "transactions_s", "p99_ms", "quiet_p99_ms")
    found = {name: value for name, value in span_figures(samples).items() if name in shown}
    found["errors"] = last["errors"]
    if "terms" in last:
        found["sick_members"] = _peak(samples, "sick")
        found["reopened_logs"] = last["terms"] - first["terms"]
        found["coordinator_changes"] = len({one.counts.get("epochs") for one in samples}) - 1
    return found


def is_warm(samples: Sequence[Sample]) -> bool:
    """Return whether the rate has stopped rising. ``samples`` are a step of a warm-up apart."""
    if len(samples) < 5:
        return False
    count = next(
        name for name in ("commits", "transactions", "messages") if name in samples[-1].counts
    )
    earlier, later = _rate(samples[-5:-2], count), _rate(samples[-3:], count)
    return 0 < later <= MOST_WARM_GAIN * earlier


def returned_s(samples: Sequence[Sample], resumed_s: float) -> float | None:
    """Return how long after the end of its pause the consumer was back, if it ever was."""
    near_bytes = RETURNED_S * _rate(samples, "acknowledged")
    near = (one.at_s - resumed_s for one in samples if one.counts["behind"] <= near_bytes)
    return next((after_s for after_s in near if after_s >= 0), None)


def failures(samples: Sequence[Sample], offered_mb_s: float) -> list[str]:
    """Return the reasons why the server did not keep its speed."""
    figures, last = last_third_figures(samples), _third(samples, 2)
    name = next(name for name in ("mb_s", "commits_s", "transactions_s") if name in figures)
    found, rate = [], figures[name]
    if not rate:
        found.append("nothing was acknowledged in the last third")
    elif rate < LEAST_RATE_SHARE * offered_mb_s:
        found.append(f"the rate was {rate:.1f} instead of {offered_mb_s:g} MB/s")
    elif not offered_mb_s:
        (count, unit), text = RATES[name], "MB/s" if name == "mb_s" else "a second"
        halves = last[: len(last) // 2 + 1], last[len(last) // 2 :]
        earlier, later = (_rate(half, count) / unit for half in halves)
        if later < LEAST_SETTLED_SHARE * earlier:
            found.append(f"the rate still dropped, from {earlier:.1f} to {later:.1f} {text}")
    if (followed := figures.get("followed_mb_s", rate)) < LEAST_RATE_SHARE * rate:
        found.append(f"the consumer received only {followed:.1f} MB/s")
    # Commits and transactions have no rate in bytes to compare the debt with.
    growth = figures.get("debt_growth_mb_s", 0) if name == "mb_s" else 0
    if growth > MOST_GROWTH_SHARE * rate and figures["debt_mb"] > HARMLESS_DEBT_MB:
        found.append(f"the debt still grew by {growth:.1f} MB/s")
    if errors := samples[-1].counts["errors"]:
        found.append(f"the clients had {errors:,.0f} errors")
    return found


def size_failures(samples: Sequence[Sample], keep_bytes: int) -> list[str]:
    """Return what still grew despite the topic's size limit, if the run was long enough to tell."""
    middle, last = _third(samples, 1), _third(samples, 2)
    early = [one for one in samples if one.at_s <= middle[0].at_s - LEVEL_AFTER_S]
    if not early or _peak(early, "acknowledged") < keep_bytes:
        return []
    found = []
    for name, text in {"stored": "the store", "memory": "the memory"}.items():
        before, after = (mean(one.counts[name] for one in some) / 1e6 for some in (middle, last))
        if after > MOST_SIZE_GROWTH * before:
            found.append(f"{text} still grew, from {before:,.0f} to {after:,.0f} MB")
    return found


def merging_failures(samples: Sequence[Sample]) -> list[str]:
    """Return the reasons why merges and joins did not keep up."""
    middle, last = _third(samples, 1), _third(samples, 2)
    before, after = _peak(middle, "unsettled"), _peak(last, "unsettled")
    found = []
    if not after:
        found.append("the server reported no unsettled slices")
    elif after > MOST_MERGING_GROWTH * before:
        found.append(f"the unsettled slices still grew, from {before:,.0f} to {after:,.0f}")
    # Each pass finds its debt at once, so what matters is how much of it is left at best.
    before, after = (
        min(one.counts.get("merge_debt", 0) for one in some) for some in (middle, last)
    )
    if after > max(MOST_MERGING_GROWTH * before, HARMLESS_DEBT_MB * 1e6):
        found.append(f"the merge debt no longer fell below {after / 1e6:,.0f} MB")
    return found


def _third(samples: Sequence[Sample], number: int) -> Sequence[Sample]:
    spans = len(samples) - 1
    return samples[spans * number // 3 : spans * (number + 1) // 3 + 1]


def _rate(samples: Sequence[Sample], name: str) -> float:
    first, last = samples[0], samples[-1]
    return (last.counts[name] - first.counts.get(name, 0)) / (last.at_s - first.at_s)


def _peak(samples: Sequence[Sample], name: str) -> float:
    return max(one.counts.get(name, 0) for one in samples)
