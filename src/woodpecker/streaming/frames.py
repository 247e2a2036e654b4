"""What coordinator, nodes and clients say to one another, whatever carries it (docs/reference/other-languages.md).

``transport/memory.py`` hands these objects over as they are; ``transport/grpc_*.py`` turn them into the
messages of ``woodpecker.streaming.v1`` and back. Unary requests are in ``requests.py``.
The frames that every message needs are a ``Struct``, which is built much faster than a dataclass.
"""

from collections.abc import Sequence

from msgspec import Struct

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.quotas import QuotaUsage
from woodpecker.streaming.core.cluster.bill import Bill, Pacing
from woodpecker.streaming.core.cluster.health import HealthOrders, HealthReport
from woodpecker.streaming.core.cluster.held_producers import HeldProducer
from woodpecker.streaming.core.cluster.overload import Overload
from woodpecker.streaming.core.cluster.put_budget import Spacing
from woodpecker.streaming.core.cluster.traffic import LogTraffic
from woodpecker.streaming.core.memory import MemoryReport
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.splits.slots import Cession
from woodpecker.streaming.core.values import (
    ANYTHING,
    NO_STOP,
    GrowthCut,
    Position,
    Properties,
    Start,
    Stop,
    Where,
)
from woodpecker.streaming.core.write.condition_columns import Conditions

# ------------------------------------------------------------------------------ messages in columns


class Messages(Struct, frozen=True, kw_only=True, gc=False):
    """Messages in columns; ``keys``, ``properties``, ``types`` are empty or as long as ``payloads``.

    A key of b"" and a type of "" stand for none.
    """

    payloads: Sequence[bytes]
    keys: Sequence[bytes] = ()
    properties: Sequence[Properties] = ()
    types: Sequence[str] = ()

    def __len__(self) -> int:
        return len(self.payloads)


# ------------------------------------------------------------------- HandlerService.Produce, a stream


@dataclass(frozen=True, slots=True, kw_only=True)
class ProduceHello:
    """Client, first. One stream per (pchannel, node life); any number of producers on it."""

    pchannel: str
    term: int
    incarnation: str
    client: str = ""
    splits: int = 0  # how many children of this pchannel the client routes to directly


@dataclass(frozen=True, slots=True, kw_only=True)
class ProduceReady:
    """Node, first: it serves under this term."""

    credit_bytes: int  # batches not yet answered may hold this much
    rate_bytes_s: int = 0  # 0: no limit
    batch_max_bytes: int = 0
    message_max_bytes: int = 0
    judges_conditions: bool = False  # always set, because clients of 0.7.0 demand it
    guards_keys: bool = False  # it knows ``is_whole_channel``, unlike 0.7.0
    knows_delays: bool = False  # it applies or refuses ``deliver_after_s``, unlike 0.7.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Attach:
    """Client: a producer session on this stream. ``producer`` "": an anonymous one is granted.

    ``epoch`` -1: a named producer's next epoch is granted (fencing its zombie). Else a re-attach, which
    changes nothing.
    """

    session: int  # chosen by the client, unique on this stream
    producer: str = ""
    epoch: int = -1
    vcid: int = 0  # the channel in which a name fences; 0: all channels of the log [C142]


@dataclass(frozen=True, slots=True, kw_only=True)
class Attached:
    """Node: the session stands, durably where an epoch was granted."""

    session: int
    producer: str
    epoch: int
    next_sequence: int
    grant_tick: int = -1  # of an anonymous id: goes with its batches


class Batch(Struct, frozen=True, kw_only=True):
    """Client: one batch, all or nothing. Sequences of a session are 0, 1, 2, ... without gaps.

    ``txn_number``: of the session's transaction it belongs to; -1: none. ``begin`` with its first batch,
    ``commit`` or ``abort`` with its last; these may have no messages. ``join``: at COMMIT all payloads are
    joined to one message. ``ephemeral``: sequence -1; never written.
    ``divided_by``: unless it is 0, the number of partitions by which its keys were divided [C961].
    """

    session: int
    sequence: int
    vcid: int
    messages: Messages
    txn_number: int = -1
    begin: bool = False
    commit: bool = False
    abort: bool = False
    join: bool = False
    ephemeral: bool = False
    keep_alive_ms: int = 0  # with begin; 0: the default
    grant_tick: int = -1  # with every batch of an anonymous producer
    divided_by: int = 0


