"""The node's side of one native consumer: flow control, filtering and the end bound.

A consumer is in one of three states. At the tail it has no task, and each batch is pushed to it
when it is acknowledged. When it runs out of credit it falls behind, and keeps only its position in the
tail buffer. When the buffer no longer reaches back to that position, a task reads the archive and
the log until the consumer can attach again. A slow consumer never delays producers or others.
While it lags and has credit, heavy producers give way to it (``Precedence`` in the scheduler).

``Progress`` and tick signals pass only messages that were sent, were filtered out, or belong to
other channels [C31]. Otherwise a client that resumes from there would miss messages.

[C78] A consumer pauses before a batch of an open Kafka transaction, as if it had run out of credit,
and skips aborted batches. The node does this, so that clients of every version are correct.

A quota on reading pauses a consumer in the same way. It counts the messages that a filter leaves
out too, because reading them costs as much.

So does a lack of memory, which ``consumer_memory.py`` explains, and a lack of time in the scheduler.
"""

import asyncio
from collections.abc import Callable, Hashable
from dataclasses import replace

from msgspec import structs

from woodpecker.base.runtime.scheduler import Kind
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import OutOfRange, WoodpeckerError
from woodpecker.observability.names import Counter
from woodpecker.streaming import frames
from woodpecker.streaming.auth.read_rates import Reader
from woodpecker.streaming.core.batch_meta import BatchMeta, Grow, TxnRecords
from woodpecker.streaming.core.read.assembly import Delivery, without_content
from woodpecker.streaming.core.read.isolation import Visibility
from woodpecker.streaming.core.read.start import lacks_tombstone, out_of_range
from woodpecker.streaming.core.read.tail_buffer import Slot
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.values import ANYTHING, EndForm, Position
from woodpecker.streaming.core.write.admission import gone
from woodpecker.streaming.node.outbox import Outbox
from woodpecker.streaming.node.read import ends
from woodpecker.streaming.node.read.channel_reader import ChannelReader
from woodpecker.streaming.node.read.consumer_memory import ConsumerMemory
from woodpecker.streaming.node.read.log_batch import Ephemeral, LogBatch, size_of
from woodpecker.streaming.node.read.outgoing_batches import (
    NO_MORE,
    OutgoingBatch,
    Unpacking,
    outgoing_of,
    outgoing_of_entry,
)
from woodpecker.streaming.node.read.starts import Begin, wants_first_kept
from woodpecker.streaming.node.refusals import refusal_from
from woodpecker.streaming.node.serving import Serving

# A consumer pauses reading the log while this much is waiting in its stream's outbox.
OUTBOX_BYTES = 1 << 20
RUN_US = 1_000  # the cost of sending a run of the log, or a block of the archive
# Sending a batch takes about this long, and a microsecond more for so many bytes.
SEND_US, BYTES_PER_US = 50, 512
_DECIDED = (Visibility.COMMITTED, Visibility.ABORTED)


class _LetGo(Exception):
    """Leaves the functions that hold a block or a run in memory."""


