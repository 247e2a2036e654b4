"""Records of the service in the metadata store, one key each, changed by compare-and-swap alone.

========================  =====================================================================
``stream/coordinator``    CoordinatorRecord
``stream/node/<id>``      NodeRecord
``stream/p/<name>``       PchannelRecord
``stream/vc/<name>``      VchannelRecord
``stream/counters``       Counters
``stream/features``       Features
``stream/policy``         Policy
``stream/defaults``       TopicDefaults
``stream/ckpt/<log id>``  CheckpointsRecord
``stream/b/<id>``         BroadcastRecord
``stream/bkey/<key>``     BroadcastKey
``stream/bdue/<time>``    BroadcastExpiry
``stream/kafka``          KafkaBrokers
``stream/access``         access.Rules
``stream/restored/<p>``   backup.adoption.RestoredLog
``stream/alive/...``      process of a node or coordinator while it runs; etcd only, under a lease
``meta/cut``              backup.cut.CutRecord
``meta/erasure``          ErasureRecord
``meta/stamp``            backup.stamps.StampRecord
``meta/restore``          woodpecker.log.formats.records.RestoreRecord
``meta/issuers/<hash>``   access.tokens.KeptKeys
``meta/channels/head``    CatalogHead
``meta/channels/<n>.<s>`` CatalogPage
========================  =====================================================================
"""

from enum import StrEnum

from msgspec import UNSET, UnsetType

from woodpecker.base.lazy_dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinatorRecord:
    """The coordinator's lease (``cluster/election.py``).

    Attributes:
        epoch: grows with every change of holder.
        beat: grows with every heartbeat.
        ttl_ms: the longest time between two heartbeats of a live holder. If it is 0, the watcher's
            own setting applies.
    """

    epoch: int
    holder: str  # token of the process: 32 hex digits
    address: str
    beat: int = 0
    ttl_ms: int = 0
    features_max: int = 1  # versions before level 5 do not write it


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRecord:
    """One streaming node. It is alive while ``beat`` changes, so clocks are never compared.

    Attributes:
        host: the machine of a cluster's member (``server/roles/joining.py``), or "" for other
            nodes.
        ttl_ms: as in ``CoordinatorRecord``.
        token_prefixes: the prefixes of the principals that the node's token issuers can name. Older
            versions have None.
    """

    node: str
    incarnation: str  # 128 random bits per process start, hex
    address: str
    zone: str = ""
    features_min: int = 1
    features_max: int = 1
    draining: bool = False
    frozen: bool = False
    is_up: bool = True  # False after a clean shutdown
    beat: int = 0
    version: str = ""
    host: str = ""
    ttl_ms: int = 0
    token_prefixes: tuple[str, ...] | None = None

    @property
    def is_forgotten(self) -> bool:
        """Whether the record only remains because its store cannot remove it. It then has no address."""
        return not (self.is_up or self.address)


class Assignment(StrEnum):
    """State of a pchannel in its record."""

    UNASSIGNED = "unassigned"
    ASSIGNING = "assigning"
    ASSIGNED = "assigned"


@dataclass(frozen=True, slots=True, kw_only=True)
class Owner:
    """The incarnation of a node to which a pchannel is assigned for one term."""

    node: str
    incarnation: str
    address: str
    term: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PchannelRecord:
    """A pchannel's log and owner. ``term`` grows by 1 with every change of owner."""

    name: str
    log: str  # name of the log
    log_id: str
    term: int = 0
    state: Assignment = Assignment.UNASSIGNED
    owner: Owner | None = None
    epoch: int = 0  # of the coordinator that wrote it
    former: tuple[Owner, ...] = ()  # not yet confirmed gone; at most the newest 4
    is_own: bool = False  # for one channel alone
    # The mode that it is pinned to. Such a record has format 2, which older commands leave alone.
    mode: str = ""


class Life(StrEnum):
    """State of a vchannel in its record."""

    CREATING = "creating"
    ACTIVE = "active"
    DELETING = "deleting"
    DELETED = "deleted"  # tombstone


