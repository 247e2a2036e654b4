"""Group commit for one writer. ``log/rules/batcher.py`` decides when a draft becomes a block."""

import asyncio
from collections import deque
from collections.abc import Sequence
from copy import copy
from functools import partial

from woodpecker.base.host.memory import Loan
from woodpecker.base.runtime.shared import share_of
from woodpecker.errors import Closed, Fenced, LogEnded, NotWritten, OutcomeUnknown, WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.formats.block import Block, BlockHeader, PackedBlock
from woodpecker.log.rules.batcher import may_cut
from woodpecker.log.rules.ids import NO_BLOCK, Kind
from woodpecker.log.rules.lone_append import LoneStreak
from woodpecker.log.rules.manifest import End
from woodpecker.log.rules.options import is_chosen
from woodpecker.log.rules.timestamps import raised
from woodpecker.log.rules.window import (
    MOST_SLOTS_WITH_REWRITES,
    MOST_WRITING_SLOTS,
    REQUEST_BYTES,
    USUAL_SLOTS,
)
from woodpecker.log.segments.base import SegmentWriter
from woodpecker.log.write.empty_segment import EmptySegmentGuard
from woodpecker.log.write.in_flight import Doubt, InFlight
from woodpecker.log.write.pacer import Pacer
from woodpecker.log.write.queue import AppendQueue, Pending, Result
from woodpecker.log.write.room import AdmissionQueue
from woodpecker.log.write.segment_chain import SegmentChain
from woodpecker.log.write.segment_roller import SegmentRoller
from woodpecker.log.write.sessions import Sessions
from woodpecker.log.write.takeover import TakenOver
from woodpecker.log.write.writer_metrics import WriterMetrics
from woodpecker.observability.base import SILENT
from woodpecker.observability.names import Counter, Event

BLOCK_OVERHEAD_BYTES = 8192  # header and padding of one more block


