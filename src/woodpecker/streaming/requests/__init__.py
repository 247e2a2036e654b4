"""Unary requests of the service and their replies: ``Endpoint.call(request)`` gives the reply of its type.

A request that cannot be done raises ``Refused``.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import field
from typing import Generic, TypeVar

from woodpecker.lazy_dataclasses import dataclass
from woodpecker.streaming.core.broadcast_origin import BroadcastCopy
from woodpecker.streaming.core.cluster.bill import Bill, Pacing
from woodpecker.streaming.core.cluster.health import BrokenLink
from woodpecker.streaming.core.cluster.held_producers import HeldProducer
from woodpecker.streaming.core.cluster.load_reports import HotPartition, PastRebalance
from woodpecker.streaming.core.cluster.overload import Overload
from woodpecker.streaming.core.memory import MemoryReport
from woodpecker.streaming.core.values import ANYTHING, PartitionId, Position, Start, Where
from woodpecker.streaming.frames import PchannelStatus

Reply_co = TypeVar("Reply_co", covariant=True)


class Request(Generic[Reply_co]):
    """A unary request; its parameter is the class of the reply."""

    __slots__ = ()


# --- HandlerService, unary ---


@dataclass(frozen=True, slots=True, kw_only=True)
class GetReadPoint(Request["ReadPoint"]):
    """-> ReadPoint. Refused: MOVED."""

    pchannel: str
    vcid: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadPoint:
    """Whoever has seen all below this position and tick has seen all that was acknowledged before.

    ``read_bytes``: of the log, for consumers of the channel that were behind, since its owner began; ``own_bytes``: of
    these its messages.

    ``stable`` is the position before which consumers pause, if a Kafka transaction is open.
    """

    position: Position
    read_bytes: int = 0
    own_bytes: int = 0
    stable: Position | None = None
    stored_bytes: int = 0  # the size of the messages that the channel keeps
    archived_bytes: int = 0  # the part of them that is in its archive
    created_tick: int = 0  # tells it from channels of the same name; a restore keeps it
    tombstones_end: Position | None = None  # after the last tombstone that compaction has removed
    clean_end: Position | None = None  # the tombstones below it have no older values left
    # If it was restored: the vcids that it had before, each with the seq at which its backup ended.
    originals: dict[int, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class DescribeTransaction(Request["TransactionState"]):
    """-> TransactionState. Of a producer's transaction, by its number."""

    pchannel: str
    producer: str
    epoch: int
    txn_number: int
    vcid: int = 0  # the producer's channel, which tells the log after a split


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionState:
    """``state``: open, committed, aborted or forgotten."""

    state: str
    position: Position | None = None
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenCursor(Request["CursorState"]):
    """-> CursorState. Creates it at ``start`` if it is not there; ``attach`` raises the generation.

    ``attach`` False: only look (NOT_FOUND if it is not there). ``nonce``: of this attach, for repeats.
    With ``create`` and without ``attach``, a missing subscription is created without a holder.
    """

    pchannel: str
    vcid: int
    cursor: str
    start: Start
    attach: bool = True
    create: bool = False
    holder: str = ""
    nonce: str = ""
    where: Where = ANYTHING


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitCursor(Request["CursorState"]):
    """-> CursorState. Refused: FENCED if the generation is not the newest. ``done`` never falls, but by reset."""

    pchannel: str
    vcid: int
    cursor: str
    generation: int
    done: Position  # all below it is acknowledged; with its low
    ranges: tuple[tuple[Position, Position], ...] = ()  # acknowledged above it, inclusive
    reset: bool = False  # done may fall
    can_wait: bool = False  # the leader may delay it by a second, to save a request to the bucket


@dataclass(frozen=True, slots=True, kw_only=True)
class CursorState:
    """One cursor."""

    cursor: str
    vcid: int
    generation: int
    holder: str
    done: Position
    ranges: tuple[tuple[Position, Position], ...] = ()
    where: Where = ANYTHING