@dataclass(frozen=True, slots=True, kw_only=True)
class VchannelRecord:
    """One vchannel. Its name may be reused after a deletion, but its ``vcid`` never is."""

    name: str
    vcid: int
    pchannel: str
    state: Life
    retention_age_s: int | None = None
    retention_bytes: int | None = None
    request: str = ""  # id of the request that created it, for repeats
    deletion: str = ""  # id of the request that deleted it, or its predecessor of this name
    attributes: tuple[tuple[str, str], ...] = ()
    # Added to the term for Kafka's clients, who drop what an older epoch says of a name.
    epoch: int = 0
    first_epoch: int = 0  # lower sums of the two belong to deleted channels of this name [C643]
    partitions: int = 1  # in the record of partition 0
    own_log: bool = False  # each partition has a log for itself
    topic: str = ""  # in the records of other partitions, the name of partition 0
    policy_version: int = 0  # raised before a policy or an age is sent to the partitions
    # The partitions may have another policy or age than this record, until both are sent again.
    is_policy_unsettled: bool = False
    # The id of a conditional deletion, of which only the leader knows the outcome [C1812].
    pending_deletion: str = ""
    # How many partitions are known to have the channel's subscriptions. Earlier versions left it 0.
    covered: int = 0
    # The subscriptions that were made for partition 0 alone while there was no other [C150].
    single_subscriptions: tuple[str, ...] = ()
    # How many partitions it was created with. It is 0 if an earlier version wrote the record.
    first_partitions: int = 0
    # Unless it is 0, partitions may lack the cut for this number, which must be finished [C960].
    growing_to: int = 0
    # A finish was asked for, so broadcasts and growths must first ask the leader [C1805].
    may_be_finished: bool = False
    deleted_ms: int = 0  # in a tombstone, when it was written. Earlier versions left it 0.


@dataclass(frozen=True, slots=True, kw_only=True)
class Floors:
    """What remains of all tombstones that were removed [C175].

    Attributes:
        vcid: no such channel had a higher vcid. It is 0 until the first removal.
        epoch: none had a higher leader epoch.
    """

    vcid: int = 0
    epoch: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class CatalogHead:
    """The root of the snapshot of all channel records.

    Attributes:
        epoch: that of the only coordinator that may write channel records.
        writes: counts the writes of the head, so that each one differs from the last.
        pages: the slot and token of each page, or None if there is no snapshot yet. An empty page
            has no token.
        pending: the channels whose records may differ from the pages.
        is_checked: whether the records were listed again a while after the head was created.
        intents: the new channels whose records may not be stored yet [C174].
        is_swept: whether the store is known to have no tombstones.
        removing: the names whose records an unconditional removal may still hit [C177].
    """

    epoch: int
    writes: int = 0
    pages: tuple[tuple[int, str], ...] | None = None
    pending: tuple[str, ...] = ()
    is_checked: bool = False
    intents: tuple[VchannelRecord, ...] = ()
    is_swept: bool = False
    floors: Floors = Floors()
    removing: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class CatalogPage:
    """A part of the snapshot. ``large`` names the channels whose records are not copied into it."""

    token: str
    channels: tuple[VchannelRecord, ...]
    large: tuple[str, ...] = ()


MOST_PARTITIONS = 10_000  # of one topic


def partition_name(topic: str, index: int) -> str:
    """The channel that is a topic's partition ``index``."""
    return f"{topic}:{index}" if index else topic


def partition_number(record: VchannelRecord) -> int:
    """Return the number of a partition in its topic."""
    return int(record.name.rpartition(":")[2]) if record.topic else 0


