"""The pure rules by which the logs of a cluster that has shrunk share its PUTs.

Logs are never merged, so such a cluster has more busy logs than it needs. Its budget is as large as
the bound on splits, so a cluster at its largest size is never slowed. The rules only delay blocks:
a mistake costs time or money, but no message.
"""

from collections.abc import Mapping, Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.costs import block_every_ms
from woodpecker.streaming.core.cluster.bill import share
from woodpecker.streaming.core.cluster.placement import LOGS_PER_PROCESS

# A process still counts for this long after it has gone, so that a restart slows nobody.
GRACE_MS = 60_000.0
LONGEST_INTERVAL_MS = 250
# A log is busy if it writes this often, which one that is spaced still does.
BUSY_MS = 2 * LONGEST_INTERVAL_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class Interval:
    """The time between two partial blocks of a log."""

    pchannel: str
    interval_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Spacing:
    """The coordinator's orders. A log that they do not name is not spaced."""

    intervals: Sequence[Interval] = ()


def budget(processes: int, logs_wanted: int) -> int:
    """Return how many busy logs may write at full speed."""
    return max(LOGS_PER_PROCESS * processes, logs_wanted)


def cost_of(every_ms: float) -> float:
    """Return the dollars a month for a log that writes a block at this interval."""
    return block_every_ms(1) / every_ms


def intervals(costs: Mapping[str, float], allowed: int, cycle_ms: float) -> list[Interval]:
    """Return the intervals at which these logs cost as much as ``allowed`` logs at full speed.

    Args:
        costs: what each log spends on blocks now.
        cycle_ms: the time between the blocks of a log at full speed, or 0 if that is unknown.
    """
    busy = {name: cost for name, cost in costs.items() if cost >= cost_of(BUSY_MS)}
    if len(busy) <= allowed or not cycle_ms:
        return []
    # No log can get more than the busiest one, so one interval serves all.
    dollars = share(allowed * cost_of(cycle_ms), 0, sorted(busy.values())[:-1])
    interval_ms = min(int(block_every_ms(dollars)), LONGEST_INTERVAL_MS)
    if interval_ms <= cycle_ms:
        return []
    return [Interval(pchannel=name, interval_ms=interval_ms) for name in sorted(busy)]