@dataclass(frozen=True, slots=True, kw_only=True)
class ListCursors(Request["CursorList"]):
    """-> CursorList. Of one vchannel, or (vcid 0) of the whole pchannel."""

    pchannel: str
    vcid: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class CursorList:
    """Cursors by (vcid, name)."""

    cursors: Sequence[CursorState]


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteCursor(Request["Done"]):
    """-> Done."""

    pchannel: str
    vcid: int
    cursor: str


@dataclass(frozen=True, slots=True, kw_only=True)
class GetCommitted(Request["CommittedOffsets"]):
    """-> CommittedOffsets. Of a consumer group of Kafka that is at home in this pchannel. Refused: MOVED."""

    pchannel: str
    group: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CommittedOffset:
    """One of them: where the group goes on in a channel."""

    vcid: int
    offset: int
    leader_epoch: int
    metadata: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CommittedOffsets:
    """All that a group has committed; none: it has not, or there is no such group."""

    offsets: Sequence[CommittedOffset]
    pending: Sequence[int] = ()  # the vcids for which an unfinished transaction has an offset


@dataclass(frozen=True, slots=True, kw_only=True)
class Done:
    """It is so."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AppendControl(Request["ControlWritten"]):
    """-> ControlWritten. Coordinator to owner: one control record, idempotent by what it names.

    Clients send vc-trim, which takes the right to manage the channel.

    ``kind``: vc-create, vc-delete, vc-trim, vc-keep, vc-policy (a Policy as msgpack in ``payload``), broadcast.
    The kind broadcasts writes ``broadcasts`` in their order, and stops at one that it refuses.
    The kind check-quota writes nothing, and is refused if a quota forbids writing to the channel now.
    The kind align-ticks writes nothing. It moves the tick clock forward to ``tick``, and returns its reading.
    """

    pchannel: str
    term: int
    kind: str
    vcid: int
    name: str = ""
    trim_before: int = 0
    retention_age_s: int | None = None
    retention_bytes: int | None = None
    broadcast_id: int = 0
    broadcast_floor: int = 0  # the lowest unfinished id
    payload: bytes = b""
    type: str = ""
    version: int | None = None  # vc-keep is refused if the channel's policy has a later one
    broadcasts: Sequence[BroadcastCopy] = ()
    tick: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ControlWritten:
    """Durable; of a repeat, where the first one is. ``seq`` -1: it was so before the checkpoint."""

    position: Position
    positions: Sequence[Position] = ()  # of each of ``broadcasts``


# --- ManagerService ---


@dataclass(frozen=True, slots=True, kw_only=True)
class Assign(Request["PchannelStatus"]):
    """-> PchannelStatus. Coordinator: serve this pchannel at this term. Records the wish, answers at once."""

    pchannel: str
    log: str
    log_id: str
    term: int
    incarnation: str
    epoch: int  # of the coordinator


@dataclass(frozen=True, slots=True, kw_only=True)
class Release(Request["PchannelStatus"]):
    """-> PchannelStatus. Coordinator: give this pchannel up if your term is at or below ``term``."""

    pchannel: str
    term: int
    incarnation: str
    epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Roll(Request["Done"]):
    """-> Done. Close the open segment of the pchannel's log, and go on by the log's options as they are now.

    Answered when that has begun. Refused: MOVED.
    """

    pchannel: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Locate(Request["Channels"]):
    """-> Channels: those that exist, in any order.

    Below feature level 5, the coordinator reads their records unless ``cached`` is set.
    """

    names: Sequence[str]
    cached: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ScopeSubscription(Request["Channel"]):
    """Says whether a subscription belongs to the channel ``name`` or to its partition 0 alone.

    It is refused with LATER while subscriptions are being copied to new partitions. Partitions
    beyond those in the reply will therefore inherit what the caller did before it asked [C152].
    With ``completes``, added partitions first get any subscription of the channel that they lack.
    """

    name: str
    vcid: int
    subscription: str
    is_single: bool = False
    completes: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Channel:
    """One vchannel.

    ``partitions``: with it, those named ``<name>:<number>``, from 1 on. ``topic``: whose partition it is; "": nobody's.
    ``epoch``: added to the term it is what grows with every owner, also when the name is made again.
    ``first_epoch``: lower sums belong to deleted channels of this name. It is 0 if that is unknown.
    ``own_log``: each partition has a log for itself.
    """

    name: str
    vcid: int
    pchannel: str
    state: str = "active"
    retention_age_s: int | None = None
    retention_bytes: int | None = None
    attributes: tuple[tuple[str, str], ...] = ()
    partitions: int = 1
    topic: str = ""
    epoch: int = 0
    own_log: bool = False
    settings_withheld: bool = False  # the caller may not see them, so they appear as unset
    first_epoch: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Channels:
    """Vchannels; ``more``: the listing goes on after the last one."""

    channels: Sequence[Channel]
    more: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncCatalog(Request["CatalogChanges"]):
    """Asks for the changes of channels after position ``since`` of the coordinator ``epoch``.

    With ``confirm``, the coordinator first proves that it still leads. It also makes sure that no
    other coordinator has created the channels in ``missing`` [C173].
    """

    epoch: int = 0
    since: int = 0
    limit: int = 0
    confirm: bool = False
    missing: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class CatalogChanges:
    """Brings a copy of the catalog to position ``until``. It is complete at ``latest``."""

    epoch: int = 0
    until: int = 0
    latest: int = 0
    starts_empty: bool = False
    channels: Sequence[Channel] = ()
    removed: Sequence[str] = ()
    is_loading: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateChannel(Request["Channel"]):
    """-> Channel. EXISTS if it was there and neither ``exist_ok`` nor the same ``request``.

    GONE: this ``request`` has made it, and it was deleted since.
    """

    name: str
    request: str
    exist_ok: bool = False
    pchannel: str = ""  # "": the one with the least load
    retention_age_s: int | None = None
    retention_bytes: int | None = None
    attributes: tuple[tuple[str, str], ...] = ()
    partitions: int = 1
    own_log: bool = False
    compact: bool = False
    activate: tuple[str, ...] = ()  # topic settings among the attributes that shall apply [C65]
    default_retention: bool = False  # follow the cluster's default instead of an age [C180]


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeChannel(Request["Channel"]):
    """-> Channel. What is not given stays. NOT_FOUND; INVALID: fewer partitions. EXISTS: a partition's name is taken.

    ``retention_age_s`` 0: for ever. ``attributes``: those that change; ``without``: those that go.
    """

    name: str
    partitions: int | None = None
    retention_age_s: int | None = None
    attributes: tuple[tuple[str, str], ...] = ()
    without: tuple[str, ...] = ()
    compact: bool | None = None
    retention_bytes: int | None = None  # 0 means no limit
    activate: tuple[str, ...] = ()  # as in CreateChannel
    default_retention: bool = False  # as in CreateChannel


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteChannel(Request["Done"]):
    """-> Done. NOT_FOUND if it never was there; a repeat of ``request`` succeeds and deletes nothing else."""

    name: str
    request: str
    vcid: int = 0  # unless it is 0, a channel with another vcid counts as missing


@dataclass(frozen=True, slots=True, kw_only=True)
class ListChannels(Request["Channels"]):
    """-> Channels, sorted by name. ``parts``: also partitions above 0."""

    prefix: str = ""
    start_after: str = ""
    limit: int = 1000
    parts: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class DescribeCluster(Request["ClusterState"]):
    """-> ClusterState."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeInfo:
    """One streaming node as the coordinator sees it.

    Attributes:
        safe_to_terminate: neither it, nor its workers, nor its journal hold anything.
        streaming_is_drained: the same, apart from its journal.
    """

    node: str
    incarnation: str
    address: str
    zone: str
    is_alive: bool
    draining: bool
    frozen: bool
    pchannels: Sequence[str]
    version: str = ""
    safe_to_terminate: bool = False
    waits_for: str = ""
    pacing: Pacing | None = None  # None until the node has reported it
    streaming_is_drained: bool = False
    held_producers: Sequence[HeldProducer] = ()
    sick: str = ""  # why its member gets no logs, if it is sick
    store_fault: str = ""  # why its probes of the store fail, if they do
    memory: MemoryReport | None = None  # None until the node has reported it
    overload: Overload | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PchannelInfo:
    """One pchannel as the coordinator sees it; ``waits_for``: whom or what."""

    pchannel: str
    log: str
    term: int
    state: str
    node: str
    reason: str = ""
    waits_for: str = ""
    status: PchannelStatus | None = None
    mode: str = ""  # the mode that it is pinned to, if any


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterState:
    """The service at a glance."""

    coordinator: str
    epoch: int
    features: int
    nodes: Sequence[NodeInfo]
    pchannels: Sequence[PchannelInfo]
    bill: Bill | None = None  # None where requests are free
    rebalance_advice: str = ""  # why a rebalance would help, if it would
    is_rebalancing: bool = False
    rebalance_fault: str = ""  # why the last rebalance left something undone
    hot_partitions: Sequence[HotPartition] = ()  # why a rebalance would not help an uneven load
    needs_more_logs: bool = False  # the load is uneven, and the bound on logs prevents a split
    last_rebalance: PastRebalance | None = None  # by this coordinator
    broken_links: Sequence[BrokenLink] = ()
    store_fault: str = ""  # the store's answer, if the probes of all members fail


