"""The replicas of a channel, with their nodes and snapshots."""

from woodpecker.server.console import answers
from woodpecker.server.console.asked import Named
from woodpecker.server.console.backend import Backend
from woodpecker.streaming.client.replicas import health
from woodpecker.streaming.client.replicas.descriptions import (
    ReplicaDescription,
    ReplicaNode,
    ReplicaSnapshot,
)


async def list_replicas(backend: Backend, asked: Named) -> answers.Replicas:
    """List the replicas of a channel, with the lag of their nodes and their snapshots"""
    async with backend.service() as client:
        found = await (await client.open_channel(asked.name)).replicas()
    now_ms = backend.runtime.now_us() // 1000
    return answers.Replicas(channel=asked.name, replicas=[_replica(one, now_ms) for one in found])


def _replica(replica: ReplicaDescription, now_ms: int) -> answers.Replica:
    return answers.Replica(
        name=replica.name,
        partition=replica.partition,
        holds_messages=replica.holds_messages,
        keep_snapshots=replica.keep_snapshots,
        keep_history_ms=replica.keep_history_s * 1000,
        trim=replica.trim,
        stored_bytes=replica.stored_bytes,
        nodes=list(map(_node, replica.nodes)),
        snapshots=[_snapshot(snapshot, now_ms) for snapshot in replica.snapshots],
        problem=replica.problem,
        lag_messages=replica.lag_messages,
        lag_ms=None if replica.lag_s is None else round(replica.lag_s * 1000),
        vanished=list(replica.vanished),
    )


def _node(node: ReplicaNode) -> answers.ReplicaNode:
    return answers.ReplicaNode(
        name=node.name,
        state=node.state,
        is_stuck=health.is_stuck(node),
        is_saving=node.is_saving,
        lag_messages=node.lag_messages,
        lag_ms=None if node.lag_s is None else round(node.lag_s * 1000),
        silent_ms=round(node.silent_s * 1000),
        failed_saves=node.failed_saves,
        error=node.error,
    )


def _snapshot(snapshot: ReplicaSnapshot, now_ms: int) -> answers.ReplicaSnapshot:
    saved_ms = round(snapshot.saved_at.timestamp() * 1000) if snapshot.saved_at else None
    return answers.ReplicaSnapshot(
        number=snapshot.number,
        saved_at_ms=saved_ms,
        age_ms=None if saved_ms is None else max(0, now_ms - saved_ms),
        size_bytes=snapshot.size,
        messages=snapshot.messages,
        node=snapshot.node,
        log=snapshot.log,
        damage=snapshot.damage,
        is_retired=snapshot.is_retired,
    )