class GroupCommitter:
    """Packs queued drafts into blocks, sends them and acknowledges them in order.

    Its ``SegmentRoller`` opens and rolls segments, and pauses sending when necessary. The first
    failure after a seq was assigned ends the writer, and nothing later is sent. Use it only from
    the writer's event loop.
    """

    def __init__(self, env: Environment, name: str, taken: TakenOver) -> None:
        manifest = taken.manifest
        self.name = name
        self.env = env
        self.loop = asyncio.get_running_loop()
        self._now_ms = env.runtime.monotonic_ms
        self.chain = SegmentChain(env, name, taken)
        self.queue = AppendQueue(
            next_seq=manifest.next_seq,
            last_timestamp_us=manifest.timestamp_us,
            max_bytes=manifest.options.queue_max_bytes,
            cut_bytes=self.chain.cut_bytes,
            policy=manifest.options.timestamps,
            now_us=env.runtime.now_us,
            now_ms=env.runtime.monotonic_ms,
        )
        self.submissions = env.senders.new_submissions()
        self.room = AdmissionQueue(self.queue)
        self.growth = QueueGrowth(self.queue, self.chain)
        self.pacer = Pacer(env.runtime, self.chain, self.kick)
        self.sessions = Sessions(taken.register, manifest.options.max_producers)
        self.visible = manifest.next_seq
        self.error: WoodpeckerError | None = None  # the error that ended the writer
        self._shut: WoodpeckerError | None = None
        self.doubts: list[Doubt] = []
        self.is_kicked = False
        self.streak = LoneStreak()
        self._roller = SegmentRoller(self)
        self._guard = EmptySegmentGuard(self)
        self._in_flight: deque[InFlight] = deque()
        self._metrics = None if env.observer is SILENT else self._new_metrics()
        self._last_timestamp_us = manifest.timestamp_us
        self._segment: SegmentWriter | None = None  # the one that ``settle`` saw last
        self._drained: asyncio.Future[None] | None = None  # completes when no block is in flight
        self._dropped_count = 0
        env.senders.add(self)

    def _new_metrics(self) -> WriterMetrics:
        return WriterMetrics(self.env, self.chain.kind, self.queue, self._in_flight)

    @property
    def what(self) -> str:
        """The name of this writer in errors about unwritten entries."""
        return f"log {self.name!r}"

    @property
    def unwritten(self) -> int:
        """The count of entries with a seq but no outcome, including those lost with their loop."""
        return self._dropped_count or self.queue.next_seq - self.visible

    @property
    def shut(self) -> WoodpeckerError | None:
        """The error with which new entries are refused, or None while they are accepted."""
        return self._shut

    @shut.setter
    def shut(self, refusal: WoodpeckerError) -> None:
        self.queue.close_fast_path()
        self._shut = refusal

    def roll(self) -> None:
        """Request a roll to a new segment."""
        self.chain.leave()
        self._roller.look()

    def put_first(self, payload: bytes, future: asyncio.Future[Result]) -> bool:
        """Queue an entry on the fast path if the queue is empty. False means use the slow path.

        Raises: NotWritten, Overloaded: the segment's store has no space for it.
        """
        queue, size = self.queue, len(payload)
        if self._shut is not None or not queue.admits_plain(size):
            return False
        self.reserve(size)
        queue.begin_plain()
        return queue.put_plain(payload, future)

    def is_idle(self) -> bool:
        """Whether no block is in flight, and one would be sent at once however small it is."""
        segment = self.chain.current
        return (
            not (self._in_flight or self._roller.is_stopped or self.pacer.may_wait)
            and self._shut is None
            and segment is not None
            and segment.slots > 0
            and self.chain.has_evidence
        )

    def kick(self) -> None:
        """Schedule one call of ``run`` for the end of this iteration of the event loop."""
        if not self.is_kicked:
            self.is_kicked = True
            self.loop.call_soon(self.run)

    def run(self) -> None:
        """Pack and send every draft that may be sent now."""
        self.is_kicked = False
        queue, chain = self.queue, self.chain
        while queue.drafts and self.error is None and not self._roller.is_stopped:
            segment = chain.current
            if segment is None:
                self._roller.open()
                return
            if not chain.has_evidence and chain.may_be_forgotten():
                self._guard.check()
                return
            if (self._in_flight or not segment.slots or self.pacer.may_wait) and not may_cut(
                full=queue.is_full(),
                in_flight=len(self._in_flight),
                slots=segment.slots,
                partial_slots=segment.partial_slots,
                flushing=queue.drafts[0].is_urgent,
                linger_over=self.pacer.is_due(queue.drafts[0].first_ms),
            ):
                return
            now_ms = self._now_ms()
            self._send(queue.pop(), segment, now_ms)
            self.look_ahead(now_ms)

    def look_ahead(self, now_ms: float) -> None:
        """Roll the segment, or prepare to, if the block that was just sent makes that due."""
        if not self.chain.is_young(now_ms):
            self._roller.look_ahead()

    def _send(self, draft: Pending, segment: SegmentWriter, now_ms: float) -> None:
        """Pack a draft into the next block and hand it to the segment."""
        # A block without entries must not advance the timestamps of later entries.
        time_us = self._last_timestamp_us
        try:
            if draft.timestamps:
                draft.timestamps = raised(draft.timestamps, time_us)
            elif draft.payloads:
                time_us = self.block_time_us()
            block = self.chain.pack(draft, base_timestamp_us=time_us, lac=self.visible - 1)
        except WoodpeckerError as error:  # a limit of the format that admission did not check
            self._fail_unpacked(draft, error, error)
            return
        except BaseException as bug:
            self._fail_unpacked(draft, bug, self.broken(bug))
            raise
        if not segment.can_be_stranded:
            draft.payloads.clear()  # They will never be packed again, so do not hold them twice.
        sent = self.track(draft, block, now_ms)
        try:
            future = self.submit(block, now_ms)
        except BaseException as error:
            self.fail_on_bug(sent, error)
            raise
        self.follow(sent, future)

    def track(self, draft: Pending, block: PackedBlock, now_ms: float) -> InFlight:
        """Count a block as in flight."""
        sent = InFlight(
            draft=draft,
            block=block,
            sent_ms=now_ms,
            segment_seq=self.chain.base_seq,
            facts=Block.parse(block.buffer).facts() if block.header.has_facts else None,
        )
        self._in_flight.append(sent)
        return sent

    def submit(self, block: PackedBlock, now_ms: float) -> asyncio.Future[None]:
        """Hand the next block to the segment. If this raises, call ``fail_on_bug``."""
        # No block is older than the one before it: see ``block_time_us`` and ``_send``.
        self._last_timestamp_us = block.last_timestamp_us
        self.pacer.sent(now_ms)
        return self.chain.submit(block)

    def fail_on_bug(self, sent: InFlight, error: BaseException) -> None:
        """End the writer because submitting a block raised ``error``."""
        self._in_flight.remove(sent)
        self._failed(sent, self.broken(error))

    def follow(self, sent: InFlight, future: asyncio.Future[None]) -> None:
        """Handle the result of a submitted block, now or when it arrives."""
        if future.done():
            self._answered(sent, future)
        else:
            future.add_done_callback(partial(self._answered, sent))
            if self._metrics is not None and not self._metrics.is_sampled:
                self._metrics.show_levels()

    def fix_times(self) -> None:
        """Prepare the queue for an entry with its own timestamp, which must be kept or refused."""
        if self.queue.policy == "prefer":
            self.queue.fix_times(self._last_timestamp_us)

    def block_time_us(self) -> int:
        """Return the timestamp for entries that take the time of their block."""
        return max(self.env.runtime.now_us(), self._last_timestamp_us)

    def _fail_unpacked(self, draft: Pending, why: BaseException, cause: WoodpeckerError) -> None:
        """Fail the entries of a draft that could not be packed, and end the writer."""
        self.queue.release(draft)
        draft.fail(NotWritten(f"log {self.name!r}: {why}"), self.submissions)
        self.end(cause)

    def broken(self, error: BaseException) -> WoodpeckerError:
        """Build the error for callers when a bug ends the writer. The bug is raised separately."""
        return OutcomeUnknown(
            f"log {self.name!r}: the writer has ended on an internal error: {error!r}; open a new one"
        )

    # --- results of writes ---

    def _answered(self, sent: InFlight, future: asyncio.Future[None]) -> None:
        """Handle the result of a block. Successes arrive in order, but a failure can be early."""
        if sent.is_stranded:
            if not future.cancelled():
                # The result is ignored, but retrieve it so that asyncio does not warn.
                future.exception()
            return
        if not self.chain.has_evidence:
            is_durable = not future.cancelled() and future.exception() is None
            if is_durable and self._guard.holds(sent):
                return
        self._in_flight.remove(sent)
        if future.cancelled():
            self._failed(sent, OutcomeUnknown(f"log {self.name!r}: a write was cancelled"))
            return
        error = future.exception()
        if error is None:
            self._acknowledge(sent)
        elif isinstance(error, WoodpeckerError):
            self._failed(sent, error)
        else:
            self._failed(sent, self.broken(error))
            raise error  # a bug must not be swallowed

    def _acknowledge(self, sent: InFlight) -> None:
        draft, header, queue = sent.draft, sent.block.header, self.queue
        took_ms = self._now_ms() - sent.sent_ms
        queue.release(draft)
        if self.growth.is_on:
            self.growth.acknowledged(draft.queued_bytes)
        if self.pacer.serves_clients:
            self.pacer.acknowledged(len(draft.batches), took_ms, len(self._in_flight))
        self.made_durable(header, draft.payload_bytes, took_ms)
        # Only plain entries can skip the queue, so a block of batches can only end a streak.
        if not draft.batches or self.streak.is_established:
            is_alone = header.count == 1 and not (self._in_flight or queue.drafts)
            self.streak.acknowledged(is_alone=is_alone, took_ms=took_ms)
        draft.resolve()
        if sent.facts is not None:
            self.sessions.acknowledged(draft.batches, sent.facts)
        if queue.has_waiters:
            self.room.admit_waiters()
        if self._drained is not None and not self._in_flight:
            self._wake_drained()
        if queue.drafts:
            self.kick()

    def made_durable(self, header: BlockHeader, payload_bytes: int, took_ms: float) -> None:
        """Record that the next block in order is durable."""
        self.visible = header.end_seq
        if self._metrics is not None:
            self._metrics.count_block(header, payload_bytes, took_ms)

    def _failed(self, sent: InFlight, cause: WoodpeckerError) -> None:
        """Fail one block's entries and end the writer. Other blocks get their own results."""
        self.queue.release(sent.draft)
        if leaves_doubt(cause):
            self.doubts.append(sent.doubt())
        sent.draft.fail(cause, self.submissions)
        self.end(cause)

    def end(self, cause: WoodpeckerError) -> None:
        """End the writer: stop sending, and fail all unsent entries as not written."""
        if self.error is not None:
            return
        self.error = cause
        self._roller.end()
        self.growth.stop()
        if isinstance(cause, Closed):
            self._dropped_count = self.queue.next_seq - self.visible
        refusal = error_of_unsent(self.name, cause)
        self.shut = self.shut or refusal
        is_fenced = isinstance(cause, Fenced)
        if is_fenced:
            self.env.observer.count(Counter.FENCED)
            self.env.observer.event(Event.WRITER_FENCED, log=self.name, epoch=self.epoch)
        else:
            self.env.observer.event(
                Event.WRITER_FAILED, log=self.name, epoch=self.epoch, error=str(cause)
            )
        self.queue.refuse_all(refusal, self.submissions)
        if not isinstance(cause, Closed):
            self.env.senders.discard(self)  # ``submissions`` has the failures
        self._wake_drained()
        self.room.wake_all()

    def refuse_waiting(self, error: NotWritten) -> None:
        """Fail the queued entries, none of which was sent, but keep the writer usable."""
        self.queue.refuse_all(error, self.submissions)
        self.sessions.rewind(sent.facts for sent in self._in_flight if sent.facts is not None)
        self.room.admit_waiters()

    # --- waiting ---

    async def flush(self) -> None:
        """Wait until all submitted entries are durable. Raises: the error that ended the writer."""
        if self.error is not None:
            raise copy(self.error)
        waiting: asyncio.Future[Result] = self.loop.create_future()
        if self.queue.drafts:
            self.queue.attach(waiting)
        elif self._in_flight:
            self._in_flight[-1].draft.attach(waiting, 0)
        else:
            return
        self.flush_soon()
        try:
            await waiting
        except WoodpeckerError:
            if self.error is not None:
                raise copy(self.error) from None
            raise

    def may_hurry(self) -> bool:
        """Return whether the queued entries would wait, and the log can afford to send them now."""
        drafts = self.queue.drafts
        is_waiting = bool(drafts) and not drafts[-1].is_urgent
        return is_waiting and self.pacer.may_hurry(len(self._in_flight))

    def flush_soon(self) -> None:
        """Send the queued entries without lingering."""
        if self.queue.drafts:
            self.queue.drafts[-1].is_urgent = True  # the earlier drafts are full and do not linger
            self.kick()

    def stop_lingering(self) -> None:
        """Send the entries of a full queue now, unless a block in flight will make room."""
        if not self._in_flight:
            self.flush_soon()

    async def drain(self) -> None:
        """Wait until no block is in flight. The caller must have paused sending."""
        while self._in_flight and self.error is None:
            if self._drained is None:
                self._drained = self.loop.create_future()
            await share_of(self._drained)

    def strand(self) -> Sequence[InFlight]:
        """Ignore all further results of the blocks in flight, and return these blocks.

        Their segment is about to be recovered as in a take-over, which decides their outcome [L7].
        """
        for sent in self._in_flight:
            sent.is_stranded = True
        return tuple(self._in_flight)

    def settle_stranded(self, blocks: Sequence[InFlight], end: End | None, time_us: int) -> None:
        """Acknowledge the blocks up to the end that the closing CAS fixed, and requeue the rest.

        ``time_us`` is the timestamp of the last entry up to that end. Requeued entries get this
        timestamp or a later one.
        """
        last = NO_BLOCK if end is None else end.block
        self._last_timestamp_us = time_us
        again = [sent for sent in blocks if sent.block.header.number > last]
        self.queue.put_back([sent.draft for sent in again])
        # A new time for these blocks would raise the supplied timestamps that follow them.
        if any(draft.timestamps for draft in self.queue.drafts):
            for sent in again:
                if sent.draft.payloads and not sent.draft.timestamps:
                    sent.draft.timestamps = [sent.block.last_timestamp_us] * sent.draft.count
        self._in_flight.clear()
        for sent in blocks:
            if sent.block.header.number <= last:
                self._acknowledge(sent)
        self._wake_drained()

    def fail_stranded(self, blocks: Sequence[InFlight], cause: WoodpeckerError) -> None:
        """Fail stranded blocks with an unknown outcome, as their segment may not be closed."""
        cause = error_of_stranded(cause)
        self._in_flight.clear()
        for sent in blocks:
            self._failed(sent, cause)

    def _wake_drained(self) -> None:
        drained, self._drained = self._drained, None
        if drained is not None:
            drained.set_result(None)

    # --- called by the guard of empty segments ---

    def can_send_empty(self) -> bool:
        """Whether the open segment would take a block without entries now."""
        segment = self.chain.current
        if segment is None or not segment.slots or self._roller.is_stopped or self._shut:
            return False
        try:
            self.reserve(0)
        except WoodpeckerError:
            return False
        return True

    def send_empty(self) -> None:
        """Send a block without entries as the segment's first, ahead of any draft that lingers."""
        queue, segment, now_ms = self.queue, self.chain.current, self._now_ms()
        assert segment is not None
        before_us = queue.drafts[0].before_us if queue.drafts else queue.last_timestamp_us
        # No roll follows, or an idle log with tiny segments would never come to rest.
        self._send(Pending(self.visible, first_ms=now_ms, before_us=before_us), segment, now_ms)

    def is_unawaited(self) -> bool:
        """Whether the only block in flight is the empty one, and no caller waits behind it."""
        if len(self._in_flight) != 1 or self.queue.drafts or self._shut:
            return False
        sent = self._in_flight[0]
        return not (sent.block.header.count or sent.draft.futures)

    def settle_held(self, blocks: Sequence[InFlight], cause: WoodpeckerError | None) -> None:
        """Acknowledge durable blocks that were held back, or fail them with an unknown outcome."""
        for sent in blocks:
            if cause is not None:
                self._in_flight.remove(sent)
                self._failed(sent, error_of_stranded(cause))
            elif not self._guard.holds(sent):
                self._in_flight.remove(sent)
                self._acknowledge(sent)

    # --- called by the segment roller ---

    def settle(self) -> None:
        """Resume sending after the roller has finished, whether or not the segment changed."""
        if self.error is None and self.chain.current is not self._segment:
            self._segment = self.chain.current
            self._take_options()
            self._guard.watch()
            if self.queue.drafts and self._segment is not None:
                try:
                    # These entries reserved their space in the previous segment.
                    self._segment.reserve(self.queue.taken_bytes)
                except NotWritten as error:
                    self.refuse_waiting(error)
        self.room.admit_waiters()
        self.kick()

    def _take_options(self) -> None:
        """Apply the log's current options, which take effect at the start of a segment."""
        options, queue = self.chain.options, self.queue
        if self._metrics is not None and self._metrics.kind is not self.chain.kind:
            self._metrics.close()
            self._metrics = self._new_metrics()
        queue.close_fast_path()
        queue.cut_bytes = self.chain.cut_bytes
        self.growth.take_options()
        self.sessions.limit = options.max_producers
        if queue.policy != options.timestamps:
            queue.policy = options.timestamps
            queue.last_timestamp_us = max(queue.last_timestamp_us, self._last_timestamp_us)

    def reserve(self, size_bytes: int, *, leave_headroom: bool = False) -> None:
        """Reserve disk space for the queued entries, this one, and the rest of its draft.

        Raises: NotWritten: there is no space. Nothing was changed.
        """
        queue, segment = self.queue, self.chain.current
        if segment is not None:
            size_bytes += queue.cut_bytes + BLOCK_OVERHEAD_BYTES * (1 + len(queue.drafts))
            segment.reserve(queue.taken_bytes + size_bytes, leave_headroom=leave_headroom)

    @property
    def epoch(self) -> int:
        """The writer's epoch."""
        return self.chain.owner.epoch

    async def close(self) -> None:
        """Flush, close the segment unless the writer has failed, and release resources.

        The caller must set ``shut`` first, so that no more entries arrive.

        Raises: the error that made previously submitted entries fail.
        """
        assert self.shut is not None
        self.room.wake_all()
        failure: WoodpeckerError | None = None
        is_drained = False
        try:
            try:
                if self.error is None:
                    await self.flush()
            except WoodpeckerError as error:
                failure = error
            # If the last entries were refused, earlier blocks may still be in flight.
            await self.drain()
            is_drained = True
        finally:
            await self._release(is_drained=is_drained)
        if failure is not None:
            raise failure

    async def _release(self, *, is_drained: bool) -> None:
        self.env.senders.discard(self)
        if self._metrics is not None:
            self._metrics.close()
            self._metrics = None
        self.pacer.cancel()
        await self._roller.stop(at_once=not is_drained)
        unsent = NotWritten(f"log {self.name!r}: not sent, because the writer was closed meanwhile")
        self.queue.refuse_all(unsent, self.submissions)
        await self._guard.stop()
        clean = is_drained and self.error is None
        try:
            await self.chain.close(self.sessions.settled(), clean=clean)
        except WoodpeckerError as error:
            # All entries are durable, and the next opener will close the segment.
            self.end(error)