@dataclass(frozen=True, slots=True, kw_only=True)
class Move(Request["Done"]):
    """-> Done. A planned move of one pchannel; ``node`` "": wherever it fits best."""

    pchannel: str
    node: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Freeze(Request["Done"]):
    """-> Done. A frozen node gets nothing new."""

    node: str
    frozen: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Drain(Request["NodeInfo"]):
    """-> NodeInfo. Move everything away from the node; ``draining`` False takes it back."""

    node: str
    draining: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class SetPolicy(Request["Done"]):
    """-> Done."""

    balance: bool = True
    expected_nodes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class AddPchannels(Request["Done"]):
    """-> Done. So many more pchannels."""

    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Prove(Request["Proven"]):
    """-> Proven. Answered by the process that is asked, whatever it serves."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Proven:
    """What ``core/proofs.py`` calls a proof: a token that was just written to the store of that process."""

    process: str
    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Reach(Request["Reached"]):
    """-> Reached. Whether the process that is asked reaches the one at ``address``; "": whether it is there itself.

    ``sender``, ``features_max``: the address and the feature level of the process that asks.
    Versions before 0.2.0 send neither.
    ``listen``: respond only after a few seconds, with the older processes that asked meanwhile.
    """

    address: str = ""
    sender: str = ""
    features_max: int = 0
    listen: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Reached:
    """``is_there``: somebody answers at that address, which is on record as a node's or the coordinator's.

    ``leads``: the process that is asked is the coordinator.
    ``older``: for ``listen``, the senders with a lower level than the request's. "" stands for
    those that gave no address.
    """

    is_there: bool
    leads: bool = False
    older: Sequence[str] = ()


# --- BroadcastService ---


@dataclass(frozen=True, slots=True, kw_only=True)
class Broadcast(Request["BroadcastInfo"]):
    """-> BroadcastInfo, when it is done. Idempotent by key."""

    key: str
    targets: Sequence[str]
    payload: bytes
    type: str = ""
    resources: Sequence[str] = ()
    # Older servers may drop these two, since they neither remove keys nor show them to consumers.
    generated_key_s: int = 0  # the client has made the key up, and needs it for this long
    user_prefix: str = ""  # what the server has put before the caller's key


@dataclass(frozen=True, slots=True, kw_only=True)
class GetBroadcast(Request["BroadcastInfo"]):
    """-> BroadcastInfo."""

    key: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ListBroadcasts(Request["BroadcastList"]):
    """-> BroadcastList: all that are not done."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ResumeBroadcast(Request["BroadcastInfo"]):
    """-> BroadcastInfo. A person's decision: try the parked targets again, or ``skip`` them."""

    key: str
    skip: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class BroadcastInfo:
    """One broadcast; a position per channel where it was written."""

    id: int
    key: str
    state: str
    positions: dict[str, Position] = field(default_factory=dict)
    skipped: dict[str, str] = field(default_factory=dict)
    reason: str = ""
    origins: dict[str, PartitionId] = field(default_factory=dict)  # of the positions, if known