class ConditionalBatch(Struct, frozen=True, kw_only=True):
    """Client: a ``Batch`` outside a transaction, in which some calls have conditions [C1230].

    It is a kind of its own, so that no older version writes it without them.

    Attributes:
        is_whole_channel: its conditions rely on every key being in its own partition [C1239].
        waited_ms: unless it is 0, how long the call of the condition ``urgent`` has been losing.
        reserve_ms: for how long that call asks to reserve its keys if it loses again [C1264].
    """

    session: int
    sequence: int
    vcid: int
    messages: Messages
    conditions: Conditions
    grant_tick: int = -1
    divided_by: int = 0
    is_whole_channel: bool = False
    urgent: int = 0
    waited_ms: int = 0
    reserve_ms: int = 0

    @property
    def needs_agreement(self) -> bool:
        """Whether its conditions rely on other partitions."""
        return self.is_whole_channel and self.divided_by != 1

    def without_conditions(self) -> Batch:
        """Return the batch as all other rules see it."""
        return Batch(
            session=self.session, sequence=self.sequence, vcid=self.vcid, messages=self.messages,
            grant_tick=self.grant_tick, divided_by=self.divided_by,
        )  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class KeepAlive:
    """Client: the transaction is still wanted."""

    session: int
    txn_number: int


class Ack(Struct, frozen=True, kw_only=True):
    """Node: durable. Answers of a session come in the order of its batches.

    ``seq``, ``tick``: of the first entry; of a commit: effective seq and tick. Ephemeral: seq -1.
    """

    session: int
    sequence: int
    seq: int
    tick: int
    count: int
    low: int = -1


class ConflictAck(Ack, frozen=True, kw_only=True):
    """Node: the batch is durable without some of its calls. ``count`` messages were written.

    Attributes:
        conflicts: the numbers of the conditions that did not hold, in ascending order.
        conflict_seqs, conflict_indexes: the write that came between. A seq of -1 is unknown.
    """

    conflicts: Sequence[int] = ()
    conflict_seqs: Sequence[int] = ()
    conflict_indexes: Sequence[int] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchRefused:
    """Node: what became of this sending of the batch, or of an ``Attach`` (sequence -1)."""

    session: int
    sequence: int
    refusal: Refusal


@dataclass(frozen=True, slots=True, kw_only=True)
class Credit:
    """Either side: this many bytes more may be outstanding; ``consumer`` on Consume streams.

    ``window_bytes``: unless 0, it replaces that consumer's ``Subscribe.credit_bytes``.
    ``is_paused``: it waits for other partitions, so the node may drop what it has read for it.
    """

    size_bytes: int
    consumer: int = 0
    window_bytes: int = 0
    is_paused: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Rate:
    """Node: send no faster. 0: no limit; -1: send nothing but ends of transactions (REJECT)."""

    rate_bytes_s: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Moved:
    """Node, last but for ``Closed``: it serves this pchannel no longer. ``term``: newest it knows."""

    pchannel: str
    term: int = 0
    address: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Close:
    """Either side: answer all that is here, then ``Closed``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Closed:
    """The last frame: nothing is unanswered."""


# ------------------------------------------------------------------- HandlerService.Consume, a stream


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumeHello:
    """Client, first. One stream per (pchannel, node life); any number of consumers on it."""

    pchannel: str
    term: int
    incarnation: str
    client: str = ""
    splits: int = 0  # how many children of this pchannel the client routes to directly
    instance: str = ""  # random, and equal in all streams of one client


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumeReady:
    """Node, first."""

    term: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Subscribe:
    """Client: a consumer of one vchannel. ``ticks``: also send signals of time.

    Attributes:
        unpacks: ``Data`` may be packed, if the consumer has no end.
        unpacks_lazily: that holds with an end too, because frames are unpacked one at a time.
        marks_nulls: records that the server unpacks may get the property ``unpacking.NULLS``.
        joins: a batch may be divided by the credit, because the client heeds ``Data.more`` [C800].
        needs_tombstones_from: refuse it rather than let it miss a tombstone from here on [C883].
        takes_stored: the payloads of a batch may come as the archive stores them. A batch of up
            to half the credit is then never divided.
        inspects: the client only counts or shows the messages, so they do not count as delivered.
        outlasts_finish: at the end of a finished channel, it gets a ``Progress`` that says so, and
            stays to hear of further progress. Any other consumer gets ``ConsumerEnded``.
    """

    consumer: int  # chosen by the client, unique on this stream
    vcid: int
    start: Start
    stop: Stop = NO_STOP
    where: Where = ANYTHING
    credit_bytes: int = 4 << 20
    ticks: bool = False
    unpacks: bool = False
    unpacks_lazily: bool = False
    marks_nulls: bool = False
    joins: bool = False
    needs_tombstones_from: Position | None = None
    takes_stored: bool = False
    inspects: bool = False
    outlasts_finish: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Unsubscribe:
    """Client: nothing more for this consumer; answered by ``ConsumerEnded``."""

    consumer: int


@dataclass(frozen=True, slots=True, kw_only=True)
class AskProgress:
    """Client: send ``Progress`` now, for these consumers, or else for the whole stream."""

    consumers: Sequence[int] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Started:
    """Node: delivery begins at ``position``; ``tail``: where the channel's tail was.

    ``may_have_gap``: the start was a tick, and messages from that tick on may have been removed.
    ``marks_ends``: the consumer ``joins``, so the node sets ``Data.more``. Clients of 0.7.0 demand it.
    ``created_tick``: that of the partition.
    ``cuts``: where added partitions have cut it. They replace those that were told before.
    """

    consumer: int
    position: Position
    tail: Position
    may_have_gap: bool = False
    marks_ends: bool = False
    created_tick: int = 0
    cuts: Sequence[GrowthCut] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Grown:
    """Node: the partition's cuts have changed. This precedes all ``Data`` and ``Progress`` beyond them."""

    consumer: int
    cuts: Sequence[GrowthCut]


