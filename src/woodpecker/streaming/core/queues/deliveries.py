"""Decides which worker gets which messages of one queue, under one leader and in one generation.

It sees only offsets. The driver reads the channel and calls ``admit`` and ``skip``, sends what
``offer`` proposes and ``lock`` grants, writes what ``progress`` returns, and calls ``confirm`` when
that is durable. ``rules.py`` and ``keys.py`` describe the rules.

[C85] A native worker's late acknowledgement counts. Only the holder of the lock may do anything
else with a message, and a Kafka client needs the lock to acknowledge as well.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from copy import copy
from operator import attrgetter

from msgspec.structs import replace

from woodpecker.streaming.core.queues import rules
from woodpecker.streaming.core.queues.keys import KeyOrder
from woodpecker.streaming.core.queues.records import (
    REASON_MAX_CHARS,
    Disposition,
    QueueProgress,
    QueueRow,
    Rejection,
    ReopenJobs,
    Return,
)
from woodpecker.streaming.core.queues.rules import (
    NO_SEQ,
    Blame,
    Lock,
    Loss,
    Suspicion,
    Trial,
    Waiting,
    WorkerTerms,
)
from woodpecker.streaming.core.queues.spans import Range, Ranges, Spans, count_of, merged, missing
from woodpecker.streaming.core.queues.timetable import Appointment, Timetable
from woodpecker.streaming.core.tables.queues import finished_ranges

NEVER = 1 << 63  # beyond every offset and time
_SPANS = (
    "unread",
    "redriven",
    "ready",
    "alone",
    "delayed",
    "blocked",
    "locked",
    "orphaned",
    "rejecting",
    "rejected",
)
_UNFINISHED = attrgetter(
    *(f"{name}.count" for name in _SPANS if name not in ("unread", "redriven", "delayed"))
)
EXPIRED_RANGES = 5_000  # the most locks that one call of ``expire`` ends; the others stay due
DUE_PAGES = 20  # the same for the pages of the timetable
FULL_MS = 1_000  # due messages stay in the timetable for this long while too many are unfinished
_DICTS = ("terms", "credit", "held", "silent", "trials")
_ALONE = Suspicion(rules.FREE_DEATHS + 1, 1)
_LISTS = ("_finished", "_returned", "_rejected", "_dead")


class Deliveries:
    """The state of a queue's unfinished messages. Each is in exactly one of the ten maps.

    Times are in milliseconds since 1970.

    Args:
        row: the queue as the log has it. It must be durable before anything is delivered [C83].
        inherited_end: earlier leaders can have delivered only offsets below this one.
        reclaim_until_ms: until then nothing is delivered, if there is anything to reclaim [C84].

    Attributes:
        unread: not yet admitted from the channel. It includes all future offsets.
        redriven: in an ordered queue, not yet admitted because earlier ones of their key may be
            unread [C1601]. The value says whether an earlier leader may have delivered them.
        copies: those of the row. The driver renews them when records have finished some [C1603].
        ready, alone: wait for a worker. ``alone`` has the isolated suspects.
        delayed, blocked: wait for their time, and for an earlier message of their key.
        orphaned: are given up at their deadline, unless their worker reconnects [C140].
        rejecting, rejected: dead letters before and after their record has become durable.
        credit: the workers that want messages, and how many. The first has the next turn.
        held: by worker, the number of its locks.
        silent: the workers that let a lock expire, and until when they are passed over.
        trials: by worker, the group of suspects that it has started.
        skew_ms: how far the clock of delays is ahead of the times that are passed in [C1610].
        stores_suspicions: whether the log's level allows records to have them.
        drain_until_ms: until then isolated ones wait for a worker that holds nothing. It is ``NEVER``
            before ``expire`` has started that wait, and 0 when the wait is over.
        due_ms: ``expire`` has nothing to do before this time.
    """

    def __init__(self, row: QueueRow, *, inherited_end: int = 0, reclaim_until_ms: int = 0) -> None:
        self.settings = row.settings
        self.generation = row.generation
        self.inherited_end = inherited_end
        still_open = missing(merged([*row.finished, *row.rejected]), row.first, NEVER)
        self.unread: Spans[None] = Spans((a, b, None) for a, b in still_open)
        self.redriven: Spans[bool] = Spans()
        self.copies = row.redrives.copies
        self.delayed = Timetable(row.delayed)
        self.skew_ms, self.stores_suspicions = 0, True
        self.keys: KeyOrder | None = None
        if row.settings.is_ordered:
            self._restore_order(row)
        is_inherited = min(still_open[0][0], row.first if row.delayed else NEVER) < inherited_end
        self.reclaim_until_ms = reclaim_until_ms if is_inherited else 0
        self.ready: Spans[Waiting] = Spans()
        self.alone: Spans[Waiting] = Spans()
        self.blocked: Spans[Waiting] = Spans()
        self.locked: Spans[Lock] = Spans()
        self.orphaned: Spans[Lock] = Spans()
        self.rejecting: Spans[Rejection] = Spans()
        self.rejected: Spans[Rejection] = Spans(row.rejected)
        self.terms: dict[int, WorkerTerms] = {}
        self.credit: dict[int, int] = {}
        self.held: dict[int, int] = {}
        self.silent: dict[int, int] = {}
        self.due_ms = 0 if row.delayed else self.reclaim_until_ms or NEVER
        self.trials: dict[int, Trial] = {}
        self.drain_until_ms = NEVER
        self._finished: list[Range] = []
        self._returned: list[tuple[int, int, Return]] = []
        self._rejected: list[tuple[int, int, Rejection]] = []
        self._dead: list[Range] = []
        for first, end, _ in row.returned:
            self.unread.take(first, end)
            self.redriven.take(first, end)
        self._wait_all([(first, end, rules.waiting_of(back)) for first, end, back in row.returned])
        self._admit_redriven()

    def _restore_order(self, row: QueueRow) -> None:
        # The keys of delayed messages must be read too, because later ones wait for them.
        closed = merged([*finished_ranges(row), *row.rejected, *row.redriven])
        self.keys = KeyOrder(Spans((a, b, None) for a, b in missing(closed, row.first, NEVER)))
        self.keys.expect(row.redriven)
        for first, end, _ in row.redriven:
            for a, b, _ in self.unread.take(first, end):
                self.redriven.put(a, b, value=True)

    # --- reading the channel ---

    @property
    def next_unread(self) -> int:
        """The offset from which the driver must go on reading."""
        return (self.unread if self.keys is None else self.keys.unread).rows[0][0]

    @property
    def unfinished(self) -> int:
        """The number of messages that count towards the limit, which delayed ones do not."""
        return sum(_UNFINISHED(self))

    @property
    def running(self) -> int:
        """The number of messages that a worker holds, or may come back for."""
        return self.locked.count + self.orphaned.count

    @property
    def suspects(self) -> int:
        """The number of waiting and running messages with which a worker has died."""
        maps = self.ready, self.alone, self.locked, self.orphaned
        return sum(count_of(row for row in spans.rows if row[2].suspicion) for spans in maps)

    def admit(
        self, first: int, end: int, scan_seq: int = NO_SEQ, keys: Sequence[int | None] = (),
        due_ms: Sequence[int] = (),
    ) -> None:  # fmt: skip
        """Take in the messages from ``next_unread`` on. An ordered queue needs their keys.

        Args:
            due_ms: for each message its time or 0, unless none of them has a delay.
        """
        fresh = Waiting(0, scan_seq)
        if self.keys is not None:
            if self.keys.turns:
                self._link_in_turns(self.keys, first, end, keys)
            else:
                self.keys.add(first, end, keys)
        for a, b, _ in self.unread.take(first, end):
            if due_ms:
                self._admit_delayed(a, due_ms[a - first : b - first], scan_seq)
                continue
            if self.keys is None:
                self.ready.put(a, b, fresh)
                continue
            for offset in range(a, b):
                target = self.blocked if self.keys.is_blocked(offset) else self.ready
                target.put(offset, offset + 1, fresh)

    def _admit_delayed(self, first: int, times: Sequence[int], scan_seq: int) -> None:
        # Only the first open message of a key may be recorded as returned [C88].
        free = Spans[Waiting]()
        for offset, due_ms in enumerate(times, first):
            is_blocked = self.keys is not None and self.keys.is_blocked(offset)
            (self.blocked if is_blocked else free).put(
                offset, offset + 1, Waiting(0, scan_seq, due_ms)
            )
        self._start_waiting(free.rows)

    def _start_waiting(self, rows: list[tuple[int, int, Waiting]]) -> None:
        """Let new messages wait, and record their times, so that no later leader must read them."""
        self._wait_all(rows)
        self._returned += [(a, b, Return(0, new.due_ms)) for a, b, new in rows if new.due_ms]

    def _link_in_turns(
        self, order: KeyOrder, first: int, end: int, keys: Sequence[int | None]
    ) -> None:
        """Link messages, and between them each redriven one whose turn has come [C1601]."""
        at = first
        while at < end:
            stop = min(end, next(iter(order.turns.values())).behind) if order.turns else end
            order.add(at, stop, keys[at - first : stop - first])
            self._admit_redriven()
            at = stop

    def reopen(self, row: QueueRow, record: ReopenJobs) -> None:
        """Take back a record's messages, which must be durably finished and not locked [C1600].

        The record must be durable before anything more is delivered. ``row`` includes it.
        """
        self.copies, turns = row.redrives.copies, Spans(row.redriven, count=0)
        offsets = merged((offset, offset + 1) for offset, _ in record.jobs)
        redriven = [part for span in offsets for part in turns.within(*span)]
        for first, end, _ in redriven:
            if self.keys is None:
                self.unread.put(first, end, None)
            else:
                self.redriven.put(first, end, value=False)
        if self.keys is not None:
            self.keys.expect(redriven)
            self._admit_redriven()

    def _admit_redriven(self) -> None:
        if self.keys is not None and self.keys.turns:
            for offset in self.keys.link_due():
                target = self.blocked if self.keys.is_blocked(offset) else self.ready
                for first, end, _ in self.redriven.take(offset, offset + 1):
                    target.put(first, end, Waiting())

    def skip(self, first: int, end: int) -> None:
        """Finish offsets that hold no message for this queue. Locks stay with their workers."""
        if self.keys is not None:
            self.keys.unread.take(first, end)
            self._admit_redriven()
        maps = self.unread, self.redriven, self.ready, self.alone, self.blocked, self.orphaned
        for gap in missing(self.copies, first, end):
            self._finished += [row[:2] for spans in maps for row in spans.take(*gap)]
            self._finished += [row[:2] for row in self.delayed.take([gap])]

    def is_overtaken_by(self, start: int) -> bool:
        """Whether it holds a message below the channel's start that has yet to be delivered [C1033]."""
        waiting = self.unread, self.redriven, self.ready, self.alone, self.blocked
        below = merged(row for spans in waiting for row in spans.within(0, start))
        below += merged(self.delayed.within(0, start))
        return self.settings.holds and any(missing(self.copies, a, b) for a, b in below)

    def count_waiting(self, start: int, end: int) -> int:
        """Return how many copies, and offsets from the channel's start to its end, wait."""
        admitted = self.ready, self.alone, self.blocked, self.redriven
        count = sum(spans.count for spans in admitted) + count_of(self.unread.within(0, end))
        for gone in missing(self.copies, 0, start):
            count -= sum(count_of(spans.within(*gone)) for spans in admitted)
            count -= count_of(self.unread.within(*gone))
        return count

    # --- workers and their credit ---

    def attach(self, worker: int, terms: WorkerTerms) -> None:
        """Add a worker, without credit."""
        self.terms[worker], self.held[worker] = terms, 0

    def set_credit(self, worker: int, messages: int) -> None:
        """Say how many more messages a worker wants."""
        if messages > 0:
            self.credit[worker] = messages
        else:
            self.credit.pop(worker, None)

    def put_first(self, worker: int) -> None:
        """Give a worker that has credit the next turn."""
        if worker in self.credit:
            self.credit = {worker: self.credit[worker], **self.credit}

    def hear(self, worker: int) -> None:
        """Take note that a worker is not hung."""
        self.silent.pop(worker, None)

    def detach(self, worker: int, return_by_ms: int = 0) -> None:
        """Remove a worker. What it holds comes back, and that delivery is counted.

        Args:
            return_by_ms: nothing is given up before this time, because the worker may reconnect.
        """
        self.take_back(worker, (0, NEVER), return_by_ms)
        self.credit.pop(worker, None)
        self.silent.pop(worker, None)
        self.trials.pop(worker, None)
        del self.terms[worker], self.held[worker]

    def take_back(self, worker: int, offsets: Range, return_by_ms: int) -> None:
        """Do the part of ``detach`` that concerns the locks in a range."""
        held = self.held[worker]
        for first, end, lock in self._unlock(worker, *offsets) if held else ():
            if return_by_ms and self.gives_up(lock, Loss.DISAPPEARED):
                self.orphaned.put(first, end, replace(lock, deadline_ms=return_by_ms))
                self.due_ms = min(self.due_ms, return_by_ms)
            else:
                self._lose(first, end, lock, Loss.DISAPPEARED, held)

    def offer(self, start: int = 0) -> tuple[int, int, int, Waiting] | None:
        """Return whose turn it is and the lowest messages for them, from offset ``start`` on."""
        if self.reclaim_until_ms:
            return None
        # While a death is being blamed on one suspect, the others may be about to be cleared.
        if self.alone.rows and not self.orphaned and (row := self.alone.first_from(start)):
            first = max(row[0], start)
            for worker in sorted(self.credit, key=self.held.__getitem__):
                if room := self._room_for_isolated(worker, row[2]):
                    return worker, first, min(row[1], first + room), row[2]
        if row := self.ready.first_from(start):
            first = max(row[0], start)
            for worker, credit in self.credit.items():
                if self.may_take(worker):
                    room = self._room_in_group(worker, row[2]) if row[2].suspicion else credit
                    return worker, first, min(row[1], first + room), row[2]
        return None

    @property
    def wants_more(self) -> bool:
        """Whether a worker would get an ordinary message now, if there were one."""
        if self.reclaim_until_ms:
            return False
        for worker in self.credit:  # noqa: SIM110  a generator is slower, and this runs for each job
            if self.may_take(worker):
                return True
        return False

    def may_take(self, worker: int) -> bool:
        """Return whether a worker with credit may get a message of ``ready`` now.

        While isolated suspects wait, a worker must take some before it gets anything else. Under a
        steady load no worker would otherwise ever hold nothing.
        """
        if worker in self.silent and self._has_active_workers():
            return False
        if worker not in self.trials:
            return not self.alone.rows or bool(self.orphaned)
        trial = self.trials[worker]
        if trial.suspicion.is_isolated:
            return not trial.until_ms
        return trial.held < trial.suspicion.group

    def _has_active_workers(self) -> bool:
        return any(
            other not in self.silent and (count or other in self.credit)
            for other, count in self.held.items()
        )

    def _room_in_group(self, worker: int, waiting: Waiting) -> int:
        """Return how many suspects of ``ready`` a worker that ``may_take`` them gets now."""
        assert waiting.suspicion is not None
        trial = self.trials.get(worker)
        if trial is None or trial.suspicion.is_isolated:
            return min(self.credit[worker], waiting.suspicion.group)
        return min(self.credit[worker], trial.suspicion.group - trial.held)

    def _room_for_isolated(self, worker: int, waiting: Waiting) -> int:
        assert waiting.suspicion is not None
        trial, room = self.trials.get(worker), waiting.suspicion.group
        if worker in self.silent and self._has_active_workers():
            return 0
        if trial is not None and trial.suspicion.is_isolated:
            room = max(0, min(room, trial.suspicion.group) - trial.held)
        elif self.held[worker] and self.drain_until_ms:
            return 0
        return min(self.credit[worker], room)

    def lock(self, worker: int, first: int, end: int, now_ms: int) -> int:
        """Grant an offer or a part of it, end the worker's turn, and return the delivery count."""
        taken = self.alone.take(first, end) if self.alone.rows else ()
        ((_, _, waiting),) = taken or self.ready.take(first, end)
        if (left := self.credit.pop(worker) - (end - first)) > 0:
            self.credit[worker] = left
        lock = Lock(
            worker, self._deadline(worker, now_ms), waiting.deliveries + 1, waiting.scan_seq
        )
        if waiting.suspicion:
            lock = self._try(lock, waiting.suspicion, end - first, now_ms)
        self._hold(first, end, lock)
        if lock.deliveries == 1:
            return 1
        return rules.delivery_count(lock.deliveries, self._max_deliveries(worker))

    def _try(self, lock: Lock, suspicion: Suspicion, count: int, now_ms: int) -> Lock:
        """Add suspects to their worker's group or start a new one, and return their lock."""
        worker, blame = lock.worker, Blame.NOTHING
        trial, is_idle = self.trials.get(worker), not self.held[worker]
        is_last = rules.is_exhausted(lock.deliveries, self._max_deliveries(worker))
        if suspicion.deaths == 1 and not (is_last and suspicion.group == 1):
            # After one death they all run together, so there is no group to hold back.
            return replace(lock, suspicion=suspicion)
        if suspicion.is_alone or (suspicion.group == 1 and is_idle):
            blame = Blame.EXPIRY
        if trial is None or (suspicion.is_isolated and not trial.suspicion.is_isolated):
            until_ms = self.end_of_wait(now_ms) if is_idle or not suspicion.is_isolated else 0
            if suspicion.is_alone and is_idle and is_last:
                until_ms, blame = NEVER, Blame.EVERYTHING
            self.trials[worker] = Trial(suspicion, count, until_ms)
            self.due_ms = min(self.due_ms, until_ms or NEVER)
        elif suspicion.is_isolated == trial.suspicion.is_isolated:
            self.trials[worker] = replace(trial, held=trial.held + count)
        if self.terms[worker].reports_running:
            blame = Blame.NOTHING
        return replace(lock, suspicion=suspicion, blame=blame)

    def is_reserved(self, worker: int) -> bool:
        """Return whether a worker holds a single suspect, and must get nothing else for now."""
        trial = self.trials.get(worker)
        return trial is not None and trial.suspicion.group == 1 and bool(trial.until_ms)

    def end_of_wait(self, now_ms: int) -> int:
        """Return until when a suspect may hold up other messages."""
        return now_ms + rules.alone_wait_ms(self.settings.ack_wait_ms)

    def holds(self, worker: int, first: int, end: int) -> bool:
        """Return whether a worker holds the locks of a whole range."""
        own = [row for row in self.locked.within(first, end) if row[2].worker == worker]
        return count_of(own) == end - first

    def reclaim(self, worker: int, ranges: Iterable[Range], now_ms: int, room: int) -> Ranges:
        """Lock again what a worker says it still works on. Return what it does not get [C84].

        Args:
            room: how many messages may be added to the unfinished ones.
        """
        refused: list[Range] = []
        deadline_ms = self._deadline(worker, now_ms)
        for first, end in ranges:
            for a, b, lock in self.orphaned.take(first, end):
                again = replace(lock, worker=worker, deadline_ms=deadline_ms)
                again = self._try(again, lock.suspicion or _ALONE, b - a, now_ms)
                self._hold(a, b, again if self.held[worker] else replace(again, blame=lock.blame))
            due = [
                row[:2]
                for row in self.delayed.within(first, end)
                if row[2].due_ms <= now_ms + self.skew_ms
            ]
            self._make_ready(self.delayed.take(due))
            for a, b, waiting in (*self.ready.take(first, end), *self.alone.take(first, end)):
                deliveries = max(1, waiting.deliveries)
                self._hold(a, b, Lock(worker, deadline_ms, deliveries, waiting.scan_seq))
            for a, b, is_inherited in self.redriven.within(first, end):
                if is_inherited:
                    self.redriven.take(a, b)
                    self._hold(a, b, Lock(worker, deadline_ms, 1))
            for a, b, _ in self.unread.within(first, min(end, self.inherited_end)):
                if count := min(b - a, room):
                    room -= count
                    self.unread.take(a, a + count)
                    self._hold(a, a + count, Lock(worker, deadline_ms, 1))
            own = [row for row in self.locked.within(first, end) if row[2].worker == worker]
            refused += missing(own, first, end)
        return merged(refused)

    # --- what workers say ---

    def settle(
        self, worker: int, disposition: Disposition, ranges: Iterable[Range], now_ms: int,
        *, delay_ms: int = 0, reason: str = "",
    ) -> Ranges:  # fmt: skip
        """Apply what a worker says about messages of this generation. Return what is refused."""
        refused: list[Range] = []
        for first, end in ranges:
            own = self._unlock(worker, first, end, is_final=disposition is not Disposition.EXTEND)
            unowned = end - first
            for a, b, lock in own:
                unowned -= b - a
                if disposition is Disposition.EXTEND:
                    self._hold(a, b, self._extended(lock, now_ms, delay_ms))
                elif disposition is Disposition.ACK or lock.is_finished:
                    self._finished.append((a, b))
                elif disposition is Disposition.REJECT:
                    self._reject(a, b, lock, reason or "rejected by its worker")
                elif disposition is Disposition.NACK:
                    self._nack(a, b, lock, delay_ms and now_ms + self.skew_ms + delay_ms, reason)
                else:
                    self._wait(a, b, Waiting(lock.deliveries - 1, lock.scan_seq, 0, lock.suspicion))
            if unowned:
                counts = self.counts_without_lock(worker, disposition)
                for part in missing(own, first, end):
                    refused += self._acknowledge_late(*part) if counts else [part]
        return merged(refused) if refused else ()

    def blame(self, worker: int, offset: int, blame: Blame) -> None:
        """Record what is known about how a worker's program runs one of its messages [C140]."""
        for first, end, lock in self._unlock(worker, offset, offset + 1, is_final=False):
            # Only a suspect that was isolated has had its share of accidents.
            is_early = blame is Blame.EVERYTHING and not (
                lock.suspicion and lock.suspicion.is_alone
            )
            self._hold(first, end, replace(lock, blame=Blame.EXPIRY if is_early else blame))

    def abandon(self, worker: int, ranges: Iterable[Range], loss: Loss) -> None:
        """Take back messages that a worker's program took, and had not finished when it ended."""
        held = self.held[worker]
        for span in ranges:
            for first, end, lock in self._unlock(worker, *span):
                self._lose(first, end, lock, loss, held)

    def gives_up(self, lock: Lock, loss: Loss) -> bool:
        """Return whether a delivery that ends without an answer makes a dead letter [C140]."""
        is_last = rules.is_exhausted(lock.deliveries, self._max_deliveries(lock.worker))
        return is_last and not lock.is_finished and rules.is_to_blame(lock.blame, loss)

    def counts_without_lock(self, worker: int, disposition: Disposition) -> bool:
        """Return whether a worker may say this about a message that it does not hold [C85]."""
        return disposition is Disposition.ACK and not self.terms[worker].needs_lock

    def _acknowledge_late(self, first: int, end: int) -> Ranges:
        # Every hole costs memory, so a worker cannot make any number of them.
        inherited_end = self.inherited_end if len(self.unread.rows) < rules.HOLES_MAX else 0
        refused = merged(
            [
                *self.rejecting.within(first, end),
                *self.rejected.within(first, end),
                *self.blocked.within(first, end),
                *self.unread.within(max(first, inherited_end), end),
            ]
        )
        unlocked = self.unread, self.redriven, self.ready, self.alone, self.orphaned
        for part in missing(refused, first, end):
            self._finished += [row[:2] for row in self.delayed.take([part])]
            for spans in unlocked:
                self._finished += [row[:2] for row in spans.take(*part)]
            for a, b, lock in self.locked.take(*part):
                # The other worker is still running it, so the next of its key must wait [C88].
                self.locked.put(a, b, replace(lock, is_finished=True))
                self._finished.append((a, b))
        return refused

    def finish_rejected(self, ranges: Iterable[Range]) -> None:
        """Finish durably rejected messages, once they are durable in the dead-letter channel."""
        for first, end in ranges:
            self._dead += [row[:2] for row in self.rejected.take(first, end)]

    # --- time ---

    def expire(self, now_ms: int) -> None:
        """End the locks, the delays and the waits that are over."""
        if now_ms < self.due_ms:
            return
        if now_ms >= self.reclaim_until_ms:
            self.reclaim_until_ms = 0
        self.silent = {worker: until for worker, until in self.silent.items() if until > now_ms}
        expired = [row for row in self.locked if row[2].deadline_ms <= now_ms]
        lost = Counter[int]()
        for first, end, lock in expired:
            lost[lock.worker] += end - first
        for first, end, lock in expired[:EXPIRED_RANGES]:
            self._unlock(lock.worker, first, end)
            self._lose(first, end, lock, Loss.EXPIRED, lost[lock.worker])
            self.silent[lock.worker] = self._deadline(lock.worker, now_ms)
        for first, end, lock in [row for row in self.orphaned if row[2].deadline_ms <= now_ms]:
            self.orphaned.take(first, end)
            self._give_up(first, end, lock, Loss.DISAPPEARED.value)
            self._clear_suspects()
        self.due_ms = min(
            self._end_waits_for_suspects(now_ms),
            self.reclaim_until_ms or NEVER,
            min(self.silent.values(), default=NEVER),
            self._end_delays(now_ms),
            min([row[2].deadline_ms for row in (*self.locked, *self.orphaned)], default=NEVER),
        )

    def _end_delays(self, now_ms: int) -> int:
        """Let some of the due messages wait for a worker, and return when to look again."""
        if not self.delayed:
            return NEVER
        # Blocked messages do not count here, because they may be waiting for a delayed one.
        if self.ready.count + self.locked.count >= rules.QUEUE_UNFINISHED:
            return now_ms + FULL_MS
        self._make_ready(self.delayed.take_due(now_ms + self.skew_ms, DUE_PAGES))
        return self.delayed.next_due_ms(NEVER + self.skew_ms) - self.skew_ms

    def _make_ready(self, due: list[tuple[int, int, Appointment]]) -> None:
        for first, end, appointment in due:
            self.ready.put(first, end, Waiting(appointment.deliveries, appointment.scan_seq))

    def _end_waits_for_suspects(self, now_ms: int) -> int:
        """Stop holding up messages whose time is over, and return when to look again."""
        if not self.alone:
            self.drain_until_ms = NEVER
        elif self.drain_until_ms == NEVER:
            self.drain_until_ms = self.end_of_wait(now_ms)
        elif self.drain_until_ms <= now_ms:
            self.drain_until_ms = 0
        self.trials = {
            worker: trial if trial.until_ms > now_ms else replace(trial, until_ms=0)
            for worker, trial in self.trials.items()
            if trial.until_ms > now_ms or trial.suspicion.is_isolated
        }
        ends = [self.drain_until_ms, *(trial.until_ms for trial in self.trials.values())]
        return min(until or NEVER for until in ends)

    # --- the log ---

    @property
    def has_progress(self) -> bool:
        """Whether there is anything to write."""
        return bool(self._finished or self._returned or self._rejected or self._dead)

    @property
    def may_delay_progress(self) -> bool:
        """Whether there are only acknowledgements to write, and no message waits for them [C88]."""
        return bool(self._finished) and not (
            self._returned or self._rejected or self._dead or self.keys is not None
        )

    def progress(self, vcid: int, name: str) -> QueueProgress:
        """Return all that has happened since the last call, as one record [C85]."""
        record = QueueProgress(
            channel=vcid,
            name=name,
            generation=self.generation,
            finished=merged(self._finished),
            returned=tuple(self._returned),
            rejected=tuple(self._rejected),
            dead=merged(self._dead) if self._dead else (),
        )
        self._finished, self._returned, self._rejected, self._dead = [], [], [], []
        return record

    def confirm(self, record: QueueProgress) -> None:
        """Take note that a record of this generation is durable."""
        for first, end, _ in record.rejected:
            for row in self.rejecting.take(first, end):
                self.rejected.put(*row)
        if self.keys is None:
            return
        for closed in merged([*record.finished, *record.rejected, *record.dead]):
            # A message that is still locked is recorded as finished again when its lock ends.
            for part in self.unlocked_parts(*closed):
                for offset in self.keys.close(*part):
                    for freed in self.blocked.take(offset, offset + 1):
                        if freed[2].due_ms:
                            self._start_waiting([freed])
                        else:
                            self.ready.put(*freed)
        self._admit_redriven()

    def unlocked_parts(self, first: int, end: int) -> list[Range]:
        """Return the parts of a closed range that let the next messages of their keys go [C88]."""
        return missing(self.locked.rows, first, end)

    # --- moving messages between the maps ---

    def _deadline(self, worker: int, now_ms: int, lock_ms: int = 0) -> int:
        return now_ms + (lock_ms or self.terms[worker].lock_ms or self.settings.ack_wait_ms)

    def _max_deliveries(self, worker: int) -> int:
        # The worker of an orphaned message has left.
        own = self.terms[worker].max_deliveries if worker in self.terms else 0
        return own or self.settings.max_deliveries

    def _extended(self, lock: Lock, now_ms: int, lock_ms: int) -> Lock:
        # A report that the time was running out says nothing about the new deadline.
        is_outdated = lock.blame is Blame.EXPIRY and self.terms[lock.worker].reports_running
        blame = Blame.NOTHING if is_outdated else lock.blame
        return replace(lock, deadline_ms=self._deadline(lock.worker, now_ms, lock_ms), blame=blame)

    def _hold(self, first: int, end: int, lock: Lock) -> None:
        self.locked.put(first, end, lock)
        self.held[lock.worker] += end - first
        self.due_ms = min(self.due_ms, lock.deadline_ms)

    def _unlock(
        self, worker: int, first: int, end: int, *, is_final: bool = True
    ) -> list[tuple[int, int, Lock]]:
        own, locked = [], self.locked
        for row in locked.take(first, end):
            a, b, lock = row
            if lock.worker != worker:
                locked.put(a, b, lock)
                continue
            own.append(row)
            self.held[worker] -= b - a
            if lock.suspicion and is_final:
                self._leave_trial(worker, lock.suspicion, b - a)
        return own

    def _leave_trial(self, worker: int, suspicion: Suspicion, count: int) -> None:
        trial = self.trials.get(worker)
        if trial is not None and trial.suspicion.is_isolated == suspicion.is_isolated:
            if trial.held > count:
                self.trials[worker] = replace(trial, held=trial.held - count)
            else:
                del self.trials[worker]

    def _wait_all(self, rows: list[tuple[int, int, Waiting]]) -> None:
        """Do the same as ``_wait`` for sorted rows, but change each page only once."""
        delayed = []
        for first, end, waiting in rows:
            if waiting.due_ms:
                due = Appointment(waiting.due_ms, waiting.deliveries, waiting.scan_seq)
                delayed.append((first, end, due))
                self.due_ms = min(self.due_ms, waiting.due_ms - self.skew_ms)
            else:
                self._wait(first, end, waiting)
        self.delayed.put(delayed)

    def _wait(self, first: int, end: int, waiting: Waiting) -> None:
        if waiting.due_ms:
            self._wait_all([(first, end, waiting)])
        elif waiting.suspicion and waiting.suspicion.is_isolated:
            if not self.alone:
                self.drain_until_ms, self.due_ms = NEVER, 0
            self.alone.put(first, end, waiting)
        else:
            self.ready.put(first, end, waiting)

    def _nack(self, first: int, end: int, lock: Lock, due_ms: int, reason: str) -> None:
        if rules.is_exhausted(lock.deliveries, self._max_deliveries(lock.worker)):
            self._give_up(first, end, lock, reason or "its worker sent a nack")
        else:
            self._come_back(first, end, Waiting(lock.deliveries, lock.scan_seq, due_ms))

    def _lose(self, first: int, end: int, lock: Lock, loss: Loss, held: int) -> None:
        """End a delivery without an answer. ``held`` is the number of all that its worker loses."""
        if lock.is_finished:
            self._finished.append((first, end))
        elif self.gives_up(lock, loss):
            self._give_up(first, end, lock, loss.value)
            if loss is not Loss.EXPIRED:
                self._clear_suspects()
        else:
            deliveries = rules.delivery_count(lock.deliveries, self._max_deliveries(lock.worker))
            suspicion = lock.suspicion
            if loss is not Loss.CLOSED:
                suspicion = rules.after_death(suspicion, held)
            self._come_back(first, end, Waiting(deliveries, lock.scan_seq, 0, suspicion))

    def _clear_suspects(self) -> None:
        """Let the isolated suspects run freely again, because the cause of the deaths is found."""
        for first, end, waiting in self.alone.take(0, NEVER):
            self._come_back(first, end, replace(waiting, suspicion=None))

    def _give_up(self, first: int, end: int, lock: Lock, why: str) -> None:
        limit = self._max_deliveries(lock.worker)
        self._reject(first, end, lock, f"max_deliveries ({limit}) reached: {why}")

    def _come_back(self, first: int, end: int, waiting: Waiting) -> None:
        self._wait(first, end, waiting)
        stored: bool | tuple[int, int] = False
        if suspicion := waiting.suspicion:
            stored = (suspicion.deaths, suspicion.group) if self.stores_suspicions else True
        self._returned.append((first, end, Return(waiting.deliveries, waiting.due_ms, stored)))

    def _reject(self, first: int, end: int, lock: Lock, reason: str) -> None:
        if not self.settings.dead_letters:
            self._dead.append((first, end))
            return
        count = rules.delivery_count(lock.deliveries, self._max_deliveries(lock.worker))
        rejection = Rejection(count, reason[:REASON_MAX_CHARS])
        self.rejecting.put(first, end, rejection)
        self._rejected.append((first, end, rejection))

    # --- for the model checker ---

    def copy(self) -> Deliveries:
        """Return an independent copy."""
        other = copy(self)
        for name in (*_SPANS, *_DICTS, *_LISTS):
            setattr(other, name, getattr(self, name).copy())
        other.keys = self.keys and self.keys.copy()
        return other

    def state(self) -> tuple[object, ...]:
        """Return a hashable value that is equal for equal states."""
        return (
            *(tuple(getattr(self, name)) for name in (*_SPANS, *_LISTS)),
            *(tuple(getattr(self, name).items()) for name in _DICTS),
            (self.keys and self.keys.state(), self.copies),
            (
                self.settings,
                self.generation,
                self.inherited_end,
                self.reclaim_until_ms,
                self.drain_until_ms,
                self.due_ms,
            ),
        )
