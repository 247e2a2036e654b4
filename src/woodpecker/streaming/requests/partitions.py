"""The unary requests that the leader of a partition answers (HandlerService)."""

from collections.abc import Sequence
from dataclasses import field

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.broadcast_origin import BroadcastCopy
from woodpecker.streaming.core.values import ANYTHING, GrowthCut, Position, Start, Where
from woodpecker.streaming.requests.base import Callers, Done, Request, Service, declare
from woodpecker.streaming.requests.holds import OtherHold, ReplicaHold

MOST_READ_POINTS = 256  # of one request
RECENT_S = 60


@declare(Service.HANDLER, needs=Action.SEE)
@dataclass(frozen=True, slots=True, kw_only=True)
class GetReadPoint(Request["ReadPoint"]):
    """-> ReadPoint. Refused: MOVED."""

    pchannel: str
    vcid: int
    with_counts: bool = False
    skips_recent: bool = False  # leave ``MessageCounts.recent`` at 0, which spares a read


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageCounts:
    """What a partition keeps, by its counters.

    Attributes:
        offsets: from its start to its end. Markers, aborted messages and gaps take offsets too.
        messages: the same, without those that the archive is known to lack.
        recent: the offsets that it got within ``RECENT_S``.
    """

    messages: int = 0
    offsets: int = 0
    recent: int = 0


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
    # The same for all partitions together. Only a compacted partition with a cut has it.
    erased_end: Position | None = None
    last_message_ms: int = 0  # when the last message arrived, even a removed one; 0 if none has
    # If it was restored: the vcids that it had before, each with the seq at which its backup ended.
    originals: dict[int, int] = field(default_factory=dict)
    cuts: Sequence[GrowthCut] = ()  # those before ``position``
    counts: MessageCounts | None = None  # only if they were asked for
    is_finished: bool = False  # it takes no more messages


@declare(Service.HANDLER, needs=Action.SEE)
@dataclass(frozen=True, slots=True, kw_only=True)
class GetReadPoints(Request["ReadPoints"]):
    """-> ReadPoints. Of partitions in any logs of one node."""

    partitions: Sequence[GetReadPoint]


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadPoints:
    """By vcid. It lacks the partitions for which ``GetReadPoint`` would be refused or forwarded."""

    points: dict[int, ReadPoint] = field(default_factory=dict)


@declare(Service.HANDLER, needs=Callers.USERS)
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


@declare(Service.HANDLER, needs=Action.USE_SUBSCRIPTION, subscription="cursor")
@dataclass(frozen=True, slots=True, kw_only=True)
class OpenCursor(Request["CursorState"]):
    """-> CursorState. Creates it at ``start`` if it is not there; ``attach`` raises the generation.

    ``attach`` False: only look (NOT_FOUND if it is not there). ``nonce``: of this attach, for repeats.
    With ``create`` and without ``attach``, a missing subscription is created without a holder.
    With ``is_inherited``, which counts only from a member, it gets ``owner`` and not the caller.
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
    is_inherited: bool = False
    owner: str = ""


@declare(
    Service.HANDLER,
    needs=Action.USE_SUBSCRIPTION,
    subscription="cursor",
    audit=lambda commit: f"reset subscription {commit.cursor} of" if commit.reset else "",
)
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
    owner: str = ""
    is_new: bool = False  # this request created it; set only for the progress of a redrive


@declare(Service.HANDLER, needs=Action.READ)
@dataclass(frozen=True, slots=True, kw_only=True)
class ListCursors(Request["CursorList"]):
    """-> CursorList. Of one vchannel, or (vcid 0) of the whole pchannel.

    Attributes:
        removal: "a trim" or "a forced trim" also asks for the other holds that it must heed.
    """

    pchannel: str
    vcid: int = 0
    removal: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class CursorList:
    """Cursors by (vcid, name). ``holds``: what else limits a trim, if one vchannel was asked for."""

    cursors: Sequence[CursorState]
    holds: Sequence[ReplicaHold] = ()
    has_had_holds: bool = False  # now or earlier, so other partitions may have some too
    others: Sequence[OtherHold] = ()


@declare(
    Service.HANDLER,
    needs=Action.DELETE_SUBSCRIPTION,
    subscription="cursor",
    audit=lambda request: f"delete subscription {request.cursor} of",
)
@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteCursor(Request[Done]):
    """-> Done."""

    pchannel: str
    vcid: int
    cursor: str


@declare(Service.HANDLER, needs=Callers.MEMBERS)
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


# A user may send a trim too, which needs ``Action.TRIM``.
@declare(
    Service.MANAGER,
    needs=Callers.MEMBERS,
    audit=lambda record: "trim channel" if record.kind == "vc-trim" and record.trim_before else "",
)
@dataclass(frozen=True, slots=True, kw_only=True)
class AppendControl(Request["ControlWritten"]):
    """-> ControlWritten. Coordinator to owner: one control record, idempotent by what it names.

    Clients send vc-trim, which takes the right to manage the channel.

    ``kind``: vc-create, vc-delete, vc-trim, vc-keep, vc-policy (a Policy as msgpack in ``payload``), broadcast.
    The kind broadcasts writes ``broadcasts`` in their order, and stops at one that it refuses.
    The kind vc-grow cuts the channel for the number ``partitions``.
    The kind check-quota writes nothing, and is refused if a quota forbids writing to the channel now.
    The kind align-ticks writes nothing. It moves the tick clock forward to ``tick``, and returns its reading.
    Without ``force``, it moves it only as far as a crash could.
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
    partitions: int = 0
    force: bool = False  # vc-trim also removes what a subscription or a queue holds


@dataclass(frozen=True, slots=True, kw_only=True)
class ControlWritten:
    """Durable; of a repeat, where the first one is. ``seq`` -1: it was so before the checkpoint."""

    position: Position
    positions: Sequence[Position] = ()  # of each of ``broadcasts``
    is_guarded: bool = False  # after a cut: the partition takes only its own keys [C1239]