@dataclass(frozen=True, slots=True, kw_only=True)
class Data:
    """Node: messages of one log batch or one transaction. All columns are equally long or empty.

    ``seqs``, ``indexes`` (empty: all 0): effective positions. ``low``: as ``Position.low``, of all of them.
    ``ephemeral``: never persisted, positions mean nothing. ``cost_bytes``: what it takes of the credit.
    ``packed``: the only payload is a record batch of Kafka, whose records are the messages: ``unpacking.spread``.
    ``offset``: Kafka's offset of the first message, or -1. Offsets grow as ``seq + index`` does.
    ``more``: the batch continues in the consumer's next ``Data``, which may be empty if it is the last.
    ``unpacked``: the messages are records of a Kafka batch, which the node has unpacked.
    """

    consumer: int
    seqs: Sequence[int]
    ticks: Sequence[int]
    messages: Messages
    indexes: Sequence[int] = ()
    low: int = -1
    term: int = 0
    ephemeral: bool = False
    cost_bytes: int = 0
    packed: bool = False
    offset: int = -1
    more: bool = False
    unpacked: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """Node: all below ``position`` was delivered, filtered out, or is none of these consumers'.

    ``consumers`` empty: for every consumer of the stream that was ``Started``. Else it names those whose data
    below ``position`` has all been sent before this frame: the receiver cannot know by itself who waits for
    credit, and resumes there after a cut. ``tick``: nothing at or below it can still come. ``proof_age_ms``:
    how old the newest proof of ownership is. ``is_finished``: no message will ever follow.
    """

    position: Position
    tick: int
    proof_age_ms: int
    consumers: Sequence[int] = ()
    is_finished: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerEnded:
    """Node: the end bound or the end of a finished channel is reached, or ``Unsubscribe`` was done."""

    consumer: int
    position: Position
    is_finished: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerRefused:
    """Node: this consumer has ended with an error; others go on."""

    consumer: int
    refusal: Refusal


# --------------------------------------------------------------- ManagerService.Status, a stream


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskStatus:
    """The disk of a pchannel that is stored in a directory, and what the pchannel takes of it."""

    directory: str = ""
    total_bytes: int = 0
    free_bytes: int = 0
    retained_bytes: int = 0
    copying_bytes: int = 0  # messages that await copying into the archive
    deleting_bytes: int = 0
    limit_bytes: int = 0  # the sum of its partitions' size limits


