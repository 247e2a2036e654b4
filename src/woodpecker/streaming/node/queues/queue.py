"""Runs one work queue for its leader. ``core/queues/deliveries.py`` has the rules."""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.streaming.auth.read_rates import Rates, Reader
from woodpecker.streaming.core.batch_meta import Cut, Delete, Trim
from woodpecker.streaming.core.features import DELAYED_JOBS
from woodpecker.streaming.core.offsets import Offsets, delivered
from woodpecker.streaming.core.queues import rules
from woodpecker.streaming.core.queues.copies import before_copies, copy_at
from woodpecker.streaming.core.queues.deliveries import NEVER, Deliveries
from woodpecker.streaming.core.queues.records import (
    DELAY_MAX_MS,
    LOCK_MAX_MS,
    ConfigureQueue,
    Disposition,
    QueueDescription,
    QueueProgress,
    QueueSettings,
    Rejection,
    ReopenJobs,
    StageCopies,
    StartQueue,
)
from woodpecker.streaming.core.queues.spans import Range, Ranges, merged, overlapping
from woodpecker.streaming.core.read.tail_buffer import Slot
from woodpecker.streaming.core.refusals import Refusal, Refused
from woodpecker.streaming.core.tables.finishes import Finish
from woodpecker.streaming.core.tables.queues import first_needed, skipping_copies
from woodpecker.streaming.core.values import Start, StartForm
from woodpecker.streaming.core.write.admission import gone
from woodpecker.streaming.node.queues.chunks import Chunk, Handout, chunk_of_copy
from woodpecker.streaming.node.queues.dispatch import dispatch
from woodpecker.streaming.node.queues.draining import tell_if_drained
from woodpecker.streaming.node.queues.leading import DelayedLoad, Leading, QueueLoad
from woodpecker.streaming.node.queues.payloads import Payloads
from woodpecker.streaming.node.queues.progress import ProgressWriter
from woodpecker.streaming.node.queues.round_memory import RoundMemory
from woodpecker.streaming.node.queues.source import STRETCH_BYTES, read_stretch, resolve_start
from woodpecker.streaming.node.queues.starting import as_refusals, check_change, invalid, overtaken
from woodpecker.streaming.node.read.log_batch import Ephemeral, LogBatch
from woodpecker.streaming.node.read.tail import TailBudget
from woodpecker.streaming.node.sequencer import Answer

# Looking for expired locks and delays passes over all of them. Pausing a millisecond for this many
# keeps that to a few percent of the time, however many different deadlines there are.
RANGES_PER_PAUSE_MS = 200
LOOK_MS = 60_000  # the longest sleep of the timer, because the clock of delays may jump
STEP_RANGES = 500  # scattered locks are settled or taken back so many at a time

UNLIMITED = 1 << 62
_NO_OFFSETS = Offsets()


@dataclass(frozen=True, slots=True, kw_only=True)
class Surroundings:
    """What the queues of one leader share.

    Attributes:
        now_ms: milliseconds since 1970, on a clock that does not jump.
        skew_ms: how far the clock of delays is ahead of that one [C1610].
        on_rejected: called when rejections have become durable.
        on_end: called when a queue has ended.
    """

    leader: Leading
    budget: TailBudget
    load: QueueLoad
    delayed: DelayedLoad
    tasks: Scope
    now_ms: Callable[[], int]
    skew_ms: Callable[[], int]
    on_rejected: Callable[[Queue], None]
    on_end: Callable[[Queue], None]


