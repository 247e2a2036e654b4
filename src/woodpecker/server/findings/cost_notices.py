"""Explains why the service's requests cost more than its limit allows, or are slowed. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from woodpecker.server.console.answers import Need
from woodpecker.streaming.core.cluster.bill import LONGEST_SPACING_MS, Pacing
from woodpecker.streaming.core.cluster.workers import member_of
from woodpecker.streaming.requests import ClusterState

# The cost is measured over a few seconds, so it varies around a limit that is kept.
CLEARLY_ABOVE = 1.25
MANUAL = "woodpecker docs cost"


def cost_notices(state: ClusterState, level: str) -> Iterator[Need]:
    """Yield notices about spaced blocks, options that differ, and a limit that is exceeded."""
    members: dict[Pacing, set[str]] = {}
    for node in state.nodes:
        if node.is_alive and node.pacing is not None:
            members.setdefault(node.pacing, set()).add(member_of(node.node))
    bill = state.bill
    if bill is not None and bill.interval_ms:
        text = (
            f"The cluster has shrunk, so its busy logs write only every {bill.interval_ms} ms, "
            f"which saves up to ${bill.saved:,.0f} a month. For the lowest latency, start the "
            "members with --put-budget off."
        )
        yield Need(level=level, text=text, command=MANUAL)
    if len(members) > 1:
        groups = "; ".join(
            f"{', '.join(sorted(names))} with {_options(pacing)}"
            for pacing, names in members.items()
        )
        text = (
            f"Members differ in the options that limit the cost: {groups}. Each applies only its "
            "own, so restart them with the same --max-cost-per-month and --linger-ms."
        )
    elif bill is not None and bill.limit and bill.total > CLEARLY_ABOVE * bill.limit:
        linger_ms = max((pacing.linger_ms for pacing in members), default=0)
        text = f"The cost of requests is well above the limit of ${bill.limit:,} a month. "
        if 0 < linger_ms < LONGEST_SPACING_MS and sum(bill.blocks) > bill.other:
            text += (
                f"No block waits longer than --linger-ms {linger_ms}: raise it, or leave it out."
            )
        else:
            text += (
                f"Blocks cost ${sum(bill.blocks):,.0f}, and wait at most {LONGEST_SPACING_MS // 1000} s "
                f"or until they are full. Reads, sealing and heartbeats cost ${bill.other:,.0f}, "
                "and are never slowed. If this lasts, raise --max-cost-per-month."
            )
    else:
        return
    yield Need(level=level, text=text, command=MANUAL)


def _options(pacing: Pacing) -> str:
    values = {"--max-cost-per-month": pacing.max_cost_per_month, "--linger-ms": pacing.linger_ms}
    return " ".join(f"{flag} {value}" for flag, value in values.items() if value) or "neither"
