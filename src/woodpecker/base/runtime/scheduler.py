"""Keeps the iterations of a server's event loop short, and divides their time among its clients.

Work that needs many iterations, such as opening a log or renewing a lease, would starve if each
iteration served every client that is ready. So clients' work starts only while the iteration has
time left, and otherwise waits in the queue of its kind. The member's own work never comes here.

A *turn* is the permission to start one piece of work. Three decisions are made separately:

1. How much starts in one iteration: ``ITERATION_US``, plus what the ``BurstAllowance`` has saved.
2. Which kind goes next: the ``Queue`` that has had the least time for its weight, so that a flood
   of one kind cannot starve the others. Heavy producers also give way to consumers that lag (see
   ``Precedence``).
3. Which client of that kind goes next: the one whose turn would end first (see ``Account``), so
   that a heavy client cannot delay the light ones.

Costs are estimates from counts, so that a simulation is repeatable. A turn only starts work and holds
nothing, so whoever waits for one with memory or a lock cannot cause a deadlock.
"""

import asyncio
from collections.abc import Callable
from enum import StrEnum
from heapq import heappop, heappush
from itertools import count
from math import inf
from operator import attrgetter

# Each iteration also sequences a turn and asks the coordinator, so shorter ones waste time.
ITERATION_US = 5_000
# Requests that arrive together should start together, or the later ones miss the first one's PUT. So
# an iteration may take this much longer, as long as such bursts take only this share of the time.
BURST_US, BURST_SHARE = 20_000, 0.1
# On a slow core, work takes many times its estimate, and bursts would fill all the time. So what an
# iteration really takes beyond this counts too, and can leave the allowance in debt.
LONG_ITERATION_US, MOST_DEBT_US = 20_000, 100_000
# Even a turn that finds its client gone takes some time.
LEAST_TURN_US = 5
# After this wait, a turn has at least the producers' weight. Clients give up after 10 s or more.
PATIENCE_S = 6.0
# Consumers that lag may read this many bytes for each that is produced. Reading is the cheaper, so
# that leaves producers about a third of the time.
LEAD = 3
WRITTEN_BATCH_US, WRITTEN_BYTES_PER_US = 25, 256
# A producer's shorter turns never give way, and a longer one only until so much is made up for.
HEAVY_US, MOST_OWED_US = 1_500, 100_000
# Reading keeps their precedence alive for at most so much other work. An empty iteration counts too.
MOST_GRACE_US, EMPTY_ITERATION_US = 8_000, 200
FORGIVEN_S = 1.0  # What was produced while no such consumer read for this long is not made up for.


class Kind(StrEnum):
    """The kinds of work, each of which has a queue. The values are the labels of the metrics."""

    CONNECT = "connect"  # accepting a connection
    HANDSHAKE = "handshake"  # of TLS; it is only counted, because it waits for a thread instead
    LOGIN = "login"  # what remains until a new connection is of use
    METADATA = "metadata"
    HEARTBEAT = "heartbeat"
    GROUP = "group"  # joining, leaving and finding the offsets
    COMMIT = "commit"
    TRANSACTION = "transaction"
    PRODUCE = "produce"
    FOLLOW = "follow"  # reading recent messages
    CATCH_UP = "catch_up"
    JOBS = "jobs"  # giving a native worker its next jobs
    EMPTY_ANSWER = "empty_answer"  # answering a consumer for whom nothing has come
    LARGE = "large"  # the further steps of a request that needs several
    OTHER = "other"
    BACKGROUND = "background"  # archiving, which also limits its own share


