"""What the service knows of replicas, as users and commands see it."""

from collections import Counter
from dataclasses import field
from datetime import UTC, datetime

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.core.replicas.records import WHOLE
from woodpecker.streaming.requests import replicas as requests


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaNode:
    """One open replica, as it has last reported itself. It does that every five seconds.

    Attributes:
        name: Its host and process.
        state: ``loading``, ``catching up``, ``following`` or ``failed``.
        bookmark: Where its state stood, or None if it had none.
        lag_messages: The number of messages beyond that bookmark, or None if it is unknown. Those
            that were compacted or aborted since may still count.
        lag_s: The age of the oldest of them, or None if it is unknown.
        silent_s: The age of the report.
        unmoved_s: For how long its state and its bookmark have been the same.
        error: Why it has failed, or why its last load or save did, or None.
        failed_saves: How many of its saves have failed since the last one that succeeded.
        is_saving: Whether it is taking a snapshot.
        loading: The number of the snapshot that it keeps until it has caught up, 0 if it keeps the
            channel's start, or None.
    """

    name: str
    state: str
    bookmark: str | None
    lag_messages: int | None
    lag_s: float | None
    silent_s: float
    unmoved_s: float
    error: str | None
    failed_saves: int
    is_saving: bool
    loading: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaSnapshot:
    """One snapshot of a channel's replica.

    Attributes:
        number: Later snapshots have higher numbers.
        saved_at: When it was listed, or None if damage has made that unknown.
        size: The size of its state in bytes.
        messages: The number of messages that were applied to its state.
        bookmark: Where its state stands, or None if damage has made that unknown.
        node: The node that saved it.
        log: The log that was given as ``snapshots=``, or None.
        store: The URL of that log's store, or None if it is the service's.
        damage: What is known to be wrong with it, or None. The next snapshot then replaces it.
        is_retired: Whether it was replaced, and stays only for a node that still uses it.
    """

    number: int
    saved_at: datetime | None
    size: int
    messages: int
    bookmark: str | None
    node: str
    log: str | None
    store: str | None
    damage: str | None
    is_retired: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaDescription:
    """The replicas with one name, as returned by ``Channel.replicas``.

    Attributes:
        channel: The name of the channel.
        name: The name of the replica. It is "" if ``problem`` hides all replicas of the channel.
        partition: The one partition that it follows, or None if it follows all.
        holds_messages: Whether the channel keeps messages for it. It does once a node could save.
        keep_snapshots, keep_history_s: What the nodes that gave these options have set.
        trim: As the node that saved last was opened with.
        stored_bytes: What its snapshots take in the service's store. Shared parts count once.
        snapshots: Its snapshots, newest first.
        nodes: Its running nodes, and those that lately ended with an error, sorted by name.
        problem: Why the service cannot read it, trim for it or delete its old snapshots, or None.
            It also says if a forced trim has passed all snapshots.
        lag_messages: If no node runs, the number of messages after its newest intact snapshot. It is
            None while a node runs, or if it is unknown.
        lag_s: The age of the oldest of them, or None in the same cases.
        vanished: The names of the nodes that stopped reporting in the last hour without being
            closed, and that no new node has replaced.
    """

    channel: str
    name: str
    partition: int | None
    holds_messages: bool
    keep_snapshots: int
    keep_history_s: int
    trim: bool
    stored_bytes: int
    snapshots: tuple[ReplicaSnapshot, ...]
    nodes: tuple[ReplicaNode, ...]
    problem: str | None
    lag_messages: int | None = None
    lag_s: float | None = field(default=None, compare=False)  # it grows by itself
    vanished: tuple[str, ...] = ()


def description_of(info: requests.ReplicaInfo) -> ReplicaDescription:
    """Convert a part of the service's reply."""
    return ReplicaDescription(
        channel=info.channel,
        name=info.name,
        partition=None if info.partition == WHOLE else info.partition,
        holds_messages=info.is_registered,
        keep_snapshots=info.keep.snapshots,
        keep_history_s=info.keep.history_s,
        trim=info.keep.trims,
        stored_bytes=info.stored_bytes,
        snapshots=tuple(map(_snapshot_of, info.snapshots)),
        nodes=tuple(map(_node_of, info.nodes)),
        problem=info.problem or None,
        lag_messages=None if info.lag_messages < 0 else info.lag_messages,
        lag_s=None if info.lag_ms < 0 else info.lag_ms / 1000,
        vanished=tuple(info.vanished),
    )


def _snapshot_of(info: requests.SnapshotInfo) -> ReplicaSnapshot:
    return ReplicaSnapshot(
        number=info.number,
        saved_at=datetime.fromtimestamp(info.saved_ms / 1000, UTC) if info.saved_ms else None,
        size=info.size,
        messages=info.messages,
        bookmark=info.bookmark or None,
        node=info.node,
        log=info.log or None,
        store=info.store or None,
        damage=info.problem or None,
        is_retired=info.is_retired,
    )


def _node_of(info: requests.ReplicaNodeInfo) -> ReplicaNode:
    return ReplicaNode(
        name=info.node,
        state=info.state,
        bookmark=info.bookmark or None,
        lag_messages=None if info.lag_messages < 0 else info.lag_messages,
        lag_s=None if info.lag_ms < 0 else info.lag_ms / 1000,
        silent_s=info.silent_ms / 1000,
        unmoved_s=info.unmoved_ms / 1000,
        error=info.error or None,
        failed_saves=info.failed_saves,
        is_saving=info.is_saving,
        loading=None if info.loading_number < 0 else info.loading_number,
    )


async def describe_replicas(env: Environment, channel: str = "") -> list[ReplicaDescription]:
    """Describe the replicas of a channel, or with "" of all that the caller may read."""
    what = f"replicas of channel {channel!r}" if channel else "list replicas"
    found, after = list[ReplicaDescription](), ""
    while True:
        request = requests.DescribeReplicas(channel=channel, start_after=after)
        page = await ask_coordinator(env, request, what)
        found += map(description_of, page.replicas)
        if not (after := page.continues_after):
            return found


async def snapshot_bytes(env: Environment, channel: str = "") -> Counter[str]:
    """Return what the snapshots of each channel take, as far as the service tells the caller."""
    sizes = Counter[str]()
    for replica in await describe_replicas(env, channel):
        sizes[replica.channel] += replica.stored_bytes
    return sizes


async def replicas_in(env: Environment, layout: Layout) -> list[ReplicaDescription]:
    """Describe the replicas of a whole channel and its partitions, or those of one partition."""
    found = await describe_replicas(env, layout.first.name)
    return [one for one in found if layout.is_whole or one.partition == layout.first_number]