class QueueGrowth:
    """Adds memory from the process's budget to the queue of a log in mode ``object``.

    A ``queue_max_bytes`` that the user has chosen stays as it is, and then bounds the window.

    Attributes:
        is_on: whether ``acknowledged`` needs to be called.
        extra_bytes: the queue holds at least this much more than ``queue_max_bytes``.
    """

    def __init__(self, queue: AppendQueue, chain: SegmentChain) -> None:
        self.is_on = False
        self.extra_bytes = 0
        self._queue = queue
        self._chain = chain
        self._loan = Loan()
        self._most_slots = USUAL_SLOTS

    @property
    def writes_objects(self) -> bool:
        """Whether the open segment, or else the next one, is in mode ``object``."""
        return self._chain.kind is Kind.OBJECT

    def take_options(self) -> None:
        """Apply the log's options at the start of a segment."""
        chain, was_on = self._chain, self.is_on
        self.is_on = self.writes_objects and not is_chosen(chain.options, "queue_max_bytes")
        self._most_slots = MOST_WRITING_SLOTS if chain.may_index else MOST_SLOTS_WITH_REWRITES
        if not (was_on and self.is_on):
            self.extra_bytes = self._loan.resize(0)
            self._queue.max_bytes = chain.options.queue_max_bytes

    def acknowledged(self, freed_bytes: int) -> None:
        """Follow the window, after a block has freed ``freed_bytes`` of the queue."""
        queue, segment = self._queue, self._chain.current
        is_idle = not queue.taken_bytes
        slots = 0 if segment is None or is_idle else min(segment.slots, self._most_slots)
        self.extra_bytes = self._loan.resize(max(0, slots - USUAL_SLOTS) * REQUEST_BYTES)
        # Space that was promised to an append must stay free, so the queue shrinks only by what
        # has just left it.
        least_bytes = 0 if is_idle else queue.max_bytes - freed_bytes
        queue.max_bytes = max(self._chain.options.queue_max_bytes + self.extra_bytes, least_bytes)

    def stop(self) -> None:
        """Give the memory back, because the writer has ended."""
        self.is_on = False
        self.extra_bytes = self._loan.resize(0)


def error_of_unsent(name: str, cause: WoodpeckerError) -> WoodpeckerError:
    """Build the error for an entry that was still unsent when ``cause`` ended the writer."""
    if isinstance(cause, Fenced):
        return Fenced(str(cause), outcome="not_written")
    if isinstance(cause, (LogEnded, Closed)):
        return cause
    error = NotWritten(
        f"log {name!r}: not sent, because this writer has ended: {cause}; open a new writer"
    )
    error.retryable = False  # a retry on this writer can never succeed
    return error


def error_of_stranded(cause: WoodpeckerError) -> WoodpeckerError:
    """Build the error for an entry that was sent to a segment that may not be closed."""
    if isinstance(cause, Fenced):
        return Fenced(str(cause), outcome="unknown")
    if isinstance(cause, OutcomeUnknown):
        return cause
    return OutcomeUnknown(
        f"{cause}; call writer.resolve() to find out whether the entries that were sent were written"
    )


def leaves_doubt(cause: WoodpeckerError) -> bool:
    """Whether entries that failed with ``cause`` may be in the log all the same."""
    return isinstance(cause, OutcomeUnknown) or (
        isinstance(cause, Fenced) and cause.outcome == "unknown"
    )