# While several kinds wait, they get time in proportion to these weights, or else to 1. A consumer
# that falls out of the cache, a lost session and an abandoned login each cause more work later. New
# clients are admitted more slowly than their first requests are served, so that they wait only once.
WEIGHTS = {
    Kind.BACKGROUND: 32.0,
    Kind.FOLLOW: 16.0,
    Kind.JOBS: 16.0,
    Kind.PRODUCE: 8.0,
    Kind.GROUP: 4.0,
    Kind.LOGIN: 4.0,
    Kind.METADATA: 4.0,
    Kind.CATCH_UP: 4.0,
    Kind.COMMIT: 4.0,
    Kind.CONNECT: 2.0,
    Kind.HEARTBEAT: 4.0,
    Kind.LARGE: 4.0,
    Kind.TRANSACTION: 4.0,
    Kind.EMPTY_ANSWER: 0.25,
}


class BurstAllowance:
    """A token bucket of the time by which iterations may exceed ``ITERATION_US``.

    It fills at ``BURST_SHARE`` of real time, up to ``BURST_US``, and starts full. Unlike the usual
    bucket it can go into debt, because what an iteration really took is known only afterwards.

    Attributes:
        available_us: What the next iteration may add. It is 0 until any debt is repaid.
    """

    __slots__ = ("_balance_us", "_refilled_s", "available_us")

    def __init__(self) -> None:
        self.available_us = self._balance_us = 0.0
        self._refilled_s = -inf

    def refill(self, now_s: float) -> None:
        """Add what was earned since the last refill, and begin to measure an iteration."""
        earned_us = (now_s - self._refilled_s) * 1e6 * BURST_SHARE
        self._refilled_s = now_s
        self._balance_us = min(self._balance_us + earned_us, BURST_US)
        self.available_us = max(self._balance_us, 0.0)

    def spend(self, estimated_us: int, now_s: float) -> None:
        """Pay for the iteration since the last refill, whose work had this estimated cost."""
        # One large request can exceed any limit. Its estimate causes no debt, or it would cost the
        # others their bursts on a core that is fast enough.
        estimated_excess_us = min(max(estimated_us - ITERATION_US, 0), self.available_us)
        measured_excess_us = (now_s - self._refilled_s) * 1e6 - LONG_ITERATION_US
        # Both describe the same iteration, so only the larger one is paid.
        cost_us = max(estimated_excess_us, measured_excess_us)
        # Without a floor, one pause of the process would forbid bursts for many times its length.
        self._balance_us = max(self._balance_us - cost_us, -MOST_DEBT_US)
        self.available_us = max(self._balance_us, 0.0)


class Account:
    """Remembers a client's last turn, so that the clients of a queue get equal time.

    This is weighted fair queueing: the turn that would end first if all ran side by side goes next.
    It is taken to be at least as long as the last one.
    """

    __slots__ = ("cost_us", "kind", "start_us")

    def __init__(self) -> None:
        self.kind: Kind | None = None
        self.start_us, self.cost_us = 0.0, 0


# The fields are ``end_us``, a number that breaks ties by arrival, ``joined_s``, ``start_us`` and the
# function that starts the work. Every waiting request builds one, and a named tuple would be slower.
_Turn = tuple[float, int, float, float, Callable[[], None]]


class Queue:
    """The turns of one kind that wait, and what that kind has had so far.

    Attributes:
        turns: A heap, ordered by where each turn would end on the scale of ``round_us``.
        work_us: The estimated cost of all its work, including what started at once.
        waits, waited_s: The number of turns that had to wait, and the sum of their waits.
        used_us: Its time in turns, divided by its weight. The queue with the least goes next.
        round_us: The time that a client would have had if it had always been waiting here.
        start_us: Where on that scale the present turn begins. Between turns, it is ``round_us``.
    """

    __slots__ = (
        "round_us",
        "start_us",
        "turns",
        "used_us",
        "waited_s",
        "waits",
        "weight",
        "work_us",
    )

    def __init__(self, kind: Kind) -> None:
        self.weight = WEIGHTS.get(kind, 1.0)
        self.turns: list[_Turn] = []
        self.work_us = self.waits = 0
        self.used_us = self.round_us = self.start_us = self.waited_s = 0.0

    def longest_wait_s(self) -> float:
        """Return how long the oldest turn has waited. Call this on the event loop, and rarely."""
        if not self.turns:
            return 0.0
        return asyncio.get_running_loop().time() - min(turn[2] for turn in self.turns)


