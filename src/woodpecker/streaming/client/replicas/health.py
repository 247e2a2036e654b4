"""Judges replicas by their descriptions, alike for the metrics, ``status`` and the console. Pure."""

from woodpecker.streaming.client.replicas.descriptions import ReplicaDescription, ReplicaNode
from woodpecker.streaming.requests.replicas import CATCHING_UP, FAILED, LOADING

STUCK_S = 300.0  # as in the alert
LONGEST_LOAD_S = 3_600.0


def stuck_s(node: ReplicaNode) -> float:
    """Return for how long a node should have been further than it is.

    A node of an idle channel never is, and neither is one that works through a backlog at its start.
    """
    if node.state == FAILED:
        return node.unmoved_s
    if node.state == LOADING:
        return max(0.0, node.unmoved_s - LONGEST_LOAD_S)
    if node.state == CATCHING_UP:
        return min(node.unmoved_s, node.lag_s or 0.0)
    # Its bookmark also moves while only one partition waits, for example at a barrier.
    return node.lag_s or 0.0


def is_stuck(node: ReplicaNode) -> bool:
    """Whether a node has failed, or has been stuck for long enough to tell an operator."""
    return node.state == FAILED or stuck_s(node) >= STUCK_S


def is_left_behind(replica: ReplicaDescription) -> bool:
    """Whether a replica has no node, and messages have waited long enough to tell an operator."""
    return (replica.lag_s or 0.0) >= STUCK_S


def snapshot_faults(replica: ReplicaDescription) -> list[str]:
    """Return what keeps a replica from having good snapshots, or from removing old ones."""
    faults = [
        f"node {node.name} cannot save: {node.error or 'it gives no reason'}"
        for node in replica.nodes
        if node.failed_saves
    ]
    faults += [
        f"snapshot {snapshot.number} is damaged: {snapshot.damage}"
        for snapshot in replica.snapshots
        if snapshot.damage and not snapshot.is_retired
    ]
    return [*faults, replica.problem] if replica.problem else faults