class ServedConsumer:
    """Sends one channel's messages to one client, as far as the client's credit allows.

    It runs on one event loop and awaits only while it reads the log.

    Args:
        serving: The leader of the pchannel.
        on_end: Called once when the consumer has ended, for whatever reason.
        program: Identifies its client to the quotas on reading.

    Attributes:
        sent: The number of messages sent so far.
    """

    def __init__(
        self,
        serving: Serving,
        outbox: Outbox[frames.ConsumeDown],
        wish: frames.Subscribe,
        begin: Begin,
        on_end: Callable[[ServedConsumer], None],
        *,
        program: Hashable,
        takes_large_frames: bool,
    ) -> None:
        self.number = wish.consumer
        self.vcid = wish.vcid
        self.wants_ticks = wish.ticks
        self.has_stop = wish.stop.form is not EndForm.NEVER
        self.is_ended = False
        self._serving, self._outbox, self._wish = serving, outbox, wish
        # Credit counts compressed bytes, so a short read that unpacks on arrival would get too much.
        self._unpacks = wish.unpacks and (wish.unpacks_lazily or wish.stop.form is EndForm.NEVER)
        self._sends_whole = takes_large_frames and not wish.joins
        # True while the client waits for the rest of a batch [C800].
        self._owes_more = False
        # The first of the messages that were last put back.
        self._put_back_at = Position(-1)
        self._stop = ends.stop_of(wish.stop, serving)
        self._on_end = on_end
        self._credit = self._most_credit = wish.credit_bytes
        self._reader = ChannelReader(serving, wish.vcid, begin.read_from, begin.position)
        # Ephemeral messages in earlier slots were sent before this consumer connected.
        self._first_live_slot = serving.tail.next_number
        # Retention may move the start again before the first message has been read.
        self._reader.follows_start = wants_first_kept(wish.start)
        # These messages are waiting for credit.
        self._held: OutgoingBatch | None = None
        # The remaining steps of the batch to which they belong.
        self._unpacking: Unpacking | None = None
        self._work = serving.listeners.work_of(wish.vcid)
        # The batch of an open transaction before which the consumer has paused.
        self._paused_at: BatchMeta | None = None
        # True if the archive or the channel's start has passed the next transactional batch.
        self._is_passed = False
        # True while the batches of a large transaction are being read again.
        self._is_completing = False
        self._scope = Scope(serving.runtime)
        self._task: asyncio.Task[None] | None = None
        self._wake = asyncio.Event()
        self._scheduler = serving.listeners.scheduler
        self._is_turn_scheduled = self._lags = False
        self._turn_us = 0  # what is left of its present turn
        self._quota = Reader(self._on_quota_turn, program)
        channel = serving.sequencer.fold.vchannels.get(wish.vcid)
        name = channel.name if channel else serving.name
        self._memory = ConsumerMemory(outbox, name, self._continue_soon, self._park)
        # Where the held messages come from, without its content. None stands for the archive.
        self._source: Delivery[LogBatch] | None = None
        # The task sends this before it reads on.
        self._pending: Delivery[LogBatch] | None = None
        self._charged_bytes = 0  # to the quotas, for the held messages
        self.sent = 0
        self._finished, self._has_told_finish = serving.sequencer.fold.finished, False

    def start(self) -> None:
        """Start in the tail buffer if possible, and otherwise in the archive or the log."""
        if self._reader.attach():
            self._continue()
        else:
            self._read_log(None)

    def show(self, slot: Slot[LogBatch | Ephemeral]) -> None:
        """Send a slot that was just acknowledged, or fall behind. This is the hot path."""
        if slot.meta is not None and type(slot.meta.column.body) is Grow:
            cuts = self._serving.sequencer.fold.growths.of(self.vcid)
            self._outbox.put(frames.Grown(consumer=self.number, cuts=cuts))
        if not self._reader.is_at_tail:
            if self._paused_at is not None and not self._is_open(self._paused_at):
                self._paused_at = None
                self._resume()
        elif not self._is_holding and self._may_take(slot) and self._take_slot(slot):
            if not self.is_ended and self._is_holding:
                self._reader.resume_at(slot.number + 1, self._serving.sequencer.acked)
        else:
            seq = slot.meta.seq if slot.meta is not None else self._serving.sequencer.acked
            self._reader.resume_at(slot.number, seq)
        if self._memory.size_bytes and not self._is_turn_scheduled:
            self._settle_memory()

    def add_credit(self, size_bytes: int, *, is_paused: bool = False) -> None:
        """Accept more credit from the client and continue sending."""
        self._credit = min(self._credit + size_bytes, self._most_credit)
        self._memory.set_offered(is_offered=is_paused)
        if size_bytes or not is_paused:
            self._resume()

    def resize(self, window_bytes: int) -> None:
        """Change its whole credit. What it has sent beyond a narrower one must come back first."""
        self._credit += window_bytes - self._most_credit
        self._most_credit = window_bytes

    def _resume(self) -> None:
        self._unpark()
        if self._task is not None:
            self._wake.set()
        elif not self._reader.is_at_tail:
            self._lags |= not self._is_turn_scheduled
            self._continue()

    def _on_quota_turn(self) -> None:
        self._unpark()
        self._continue_soon()

    def _continue_soon(self) -> None:
        if self._task is not None:
            self._wake.set()
        else:
            self._schedule_turn()

    def progress(self) -> Position | None:
        """Return a position from which the client can resume, or None while messages wait [C31]."""
        if self._is_holding or self._is_completing or self._owes_more or self.is_ended:
            return None
        if self._reader.is_at_tail:
            return self._serving.position
        # Without a term, the position could be mistaken for a new one after a restore [C131].
        return replace(self._reader.assembly.next, term=self._serving.term)

    @property
    def is_at_tail(self) -> bool:
        """Whether the consumer has been sent everything that is acknowledged."""
        return self._reader.is_at_tail

    @property
    def last_tick(self) -> int:
        """The tick at or below which no further message can reach this consumer."""
        return self._reader.last_tick

    def check_stop(self, signal: int) -> None:
        """End the consumer if it has reached its end bound, even though no message arrived."""
        position = self.progress()
        if position is None:
            return
        tick = signal if self._reader.is_at_tail else self._reader.last_tick
        if ends.is_past(self._stop, position, tick):
            self.end(frames.ConsumerEnded(consumer=self.number, position=position))
        elif self.vcid in self._finished:
            self._check_finish()

    def end(self, last: frames.ConsumeDown | None) -> None:
        """End the consumer with ``last`` as its final frame. Further calls do nothing."""
        if self.is_ended:
            return
        self.is_ended = True
        self._held = self._unpacking = None
        self._quota.close()
        self._memory.close()
        if last is not None:
            self._outbox.put(last)
        self._wake.set()
        self._on_end(self)

    def refuse(self, refusal: Refusal) -> None:
        """End the consumer with an error."""
        self.end(frames.ConsumerRefused(consumer=self.number, refusal=refusal))

    async def close(self) -> None:
        """End the consumer without notifying the client, and wait for its task to stop."""
        self.end(None)
        await self._scope.close()

    # --- letting go of messages ---

    def _has_memory(self, size_bytes: int) -> bool:
        """Return whether it may take in this much. If not, it is resumed at its turn."""
        if self.is_ended or self._memory.covers(size_bytes):
            return True
        self._reader.assembly.drop_content()
        return False

    def _settle_memory(self) -> None:
        if self._task is None:
            self._memory.settle(lambda: self.sent, is_holding=self._is_holding)

    def _park(self) -> None:
        self._memory.is_parked = self._held is not None or self._unpacking is None
        if self._task is not None:
            self._wake.set()
        elif self._held is not None:
            self._put_back()
            self._read_log(self._pending)

    def _unpark(self) -> None:
        self._memory.is_parked = False
        # If it were parked before its task runs, it would wait for what has just arrived.
        if self._task is not None:
            self._memory.end_pause()

    def _put_back(self) -> None:
        """Drop all that it has read, and arrange for the held messages to be read again."""
        held, source, self._held, self._unpacking = self._held, self._source, None, None
        self._reader.assembly.drop_content()
        self._memory.release()
        if held is None:
            return
        self._charge(-self._charged_bytes)
        seq, index = held.seqs[0], held.indexes[0] if held.indexes else 0
        self._put_back_at = Position(seq, index, held.ticks[0], held.low, held.term)
        if source is None:
            self._reader.put_back(self._put_back_at)
        else:
            skip = index if source.is_txn else seq - source.seq
            self._pending, self._is_completing = structs.replace(source, skip=skip), True

    # --- reading the tail buffer ---

    @property
    def _has_credit(self) -> bool:
        return self._credit > 0 and self._has_quota

    @property
    def _has_quota(self) -> bool:
        """Whether the quotas allow reading now. If not, the consumer is resumed at its turn."""
        rates = self._serving.read_rates(self.vcid)
        return not rates or (not self.is_ended and self._quota.room(rates) > 0)

    def _may_take(self, slot: Slot[LogBatch | Ephemeral]) -> bool:
        # Every consumer of the log sees each Grant, which costs no quota.
        if slot.vcid != self.vcid:
            return self._credit > 0
        if not self._has_credit:
            return False
        if (content := slot.content) is None:
            return True
        if not self._scheduler.has_room and self._turn_us <= 0:
            self._schedule_turn()
            return False
        cost_us = SEND_US + content.size_bytes // BYTES_PER_US
        self._turn_us -= cost_us
        self._scheduler.charge(Kind.FOLLOW, cost_us)
        return self._has_memory(content.size_bytes)

    def _charge(self, size_bytes: int) -> None:
        self._quota.charge(self._serving.read_rates(self.vcid), size_bytes)

    def _note_read(self, size_bytes: int) -> None:
        """Count a step after it has left the tail for longer than a turn."""
        # One with an end bound gets there however much is produced meanwhile.
        if not self.has_stop:
            self._scheduler.note_lagging_read(size_bytes)

    def _take_turn(self) -> None:
        self._is_turn_scheduled, self._turn_us = False, RUN_US
        self._continue()
        self._turn_us = 0

    def _continue(self) -> None:
        """Send from the tail buffer until the credit, the buffer or the time runs out."""
        self._send_from_tail()
        if self._memory.size_bytes:
            self._settle_memory()

    def _send_from_tail(self) -> None:
        reader = self._reader
        if self.is_ended or self._task is not None or reader.is_at_tail or not self._send_held():
            return
        for slot in reader.from_tail():
            if not self._may_take(slot) or not self._take_slot(slot):
                return
            if self.is_ended or self._task is not None:
                return
            if self._is_holding:
                reader.resume_at(slot.number + 1, slot.end)
                return
            if self._memory.size_bytes:
                self._memory.release()
        if reader.slot is None:
            self._read_log(None)
        elif reader.is_at_tail:
            self._lags = False
            self.check_stop(self._serving.sequencer.signal)
        else:
            # It has passed many slots, even if it has sent none of them.
            self._scheduler.charge(Kind.FOLLOW, RUN_US)
            self._schedule_turn()

    def _schedule_turn(self) -> None:
        if not self._is_turn_scheduled:
            self._is_turn_scheduled = True
            self._scheduler.join(Kind.FOLLOW, self._take_turn)

    def _take_slot(self, slot: Slot[LogBatch | Ephemeral]) -> bool:
        """Take in a slot, or return False if the consumer cannot pass it in the tail buffer now."""
        content = slot.content
        if isinstance(content, Ephemeral):
            if slot.number >= self._first_live_slot:
                self._take_ephemeral(content)
        elif content is not None:
            if type(content.meta.column.body) is not TxnRecords:
                self._take(content)
                return True
            visibility = self._judge(content.meta)
            if visibility is Visibility.COMMITTED:
                self._take(content)
            elif visibility is Visibility.PASSED and not self.is_ended:
                self._read_log(None)
            return visibility in _DECIDED
        return True

    # --- Kafka's transactions ---

    def _is_open(self, meta: BatchMeta) -> bool:
        return self._serving.isolation.visibility(meta) is Visibility.OPEN

    def _judge(self, meta: BatchMeta) -> Visibility:
        """Return what to do with the next batch, and do it unless the batch is committed [C78]."""
        visibility = self._serving.isolation.visibility(meta)
        if visibility is Visibility.COMMITTED:
            return visibility
        reader = self._reader
        if meta.seq < reader.assembly.next.seq:
            # It lies before the start, so its outcome does not matter.
            visibility = Visibility.ABORTED
        if visibility is Visibility.ABORTED:
            reader.pass_to(meta.end, meta.last_tick)
        else:
            reader.pass_to(meta.seq, meta.tick - 1)
        self._after_taking()
        if visibility is Visibility.OPEN:
            self._paused_at = meta
        self._is_passed = visibility is Visibility.PASSED
        return visibility

    # --- sending ---

    def _take(self, batch: LogBatch) -> None:
        """Send what the next batch delivers, and hold what the credit does not cover."""
        try:
            delivery = self._reader.feed(batch)
            if delivery is not None:
                if not self._is_ready(delivery):
                    self._is_completing = True
                    self._read_log(delivery)
                    return
                self._deliver(delivery, delivery)
        except WoodpeckerError as error:
            self.refuse(refusal_from(error))
            return
        self._after_taking()

    def _is_ready(self, delivery: Delivery[LogBatch]) -> bool:
        """Return whether a delivery has all its content, and the memory to be sent."""
        if delivery.is_joined or any(part.content is None for part in delivery.pieces):
            return False
        return not delivery.is_txn or self._has_memory(_size_of(delivery))

    def _after_taking(self) -> None:
        if self.is_ended or self._is_holding:
            return
        if self._owes_more:
            if self._is_completing or self._reader.assembly.next <= self._put_back_at:
                return
            # The filter, the end bound or compaction has left nothing of the rest.
            self._put(NO_MORE)
        if self.has_stop and ends.is_past(
            self._stop, self._reader.assembly.next, self._reader.last_tick
        ):
            position = self._reader.assembly.next
            self.end(frames.ConsumerEnded(consumer=self.number, position=position))
        elif self._reader.assembly.is_gone:
            text = "the channel was deleted; all that was in it has been delivered"
            self.refuse(Refusal(kind=ErrorCode.GONE, message=text))
        elif first := self._reader.assembly.skipped_to:
            self._reader.assembly.skipped_to = 0
            channel = self._serving.sequencer.fold.vchannels.get(self.vcid)
            if channel is not None and not self._reader.follows_start:
                self.refuse(out_of_range(channel, first - 1, first))
        elif self.vcid in self._finished:
            self._check_finish()

    def _check_finish(self) -> None:
        """Tell the client once it has been sent all of a finished channel [C1804]."""
        if self._has_told_finish or self._pending is not None or not (at := self.progress()):
            return
        if last := ends.finish_frame(self._serving, self._wish, at, self.last_tick):
            self._has_told_finish = True
            (self._outbox.put if self._wish.outlasts_finish else self.end)(last)

    def _deliver(self, delivery: Delivery[LogBatch], source: Delivery[LogBatch]) -> None:
        if rates := self._serving.read_rates(self.vcid):
            self._quota.charge(rates, _size_of(delivery))
        if self._lags:
            self._note_read(_size_of(delivery))
        self._hold(
            outgoing_of(
                delivery, self._wish.where, self._stop, unpacks=self._unpacks,
                marks_nulls=self._wish.marks_nulls, outlines=self._serving.outlines,
            )
        )  # fmt: skip
        if not self._send_held():
            self._source = _emptied(source)
            self._charged_bytes = _size_of(delivery) if rates else 0

    def _hold(self, outgoing: OutgoingBatch | Unpacking | None) -> None:
        if outgoing is None or isinstance(outgoing, OutgoingBatch):
            self._held = outgoing
        else:
            self._unpacking = outgoing

    @property
    def _is_holding(self) -> bool:
        """Whether messages that it has taken in are still to be sent."""
        return self._held is not None or self._unpacking is not None

    def _take_ephemeral(self, ephemeral: Ephemeral) -> None:
        messages = ephemeral.messages
        count = len(messages)
        if ephemeral.size_bytes > self._credit or not ephemeral.common.passes(self._wish.where):
            return
        outgoing = OutgoingBatch(
            seqs=[ephemeral.seq] * count,
            indexes=(),
            ticks=[ephemeral.tick] * count,
            messages=messages,
            cost_bytes=ephemeral.size_bytes,
            low=-1,
            term=self._serving.term,
            ephemeral=True,
        )
        # Ephemeral messages never wait for credit. Without it they are dropped.
        if outgoing.cost_bytes <= self._credit:
            self._charge(size_of(messages))
            self._put(outgoing)

    def _send_held(self) -> bool:
        """Send held messages as far as the credit allows. Return whether more can be taken in."""
        if not self._is_holding:
            return True
        while (held := self._held or self._unpack_more()) is not None:
            if not self._reader.is_at_tail and self._refuse_if_removed(held):
                return False
            fits, self._held = self._divide(held)
            if fits is not None:
                self._put(fits)
            if self._held is not None:
                return False
        if self._unpacking is not None:
            return False
        self._after_taking()
        return not self.is_ended

    def _divide(self, held: OutgoingBatch) -> tuple[OutgoingBatch | None, OutgoingBatch | None]:
        """Split into what may be sent now, and the rest [C800]."""
        # What is larger than the whole credit would wait forever, so it is sent once all is back.
        has_all = self._credit >= self._most_credit
        if self._sends_whole:
            return (
                held.first_frame() if has_all or held.cost_bytes <= self._credit else (None, held)
            )
        if self._credit < held.cost_bytes <= self._undivided_bytes:
            return None, held
        fits, rest = held.split(self._credit)
        return held.first() if fits is None and has_all else (fits, rest)

    @property
    def _undivided_bytes(self) -> int:
        """The cost up to which a batch waits for credit instead of being divided.

        Its client still has half a window to work on, and both sides are spared a frame.
        """
        return self._most_credit // 2 if self._wish.takes_stored else 0

    def _unpack_more(self) -> OutgoingBatch | None:
        """Return the next messages of a batch, unless it ends or others must run first."""
        while self._unpacking is not None:
            if self._work.is_spent:
                self._work.when_refilled(self._on_work_turn)
                break
            try:
                step = next(self._unpacking, None)
            except WoodpeckerError as error:
                self.refuse(refusal_from(error))
                break
            if step is None:
                self._unpacking = None
                break
            work, outgoing = step
            self._work.charge(work)
            if outgoing is not None:
                return outgoing
        return None

    def _on_work_turn(self) -> None:
        # By the time that its task ran, other consumers would have spent the budget again.
        if self._task is not None and self._unpacking is not None:
            self._send_held()
        self._resume()

    def _refuse_if_removed(self, outgoing: OutgoingBatch) -> bool:
        """End the consumer if the channel's start has passed its next message [C120]."""
        channel, seq = self._serving.sequencer.fold.vchannels.get(self.vcid), outgoing.seqs[0]
        if channel is not None and seq <= channel.trim_before:
            first = self._serving.starts.durable(self.vcid).position
            if Position(seq, outgoing.indexes[0] if outgoing.indexes else 0) < first:
                self.refuse(out_of_range(channel, seq, first.seq))
        return self.is_ended

    def _put(self, outgoing: OutgoingBatch) -> None:
        self._reader.follows_start = False
        self._credit -= outgoing.cost_bytes
        self.sent += outgoing.count
        if self._wish.inspects:
            self._serving.counts.inspected(self.vcid, outgoing.cost_bytes)
        else:
            self._serving.counts.delivered(self.vcid, outgoing.count, outgoing.cost_bytes)
        self._owes_more = outgoing.more and self._wish.joins
        self._outbox.put(outgoing.frame(self.number, joins=self._wish.joins), outgoing.cost_bytes)

    # --- reading the log ---

    def _read_log(self, delivery: Delivery[LogBatch] | None) -> None:
        """Start a task that completes ``delivery`` and then reads the log until it can attach."""
        self._reader.is_at_tail, self._pending, self._lags = False, delivery, True
        self._memory.end_pause()
        self._serving.count_reading(1)
        self._task = self._scope.background(
            self._reading(), f"consumer {self.vcid} reads {self._serving.name}"
        )

    async def _reading(self) -> None:
        try:
            while not await self._catch_up():
                pass
        except Refused as error:
            self.refuse(error.refusal)
        except WoodpeckerError as error:
            self.refuse(refusal_from(error))
        except Exception as error:
            self.refuse(Refusal(kind=ErrorCode.UNKNOWN, message=f"internal error: {error!r}"))
            raise
        finally:
            self._task = self._pending = None
            self._memory.release()
            self._serving.count_reading(-1)
        self._continue()

    async def _catch_up(self) -> bool:
        """Read until the consumer has attached or ended, or return False to be called again."""
        reader = self._reader
        try:
            if self._pending is not None and self._memory.is_waiting:
                self._pending = _emptied(self._pending)
            while (self._memory.is_parked or self._memory.is_waiting) and not self.is_ended:
                await self._sleep()
            if self._pending is not None and not self.is_ended:
                await self._complete(self._pending)
                await self._sent_all()
                self._memory.release()
            while await self._sent_all() and not await self._attach():
                self._serving.counts.add(Counter.STREAM_ATTACH_RETRIES)
                await self._scheduler.turn(Kind.CATCH_UP, RUN_US)
                await self._wait_to_read()
                if reader.is_in_archive:
                    await self._send_block()
                elif not await reader.skip_unneeded():
                    await self._send_run()
                if not self._memory.is_waiting:
                    self._memory.release()
                self._after_taking()
        except _LetGo:
            return False
        except OutOfRange as error:
            self._is_completing = False
            refusal = self._serving.trimmed(reader.assembly.next_seq, error)
            # The log was trimmed under the reader, which loses nothing if the archive has it [C57].
            if reader.is_in_archive or await reader.skip_unneeded():
                return False
            is_there = self.vcid in self._serving.sequencer.fold.vchannels
            self.refuse(refusal if is_there else gone(self.vcid))
        return True

    async def _wait_to_read(self) -> None:
        """Wait for room in the outbox, for the quotas, and last of all for memory."""
        if self._outbox.size_bytes >= OUTBOX_BYTES:
            self._memory.release()
            await self._outbox.wait_below(OUTBOX_BYTES)
        while not self._has_quota and not self.is_ended:
            self._memory.release()
            await self._sleep()
        while not self._has_memory(self._memory.run_bytes):
            await self._sleep()

    async def _send_run(self) -> None:
        for batch in await self._reader.from_log():
            if not await self._take_read(batch):
                break

    async def _attach(self) -> bool:
        """Attach to the tail buffer if possible. Raises: Refused: the next batch was removed."""
        if self._is_passed:
            self._is_passed = False
            await self._reader.skip_removed()
        return self._reader.attach()

    async def _send_block(self) -> None:
        """Send the next block of the archive, as credit comes in."""
        position = self._reader.assembly.next
        takes_stored = self._wish.takes_stored and self._wish.where == ANYTHING
        entries = await self._reader.from_slices(
            self._has_memory, ends.last_before(self._stop), self._most_credit if takes_stored else 0
        )
        self._check_tombstones(position)
        for entry in entries:
            while not self._has_credit and not self.is_ended:
                await self._wait()
            if self.is_ended:
                return
            if self._owes_more and entry.seq > self._put_back_at.seq:
                # Compaction has removed the messages that were put back.
                self._put(NO_MORE)
            start = self._reader.take(entry)
            self._source, self._charged_bytes = None, entry.size_bytes
            self._charge(self._charged_bytes)
            self._note_read(entry.size_bytes)
            self._hold(
                outgoing_of_entry(
                    entry,
                    start,
                    self._wish.where,
                    self._stop,
                    unpacks=self._unpacks,
                    marks_nulls=self._wish.marks_nulls,
                    takes_stored=takes_stored,
                    outlines=self._serving.outlines,
                )
            )
            self._after_taking()
            await self._sent_all()
        # With a filter and blocks that were read ahead, nothing else may have let others run.
        await self._serving.runtime.sleep_ms(0)

    def _check_tombstones(self, position: Position) -> None:
        """Raise Refused if a read of the archive from a position has missed a needed one [C883]."""
        if (needed := self._wish.needs_tombstones_from) is None:
            return
        removed_end = self._serving.sequencer.fold.archives.of(self.vcid).tombstones_end
        if lacks_tombstone(position, needed, removed_end):
            text = (
                f"compaction has removed tombstones between seq {position.seq} and "
                f"{removed_end[0]} that were not read yet; raise the channel's delete_retention_ms"
            )
            raise Refused(Refusal(kind=ErrorCode.OUT_OF_RANGE, message=text))

    async def _take_read(self, batch: LogBatch) -> bool:
        """Send a batch from the log once there is credit and its transaction has ended.

        Return False if the consumer ended or must look for the batch again.
        """
        visibility = Visibility.OPEN
        while not self.is_ended and (
            not self._has_credit or (visibility := self._judge(batch.meta)) is Visibility.OPEN
        ):
            await self._wait()
        if self.is_ended or visibility is not Visibility.COMMITTED:
            return not self.is_ended and visibility is Visibility.ABORTED
        delivery = self._reader.feed(batch)
        if delivery is not None:
            await self._complete(delivery)
        else:
            self._after_taking()
        return await self._sent_all()

    async def _sent_all(self) -> bool:
        """Wait until no message is held. Return False if the consumer ended."""
        while not self._send_held() and not self.is_ended:
            await self._wait()
        return not self.is_ended

    async def _wait(self) -> None:
        """Wait with a block or messages in memory. Raises: _LetGo: others need that memory."""
        if not await self._memory.keep_during(self._sleep) and not self.is_ended:
            self._put_back()
            raise _LetGo

    async def _sleep(self) -> None:
        self._wake.clear()
        if not self.is_ended:
            await self._wake.wait()

    async def _complete(self, delivery: Delivery[LogBatch]) -> None:
        """Read the missing batches of a delivery and send it. Progress waits meanwhile [C31]."""
        self._pending, self._is_completing = None, True
        if not self._has_memory(_size_of(delivery)):
            self._pending = delivery
            raise _LetGo
        whole = await self._reader.complete(delivery)
        self._is_completing = False
        if not self.is_ended:
            self._deliver(whole, delivery)


def _size_of(delivery: Delivery[LogBatch]) -> int:
    return sum([piece.meta.size_bytes for piece in delivery.pieces])


def _emptied(delivery: Delivery[LogBatch]) -> Delivery[LogBatch]:
    return structs.replace(delivery, pieces=tuple(without_content(delivery.pieces)))