@dataclass(frozen=True, slots=True, kw_only=True)
class BroadcastList:
    """Broadcasts by id."""

    broadcasts: Sequence[BroadcastInfo]


# --- Work queues ---
# Each request goes to the leader of ``pchannel`` and concerns one partition. It can be refused
# with MOVED, GONE, LATER or UNAVAILABLE, and may be repeated.


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueReport:
    """The settings and the state of one queue, as in ``QueueSettings`` and ``QueueDescription``.

    Attributes:
        trouble: why the rejected messages cannot be sent to the dead-letter channel, or "".
        done: the position of the first unfinished message, or else of the end. Only with ``locate``.
        closed: the bounds of the ranges of offsets above ``first`` that are finished or rejected,
            in order. Only with ``locate`` and a name.
    """

    name: str
    ack_wait_ms: int
    max_deliveries: int
    dead_letters: str
    is_ordered: bool
    is_committed: bool
    holds: bool
    first: int
    end: int
    waiting: int
    running: int
    delayed: int
    rejected: int
    dead: int
    workers: int
    is_at_limit: bool
    busiest_key: bytes = b""
    where: Where = ANYTHING
    trouble: str = ""
    done: Position | None = None
    closed: Sequence[int] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueReports:
    """Queues, sorted by name."""

    queues: Sequence[QueueReport]


