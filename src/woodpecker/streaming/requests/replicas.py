"""The requests about a channel's replicas, which the coordinator answers (ReplicaService).

All may be repeated. Each open replica has a random ``session``, which owns its leases.

* **Opening.** A replica that can save sends ``RegisterReplica`` first. One that has ``load`` or
  ``restore`` sends ``BeginLoad``, and ``EndLoad`` once it has caught up or gives up.
* **Seeding.** If ``BeginLoad`` says that the name has no snapshot, send it for the other name.
* **Resuming.** If the leaders can continue from the bookmark, nothing needs to be sent.
* **Saving.** ``BeginSave``, then the parts, then ``FinishSave`` or ``AbortSave``.
* **Reporting.** A client sends one ``ReportReplicas`` for all its replicas every ``REPORT_MS``.
  That renews their leases, which otherwise end after ``LEASE_MS``. Until a node reports another
  state than LOADING, its lease of ``BeginLoad`` lasts ``LOAD_LEASE_MS`` if it stays connected.

``BeginLoad``, ``EndLoad``, ``ReportReplicas`` and ``DescribeReplicas`` need ``read``, and the others
``save``. Below feature level 11, all but the last two are refused with INVALID. They are refused
with GONE if the channel was deleted.
"""

from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.channel_snapshots import SnapshotPosition
from woodpecker.streaming.core.access.ownership import Standing
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.replicas.garbage import FolderSweep
from woodpecker.streaming.core.replicas.records import (
    STREAM,
    WHOLE,
    KeepOptions,
    KeepPolicy,
    SnapshotFolder,
    SnapshotHead,
    SnapshotObject,
)
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.requests.base import Callers, Done, Request, Service, declare

REPORT_MS = 5_000
LEASE_MS = 30_000
LOAD_LEASE_MS = 15 * 60_000  # ``load`` may block the event loop that would report
MOST_REPORTS = 1_000  # in one request

# The states of a node.
LOADING, CATCHING_UP, FOLLOWING, FAILED, CLOSED = (
    "loading",
    "catching up",
    "following",
    "failed",
    "closed",
)
# The outcomes of ``BeginSave`` and ``FinishSave``.
GRANTED, BUSY, NEWER, LISTED, LATE = "granted", "busy", "newer", "listed", "late"


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaRef:
    """Names a replica.

    Attributes:
        channel, vcid: those of the first partition that it follows, such as ``rows`` or ``rows:3``.
            A ``vcid`` of 0 means whichever has the name now.
        is_whole: False if it follows only that partition.
        standing: that of the caller, which the member that has authenticated them fills in.
    """

    channel: str
    name: str
    vcid: int = 0
    is_whole: bool = True
    standing: Standing | None = None


@declare(Service.COORDINATOR, needs=Action.MANAGE_REPLICAS, channel="replica.channel")
@dataclass(frozen=True, slots=True, kw_only=True)
class RegisterReplica(Request[Done]):
    """Creates the replica's record and its holds, unless they exist.

    The holds begin at the partitions' starts. ``keep`` can raise what an existing record keeps,
    but only ``BeginSave`` lowers it. Refused: INVALID if the channel cannot be trimmed
    although ``keep.trims``.
    """

    replica: ReplicaRef
    keep: KeepOptions = KeepOptions()


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotFault:
    """Why a listed snapshot was passed over. It is damaged, or does not fit the channel."""

    number: int
    problem: str
    is_damage: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadBegun:
    """The snapshot to load.

    Attributes:
        head: None if there is none. The lease then keeps the channel's start where it is.
        listed: the number of listed snapshots, including those that were passed over.
        faults: the newer ones that were passed over for other reasons than the request's.
    """

    head: SnapshotHead | None = None
    listed: int = 0
    faults: Sequence[SnapshotFault] = ()


@declare(Service.COORDINATOR, needs=Action.READ, channel="replica.channel")
@dataclass(frozen=True, slots=True, kw_only=True)
class BeginLoad(Request[LoadBegun]):
    """Asks for the newest snapshot that the leaders can continue, and takes a lease on it.

    The lease keeps the snapshot and all later messages, and replaces the session's earlier one.
    If the snapshot is damaged or ``load`` raises, ask again with its number in ``skip``. Those that
    are known to be damaged come last. A name without a record gets an empty reply.

    Attributes:
        until_us: unless it is 0, the state must have no message with this tick or a later one.
        until: unless it is empty, the state must have nothing at or beyond these positions.
        connection: what the client has called its Discover stream, with which the lease ends.
    """

    replica: ReplicaRef
    session: str
    skip: Sequence[int] = ()
    until_us: int = 0
    until: Sequence[SnapshotPosition] = ()
    node: str = ""
    connection: str = ""


