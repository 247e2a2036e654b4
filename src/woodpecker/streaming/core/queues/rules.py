"""The limits of a queue's deliveries, and the small decisions that ``queue_deliveries.py`` asks for.

- [C84] Locks are kept only in memory. A new leader waits ``RECLAIM_MS`` for workers to reclaim what
  they hold, and then delivers everything else again.
- The limit is on the number of unfinished messages, not on their distance from the oldest,
  so a hung worker blocks only its own.
- A message that its worker leaves unanswered returns with that delivery counted. If that
  happens again or near the limit, it is a *suspect*, and goes to a worker that holds nothing else.
  A worker whose lock expired may be hung, and would use up the message's deliveries. It is passed
  over until it is heard from or another lock time has gone by, unless no other worker is active.
- [C140] A message is given up only for its own failures: a nack, a rejection, or a loss that
  ``Blame`` attributes to it. If its last delivery is lost in any other way, that one is repeated.
- A suspect holds up other messages for ``ALONE_WAIT_MS`` while it waits for a worker, and as
  long again while it runs. Only in its last delivery does it keep its worker until it ends.
"""

from enum import Enum, auto

from msgspec import Struct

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
ALONE_AFTER = 2
ALONE_WAIT_MS = 1_000
# A broken connection looks like a crash, unless the worker comes back within this time.
RETURN_MS = 5_000
# A program may catch a job's exception and then close cleanly, and a share consumer always does.
# A job on which every worker quits must therefore be given up in the end.
SPARE_DELIVERIES = 5
NO_SEQ = -1


class Loss(Enum):
    """How a delivery ended without an answer. The value becomes a dead letter's reason."""

    EXPIRED = "its lock expired"
    DISAPPEARED = "its worker disappeared"
    CRASHED = "its worker ended with an exception"
    CLOSED = "its workers kept closing without finishing it"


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


class Waiting(Struct, frozen=True, gc=False):
    """An unfinished message that no worker holds.

    Attributes:
        deliveries: how often it has been delivered so far.
        scan_seq: where the driver finds the payload again, or ``NO_SEQ``.
        is_alone: whether it is a suspect.
    """

    deliveries: int = 0
    scan_seq: int = NO_SEQ
    due_ms: int = 0
    is_alone: bool = False


class Lock(Struct, frozen=True, gc=False):
    """A message that a worker holds.

    Attributes:
        deliveries: how often it has been delivered, including this time and repeats of the last.
        is_alone: whether it is a suspect.
        is_finished: whether the late acknowledgement of another worker has finished it.
    """

    worker: int
    deadline_ms: int
    deliveries: int
    scan_seq: int = NO_SEQ
    is_alone: bool = False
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


def goes_alone(deliveries: int, max_deliveries: int) -> bool:
    """Return whether a message that its worker left unanswered becomes a suspect."""
    return deliveries >= ALONE_AFTER or is_exhausted(deliveries + 1, max_deliveries)


def alone_wait_ms(ack_wait_ms: int) -> int:
    """Return how long a suspect may hold up others. They must get a turn before it times out."""
    return min(ALONE_WAIT_MS, ack_wait_ms // 2 + 1)


def is_to_blame(blame: Blame, loss: Loss) -> bool:
    """Return whether a loss is the message's own failure [C140]."""
    return blame is Blame.EVERYTHING or (blame is Blame.EXPIRY and loss is Loss.EXPIRED)
