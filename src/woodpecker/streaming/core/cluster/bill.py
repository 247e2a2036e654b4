"""What a service's requests to its bucket cost, and how its logs share a limit on that cost.

Each node measures the cost of its own requests, and learns that of the other nodes from the
coordinator. The limit is divided among the logs by max-min fairness, and each node spaces the
blocks of its logs so that they stay within their shares. All costs are in dollars a month at the
present rate.
"""

from collections.abc import Iterable, Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.costs import block_every_ms

# No message waits longer for a fuller block, whatever that costs. Requests such as the creation of
# a channel wait for two blocks in a row, and must finish well within their timeouts.
LONGEST_SPACING_MS = 2_000
# Heartbeats, reads and sealing cannot be slowed down. They must not starve the blocks.
LEAST_PART_FOR_BLOCKS = 0.5


@dataclass(frozen=True, slots=True, kw_only=True)
class Bill:
    """The cost of the requests of one node, or of several together.

    Attributes:
        blocks: the cost of writing blocks, for each log that wrote any.
        other: the cost of all other requests.
        limit: the ``max_cost_per_month`` that was set, or 0.
        pchannels: the names of the logs in ``blocks``. Older versions give none.
        cycle_ms: the time between the blocks of a log at full speed, or 0 if none is written.
        interval_ms: the longest interval of ``put_budget.py`` that is applied, or 0.
        saved: how much more the logs with such an interval would cost at full speed.
        put_ms: the usual time of the latest PUTs, on the slowest node, or 0 if there were too few.
    """

    blocks: Sequence[float] = ()
    other: float = 0.0
    limit: int = 0
    pchannels: Sequence[str] = ()
    cycle_ms: float = 0.0
    interval_ms: int = 0
    saved: float = 0.0
    put_ms: float = 0.0

    @property
    def total(self) -> float:
        """The cost of all requests."""
        return sum(self.blocks) + self.other


@dataclass(frozen=True, slots=True, kw_only=True)
class Pacing:
    """The options by which a node spaces its blocks. Each is 0 if it is not set."""

    linger_ms: int = 0
    max_cost_per_month: int = 0


def combined(bills: Iterable[Bill | None]) -> Bill | None:
    """Add up the bills of several nodes. Return None if none of them has one."""
    found = [bill for bill in bills if bill is not None]
    if not found:
        return None
    return Bill(
        blocks=[cost for bill in found for cost in bill.blocks],
        other=sum(bill.other for bill in found),
        limit=max(bill.limit for bill in found),
        pchannels=[name for bill in found for name in bill.pchannels or [""] * len(bill.blocks)],
        cycle_ms=median_of_known(bill.cycle_ms for bill in found),
        interval_ms=max(bill.interval_ms for bill in found),
        saved=sum(bill.saved for bill in found),
        put_ms=max(bill.put_ms for bill in found),
    )


def median_of_known(times_ms: Iterable[float]) -> float:
    """Return the median of the times that are not 0, so that one slow log sets no pace."""
    known = sorted(filter(None, times_ms))
    return known[(len(known) - 1) // 2] if known else 0.0


def usual_put_ms(times_ms: Sequence[float]) -> float:
    """Return the median of recent PUTs, or 0 for a single one, which says little about a bucket."""
    return median_of_known(times_ms) if len(times_ms) > 1 else 0.0


def share(limit: float, other: float, rivals: Sequence[float]) -> float:
    """Return what one log may spend on blocks, where ``rivals`` is what each other log spends.

    This is water-filling: logs that need less than an equal share keep what they need, and the
    other logs split the rest.
    """
    left = max(limit - other, limit * LEAST_PART_FOR_BLOCKS)
    sharing = len(rivals) + 1
    for cost in sorted(rivals):
        if cost >= left / sharing:
            break
        left -= cost
        sharing -= 1
    return left / sharing


def spacing_ms(linger_ms: int, dollars: float | None) -> float:
    """Return the time between the blocks of a log that may spend ``dollars``, or any sum if None.

    As with the options of a log, ``linger_ms`` is the longest wait once there is a limit.
    """
    if dollars is None:
        return linger_ms
    return min(block_every_ms(dollars), linger_ms or LONGEST_SPACING_MS)
