"""Names a slow bucket or the processes that are full, and what would help. Pure."""

from __future__ import annotations

from woodpecker.base.runtime.scheduler import Kind
from woodpecker.server.console.answers import Need
from woodpecker.streaming.requests import ClusterState

MANUAL = "woodpecker docs slow"
# This is several times what a healthy bucket in the cloud takes for a full block.
SLOW_PUT_MS = 500
_NEW_CLIENTS = "new connections", "If that lasts, find the clients that keep reconnecting"
_POLLING = "consumers' requests", "Raise their fetch.max.wait.ms or fetch.min.bytes"
# For each kind of work: what to call it, and what clients can do about it.
ADVICE: dict[str, tuple[str, str]] = {
    Kind.CONNECT: _NEW_CLIENTS,
    Kind.HANDSHAKE: _NEW_CLIENTS,
    Kind.LOGIN: _NEW_CLIENTS,
    Kind.METADATA: ("requests for metadata", "If that lasts, raise metadata.max.age.ms"),
    Kind.HEARTBEAT: ("heartbeats", "Raise the consumers' heartbeat.interval.ms"),
    Kind.GROUP: ("rebalances", "If that lasts, find the consumers that keep restarting"),
    Kind.COMMIT: ("commits", "Let consumers commit less often"),
    Kind.TRANSACTION: ("transactions", "Put more messages into each"),
    Kind.PRODUCE: ("producers' batches", "Raise their linger.ms, so that batches get larger"),
    Kind.FOLLOW: _POLLING,
    Kind.EMPTY_ANSWER: _POLLING,
    Kind.CATCH_UP: ("consumers that catch up", "Limit them with a quota"),
    Kind.JOBS: ("the jobs of queues", "Raise the workers' prefetch"),
    Kind.LARGE: ("large batches", "Let producers send smaller ones"),
    Kind.BACKGROUND: ("archiving", "Limit the producers with a quota"),
}


def overload_notices(state: ClusterState, level: str) -> list[Need]:
    """Return a notice for each live process that has reported an overload."""
    notices = []
    for node in state.nodes:
        if node.is_alive and (full := node.overload) is not None:
            # A newer member may know other kinds.
            what, remedy = ADVICE.get(full.kind, ("other requests", "Send fewer of them"))
            text = (
                f"{node.node} is short of CPU time, so requests are queued for {full.wait_ms} ms. "
                f"About {full.percent}% of its work is for {what}. {remedy}, or add workers or members."
            )
            notices.append(Need(level=level, text=text, command=MANUAL))
    return notices


def slow_bucket_notices(state: ClusterState, level: str) -> list[Need]:
    """Return a notice if PUTs take long, unless a full process may be late to see their answers."""
    put_ms = 0.0 if state.bill is None else state.bill.put_ms
    if put_ms < SLOW_PUT_MS or any(node.is_alive and node.overload for node in state.nodes):
        return []
    text = (
        f"Writes to the bucket are slow, so producers wait about {put_ms / 1000:.1f} s for each. "
        "Check the bucket, and whether a member's network or core is full."
    )
    return [Need(level=level, text=text, command=MANUAL)]
