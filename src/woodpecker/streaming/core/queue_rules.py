"""The limits of a queue's deliveries, and the small decisions that ``queue_deliveries.py`` asks for.

- [C84] Locks are kept only in memory. A new leader waits ``RECLAIM_MS`` for workers to reclaim what
  they hold, and then delivers everything else again.
- [C86] The limit is on the number of unfinished messages, not on their distance from the oldest,
  so a hung worker blocks only its own.
- [C87] A message whose worker disappeared or let the lock expire returns with that delivery
  counted. If that was not its first delivery, it next goes to a worker that holds nothing else.
  A worker whose lock expired may be hung, and would use up the message's deliveries. It is passed
  over until it is heard from or another lock time has gone by, unless no other worker is active.
"""

from __future__ import annotations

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
ALONE_AFTER = 2
NO_PLACE = -1


class WorkerTerms(Struct, frozen=True, kw_only=True):
    """How one worker differs from its queue's settings. A value of 0 means that it does not.

    Attributes:
        needs_lock: whether its acknowledgements count only while it holds the lock, as in Kafka.
    """

    needs_lock: bool = False
    lock_ms: int = 0
    max_deliveries: int = 0


class Waiting(Struct, frozen=True, gc=False):
    """An unfinished message that no worker holds.

    Attributes:
        deliveries: how often it has been delivered so far.
        place: where the driver finds the payload again, or ``NO_PLACE``.
    """

    deliveries: int = 0
    place: int = NO_PLACE
    due_ms: int = 0
    is_alone: bool = False


class Lock(Struct, frozen=True, gc=False):
    """A message that a worker holds.

    Attributes:
        deliveries: how often it has been delivered, including this time.
        is_finished: whether the late acknowledgement of another worker has finished it.
    """

    worker: int
    deadline_ms: int
    deliveries: int
    place: int = NO_PLACE
    is_alone: bool = False
    is_finished: bool = False


def room_for(own: int, on_node: int) -> int:
    """Return how many more messages a queue may take in, given its own and the node's [C86]."""
    return max(0, min(QUEUE_UNFINISHED - own, NODE_UNFINISHED - on_node), LEAST_UNFINISHED - own)


def fair_share(backlog: int, workers: int) -> int:
    """Return the most messages that one of the workers with credit gets in its turn."""
    return max(1, -(-backlog // max(1, workers)))


def is_exhausted(deliveries: int, max_deliveries: int) -> bool:
    """Return whether a message that comes back is a dead letter."""
    return 0 < max_deliveries <= deliveries


def goes_alone(deliveries: int, max_deliveries: int) -> bool:
    """Return whether a message that its worker left unanswered is delivered alone next [C87].

    The last delivery is always alone, so that a low limit does not kill the neighbours either.
    """
    return deliveries >= ALONE_AFTER or deliveries + 1 == max_deliveries