@declare(Service.COORDINATOR, needs=Action.READ, channel="replica.channel")
@dataclass(frozen=True, slots=True, kw_only=True)
class EndLoad(Request[Done]):
    """Gives up the session's lease of ``BeginLoad``."""

    replica: ReplicaRef
    session: str


@declare(
    Service.COORDINATOR,
    needs=Action.MANAGE_REPLICAS,
    channel="replica.channel",
    audit="report a damaged snapshot of replica",
)
@dataclass(frozen=True, slots=True, kw_only=True)
class ReportDamage(Request[Done]):
    """Says that an object of a snapshot is missing or wrong, so that the next save replaces it.

    Never send it because ``load`` has raised: a newer program may have written that snapshot. Put
    that error into the node's report instead. Ignore DENIED.
    """

    replica: ReplicaRef
    number: int
    token: str
    problem: str


@dataclass(frozen=True, slots=True, kw_only=True)
class SaveBegun:
    """Says whether the session may save.

    Attributes:
        outcome: GRANTED; BUSY, if the node ``saver`` is saving; or NEWER, if ``newest`` is not the
            one that the request knew. Then decide again whether a save is needed.
        newest: the newest valid snapshot, without ``objects`` and ``root``. The next one must be at
            or beyond it in every partition.
        needs_repair: a listed snapshot is damaged or cut off, so a save is useful even if
            ``newest`` has everything.
        number, token: those of the save, if it is granted.
        folder: where its objects go, under the names ``names.part_name(number, token, counter)``.
        base: the snapshot whose objects it may reuse. They are all there, unless ``folder.store``
            is set. In that case the client must check.
    """

    outcome: str
    newest: SnapshotHead | None = None
    needs_repair: bool = False
    saver: str = ""
    number: int = 0
    token: str = ""
    folder: SnapshotFolder = SnapshotFolder()
    base: SnapshotHead | None = None


# It needs READ because its reply has the base's root, which may hold a whole state.
@declare(
    Service.COORDINATOR, needs=(Action.MANAGE_REPLICAS, Action.READ), channel="replica.channel"
)
@dataclass(frozen=True, slots=True, kw_only=True)
class BeginSave(Request[SaveBegun]):
    """Asks for the lease to save, before ``save`` is called. It registers the replica if necessary.

    It replaces a lease that the session has already. Refused: INVALID with the reason QUOTA, if a
    quota forbids one more snapshot.

    Attributes:
        known: the number of the newest snapshot that the node knows, or 0.
        applied: unless it is empty, the outcome is NEWER whenever the newest snapshot is at or
            beyond these positions and nothing needs repair. What ``keep`` allows is then released.
        log, log_id, store: the log of ``snapshots=``, and the URL of its store without secrets.
    """

    replica: ReplicaRef
    session: str
    node: str = ""
    keep: KeepOptions = KeepOptions()
    known: int = 0
    applied: Sequence[SnapshotPosition] = ()
    log: str = ""
    log_id: str = ""
    store: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class SaveEnded:
    """The end of a save.

    Attributes:
        outcome: LISTED, or LATE if it will never be listed, for the reason in ``problem``.
        newest: as in ``SaveBegun``.
        sweeps: the service cannot reach a log in another store. So the client lists each of these
            folders that is in its ``snapshots=``, and deletes what ``garbage.garbage`` returns,
            unless a backup holds that log.
        repeats: the channel has no room, and would get some if the state were saved so many more times.
    """

    outcome: str
    problem: str = ""
    newest: SnapshotHead | None = None
    sweeps: Sequence[FolderSweep] = ()
    repeats: int = 0


@declare(
    Service.COORDINATOR,
    needs=Action.MANAGE_REPLICAS,
    channel="replica.channel",
    audit="save replica",
)
@dataclass(frozen=True, slots=True, kw_only=True)
class FinishSave(Request[SaveEnded]):
    """Lists a snapshot whose objects are all stored. The other fields are those of its head.

    The service then moves the holds, trims and deletes garbage. It waits a few seconds for that
    before it replies. Refused: OUT_OF_RANGE if the channel cannot continue the state, and INVALID if
    an object is missing or is not the save's to name. Both end the lease.
    """

    replica: ReplicaRef
    number: int
    token: str
    positions: Sequence[SnapshotPosition] = ()
    messages: int = 0
    size: int = 0
    form: str = STREAM
    objects: Sequence[SnapshotObject] = ()
    root: bytes = b""