class Precedence:
    """Decides when heavy producers give way to consumers that lag.

    Weights alone cannot do that. Each step of such a consumer passes the store, its outbox and the
    network, so it is rarely in its queue, and producers take megabytes in the iterations between.
    Its place is therefore kept for a few iterations after each step, like that of a process in an
    anticipatory disk scheduler. The loop never sleeps meanwhile, so producers continue almost at
    once if the consumer waits for its client, its link or the store.

    What is read counts as the time that it took to write.
    """

    def __init__(self, queues: dict[Kind, Queue]) -> None:
        self._producers = queues[Kind.PRODUCE]
        self._others = [queues[kind] for kind in Kind if kind not in (Kind.PRODUCE, Kind.CATCH_UP)]
        self._owed_us = self._grace_us = 0
        self._read_s = -inf
        # The work that has been taken into account.
        self._produced_us = self._other_us = 0

    def is_due(self) -> bool:
        """Return whether such consumers are at work, and have had less than their ``LEAD``."""
        return self._grace_us > 0 and self._update_grace() > 0 and self._update_owed() > 0

    def note_read(self, size_bytes: int, batches: int, now_s: float) -> None:
        """Count a step of a consumer that lags."""
        read_us = WRITTEN_BATCH_US * batches + size_bytes // WRITTEN_BYTES_PER_US
        owed_us, before_s, self._read_s = self._update_owed(), self._read_s, now_s
        self._owed_us = max(owed_us - read_us, 0) if now_s - before_s < FORGIVEN_S else 0
        self._grace_us = min(self._update_grace() + read_us, MOST_GRACE_US)

    def note_iteration(self) -> None:
        """Shorten the grace."""
        self._grace_us = max(self._grace_us - EMPTY_ITERATION_US, 0)

    def _update_owed(self) -> int:
        before_us, self._produced_us = self._produced_us, self._producers.work_us
        self._owed_us = min(self._owed_us + LEAD * (self._produced_us - before_us), MOST_OWED_US)
        return self._owed_us

    def _update_grace(self) -> int:
        # If only iterations counted, a slow consumer could keep producers out of a full loop.
        before_us, self._other_us = self._other_us, sum(map(_WORK, self._others))
        self._grace_us = max(self._grace_us - (self._other_us - before_us), 0)
        return self._grace_us


_WORK = attrgetter("work_us")
_USED = attrgetter("used_us")


