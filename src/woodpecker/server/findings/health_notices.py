"""Names the members, links and journals that are partly broken, and a store that fails. Pure."""

from collections.abc import Iterable

from woodpecker.log.rules.membership import NodeRecord, NodeState
from woodpecker.server.findings.need import Need
from woodpecker.streaming.core.cluster.workers import member_of
from woodpecker.streaming.requests import ClusterState

MANUAL = "woodpecker docs failures"
LINKS_MAX_COUNT = 6
# This allows for the console's cache of the records, and for clocks that differ a little.
HEARTBEAT_SLACK_MS = 15_000


def health_notices(state: ClusterState, level: str) -> list[Need]:
    """Return one finding for each member in trouble, and one each for the store and the links."""
    of_members: dict[str, str] = {}
    for node in state.nodes:
        name = member_of(node.node)
        if node.sick:
            of_members[name] = (
                f"Member {name} is sick: {node.sick}. Other members lead its logs until that is repaired."
            )
        elif node.is_alive and node.store_fault and not state.store_fault:
            of_members.setdefault(name, f"Member {name} cannot use the store: {node.store_fault}.")
    texts = list(of_members.values())
    if state.store_fault:
        texts.insert(0, f"No member can use the store: {state.store_fault}.")
    if links := [f"{link.source} cannot reach {link.target}" for link in state.broken_links]:
        more = len(links) - LINKS_MAX_COUNT
        named = ", ".join(links[:LINKS_MAX_COUNT]) + f", and {more} more" * (more > 0)
        texts.append(f"The network between members is broken: {named}. Check routes and firewalls.")
    return [Need(level=level, text=text, command=MANUAL) for text in texts]


def silent_journals(journals: Iterable[NodeRecord], now_ms: int, level: str) -> list[Need]:
    """Name the journals without a recent heartbeat. A hanging disk can block a whole journal."""
    return [
        Need(
            level=level,
            text=f"Journal {journal.node} has stopped sending heartbeats. Check its process, its disk "
            "and its access to the store.",
            command=MANUAL,
        )
        for journal in journals
        if journal.is_up
        and journal.state in (NodeState.ACTIVE, NodeState.DRAINING)
        and not is_beating(journal, now_ms)
    ]


def is_beating(journal: NodeRecord, now_ms: int) -> bool:
    """Return whether a journal runs, as far as its heartbeats tell."""
    limit_ms = journal.dead_after_ms + HEARTBEAT_SLACK_MS
    return journal.is_up and now_ms - journal.beat_at_ms <= limit_ms