class Queue:
    """Delivers one channel's messages to the workers of one queue, on one event loop.

    It has no task while nothing is being read and no lock or delay is running. Every error is a
    ``Refused``.

    Attributes:
        state: for ``AttachedWorker``. Others use the methods.
        ended: why the queue is no longer served here, or None.
    """

    wants_ticks = False

    def __init__(self, around: Surroundings, vcid: int, name: str, state: Deliveries) -> None:
        self.vcid = vcid
        self.name = name
        self.state = state
        self.ended: Refusal | None = None
        self.now_ms, self.skew_ms = around.now_ms, around.skew_ms
        self._around = around
        self._leader = leader = around.leader
        self._end = leader.sequencer.acked_offset(vcid)
        self._workers: dict[int, AttachedWorker] = {}
        self._attached = 0
        self._payloads: Payloads | None = None
        self._writer = ProgressWriter(leader, around.tasks, self._take_progress, self._written)
        self._counted = 0  # its part of the node's unfinished messages
        self._delayed = 0  # its part of the log's delayed ones
        self._timer: asyncio.Task[None] | None = None
        self._timer_ms = NEVER
        self._paused_until_ms = 0
        self._is_scheduled = self._is_running = False
        self._durable_generation = -1
        self._offsets, self._ends = leader.sequencer.fold.offsets, leader.sequencer.fold.finished
        self._first = 0  # it needed no message below this when ``_skip_removed`` last looked
        self._quota = Reader(self.wake, program=("queue", name))
        memory = around.budget.memory
        self.usage = memory.new_usage()  # the queue and all its workers count as one client
        self._memory = RoundMemory(memory, lambda: f"queue {name}", self.wake, usage=self.usage)
        self._small_bytes = memory.small_bytes
        self._listening = leader.listeners.join(self)
        self._begin()

    @property
    def settings(self) -> QueueSettings:
        """The settings in force."""
        return self.state.settings

    @property
    def generation(self) -> int:
        """Changes when the queue is reset, created anew or restored."""
        return self.state.generation

    @property
    def room(self) -> int:
        """How many more unfinished messages the limits allow."""
        own = self.state.unfinished
        if self._delayed:
            own += self._excess_delayed()
        return rules.room_for(own, self._around.load.unfinished - self._counted + own)

    def _excess_delayed(self) -> int:
        if self._leader.sequencer.fold.features < DELAYED_JOBS:
            # The fold cannot pack them yet, and copies them all for each record.
            return self.state.delayed.count
        return rules.excess_delayed(self.state.delayed.count, self._around.delayed.count)

    @property
    def is_overtaken(self) -> bool:
        """Whether unfinished messages were removed, which stops it until it is reset [C1033]."""
        return self.state.is_overtaken_by(self._offsets.get(self.vcid, _NO_OFFSETS).start)

    # --- workers ---

    def attach(
        self, on_messages: Callable[[Sequence[Handout]], None], on_end: Callable[[Refusal], None],
        *, is_kafka: bool = False, reports_running: bool = False, lock_ms: int = 0,
        max_deliveries: int = 0,
    ) -> AttachedWorker:  # fmt: skip
        """Add a worker without credit. Neither callback may raise.

        Args:
            on_messages: gets messages that are already locked for the worker.
            on_end: called once if the queue ends or cannot be read, but not after ``detach``.
            is_kafka: it needs the lock to acknowledge, and takes record batches as they are stored.
            reports_running: its messages are blamed only after a call of ``blame`` [C140].
            lock_ms, max_deliveries: replace the queue's settings for this worker, unless 0.
        """
        self._check()
        if self.is_overtaken:
            raise Refused(overtaken(self._leader, self.vcid, self.name))
        self._attached += 1
        self._note_level()
        worker = AttachedWorker(self, self._attached, on_messages, on_end, is_kafka=is_kafka)
        terms = rules.WorkerTerms(
            needs_lock=is_kafka,
            reports_running=reports_running,
            lock_ms=lock_ms,
            max_deliveries=max_deliveries,
        )
        self._workers[worker.number] = worker
        self.state.attach(worker.number, terms)
        return worker

    def remove(self, worker: AttachedWorker, why: Refusal) -> None:
        """Take a worker out. ``AttachedWorker.detach`` calls this."""
        worker.ended = why
        del self._workers[worker.number]
        self._note_level()
        # Kafka's clients cannot reclaim their locks.
        return_by_ms = 0 if worker.is_kafka else self.now_ms() + rules.RETURN_MS
        self._detach(self.state, worker.number, 0, return_by_ms)
        if not self._workers:
            self._drop_payloads()
            self._quota.leave()
            self._memory.release()

    def _note_level(self) -> None:
        self.state.stores_suspicions = self._leader.sequencer.fold.features >= DELAYED_JOBS

    def _detach(self, state: Deliveries, number: int, first: int, return_by_ms: int) -> None:
        """Take back a worker's locks from an offset on, in steps if they are scattered."""
        rows = state.locked.rows
        at = overlapping(rows, first, NEVER)[0] + STEP_RANGES
        if state.held[number] <= STEP_RANGES or at >= len(rows):
            state.detach(number, return_by_ms)
        else:
            state.set_credit(number, 0)
            state.take_back(number, (first, end := rows[at][0]), return_by_ms)
            asyncio.get_running_loop().call_soon(self._detach, state, number, end, return_by_ms)
        self.wake()

    def lock_rest(self, worker: AttachedWorker, handout: Handout) -> None:
        """Give a Kafka worker the rest of a record batch, which it is sent in any case."""
        worker.change_credit(handout.chunk.end - handout.end, UNLIMITED)
        if worker.credit > 0:
            if self._leader.read_rates(self.vcid):
                # Workers that wait for the quota would be sent the whole batch once more.
                self.state.put_first(worker.number)
            worker.paid = handout.chunk
            self.state.hear(worker.number)
            self.run()
            worker.paid = None
        worker.change_credit(0, UNLIMITED)

    def when_durable(self, answer: Answer) -> None:
        """Call ``answer`` once all that workers have said so far is durable, which may be now."""
        if self.ended is not None:
            refusal = self.ended
            self._leader.sequencer.after_all(lambda _: answer(refusal))
        elif self._writer.is_idle and not self.state.has_progress:
            answer(None)
        else:
            self._writer.wait(answer)
            self.wake()

    async def durable(self) -> None:
        """Wait until all that workers have said so far is durable."""
        done: asyncio.Future[Refusal | None] = asyncio.get_running_loop().create_future()
        self.when_durable(lambda refusal: None if done.done() else done.set_result(refusal))
        if (refusal := await done) is not None:
            raise Refused(refusal)

    # --- administration ---

    async def configure(self, settings: QueueSettings) -> None:
        """Change the settings durably. Locks that are running keep their deadlines."""
        self._check()
        check_change(self.name, self.settings, settings)
        if settings != self.settings:
            record = ConfigureQueue(channel=self.vcid, name=self.name, settings=settings)
            self._leader.write_record(record)
            self.state.settings = settings
            self._drop_payloads()
            self.wake()
        await self._leader.settled()

    async def reset(self, start: Start | int) -> None:
        """Begin a new generation at ``start``. The workers stay, but lose their locks [C85].

        Delays, delivery counts and dead letters that are not yet in their channel are dropped.
        No position leads back to a copy, so only a reset to the latest one skips copies [C1603].
        """
        self._check()
        leader = self._leader
        with as_refusals():
            first = await resolve_start(leader, self.vcid, start)
        self._check()
        first = max(first, self._offsets[self.vcid].start)
        record = StartQueue(channel=self.vcid, name=self.name, settings=self.settings, first=first)
        leader.write_record(record)
        rows, key = leader.sequencer.fold.queues, (self.vcid, self.name)
        if isinstance(start, Start) and start.form is StartForm.LATEST:
            for part in skipping_copies(*key, rows[key]):
                leader.write_record(part)
        old, self.state = self.state, Deliveries(rows[key])
        self._note_level()
        for number, worker in self._workers.items():
            self.state.attach(number, old.terms[number])
            worker.change_credit(worker.credit, worker.credit_bytes)
        await self._rewind()

    async def reopen(self, record: ReopenJobs, staging: Iterable[StageCopies] = ()) -> None:
        """Durably reopen messages that ``redriving.py`` has checked. Locks stay as they are."""
        self._check()
        self._leader.write_records([*staging, record])
        self.state.reopen(self._leader.sequencer.fold.queues[self.vcid, self.name], record)
        await (self._rewind() if record.jobs else self._leader.settled())

    async def _rewind(self) -> None:
        """Look at earlier offsets again, once the record that has asked for that is durable."""
        self._first, self._durable_generation = 0, -1
        self._drop_payloads()
        self._begin()
        await self._leader.settled()

    def describe(self) -> QueueDescription:
        """Count the queue's messages by their state. This does not prove ownership."""
        self._check()
        self._skip_removed()
        state, fold = self.state, self._leader.sequencer.fold
        start = min(fold.offsets[self.vcid].start, self._end)
        return QueueDescription(
            vcid=self.vcid,
            name=self.name,
            settings=self.settings,
            generation=self.generation,
            first=max(fold.queues[self.vcid, self.name].first, start),
            end=self._end,
            waiting=state.count_waiting(start, self._end),
            running=state.running,
            delayed=state.delayed.count,
            suspects=state.suspects,
            rejected=state.rejecting.count + state.rejected.count,
            dead=fold.queues[self.vcid, self.name].dead,
            workers=len(self._workers),
            is_at_limit=self.room == 0,
        )

    # --- dead letters ---

    def rejected(self) -> list[tuple[int, int, Rejection]]:
        """Return the ranges that are durably rejected but not finished."""
        return list(self.state.rejected)

    async def read(
        self, first: int, end: int, last_read: Chunk | None = None
    ) -> tuple[list[Handout], int]:
        """Return the messages at the start of a range, and the offset up to which that is all.

        Args:
            last_read: the chunk of an earlier result, which spares reading and unpacking it again.
        """
        self._check()
        copies = self.state.copies
        if copy := copy_at(copies, first):
            chunks, reached = [chunk_of_copy(first, copy, self._leader.term)], first + 1
        elif last_read is not None and last_read.offset <= first < last_read.end:
            chunks, reached = [last_read], last_read.end
        else:
            with as_refusals():
                stretch = await read_stretch(self._leader, self.vcid, self.settings, (first, end))
            chunks, reached = stretch.chunks, stretch.end
        end = before_copies(copies, first + 1, end)
        handouts: list[Handout] = []
        budget, size_bytes = WorkBudget(self._leader.listeners.scheduler), 0
        for chunk in chunks:
            at = max(first, chunk.offset)
            while at < min(end, chunk.end):
                if size_bytes >= STRETCH_BYTES:
                    return handouts, at
                part = await budget.run(chunk.unpack(at))
                ranges = merged((max(a, first), min(b, end)) for a, b in part.present)
                handouts += [Handout(chunk, part, a, b, 0, self.generation, 0) for a, b in ranges]
                at, size_bytes = part.end, size_bytes + part.size_bytes
        return handouts, min(reached, end)

    def finish_rejected(self, generation: int, ranges: Iterable[Range]) -> None:
        """Finish rejected messages whose dead letters are durable."""
        if self.ended is None and generation == self.generation:
            self.state.finish_rejected(ranges)
            self.wake()

    # --- running ---

    def show(self, slot: Slot[LogBatch | Ephemeral]) -> None:
        """Take note of a batch that was just acknowledged."""
        batch = slot.content
        if slot.vcid != self.vcid or not isinstance(batch, LogBatch):
            return
        column = batch.meta.column
        if column.offset >= 0:
            self._end = column.offset + delivered(column.body, batch.meta.count)
            if self._payloads is not None:
                if column.offset < self._stable_end():
                    self._payloads.show(batch)
                self.wake()
            elif self.state.credit or self.vcid in self._ends:
                self.wake()
        elif isinstance(column.body, Delete):
            self.end(gone(self.vcid))
        elif isinstance(column.body, Trim | Cut | Finish):
            self._drop_payloads()
            self.wake()

    @property
    def has_backlog(self) -> bool:
        """Whether any message may be waiting for a worker."""
        state = self.state
        return bool(state.ready.rows or state.alone.rows) or state.next_unread < self._end

    def wake(self) -> None:
        """Run in the next turn of the event loop, so that all that arrives together is one round."""
        if not self._is_scheduled and self.ended is None:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._run_scheduled)

    def _run_scheduled(self) -> None:
        self._is_scheduled = False
        self.run()

    def run(self) -> None:  # noqa: PLR0912  every further call would cost each job
        """Deliver what can be delivered, write what has happened, and set the timer."""
        if self._is_running or self.ended is not None:
            self.wake()
            return
        state = self.state
        if self._first < self._offsets.get(self.vcid, _NO_OFFSETS).start:
            self._skip_removed()
        if state.credit and self._durable_generation == state.generation:
            self._is_running = True
            try:
                self._deliver(state)
            finally:
                self._is_running = False
            if self.ended is not None:
                return
        # The workers' outboxes now count what was delivered.
        if self._memory.size_bytes and not self._memory.is_waiting:
            self._memory.release()
        if self._payloads is not None:
            self._payloads.charge()
        if (unfinished := state.unfinished) != self._counted:
            self._count(unfinished)
        if self._delayed or state.delayed.count:
            self._count_delayed(state.delayed.count)
        if state.due_ms < self._timer_ms:
            self._set_timer()
        if self.vcid in self._ends and self._writer.is_idle:
            tell_if_drained(self._leader, self.vcid, state, self._workers.values())
        if state.may_delay_progress:
            self._writer.write_soon()
        else:
            self._writer.write()

    def serve_credit(self) -> None:
        """Run, unless it is certain that new credit finds no message."""
        if self._payloads is None or self.has_backlog:
            self.run()

    def write_progress(self) -> None:
        """Write what has happened without waiting for more."""
        self._writer.flush()

    def end(self, why: Refusal) -> None:
        """Stop for good, and tell the workers. Their locks are forgotten, not returned."""
        if self.ended is not None:
            return
        self.ended = why
        self._leader.listeners.leave(self, self._listening)
        self._quota.leave()
        self._memory.close()
        self._drop_payloads()
        self._count(0)
        self._count_delayed(0)
        if self._timer is not None:
            self._timer.cancel()
        self._around.on_end(self)
        self._writer.close(why)
        workers, self._workers = self._workers, {}
        for worker in workers.values():
            worker.ended = why
        for worker in workers.values():
            worker.on_end(why)

    def _begin(self) -> None:
        """Deliver only once the record that began this generation is durable [C83]."""
        self._leader.sequencer.after_all(partial(self._begun, self.generation))

    def _begun(self, generation: int, failure: Refusal | None) -> None:
        if failure is None:
            self._durable_generation = generation
            self.wake()

    def _check(self) -> None:
        if self.ended is not None:
            raise Refused(self.ended)
        # The fold learns of a deletion before it is acknowledged.
        if self.vcid not in self._leader.sequencer.fold.vchannels:
            raise Refused(gone(self.vcid))

    def _skip_removed(self) -> None:
        """Stop if messages wait below the channel's start. A share group's queue skips them.

        A message that was locked when the start moved may come back at any later time.
        """
        fold = self._leader.sequencer.fold
        row = fold.queues.get((self.vcid, self.name))
        if row is not None:
            self._first, start = first_needed(row), fold.offsets[self.vcid].start
            if self.is_overtaken:
                self._dismiss(overtaken(self._leader, self.vcid, self.name))
            elif (
                self._first < start
                and (self.state.unfinished or self.state.delayed)
                and not self.settings.holds
            ):
                self.state.skip(0, start)

    def _dismiss(self, why: Refusal) -> None:
        for worker in list(self._workers.values()):
            if worker.ended is None:
                worker.release_all()
                self.remove(worker, why)
                worker.on_end(why)

    def _stable_end(self) -> int:
        oldest = self._leader.isolation.oldest_open(self.vcid)
        return self._end if oldest is None or not self.settings.is_committed else oldest.offset

    def _deliver(self, state: Deliveries) -> None:
        if self._payloads is None:
            around = self._around
            self._payloads = Payloads(
                self._leader,
                self.vcid,
                state,
                around.budget,
                around.tasks,
                self._was_read,
                self._quota,
                self.skew_ms,
            )
        if not self.has_backlog:
            return
        end = self._stable_end()
        if not (state.ready.rows or state.alone.rows or state.next_unread < end):
            return
        # Messages wait for a quota before they are locked, so that no lock runs out.
        rates = self._leader.read_rates(self.vcid)
        most_bytes = self._quota.room(rates)
        if not most_bytes and self._workers[next(iter(state.credit))].paid is None:
            return
        handouts = dispatch(
            state, self._payloads, self._workers, end=end, room=self.room, now_ms=self.now_ms(),
            most_bytes=most_bytes, small_bytes=self._small_bytes, reserve=self._memory.extend,
        )  # fmt: skip
        if rates and handouts:
            self._charge(rates, handouts)
        for worker, given in handouts.items():
            # The callback of another worker on the same connection may have detached this one.
            if worker.ended is None:
                for run in given:
                    self._leader.counts.delivered(self.vcid, run.end - run.first, run.cost_bytes)
                worker.on_messages(given)

    def _charge(self, rates: Rates, handouts: Mapping[AttachedWorker, Sequence[Handout]]) -> None:
        for worker, given in handouts.items():
            whole = {run.chunk for run in given if worker.gets_whole(run.chunk)}
            sizes = [one.bytes_of(one.end - one.offset) for one in whole if one is not worker.paid]
            sizes += [
                run.chunk.bytes_of(run.end - run.first) for run in given if run.chunk not in whole
            ]
            self._quota.charge(rates, sum(sizes))
        # The turn may have ended before the credit did.
        self.wake()

    def _was_read(self, refusal: Refusal | None) -> None:
        if refusal is not None:
            self._dismiss(refusal)
        self.run()

    def _drop_payloads(self) -> None:
        if self._payloads is not None:
            self._payloads.close()
            self._payloads = None

    def _count(self, unfinished: int) -> None:
        self._around.load.unfinished += unfinished - self._counted
        self._counted = unfinished

    def _count_delayed(self, count: int) -> None:
        count *= rules.ORDERED_WEIGHT if self.settings.is_ordered else 1
        self._around.delayed.count += count - self._delayed
        self._delayed = count

    def _take_progress(self) -> QueueProgress | None:
        return self.state.progress(self.vcid, self.name) if self.state.has_progress else None

    def _written(self, records: list[QueueProgress]) -> None:
        has_rejected = False
        for record in records:
            if record.generation == self.state.generation:
                self.state.confirm(record)
                has_rejected = has_rejected or bool(record.rejected)
        if self.state.copies and (
            row := self._leader.sequencer.fold.queues.get((self.vcid, self.name))
        ):
            self.state.copies = row.redrives.copies
        # Only an ordered queue, and one of a finished channel, waits for a record to be durable.
        waits = self.state.keys is not None or self.vcid in self._ends
        if waits or self.state.has_progress or not self._writer.is_idle:
            self.wake()
        if has_rejected and self.ended is None:
            self._around.on_rejected(self)

    def _set_timer(self) -> None:
        if self.state.delayed:
            self.state.due_ms = min(self.state.due_ms, self.now_ms() + LOOK_MS)
        due_ms = max(self.state.due_ms, self._paused_until_ms)
        if due_ms < self._timer_ms:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_ms = due_ms
            self._timer = self._around.tasks.background(
                self._expire(), f"timer of queue {self.name}"
            )

    async def _expire(self) -> None:
        await self._leader.runtime.sleep_ms(max(0, self._timer_ms - self.now_ms()))
        state, now_ms = self.state, max(self.now_ms(), self._timer_ms)
        self._timer, self._timer_ms = None, NEVER
        state.skew_ms = self.skew_ms() - (now_ms - self.now_ms())
        state.expire(now_ms)
        ranges = len(state.locked.rows) + len(state.delayed.pages)
        self._paused_until_ms = now_ms + ranges // RANGES_PER_PAUSE_MS
        self.run()