def topic_if_first(name: str) -> str:
    """Return ``orders`` for ``orders:0``, and "" for a name of any other form.

    Such a name means partition 0 of the topic, unless a separate channel has it.
    """
    return name.removesuffix(":0") if name.endswith(":0") else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Counters:
    """The service's counters, which never decrease.

    Attributes:
        epoch: that of the newest coordinator. It fences older ones from taking broadcast ids.
        unfinished: the sorted ids of the broadcasts that have begun and not ended.
        homes: the number of pchannels, from p0 on, that store consumer groups. It is 0 until it is
            decided, and never changes afterwards.
        chosen: the number of shared logs that an operator has asked for. That many stay in use, at
            full speed.
    """

    epoch: int = 0
    pchannels: int = 0  # the intended number, from p0 on, or 0 until it is decided
    next_vcid: int = 1
    next_broadcast: int = 1
    unfinished: tuple[int, ...] = ()
    homes: int = 0
    chosen: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Features:
    """The level up to which formats and kinds may be written. Never lowered."""

    level: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Policy:
    """The operator's settings for balancing."""

    balance: bool = True
    expected_nodes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicDefaults:
    """The cluster's defaults for topics. None means that no default is set."""

    retention_ms: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ErasureRecord:
    """Counts the calls for an erasure, and those that are finished. It names no channel.

    Attributes:
        since_us: no unfinished call is older than this.
    """

    asked: int = 0
    done: int = 0
    since_us: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckpointRef:
    """One durable checkpoint: the fold of all entries below ``seq``."""

    seq: int
    low: int  # lowest ``low`` a trim must respect when this checkpoint is used
    object: str  # name under the log's objects
    digest: str
    size: int
    term: int
    copied: int = 0  # in this fold, the archive needs nothing from the log below this seq


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckpointsRecord:
    """The checkpoints of a log.

    Attributes:
        checkpoints: the two newest, newest first. Their seq only grows, unless a loss is accepted.
        reserve: older ones that are kept in case a buffer disk is lost [C59].
        has_archive: the log's fold may list slices. Such a record is stored in format 2, so that
            backup programs that know nothing of slices refuse it [C61].
    """

    checkpoints: tuple[CheckpointRef, ...] = ()
    reserve: tuple[CheckpointRef, ...] = ()
    has_archive: bool = False

    @property
    def refs(self) -> tuple[CheckpointRef, ...]:
        """All checkpoints, newest first."""
        return (*self.checkpoints, *self.reserve)


class BroadcastState(StrEnum):
    """PENDING will finish; DONE has a result for each target."""

    PENDING = "pending"
    DONE = "done"
    PARKED = "parked"  # waits for an operator


@dataclass(frozen=True, slots=True, kw_only=True)
class BroadcastResult:
    """The outcome of a broadcast on one target."""

    channel: str
    seq: int = -1
    tick: int = -1
    skipped: str = ""  # the reason, or "" if it was written
    partition: int = -1  # its number in its channel; earlier versions did not store it
    term: int = 0  # nor this, by which a leader knows a position that a restore has lost [C131]


@dataclass(frozen=True, slots=True, kw_only=True)
class BroadcastOptions:
    """What feature level 10 adds to a broadcast. Its record then has format 2.

    Attributes:
        shown_key: the key as its caller knows it, or "" if the client has generated it.
        partitions: for each target of a barrier, a number that is the same for the targets of one
            channel, and the number of the partition. It is empty for other broadcasts.
        remember_s: how long its records stay once it is done. 0 means for ever.
    """

    shown_key: str = ""
    properties: tuple[tuple[bytes, bytes], ...] = ()
    partitions: tuple[tuple[int, int], ...] = ()
    remember_s: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class BroadcastRecord:
    """One broadcast."""

    id: int
    key: str
    targets: tuple[tuple[str, int], ...]  # (channel, vcid)
    payload: bytes
    type: str = ""
    resources: tuple[str, ...] = ()
    state: BroadcastState = BroadcastState.PENDING
    results: tuple[BroadcastResult, ...] = ()
    reason: str = ""  # of PARKED
    options: BroadcastOptions | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class BroadcastExpiry:
    """Finished broadcasts whose records may be removed from ``due_s``, in seconds since 1970."""

    due_s: int
    ids: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class BroadcastKey:
    """Which broadcast a caller's key stands for.

    If that one has no record or never begins, the key stands for the id ``before``, if any [C890].
    """

    id: int
    before: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaBroker:
    """A node's addresses for Kafka's clients. ``number`` is its permanent broker id.

    ``incarnation`` is the process that has published them. Older versions ignore it, and drop it.
    """

    number: int
    node: str
    addresses: tuple[tuple[str, str, int], ...]  # (name of the listener, host, port)
    incarnation: str | UnsetType = UNSET


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaBrokers:
    """Kafka's cluster id, and all nodes that ever served its clients, sorted by broker id."""

    cluster: str
    brokers: tuple[KafkaBroker, ...] = ()
