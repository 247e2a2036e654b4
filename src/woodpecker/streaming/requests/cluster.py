"""The requests that manage channels, members and the placement of logs (ManagerService)."""

from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.ownership import Standing
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.cluster.bill import Bill, Pacing
from woodpecker.streaming.core.cluster.health import BrokenLink
from woodpecker.streaming.core.cluster.held_producers import HeldProducer
from woodpecker.streaming.core.cluster.load_reports import HotPartition, PastRebalance
from woodpecker.streaming.core.cluster.overload import Overload
from woodpecker.streaming.core.memory import MemoryReport
from woodpecker.streaming.core.values import PartitionId, Position
from woodpecker.streaming.frames import PchannelStatus
from woodpecker.streaming.requests.base import Callers, Done, Request, Service, declare


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class Assign(Request[PchannelStatus]):
    """-> PchannelStatus. Coordinator: serve this pchannel at this term. Records the wish, answers at once."""

    pchannel: str
    log: str
    log_id: str
    term: int
    incarnation: str
    epoch: int  # of the coordinator


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class Release(Request[PchannelStatus]):
    """-> PchannelStatus. Coordinator: give this pchannel up if your term is at or below ``term``."""

    pchannel: str
    term: int
    incarnation: str
    epoch: int


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class Roll(Request[Done]):
    """-> Done. Close the open segment of the pchannel's log, and go on by the log's options as they are now.

    Answered when that has begun. Refused: MOVED.
    """

    pchannel: str


@declare(Service.COORDINATOR, needs=Action.SEE)
@dataclass(frozen=True, slots=True, kw_only=True)
class Locate(Request["Channels"]):
    """-> Channels: those that exist, in any order. ``cached`` has no effect."""

    names: Sequence[str]
    cached: bool = False


@declare(Service.COORDINATOR, needs=Action.READ, channel="name")
@dataclass(frozen=True, slots=True, kw_only=True)
class AlignTicks(Request[Done]):
    """Moves the tick clocks of the channel's logs forward to the highest of them [C1702]."""

    name: str
    vcid: int


@declare(
    Service.COORDINATOR,
    needs=(Action.READ, Action.USE_SUBSCRIPTION),
    channel="name",
    subscription="subscription",
)
@dataclass(frozen=True, slots=True, kw_only=True)
class ScopeSubscription(Request["Channel"]):
    """Says whether a subscription belongs to the channel ``name`` or to its partition 0 alone.

    It is refused with LATER while subscriptions are being copied to new partitions. Partitions
    beyond those in the reply will therefore inherit what the caller did before it asked [C152].
    With ``completes``, added partitions first get any subscription of the channel that they lack.
    The member that has authenticated a user fills in their ``standing``.
    """

    name: str
    vcid: int
    subscription: str
    is_single: bool = False
    completes: bool = False
    standing: Standing | None = None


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
    first_partitions: int = 0  # how many it was created with, or 0 if that is unknown


@dataclass(frozen=True, slots=True, kw_only=True)
class Channels:
    """Vchannels; ``more``: the listing goes on after the last one.

    ``announces_growth``: for ``Locate``, any further partitions will first cut those that exist [C960].
    ``feature_level``: for ``Locate``, the store has at least this level. Older versions leave it 0.
    """

    channels: Sequence[Channel]
    more: bool = False
    announces_growth: bool = False
    feature_level: int = 0


@declare(Service.COORDINATOR, needs=Callers.MEMBERS)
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


@declare(Service.COORDINATOR, needs=Action.CREATE, channel="name", audit="create channel")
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


@declare(Service.COORDINATOR, needs=Action.CONFIGURE, channel="name", audit="change channel")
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
    force: bool = False  # add the partitions even if an ordered queue has unfinished jobs
    vcid: int = 0  # as in DeleteChannel


@declare(Service.COORDINATOR, needs=Action.DELETE, channel="name", audit="delete channel")
@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteChannel(Request[Done]):
    """-> Done. NOT_FOUND if it never was there; a repeat of ``request`` succeeds and deletes nothing else."""

    name: str
    request: str
    vcid: int = 0  # unless it is 0, a channel with another vcid counts as missing
    unchanged_since: Position | None = None  # it must have no message at or above this boundary
    origin: PartitionId | None = None  # that of ``unchanged_since``
    erase: bool = False


@declare(Service.COORDINATOR, needs=Action.SEE)
@dataclass(frozen=True, slots=True, kw_only=True)
class ListChannels(Request["Channels"]):
    """-> Channels, sorted by name. ``parts``: also partitions above 0."""

    prefix: str = ""
    start_after: str = ""
    limit: int = 1000
    parts: bool = False
    mirrors: bool = False  # only those; versions up to 0.7.0 list the others too


@declare(Service.COORDINATOR, needs=Action.OPERATE)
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
    erasure_fault: str = ""  # what keeps the bytes of deleted channels, if an erasure is overdue
    channels: int | None = None  # their number, unless they are loading or the version is older


@declare(Service.COORDINATOR, needs=Action.OPERATE, audit="move pchannel")
@dataclass(frozen=True, slots=True, kw_only=True)
class Move(Request[Done]):
    """-> Done. A planned move of one pchannel; ``node`` "": wherever it fits best."""

    pchannel: str
    node: str = ""


@declare(
    Service.COORDINATOR,
    needs=Action.OPERATE,
    audit=lambda request: "freeze node" if request.frozen else "unfreeze node",
)
@dataclass(frozen=True, slots=True, kw_only=True)
class Freeze(Request[Done]):
    """-> Done. A frozen node gets nothing new."""

    node: str
    frozen: bool = True


@declare(
    Service.COORDINATOR,
    needs=Action.OPERATE,
    audit=lambda request: "drain node" if request.draining else "cancel drain of node",
)
@dataclass(frozen=True, slots=True, kw_only=True)
class Drain(Request["NodeInfo"]):
    """-> NodeInfo. Move everything away from the node; ``draining`` False takes it back."""

    node: str
    draining: bool = True


def _policy_text(policy: SetPolicy) -> str:
    balance = "--balance" if policy.balance else "--no-balance"
    return f"set policy {balance} --expected-nodes {policy.expected_nodes}"


@declare(Service.COORDINATOR, needs=Action.OPERATE, audit=_policy_text)
@dataclass(frozen=True, slots=True, kw_only=True)
class SetPolicy(Request[Done]):
    """-> Done."""

    balance: bool = True
    expected_nodes: int = 0


@declare(Service.COORDINATOR, needs=Action.OPERATE, audit="add pchannels")
@dataclass(frozen=True, slots=True, kw_only=True)
class AddPchannels(Request[Done]):
    """-> Done. So many more pchannels."""

    count: int


# Anyone with access to the same store may know the result.
@declare(Service.PROCESS, needs=Callers.USERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class Prove(Request["Proven"]):
    """-> Proven. Answered by the process that is asked, whatever it serves."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Proven:
    """What ``log/rules/proofs.py`` calls a proof: a token that was just written to the store of that process."""

    process: str
    token: str


@declare(Service.PROCESS, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class Reach(Request["Reached"]):
    """-> Reached. Whether the process that is asked reaches the one at ``address``; "": whether it is there itself.

    ``sender``, ``features_max``: the address and the feature level of the process that asks.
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
    ``older``: for ``listen``, the senders with a lower level than the request's.
    """

    is_there: bool
    leads: bool = False
    older: Sequence[str] = ()
