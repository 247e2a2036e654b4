"""Decides whether a whole member can be stopped, which also depends on its journal."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from woodpecker.core.membership import NodeRecord, NodeState
from woodpecker.streaming.core.features import JOURNALS_IN_DRAINS
from woodpecker.streaming.requests import ClusterState, NodeInfo

_JOURNAL = "its journal"


def is_leaving(nodes: Iterable[NodeInfo]) -> bool:
    """Whether the journals' records matter for any of these nodes."""
    return any(node.draining or node.safe_to_terminate for node in nodes)


def with_journals(state: ClusterState, journals: Iterable[NodeRecord]) -> ClusterState:
    """Return the state in which no member is safe to terminate before its journal is drained.

    A coordinator has done this already, unless the store has the feature level of 0.2.0 or less.
    """
    nodes = (_waiting(one, "") if _JOURNAL in one.waits_for else one for one in state.nodes)
    return replace(state, nodes=nodes_with_journals(nodes, journals))


def as_told(
    nodes: Iterable[NodeInfo], journals: Sequence[NodeRecord], level: int
) -> list[NodeInfo]:
    """Return what a coordinator says of its nodes.

    While commands of 0.2.0 may be in use, a journal whose drain has not begun appears only in
    ``waits_for``. They would otherwise wait forever instead of beginning it.
    """
    found = nodes_with_journals(nodes, journals)
    if level >= JOURNALS_IN_DRAINS:
        return found
    active = {one.node for one in journals if one.state is NodeState.ACTIVE}
    return [
        replace(one, safe_to_terminate=one.streaming_is_drained)
        if one.draining and one.node in active
        else one
        for one in found
    ]


def nodes_with_journals(
    nodes: Iterable[NodeInfo], journals: Iterable[NodeRecord] | None
) -> list[NodeInfo]:
    """Do the same for nodes. ``journals`` is None if their records cannot be read."""
    if journals is None:
        return [_waiting(one, f"the record of {_JOURNAL} to be readable") for one in nodes]
    needed = {
        one.node: _wait_for(one)
        for one in journals
        if one.state in (NodeState.ACTIVE, NodeState.DRAINING)
    }
    return [_waiting(one, needed[one.node]) if one.node in needed else one for one in nodes]


def without_journal(waits_for: str) -> str:
    """Return what a node waits for apart from its journal."""
    return ", ".join(one for one in waits_for.split(", ") if _JOURNAL not in one)


def _waiting(node: NodeInfo, what: str) -> NodeInfo:
    waits = [node.waits_for, what if node.draining and _JOURNAL not in node.waits_for else ""]
    return replace(node, safe_to_terminate=False, waits_for=", ".join(filter(None, waits)))


def _wait_for(journal: NodeRecord) -> str:
    if journal.state is NodeState.ACTIVE:
        return f"the drain of its journal to begin (`woodpecker node drain {journal.node}`)"
    if count := journal.load.unsealed_segments:
        return f"its journal to hand over {count} segment{'s' * (count > 1)}"
    return "its journal to confirm that it holds nothing"