class AttachedWorker:
    """Holds a worker's credit and passes on what it says. ``Queue.attach`` creates it.

    Deliveries use credit up, and it never comes back by itself. A hung worker therefore stops
    getting messages, even though its locks expire.

    Attributes:
        credit_bytes: one handout may overdraw it, so that a large message is not stuck.
        may_overdraw: for Kafka's workers, whether the next handout may do that.
        paid: a record batch for which the quotas were charged already, while it takes the rest.
        ended: why the worker is no longer attached, or None.
    """

    def __init__(
        self, queue: Queue, number: int, on_messages: Callable[[Sequence[Handout]], None],
        on_end: Callable[[Refusal], None], *, is_kafka: bool,
    ) -> None:  # fmt: skip
        self.queue = queue
        self.number = number
        self.on_messages = on_messages
        self.on_end = on_end
        self.on_drained: Callable[[], None] | None = None  # as in ``draining.py``
        self.is_kafka = is_kafka
        self.credit = 0
        self.credit_bytes = 0
        self.may_overdraw = True
        self.paid: Chunk | None = None
        self.ended: Refusal | None = None

    @property
    def held(self) -> int:
        """The number of messages that it has locked."""
        return 0 if self.ended else self.queue.state.held[self.number]

    @property
    def is_reserved(self) -> bool:
        """Whether it holds a suspect, and must get nothing else for now."""
        return self.queue.state.is_reserved(self.number)

    def gets_whole(self, chunk: Chunk) -> bool:
        """Return whether it is sent the whole record batch for any part of a chunk."""
        return self.is_kafka and chunk.record_batch is not None

    def held_ranges(self) -> Ranges:
        """Return the offsets of the messages that it has locked."""
        return merged(row for row in self.queue.state.locked if row[2].worker == self.number)

    def add_credit(self, messages: int, size_bytes: int = 0) -> None:
        """Ask for more. Delivery follows in the next turn of the event loop."""
        self.queue.state.hear(self.number)
        self.change_credit(self.credit + messages, self.credit_bytes + size_bytes)
        self.queue.wake()

    def set_credit(self, messages: int, size_bytes: int = UNLIMITED) -> None:
        """Replace the credit. Messages that are in memory are delivered before this returns."""
        self.change_credit(messages, size_bytes)
        if messages > 0:
            self.queue.state.hear(self.number)
            self.queue.serve_credit()

    def change_credit(self, messages: int, size_bytes: int) -> None:
        """Replace the credit without delivering anything."""
        if self.ended is None:
            self.credit, self.credit_bytes = min(messages, UNLIMITED), min(size_bytes, UNLIMITED)
            self.queue.state.set_credit(self.number, self.credit if size_bytes > 0 else 0)

    def settle(
        self, disposition: Disposition, ranges: Iterable[Range], *, generation: int | None = None,
        delay_ms: int = 0, reason: str = "",
    ) -> Ranges:  # fmt: skip
        """Apply what the worker says, and return the ranges for which it is refused [C85].

        ``Queue.when_durable`` confirms the rest.

        Args:
            generation: that of the handouts. A Kafka client has none, and needs the lock instead.
            delay_ms: the delay of a NACK, or the new lock time of an EXTEND (0: the usual one).

        Raises: Refused: the worker has ended; INVALID.
        """
        queue, checked = self.queue, self.checked(ranges)
        if delay_ms:
            most_ms = LOCK_MAX_MS if disposition is Disposition.EXTEND else DELAY_MAX_MS
            if not 0 <= delay_ms <= most_ms:
                text = f"the time of {disposition} must be 0 to {most_ms} ms, not {delay_ms}"
                raise invalid(text)
            queue.state.skew_ms = queue.skew_ms()
        if generation is not None and generation != queue.state.generation:
            return checked
        if reason:
            # A lone surrogate could not be written, and would block all later records.
            reason = reason.encode(errors="replace").decode()
        queue.wake()
        queue.state.hear(self.number)
        return queue.state.settle(
            self.number, disposition, checked, queue.now_ms(), delay_ms=delay_ms, reason=reason
        )

    def blame(self, offset: int, blame: rules.Blame) -> None:
        """Record which losses of a message that it holds are that message's failure [C140]."""
        if self.ended is None:
            self.queue.state.blame(self.number, offset, blame)

    def abandon(self, loss: rules.Loss, ranges: Iterable[Range]) -> None:
        """Return messages that its program had not finished when it ended. Raises: Refused."""
        self.queue.state.abandon(self.number, self.checked(ranges), loss)
        self.queue.wake()

    def release_all(self) -> None:
        """Take no more messages, and return those that it holds without counting the delivery."""
        self.set_credit(0)
        if self.held:
            self.settle(Disposition.RELEASE, self.held_ranges())

    def holds(self, ranges: Iterable[Range]) -> bool:
        """Return whether it holds the locks of all these messages."""
        state = self.queue.state
        return not self.ended and all(state.holds(self.number, *span) for span in merged(ranges))

    def reclaim(self, generation: int, ranges: Iterable[Range]) -> Ranges:
        """Lock again what it held before it reconnected, and return what it does not get [C84].

        Raises: Refused: the worker has ended; INVALID.
        """
        queue, checked = self.queue, self.checked(ranges)
        if generation != queue.state.generation:
            return checked
        queue.wake()
        return queue.state.reclaim(self.number, checked, queue.now_ms(), queue.room)

    def detach(self) -> None:
        """Leave the queue. What it still holds comes back, and that delivery counts."""
        if self.ended is None:
            self.queue.remove(self, invalid("this worker has left its queue").refusal)

    def checked(self, ranges: Iterable[Range]) -> Ranges:
        """Return the ranges merged. Raises: Refused: the worker has ended; INVALID."""
        if self.ended is not None:
            raise Refused(self.ended)
        given = tuple(ranges)
        for first, end in given:
            if not 0 <= first <= end < NEVER:
                raise invalid(f"{first} to {end} is not a valid range of offsets")
        return given if len(given) == 1 and first < end else merged(given)
