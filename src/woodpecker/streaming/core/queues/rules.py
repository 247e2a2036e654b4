"""The limits of a queue's deliveries, and the small decisions that ``deliveries.py`` asks for.

- [C84] Locks are kept only in memory. A new leader waits ``RECLAIM_MS`` for workers to reclaim what
  they hold, and then delivers everything else again.
- The limit is on the number of unfinished messages, not on their distance from the oldest,
  so a hung worker blocks only its own. Delayed messages have a limit of their own.
- When a worker dies or hangs, the messages that it held become *suspects*. They run together, and
  each further death halves their group. A worker starts one group a second, so that all soon run
  again. After ``FREE_DEATHS`` they are *isolated*: a worker runs only one group at a time.
- A worker whose lock expired may be hung, and would use up the message's deliveries. It is passed
  over until it is heard from or another lock time has gone by, unless no other worker is active.
- [C140] A message is given up only for its own failures: a nack, a rejection, or a loss that
  ``Blame`` attributes to it. If its last delivery is lost in any other way, that one is repeated.
- An isolated group holds up other messages for ``ALONE_WAIT_MS`` while it waits for a worker, and
  as long again while it runs. Only a single suspect in its last delivery keeps its worker until it
  ends.
"""

from enum import Enum, auto

from msgspec import Struct

from woodpecker.streaming.core.queues.records import Return

RECLAIM_MS = 2_000
# Any reader may create queues. They never expire, and each of them costs memory and time per batch.
CHANNEL_QUEUES = 1_000
QUEUE_UNFINISHED = 100_000
NODE_UNFINISHED = 1_000_000
# Every queue may have this many, so that the hung workers of other queues cannot stop it.
LEAST_UNFINISHED = 100
# The most gaps that late acknowledgements may leave among the offsets that are not read yet. A
# queue that was at its limit under the previous leader can need one for each unfinished message,
# and more for those whose acknowledgements were not durable yet.
HOLES_MAX = 3 * QUEUE_UNFINISHED
# The most redriven messages that may wait in a queue, each of which takes room in its row.
REDRIVEN_MAX = QUEUE_UNFINISHED
# The most letters that a queue remembers for redrives that were interrupted, each after one step.
REMEMBERED_LETTERS = 10_000
# The delayed messages of all queues of a log. Those beyond it count as unfinished.
LOG_DELAYED = 5_000_000
# An ordered queue also keeps the key of each delayed message, which therefore counts this often.
ORDERED_WEIGHT = 5
# So many deaths are taken for accidents, such as deploys that kill their workers.
FREE_DEATHS = 3
ALONE_WAIT_MS = 1_000
# A broken connection looks like a crash, unless the worker comes back within this time.
RETURN_MS = 5_000
NO_SEQ = -1


class Loss(Enum):
    """How a delivery ended without an answer. The value becomes a dead letter's reason."""

    EXPIRED = "its lock expired"
    DISAPPEARED = "its worker disappeared"
    CRASHED = "its worker ended with an exception"
    # A share consumer closes its session after an exception too, so that counts as a death.
    QUIT = "its workers kept closing without finishing it"
    CLOSED = "its worker closed cleanly"  # which is never held against a message


class Blame(Enum):
    """Which losses of a delivery are the message's own failure [C140]."""

    # It may be on its way, prefetched, or waiting behind others of its batch.
    NOTHING = auto()
    # The program is running it, but something else may end the program.
    EXPIRY = auto()
    # The program is running it, and nothing else.
    EVERYTHING = auto()


class WorkerTerms(Struct, frozen=True, kw_only=True):
    """How one worker differs from its queue's settings. A value of 0 means that it does not.

    Attributes:
        needs_lock: whether its acknowledgements count only while it holds the lock, as in Kafka.
        reports_running: whether it says when its program runs a suspect. If not, that is assumed.
    """

    needs_lock: bool = False
    reports_running: bool = False
    lock_ms: int = 0
    max_deliveries: int = 0