@dataclass(frozen=True, slots=True, kw_only=True)
class RetentionHolder:
    """Somebody who keeps messages that ``removal`` would remove. ``subscription`` is their label."""

    channel: str = ""
    subscription: str = ""
    size_bytes: int = 0
    replica: str = ""
    removal: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockedLetters:
    """The dead letters that a queue cannot send from the partitions in one log."""

    channel: str = ""
    queue: str = ""
    letters: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class PchannelStatus:
    """What a node does with one pchannel. ``state``: core/cluster/owner.py's names."""

    pchannel: str
    term: int
    state: str  # idle, opening, replaying, serving, closing, closed, failed
    done_bytes: int = 0  # progress of an opening
    total_bytes: int = 0
    reason: str = ""
    bytes_s: float = 0.0
    lag_ms: int = 0
    memory_bytes: int = 0
    vchannels: int = 0
    vchannels_limit: int = 0
    messages_s: int = 0  # written in the last second
    delivered_s: int = 0  # sent to consumers
    ticks_ahead_min: int = 0  # of the node's wall clock; negative: behind it
    archive_bytes: int = 0  # the objects of its archive
    archive_backlog_bytes: int = 0  # messages that are not in the archive yet
    archive_lag_ms: int = 0  # how long the oldest of them have been due
    splits: int = 0  # how many splits of any log its leader knows
    split_state: str = ""  # of a split in this term: preparing, paused or over
    revision: int = 0  # changes within a term when a partition's start or end does; 0 if unknown
    slowed_channels: Sequence[str] = ()  # the first few whose producers wait for archiving
    slowed_count: int = 0  # the number of all of them
    slowed_bytes_s: int = 0  # the rate that each of them gets
    slowed_by_disk: bool = False  # they wait for free space instead
    disk: DiskStatus | None = None  # None in a bucket
    holders: Sequence[RetentionHolder] = ()  # the few that hold back the most
    unadopted: int = 0  # the subscriptions that still hold messages for replicas of 0.6.0
    passed_replicas: Sequence[int] = ()  # the first vcids that lack messages which a replica holds
    with_dead_letters: Sequence[str] = ()  # a partition of each of the first few such channels
    blocked_letters: Sequence[BlockedLetters] = ()  # of the few queues that have the most


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeStatus:
    """Manager.Status, a stream from node to coordinator: first everything, then what changed, and beats."""

    node: str
    incarnation: str
    is_full: bool
    pchannels: Sequence[PchannelStatus]
    clock_us: int
    memory_bytes: int = 0
    quotas: Sequence[QuotaUsage] = ()
    bill: Bill | None = None  # None where requests are free
    pacing: Pacing | None = None
    traffic: Sequence[LogTraffic] = ()  # of each log that is not idle
    held_producers: Sequence[HeldProducer] = ()
    health: HealthReport | None = None  # None from a single server
    is_stopping: bool = False  # it accepts no more pchannels
    memory: MemoryReport | None = None

    overload: Overload | None = None
    has_many_new_clients: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchStatus:
    """Coordinator, first on Manager.Status; then with what the other nodes make of quotas, while there is any.

    ``agreed_us``: the time that most members agree on, sent while the node's clock is wrong, or its ticks are behind it.
    """

    epoch: int
    others: Sequence[QuotaUsage] = ()
    agreed_us: int = 0
    bill: Bill | None = None  # of all other nodes together
    spacing: Spacing | None = None  # None leaves the last orders in force
    health: HealthOrders | None = None


# -------------------------------------------------------- AssignmentService.Discover, a stream


@dataclass(frozen=True, slots=True, kw_only=True)
class DiscoverHello:
    """Client, first on Assignment.Discover."""

    client: str
    features: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class MapEntry:
    """Who owns a pchannel. ``node`` "": nobody yet."""

    pchannel: str
    term: int
    node: str = ""
    incarnation: str = ""
    address: str = ""
    serving: bool = False


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class MapVersion:
    """Versions of the map grow as they compare."""

    epoch: int
    counter: int


@dataclass(frozen=True, slots=True, kw_only=True)
class MapChange:
    """Coordinator: the map, whole (``since`` None) or what changed since that version.

    ``digest``: of the whole map at ``version`` (core/cluster/assignment_map.py); a mismatch asks for the whole again.
    ``grown`` has the vcids of the channels that have gained partitions since that version.
    ``cessions`` has all splits, in a whole map and whenever there is a new one. The digest ignores them.
    """

    version: MapVersion
    entries: Sequence[MapEntry]
    digest: str
    since: MapVersion | None = None
    removed: Sequence[str] = ()
    grown: Sequence[int] = ()
    cessions: Sequence[Cession] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """Client: what it met at that owner; ``resend_map`` asks for the whole map.

    With ``connection`` it only names its stream, for the leases that end with that.
    """

    pchannel: str = ""
    term: int = 0
    kind: str = ""
    resend_map: bool = False
    connection: str = ""


ProduceUp = ProduceHello | Attach | Batch | ConditionalBatch | KeepAlive | Close
ProduceDown = (
    ProduceReady
    | Attached
    | Ack
    | ConflictAck
    | BatchRefused
    | Credit
    | Rate
    | Moved
    | Close
    | Closed
)
ConsumeUp = ConsumeHello | Subscribe | Credit | Unsubscribe | AskProgress | Close
ConsumeDown = (
    ConsumeReady
    | Started
    | Grown
    | Data
    | Progress
    | ConsumerEnded
    | ConsumerRefused
    | Moved
    | Close
    | Closed
)
DiscoverUp = DiscoverHello | Report | Close
DiscoverDown = MapChange | Close
