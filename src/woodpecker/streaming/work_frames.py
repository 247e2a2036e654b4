"""The frames of a Work stream, on which workers take messages from shared subscriptions.

A worker here is one program's connection to the queue of one partition. Messages are named by their
offsets. docs/reference/other-languages.md describes the conversation.
"""

from collections.abc import Sequence

from msgspec import Struct

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.queues.records import Disposition
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.values import ANYTHING, Start, Where
from woodpecker.streaming.frames import Close, Closed, Messages, Moved
from woodpecker.streaming.requests.base import Request, Service, declare

# The ``Refusal.reason`` of a NOT_FOUND that concerns the dead-letter channel. Its message says so too.
NO_DEAD_LETTER_CHANNEL = "no dead-letter channel"
# The message of a DENIED has these words if the caller may use a queue, but not alter it.
MAY_NOT_ALTER = "may not alter subscription"


@declare(Service.HANDLER, needs=Action.USE_SUBSCRIPTION, subscription="name")
@dataclass(frozen=True, slots=True, kw_only=True)
class OpenShared(Request["SharedState"]):
    """Creates a shared subscription in one partition, or changes its settings.

    A setting that is None stays as it is, or gets its default. Without ``start``, a subscription
    that does not exist is refused with NOT_FOUND.
    """

    pchannel: str
    vcid: int
    name: str
    start: Start | None = None
    ack_wait_ms: int | None = None
    max_deliveries: int | None = None
    dead_letters: str | None = None
    ordered: bool | None = None
    where: Where | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedState:
    """The stored settings of a shared subscription."""

    ack_wait_ms: int
    max_deliveries: int = 0
    dead_letters: str = ""
    ordered: bool = False
    where: Where = ANYTHING


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkHello:
    """The client's first frame. One stream to a pchannel's leader carries any number of workers."""

    pchannel: str
    term: int
    incarnation: str
    client: str = ""
    splits: int = 0  # how many children of this pchannel the client routes to directly


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkReady:
    """The node's first frame."""

    term: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Join:
    """Adds a worker to an existing shared subscription.

    After a broken stream, ``held`` names the messages of ``generation`` that it is still working on.
    ``reports_running`` promises that it sends ``Running``, and sets ``Settle.is_closing``.
    """

    worker: int  # chosen by the client, unique on this stream
    vcid: int
    name: str
    generation: int = 0
    held: Sequence[int] = ()
    reports_running: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Joined:
    """Answers ``Join``. ``created_tick`` is that of the partition, or 0 up to version 0.6.0."""

    worker: int
    generation: int
    ack_wait_ms: int
    created_tick: int = 0


class Demand(Struct, frozen=True, kw_only=True):
    """Lets the node deliver until it has sent the worker ``total`` messages since ``Join``.

    It is a total so that a lower one can withdraw credit while messages are on their way.
    """

    worker: int
    total: int


class Jobs(Struct, frozen=True, kw_only=True):
    """Messages that are locked for this worker, in columns. ``indexes`` is empty if all are 0.

    ``suspects`` has the offsets of those that the program should run alone.
    """

    worker: int
    generation: int
    ack_wait_ms: int
    offsets: Sequence[int]
    delivery_counts: Sequence[int]
    messages: Messages
    seqs: Sequence[int]
    ticks: Sequence[int]
    indexes: Sequence[int] = ()
    size_bytes: int = 0
    suspects: Sequence[int] = ()
    max_deliveries: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Running:
    """Says that the program runs a message, which is therefore to blame if its lock expires.

    With ``is_alone`` the program runs no other, so the message is also to blame for a crash [C140].
    """

    worker: int
    generation: int
    offset: int
    is_alone: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningNoted:
    """Answers ``Running`` at once."""

    worker: int


class Settle(Struct, frozen=True, kw_only=True):
    """Says what became of messages. If ``number`` is not 0, ``Settled`` answers it.

    A ``total`` above 0 acts as a ``Demand`` that follows this frame. A NACK with ``is_closing``
    returns messages that the program left unfinished, and ``has_crashed`` adds that an error ended it.
    """

    worker: int
    disposition: Disposition
    generation: int
    offsets: Sequence[int]
    delay_ms: int = 0
    reason: str = ""
    number: int = 0
    total: int = 0
    is_closing: bool = False
    has_crashed: bool = False


class Settled(Struct, frozen=True, kw_only=True):
    """The worker's ``Settle`` with this number is durable, and so are its earlier ones."""

    worker: int
    number: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Drained:
    """The channel is finished, and all jobs of the queue are durably done. The worker may leave."""

    worker: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Leave:
    """Removes a worker. Whatever it still holds returns without counting as a delivery."""

    worker: int


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerEnded:
    """A worker's last frame: a refusal, or the answer to ``Leave`` once all it settled is durable."""

    worker: int
    refusal: Refusal | None = None


WorkUp = WorkHello | Join | Demand | Running | Settle | Leave | Close
WorkDown = (
    WorkReady
    | Joined
    | Jobs
    | RunningNoted
    | Settled
    | Drained
    | WorkerEnded
    | Moved
    | Close
    | Closed
)