@declare(Service.COORDINATOR, needs=Action.MANAGE_REPLICAS, channel="replica.channel")
@dataclass(frozen=True, slots=True, kw_only=True)
class AbortSave(Request[SaveEnded]):
    """Ends a save, once none of its uploads is in flight. The service deletes its objects.

    It is harmless after a ``FinishSave`` of unknown outcome, and then says what became of that.
    """

    replica: ReplicaRef
    number: int
    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaReport:
    """The state of one open replica. Send a last one with CLOSED, which also ends its leases.

    Attributes:
        node: a name for operators, such as the host and the process id.
        bookmark: "" while it has no state.
        error: why it has failed, or why its last load or save did, or "".
        loading: the name for which it has the lease of ``BeginLoad``, or "".
        loading_number: the number of that snapshot, or 0 if it got none.
        saving_number: that of the save that it has begun, or 0.
        failed_saves: how many saves have failed since its last successful one.
    """

    replica: ReplicaRef
    session: str
    node: str = ""
    state: str = FOLLOWING
    bookmark: str = ""
    error: str = ""
    loading: str = ""
    loading_number: int = 0
    saving_number: int = 0
    failed_saves: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicasReported:
    """``lost_saves`` are the sessions whose save can no longer be listed, and should be aborted."""

    lost_saves: Sequence[str] = ()


@declare(Service.COORDINATOR, needs=Action.READ)
@dataclass(frozen=True, slots=True, kw_only=True)
class ReportReplicas(Request[ReplicasReported]):
    """Reports replicas. Those of channels that are gone, or that the caller may not read, are ignored."""

    reports: Sequence[ReplicaReport] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaNodeInfo:
    """A node, by its last report.

    Attributes:
        silent_ms: the age of that report.
        unmoved_ms: for how long its state and bookmark have been the same.
        lag_messages, lag_ms: how many messages lie beyond its bookmark, and the age of the oldest.
            They are -1 if that is unknown.
        loading_number: the snapshot that its lease holds, or -1.
    """

    node: str
    session: str = ""
    state: str = FOLLOWING
    bookmark: str = ""
    error: str = ""
    silent_ms: int = 0
    unmoved_ms: int = 0
    lag_messages: int = -1
    lag_ms: int = -1
    loading_number: int = -1
    is_saving: bool = False
    failed_saves: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotInfo:
    """A snapshot, as in its head. ``is_retired`` says that only a lease still keeps it."""

    number: int
    saved_ms: int = 0
    size: int = 0
    messages: int = 0
    node: str = ""
    form: str = ""
    bookmark: str = ""
    log: str = ""
    store: str = ""
    problem: str = ""
    is_retired: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaInfo:
    """A replica that has a record or a node.

    Attributes:
        channel: the name of the whole channel.
        is_registered: it has a record, and so holds the channel's messages.
        problem: why the service could not move its holds, trim or delete its garbage, or "".
        lag_messages, lag_ms: without a node, how many messages follow its newest intact snapshot,
            and the age of the oldest. They are -1 with a node, or if that is unknown.
        vanished: the nodes that have lately fallen silent without closing, and have no successor.
    """

    channel: str
    name: str
    partition: int = WHOLE
    is_registered: bool = False
    keep: KeepPolicy = KeepPolicy()
    stored_bytes: int = 0
    snapshots: Sequence[SnapshotInfo] = ()
    nodes: Sequence[ReplicaNodeInfo] = ()
    problem: str = ""
    lag_messages: int = -1
    lag_ms: int = -1
    vanished: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaInfos:
    """Replicas by channel and name. Unless ``continues_after`` is "", ask again with it."""

    replicas: Sequence[ReplicaInfo] = ()
    continues_after: str = ""


@declare(Service.COORDINATOR, needs=Action.READ)
@dataclass(frozen=True, slots=True, kw_only=True)
class DescribeReplicas(Request[ReplicaInfos]):
    """Describes the replicas of a channel and its partitions, or with "" of all that may be read."""

    channel: str = ""
    start_after: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaDeleted:
    """``left`` are its folders in other stores, which the service cannot reach."""

    left: Sequence[SnapshotFolder] = ()


@declare(
    Service.COORDINATOR,
    needs=Action.MANAGE_REPLICAS,
    channel="replica.channel",
    audit="delete replica",
)
@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteReplica(Request[ReplicaDeleted]):
    """Removes a replica's holds, snapshots and record.

    Refused: NOT_FOUND. Without ``force``, also INVALID if one of its nodes runs, or if the channel
    has lost its first messages and no other replica has a snapshot.
    """

    replica: ReplicaRef
    force: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Backlog:
    """The number of messages from a position on, and the age of the first."""

    messages: int = 0
    age_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Backlogs:
    """One for each position, in their order."""

    backlogs: Sequence[Backlog] = ()


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class MeasureBacklog(Request[Backlogs]):
    """The coordinator asks a partition's leader how far some nodes are behind."""

    pchannel: str
    vcid: int
    positions: Sequence[Position] = ()
