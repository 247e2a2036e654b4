"""Decides whether a whole member can be stopped, which also depends on its journal."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from woodpecker.log.rules.membership import NodeRecord, NodeState
from woodpecker.streaming.core.features import JOURNALS_IN_DRAINS
from woodpecker.streaming.requests import ClusterState, NodeInfo

_JOURNAL = "its journal"
# The command asks twice a second. A later connection may get the port of one that has ended.
WAITING_MS = 30_000.0
MOST_WAITERS = 256


class DrainWaiters:
    """Remembers which connections have asked for a drain, for as long as they keep polling."""

    def __init__(self) -> None:
        self._asked_ms: dict[tuple[str, str], float] = {}

    def add(self, connection: str, node: str, now_ms: float) -> None:
        """Note that a connection has asked to drain a node."""
        if connection:
            self._asked_ms[connection, node] = now_ms
        if len(self._asked_ms) > MOST_WAITERS:
            del self._asked_ms[min(self._asked_ms, key=self._asked_ms.__getitem__)]

    def poll(self, connection: str, now_ms: float) -> set[str]:
        """Note a request of a connection, and return the nodes that it waits for."""
        self._asked_ms = {
            key: now_ms if key[0] == connection else asked_ms
            for key, asked_ms in self._asked_ms.items()
            if now_ms - asked_ms < WAITING_MS
        }
        return {node for waiter, node in self._asked_ms if waiter == connection}


def is_leaving(nodes: Iterable[NodeInfo]) -> bool:
    """Whether the journals' records matter for any of these nodes."""
    return any(node.draining or node.safe_to_terminate for node in nodes)


def with_journals(state: ClusterState, journals: Iterable[NodeRecord]) -> ClusterState:
    """Return the state in which no member is safe to terminate before its journal is drained.

    A coordinator has done this already, except in the cases of ``as_told``.
    """
    nodes = (_waiting(one, "") if _JOURNAL in one.waits_for else one for one in state.nodes)
    return replace(state, nodes=nodes_with_journals(nodes, journals))


def as_told(
    nodes: Iterable[NodeInfo], journals: Sequence[NodeRecord], level: int, awaited: Collection[str]
) -> list[NodeInfo]:
    """Return what a coordinator says of its nodes.

    The command of 0.2.0 begins a journal's drain only once its member is called safe. If the caller
    may be that command, a journal whose drain has not begun therefore appears only in ``waits_for``.

    Args:
        awaited: the nodes that the caller itself has asked to drain.
    """
    found = nodes_with_journals(nodes, journals)
    active = {one.node for one in journals if one.state is NodeState.ACTIVE}
    if level >= JOURNALS_IN_DRAINS:
        active.intersection_update(awaited)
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
