"""The requests that manage work queues.

Each request goes to the leader of ``pchannel`` and concerns one partition. It can be refused
with MOVED, GONE, LATER or UNAVAILABLE, and may be repeated.
"""

from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.values import ANYTHING, Position, Start, Where
from woodpecker.streaming.requests.base import Callers, Done, Request, Service, declare

MOST_REDRIVEN = 1_000  # in one request, so that its record fits into a column


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueReport:
    """The settings and the state of one queue, as in ``QueueSettings`` and ``QueueDescription``.

    Attributes:
        trouble: why the rejected messages cannot be sent to the dead-letter channel, or "".
        done: the position of the first unfinished message, or else of the end. Only with ``locate``.
        closed: the bounds of the ranges of offsets above ``first`` that are finished or rejected,
            in order. Only with ``locate`` and a name.
        copies: the waiting, running and delayed jobs whose messages the channel no longer has.
            They may lie below ``first`` [C1603].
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
    suspects: int = 0
    sent_back: int | None = None
    copies: int = 0
    owner: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueReports:
    """Queues, sorted by name."""

    queues: Sequence[QueueReport]


@declare(Service.HANDLER, needs=Action.READ)
@dataclass(frozen=True, slots=True, kw_only=True)
class ListQueues(Request[QueueReports]):
    """Describes the queues of a partition, or only the one with this name if there is one.

    With ``locate``, the leader also reads the first unfinished message of each queue. With
    ``durable``, it replies once the progress that it reports of ordered queues is durable.
    """

    pchannel: str
    vcid: int
    name: str = ""
    locate: bool = False
    durable: bool = False


@declare(Service.HANDLER, needs=Callers.MEMBERS)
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
    owner: str = ""


@declare(Service.HANDLER, needs=Callers.MEMBERS)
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


@declare(
    Service.HANDLER,
    needs=Action.RESET_SUBSCRIPTION,
    subscription="name",
    audit=lambda request: f"reset subscription {request.name} of",
)
@dataclass(frozen=True, slots=True, kw_only=True)
class ResetQueue(Request[QueueReport]):
    """Moves a queue to ``start``, or to ``offset`` if that is None. The reply has ``done``."""

    pchannel: str
    vcid: int
    name: str
    start: Start | None = None
    offset: int = 0


@declare(
    Service.HANDLER,
    needs=Action.DELETE_SUBSCRIPTION,
    subscription="name",
    audit=lambda request: f"delete subscription {request.name} of",
)
@dataclass(frozen=True, slots=True, kw_only=True)
class RemoveQueue(Request[Done]):
    """Deletes a queue. It is not an error if there is none of that name."""

    pchannel: str
    vcid: int
    name: str


@dataclass(frozen=True, slots=True, kw_only=True)
class JobsRedriven:
    """The result for the first ``handled`` offsets. Ask again for the others.

    Attributes:
        missing: how many of those cannot go back. The rest wait in the queue, run or have run.
        sent_back: how many of the queue's letters have come back in all, or -1 without a count.
    """

    handled: int
    missing: int = 0
    sent_back: int = 0


@declare(
    Service.HANDLER,
    needs=Action.RESET_SUBSCRIPTION,
    subscription="name",
    audit=lambda request: f"redrive subscription {request.name} of",
)
@dataclass(frozen=True, slots=True, kw_only=True)
class RedriveJobs(Request[JobsRedriven]):
    """Has a queue deliver the jobs of dead letters again. Unfinished ones stay as they are.

    Attributes:
        offsets: at most ``MOST_REDRIVEN``, in ascending order.
        ids: for each of them the id that its letter names, or else the letter's ``content_id``.
        letters: for each a digest of the letter's own id. Those that have come back already are
            left out, until a request names them in ``stored``.
        ticks: for each the tick of the letter.
        contents: for each the encoded ``Content`` for the case that the original is gone, or b"".
            Using one needs the permission to write to the channel [C1603].
        sent_back: if given, the queue counts at least so many letters as sent back from now on.
    """

    pchannel: str
    vcid: int
    name: str
    offsets: Sequence[int] = ()
    ids: Sequence[str] = ()
    letters: Sequence[int] = ()
    ticks: Sequence[int] = ()
    contents: Sequence[bytes] = ()
    stored: Sequence[int] = ()
    sent_back: int | None = None


QueueRequest = ListQueues | CreateQueue | ChangeQueue | ResetQueue | RemoveQueue | RedriveJobs


@dataclass(frozen=True, slots=True, kw_only=True)
class LetterSenders:
    """Queues, as columns with the name of each one's partition and its own."""

    partitions: Sequence[str] = ()
    queues: Sequence[str] = ()


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class ListLetterSenders(Request[LetterSenders]):
    """Lists the queues of a whole log that have this dead-letter channel."""

    pchannel: str
    dead_letters: str
