"""Whether a whole member can be stopped. The coordinator knows its workers, but not its journal."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from woodpecker.core.membership import NodeRecord, NodeState
from woodpecker.streaming.requests import ClusterState, NodeInfo


def with_journals(state: ClusterState, journals: Iterable[NodeRecord]) -> ClusterState:
    """Return the state in which no member is safe to terminate before its journal is drained."""
    needed = {
        one.node: one for one in journals if one.state in (NodeState.ACTIVE, NodeState.DRAINING)
    }
    nodes = [_waiting(one, needed[one.node]) if one.node in needed else one for one in state.nodes]
    return replace(state, nodes=nodes)


def _waiting(node: NodeInfo, journal: NodeRecord) -> NodeInfo:
    waits = [node.waits_for, _wait_for(journal) if node.draining else ""]
    return replace(node, safe_to_terminate=False, waits_for=", ".join(filter(None, waits)))


def _wait_for(journal: NodeRecord) -> str:
    if journal.state is NodeState.ACTIVE:
        return f"the drain of its journal to begin (`woodpecker node drain {journal.node}`)"
    if count := journal.load.unsealed_segments:
        return f"its journal to hand over {count} segment{'s' * (count > 1)}"
    return "its journal to confirm that it holds nothing"