@dataclass(frozen=True, slots=True, kw_only=True)
class ListQueues(Request[QueueReports]):
    """Describes the queues of a partition, or only the one with this name if there is one.

    With ``locate``, the leader also reads the first unfinished message of each queue.
    """

    pchannel: str
    vcid: int
    name: str = ""
    locate: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateQueue(Request[QueueReport]):
    """Creates the queue of a share group, unless it exists. Only members may ask.

    It begins at ``start``, or at ``offset`` if that is None.
    """

    pchannel: str
    vcid: int
    name: str
    ack_wait_ms: int
    max_deliveries: int
    is_committed: bool
    start: Start | None = None
    offset: int = 0
    dead_letters: str = ""
    is_ordered: bool = False
    where: Where = ANYTHING
    holds: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeQueue(Request[QueueReport]):
    """Gives a queue those settings of its share group that are not None. Only members may ask.

    It is refused with NOT_FOUND if there is no such queue.
    """

    pchannel: str
    vcid: int
    name: str
    ack_wait_ms: int | None = None
    max_deliveries: int | None = None
    is_committed: bool | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ResetQueue(Request[QueueReport]):
    """Moves a queue to ``start``, or to ``offset`` if that is None. The reply has ``done``."""

    pchannel: str
    vcid: int
    name: str
    start: Start | None = None
    offset: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoveQueue(Request[Done]):
    """Deletes a queue. It is not an error if there is none of that name."""

    pchannel: str
    vcid: int
    name: str


QueueRequest = ListQueues | CreateQueue | ChangeQueue | ResetQueue | RemoveQueue


# --- Kafka's transactions, between members ---
# Each request goes to the leader of ``pchannel``. It can be refused with MOVED, LATER or UNAVAILABLE.


@dataclass(frozen=True, slots=True, kw_only=True)
class TxnVerified:
    """The number of the open transaction."""

    number: int


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifyTxn(Request[TxnVerified]):
    """Asks the coordinator whether participants belong to a producer's open transaction [C68].

    Attributes:
        participants: the fields of each ``Participant``.
        prove: whether a positive answer needs a proof of ownership too.
    """

    pchannel: str
    transactional_id: str
    producer: int
    epoch: int
    participants: Sequence[tuple[str, str, int]]
    prove: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteTxnMarkers(Request[Done]):
    """Ends a transaction in channels and groups of one log. The markers are durable on return."""

    pchannel: str
    producer: int
    number: int
    is_commit: bool
    vcids: Sequence[int] = ()
    groups: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class TxnFound:
    """Whether the transaction is open or awaits its markers."""

    is_unfinished: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class FindTxn(Request[TxnFound]):
    """Asks the coordinator about a transaction that is still open at a participant [C74].

    With ``aborts``, the coordinator first aborts it as a timeout would, unless it is decided.
    """

    pchannel: str
    transactional_id: str
    producer: int
    number: int
    aborts: bool = False


TxnRequest = VerifyTxn | WriteTxnMarkers | FindTxn