class Suspicion(Struct, frozen=True, gc=False):
    """How many workers have died with a message, and how many suspects may start with it."""

    deaths: int
    group: int

    @property
    def is_isolated(self) -> bool:
        """Whether a worker runs only one such group at a time."""
        return self.deaths > FREE_DEATHS

    @property
    def is_alone(self) -> bool:
        """Whether the message must run without any other, so that a death can be its failure."""
        return self.is_isolated and self.group == 1


class Trial(Struct, frozen=True, gc=False):
    """The group of suspects that a worker has started.

    Attributes:
        held: how many of them it holds.
        until_ms: until then it gets nothing but this group. It is 0 when that time is over.
    """

    suspicion: Suspicion
    held: int
    until_ms: int


class Waiting(Struct, frozen=True, gc=False):
    """An unfinished message that no worker holds.

    Attributes:
        deliveries: how often it has been delivered so far.
        scan_seq: where the driver finds the payload again, or ``NO_SEQ``.
        due_ms: it is not delivered before this time, on the clock of delays.
    """

    deliveries: int = 0
    scan_seq: int = NO_SEQ
    due_ms: int = 0
    suspicion: Suspicion | None = None


class Lock(Struct, frozen=True, gc=False):
    """A message that a worker holds.

    Attributes:
        deliveries: how often it has been delivered, including this time and repeats of the last.
        is_finished: whether the late acknowledgement of another worker has finished it.
    """

    worker: int
    deadline_ms: int
    deliveries: int
    scan_seq: int = NO_SEQ
    suspicion: Suspicion | None = None
    is_finished: bool = False
    blame: Blame = Blame.NOTHING


def room_for(own: int, on_node: int) -> int:
    """Return how many more messages a queue may take in, given its own and the node's."""
    return max(0, min(QUEUE_UNFINISHED - own, NODE_UNFINISHED - on_node), LEAST_UNFINISHED - own)


def fair_share(backlog: int, workers: int) -> int:
    """Return the most messages that one of the workers with credit gets in its turn."""
    return max(1, -(-backlog // max(1, workers)))


def is_exhausted(deliveries: int, max_deliveries: int) -> bool:
    """Return whether a message has had its last delivery."""
    return 0 < max_deliveries <= deliveries


def delivery_count(deliveries: int, max_deliveries: int) -> int:
    """Return the count that users see. It does not grow when the last delivery is repeated."""
    return min(deliveries, max_deliveries or deliveries)


def after_death(before: Suspicion | None, held: int) -> Suspicion:
    """Return the suspicion of a message whose worker has died with ``held`` messages."""
    if before is None:
        return Suspicion(1, held)
    return Suspicion(min(before.deaths, FREE_DEATHS) + 1, -(-min(before.group, held) // 2))


def waiting_of(back: Return) -> Waiting:
    """Return how a message waits that an earlier leader has recorded as returned."""
    suspicion = None
    if isinstance(back.suspicion, tuple):
        suspicion = Suspicion(*back.suspicion)
    elif back.suspicion:
        suspicion = Suspicion(1, QUEUE_UNFINISHED)
    return Waiting(back.deliveries, NO_SEQ, back.due_ms, suspicion)


def excess_delayed(own: int, in_log: int) -> int:
    """Return how many of a queue's delayed messages count as unfinished."""
    return min(own, max(0, in_log - LOG_DELAYED))


def alone_wait_ms(ack_wait_ms: int) -> int:
    """Return how long a suspect may hold up others. They must get a turn before it times out."""
    return min(ALONE_WAIT_MS, ack_wait_ms // 2 + 1)


def is_to_blame(blame: Blame, loss: Loss) -> bool:
    """Return whether a loss is the message's own failure [C140]."""
    if loss is Loss.EXPIRED:
        return blame is not Blame.NOTHING
    return blame is Blame.EVERYTHING and loss is not Loss.CLOSED