class Scheduler:
    """Starts the work of one server's clients on its event loop.

    A client waits for only one turn at a time, so the number of clients bounds the queues.

    Attributes:
        has_room: Whether work may start at once. Whoever starts any must ``charge`` it.
    """

    def __init__(self) -> None:
        self.has_room = True
        self.queues = {kind: Queue(kind) for kind in Kind}
        self._waiting: list[Queue] = []
        self._numbers = count()
        # The ``used_us`` of the queue that went last, which is where an idle queue resumes.
        self._least_us = 0.0
        # This grows across iterations until it is full, so a quiet server rarely has to reset it.
        self._spent_us = 0
        self._bursts = BurstAllowance()
        self._precedence = Precedence(self.queues)
        self._is_scheduled = False

    def charge(self, kind: Kind, cost_us: int, account: Account | None = None) -> None:
        """Count work that starts now."""
        queue = self.queues[kind]
        queue.work_us += cost_us
        if account is not None:
            account.kind, account.start_us, account.cost_us = kind, queue.start_us, cost_us
        self._spent_us += cost_us
        if self._spent_us >= ITERATION_US and self.has_room:
            # Only ``_run`` resets the count, so it is needed even if nobody waits.
            self._run_soon()
            self.has_room = self._spent_us < ITERATION_US + self._bursts.available_us

    def note_lagging_read(self, size_bytes: int, batches: int = 1) -> None:
        """Note what was just read for a consumer that lags, so that it can gain on the producers."""
        self._precedence.note_read(size_bytes, batches, asyncio.get_running_loop().time())
        if self._precedence.is_due():
            self.has_room = False
            self._run_soon()

    def join(
        self, kind: Kind, start: Callable[[], None], account: Account | None = None,
        cost_us: int = 0,
    ) -> None:  # fmt: skip
        """Call ``start`` in its turn, but not before this returns. It must ``charge`` its work.

        Give the cost if it is known. Otherwise a crowd of heavy newcomers delays the light clients.
        """
        queue = self.queues[kind]
        if not queue.turns:
            # A kind cannot save up the time that it did not need.
            queue.used_us = max(queue.used_us, self._least_us)
            self._waiting.append(queue)
        start_us = queue.round_us
        if account is not None and account.kind is kind:
            # A client that returns at once begins where its last turn ended, behind those who waited.
            start_us = max(start_us, account.start_us + account.cost_us)
            cost_us = max(cost_us, account.cost_us)
        now_s = asyncio.get_running_loop().time()
        heappush(queue.turns, (start_us + cost_us, next(self._numbers), now_s, start_us, start))
        # Work that started at once would now overtake this turn.
        self.has_room = False
        self._run_soon()

    async def turn(self, kind: Kind, cost_us: int, account: Account | None = None) -> None:
        """Wait until work of this cost may start, and charge it."""
        if self.has_room:
            self.charge(kind, cost_us, account)
            return
        begun = asyncio.get_running_loop().create_future()

        def start() -> None:
            # A waiter that was cancelled stays in the heap, because removing it would take a search.
            if not begun.done():
                self.charge(kind, cost_us, account)
                begun.set_result(None)

        self.join(kind, start, account, cost_us)
        await begun

    def _run_soon(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled, loop = True, asyncio.get_running_loop()
            self._bursts.refill(loop.time())
            loop.call_soon(self._run)

    def _run(self) -> None:
        """Pay for the iteration that has ended, and fill the new one with waiting turns."""
        now_s = asyncio.get_running_loop().time()
        self._bursts.spend(self._spent_us, now_s)
        self._spent_us, most_us = 0, ITERATION_US + self._bursts.available_us
        self._precedence.note_iteration()
        try:
            while self._waiting and self._spent_us < most_us and (queue := self._next_queue()):
                self._start_next(queue, now_s)
        finally:
            # The event loop reports an error of one turn, and the others must still get theirs.
            is_taken = bool(self._waiting) or self._precedence.is_due()
            self.has_room = not is_taken and self._spent_us < most_us
            self._is_scheduled = False
            if is_taken or self._spent_us >= ITERATION_US:
                self._run_soon()

    def _next_queue(self) -> Queue | None:
        queue = min(self._waiting, key=_USED)
        if self._precedence.is_due() and queue is self.queues[Kind.PRODUCE]:
            end_us, _, _, start_us, _ = queue.turns[0]
            if end_us - start_us >= HEAVY_US:
                others = (other for other in self._waiting if other is not queue)
                return min(others, key=_USED, default=None)
        return queue

    def _start_next(self, queue: Queue, now_s: float) -> None:
        clients = len(queue.turns)
        _, _, joined_s, queue.start_us, start = heappop(queue.turns)
        if clients == 1:
            self._waiting.remove(queue)
        waited_s = max(now_s - joined_s, 0.0)
        queue.waits += 1
        queue.waited_s += waited_s
        self._least_us, before_us = queue.used_us, self._spent_us
        start()
        # Only ``start`` knows how much work it found, and it reports that through ``charge``.
        cost_us = max(self._spent_us - before_us, LEAST_TURN_US)
        self._spent_us = before_us + cost_us
        weight = max(queue.weight, WEIGHTS[Kind.PRODUCE]) if waited_s > PATIENCE_S else queue.weight
        queue.used_us += cost_us / weight
        # Had all its clients run side by side, each would have got this part of the turn.
        queue.start_us = queue.round_us = queue.round_us + cost_us / clients
