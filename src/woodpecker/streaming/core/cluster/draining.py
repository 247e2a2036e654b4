"""Decides whether a whole member can be stopped, which also depends on its journal."""

from collections.abc import Iterable
from dataclasses import replace

from woodpecker.log.rules.membership import NodeRecord, NodeState
from woodpecker.streaming.requests import NodeInfo

_JOURNAL = "its journal"


def is_leaving(nodes: Iterable[NodeInfo]) -> bool:
    """Whether the journals' records matter for any of these nodes."""
    return any(node.draining or node.safe_to_terminate for node in nodes)


def nodes_with_journals(
    nodes: Iterable[NodeInfo], journals: Iterable[NodeRecord] | None
) -> list[NodeInfo]:
    """Return the nodes, of which none is safe to terminate before its journal is drained.

    ``journals`` is None if their records cannot be read.
    """
    if journals is None:
        return [_waiting(node, f"the record of {_JOURNAL} to be readable") for node in nodes]
    needed = {
        journal.node: _wait_for(journal)
        for journal in journals
        if journal.state in (NodeState.ACTIVE, NodeState.DRAINING)
    }
    return [_waiting(node, needed[node.node]) if node.node in needed else node for node in nodes]


def without_journal(waits_for: str) -> str:
    """Return what a node waits for apart from its journal."""
    return ", ".join(reason for reason in waits_for.split(", ") if _JOURNAL not in reason)


def _waiting(node: NodeInfo, what: str) -> NodeInfo:
    waits = [node.waits_for, what if node.draining and _JOURNAL not in node.waits_for else ""]
    return replace(node, safe_to_terminate=False, waits_for=", ".join(filter(None, waits)))


def _wait_for(journal: NodeRecord) -> str:
    if journal.state is NodeState.ACTIVE:
        return f"the drain of its journal to begin (`woodpecker node drain {journal.node}`)"
    if count := journal.load.unsealed_segments:
        return f"its journal to hand over {count} segment{'s' * (count > 1)}"
    return "its journal to confirm that it holds nothing"
