"""Orders a pchannel leader's batches and responses by their position in the log."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any

from msgspec import Struct

from woodpecker.client.batch_queue import BatchQueue
from woodpecker.errors import Fenced, InvalidRequest, NotWritten, OutcomeUnknown, WoodpeckerError
from woodpecker.runtime.runtime import Runtime
from woodpecker.streaming.codec.column import encode_column
from woodpecker.streaming.core.batch_meta import (
    BatchMeta,
    Body,
    Close,
    Limit,
    Records,
    StreamColumn,
)
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.values import Properties
from woodpecker.streaming.core.write.admission import Admit, data_meta, meta_of
from woodpecker.streaming.core.write.ticks import OwnerClock, TickClock, Ticks, next_limit
from woodpecker.streaming.frames import Messages
from woodpecker.streaming.node.read.log_batch import ENTRY_OVERHEAD_BYTES, LogBatch, type_of
from woodpecker.streaming.node.write.turn import Answer as Answer  # noqa: PLC0414  offered here
from woodpecker.streaming.node.write.turn import Turn

COLUMN_MAX_BYTES = 64 << 10  # the most metadata that the log stores with a batch
NOTHING = Messages(payloads=[b""])  # the single entry of a batch without messages
_COUNT = attrgetter("count")


class ClockReading(Struct, frozen=True):
    """One reading of the monotonic clock and the tick clock. It is valid until the next await."""

    monotonic_us: int
    clock_us: int


class _Response(Struct, eq=False):
    """A response that writes nothing, and is queued behind unacknowledged batches."""

    answer: Answer
    tick: int  # the tick of the first thing that it makes visible
    is_repeat: bool


class Sequencer:
    """Assigns seq and tick to each batch and queues it for the log.

    Batches are applied to the fold and handed to the writer in one step. The fold comes first, so
    that a batch which the fold rejects never reaches the log. The batches of one turn share the
    clock, the tick limit, one call of the writer, and their acknowledgement.

    Responses leave in log order [C6]. A written batch is answered when it is acknowledged. Anything
    that is not written (a refusal, a duplicate, an ephemeral message) is answered when all earlier
    batches are. The first failure ends the sequencer for good [C29].

    Use it from one event loop. Only ``next_write`` awaits.

    Args:
        fold: the tables, folded up to the writer's next seq. The sequencer takes ownership of them.
        ticks: the tick state at the start of the term.
        on_acked: called for each durable turn, in log order and before its batches are answered.
        is_followed: says whether anybody must see the batches of these channels one at a time.
        on_settled: called after all responses that are currently due have been given.
        on_end: called with the first failure.

    Attributes:
        on_next_write: each is called once, at the next batch. It must not write, but a write that
            it schedules joins the block of that batch.
    """

    def __init__(
        self,
        writer: BatchQueue,
        runtime: Runtime,
        fold: Fold,
        ticks: Ticks,
        *,
        step_us: int,
        on_acked: Callable[[Turn], None],
        is_followed: Callable[[Sequence[int]], bool],
        on_settled: Callable[[], None],
        on_end: Callable[[WoodpeckerError], None],
    ) -> None:
        self.fold = fold
        self.ticks = ticks
        self.acked = fold.next_seq  # every seq below this is acknowledged
        self.queued_bytes = 0
        self._runtime, self._now_ms = runtime, runtime.monotonic_ms
        self.proven_us = self.monotonic_us  # when this leader was last known to own the log
        self.settled_us = self.proven_us  # when the writer last reported the outcome of a block
        self.ended: WoodpeckerError | None = None
        # Why the log had no room for a batch; empty once it has accepted messages again.
        self.refused = ""
        self._writer = writer
        self._clock = OwnerClock(
            ticking=TickClock(at_us=ticks.last + 1, monotonic_us=self.proven_us)
        )
        self._step_us = step_us
        self._on_acked = on_acked
        self._is_followed = is_followed
        self._on_settled = on_settled
        self._on_end = on_end
        # The first batch that is in the fold but may be missing from the log.
        self._lost: BatchMeta | None = None
        self._waiting: deque[Turn | _Response] = deque()
        self._turns: deque[Turn] = deque()  # the entries of _waiting that are batches
        self.on_next_write: list[Callable[[], object]] = []
        self._pause: asyncio.TimerHandle | None = None

    # --- time ---

    @property
    def monotonic_us(self) -> int:
        """The monotonic clock in microseconds."""
        return int(self._now_ms() * 1000)

    @property
    def clock_us(self) -> int:
        """The clock that ticks come from."""
        return self._clock.ticking.read(self.monotonic_us)

    def read_clock(self) -> ClockReading:
        """Read the clocks once, for any number of batches that are sequenced without an await."""
        monotonic_us = int(self._now_ms() * 1000)
        return ClockReading(monotonic_us, self._clock.ticking.read(monotonic_us))

    @property
    def age_clock_us(self) -> int:
        """The clock by which messages expire."""
        return self._clock.for_ages(self.monotonic_us, self._runtime.now_us())

    def adjust_clock(self, agreed_us: int | None) -> None:
        """Move the tick clock towards the wall clock. Call this periodically.

        ``OwnerClock.adjusted`` has the rules.
        """
        wall_us = self._runtime.now_us()
        self._clock = self._clock.adjusted(self.monotonic_us, wall_us=wall_us, agreed_us=agreed_us)

    @property
    def next_tick(self) -> int:
        """The tick that the first entry of a batch would get if it were sequenced now."""
        return self.ticks.first(self.clock_us)

    @property
    def wait_ms(self) -> float:
        """How long to wait before sequencing more, so that ticks do not outrun the clock."""
        return self.ticks.wait_us(self.clock_us) / 1000

    @property
    def oldest_unacked_us(self) -> int | None:
        """The age of the oldest unacknowledged batch, or None if there is none."""
        return self.monotonic_us - self._turns[0].sent_us if self._turns else None

    @property
    def low(self) -> int:
        """The seq to read from to see every transaction delivered from ``acked`` on in full."""
        open_ended = [self._lost, self._turns[0].metas[0] if self._turns else None]
        return min(
            (meta.column.low for meta in open_ended if meta is not None), default=self.fold.low
        )

    def acked_offset(self, vcid: int) -> int:
        """Return the offset after a channel's last acknowledged message, or 0 if none is kept."""
        for turn in self._turns:
            if turn.next_offsets and vcid in turn.vcids:
                return turn.metas[turn.vcids.index(vcid)].column.offset
        known = self.fold.offsets.get(vcid)
        return 0 if known is None else known.next

    @property
    def signal(self) -> int:
        """The tick at or below which nothing more can be delivered [C15].

        Once the sequencer has ended, only acknowledged ticks count, not those merely handed out.
        """
        if self.ended is not None:
            return self.ticks.acked
        return self.ticks.signal(self._waiting[0].tick if self._waiting else None)

    # --- sequencing ---

    def begin(self, count: int, now: ClockReading) -> Turn:
        """Return an empty turn for at most ``count`` entries, which changes nothing.

        For Kafka's batches, call ``reserve``, then ``add`` for each, and then ``submit``. Nothing
        else may be sequenced or answered in between, and nothing awaited.
        """
        ticks, clock_us = self.ticks, now.clock_us
        tick = ticks.first(clock_us)
        limit = next_limit(
            limit=ticks.limit, last_tick=tick + count - 1, clock_us=clock_us, step_us=self._step_us
        )
        return Turn(tick, limit, now.monotonic_us)

    def reserve(self, size_bytes: int, count: int, *, has_messages: bool = True) -> None:
        """Make sure that the log takes ``count`` entries of this total size now.

        Raises: the same errors as ``write``.
        """
        if self.ended is not None:
            raise self.ended
        # If the seqs differ, the writer has dropped batches that the fold already contains.
        if self._writer.next_seq != self.fold.next_seq:
            self.end(NotWritten("batches before this one were refused by the writer"))
            raise NotWritten("this leader has stopped; a new one is starting")
        try:
            # Messages are refused first, so that consumers can go on and space can still be freed.
            self._writer.reserve(size_bytes, count, leave_headroom=has_messages)
        except NotWritten as error:
            self.refused = str(error)
            raise
        if has_messages:
            self.refused = ""

    def add(self, turn: Turn, records: Records, vcid: int, payload: bytes) -> int:
        """Apply a Kafka batch that a serving leader has admitted to the fold, and return its offset.

        Raises: InvalidRequest: its column cannot be stored, and nothing was changed.
        """
        fold = self.fold
        offset = fold.offsets[vcid].next
        column = StreamColumn(fold.term, turn.limit, fold.low, records, vcid, offset)
        if len(encoded := encode_column(column)) > COLUMN_MAX_BYTES:
            raise _too_long(encoded)
        meta = BatchMeta(fold.next_seq, 1, turn.tick + len(turn.metas), column)
        fold.apply_records(meta, records)
        turn.metas.append(meta)
        turn.vcids.append(vcid)
        turn.contents.append(payload)
        turn.columns.append(encoded)
        turn.next_offsets.append(offset + records.count)
        return offset

    def submit(self, turn: Turn, size_bytes: int) -> None:
        """Hand the batches of a turn to the writer, given the size of their payloads.

        Raises: WoodpeckerError: the sequencer has ended.
        """
        turn.size_bytes = size_bytes + ENTRY_OVERHEAD_BYTES * len(turn.metas)
        self._hand_over(turn, turn.contents, None, turn.columns)

    def write(
        self, turn: Turn, admit: Admit, messages: Messages, size_bytes: int,
        headers: Sequence[Properties] | None,
    ) -> BatchMeta:  # fmt: skip
        """Sequence an admitted batch of a native producer, in a turn that was begun for it.

        Those that arrive together share their item in the writer's queue, and their acknowledgement.

        Raises: WoodpeckerError: either nothing was changed, or the sequencer has ended.
        """
        fold, count, is_hollow = self.fold, admit.count, admit.data.hollow
        meta = data_meta(fold, admit, tick=turn.tick, limit=turn.limit)
        column = meta.column
        if len(encoded := encode_column(column)) > COLUMN_MAX_BYTES:
            raise _too_long(encoded)
        self.reserve(size_bytes, count, has_messages=not is_hollow)
        fold.apply_data(meta, column.body)  # type: ignore[arg-type]  # it is that of ``admit``
        turn.is_plain = admit.data.number < 0 and column.offset >= 0
        self._submit_one(
            turn, meta, encoded, NOTHING if is_hollow else messages, size_bytes, headers
        )
        return meta

    def write_entry(
        self, body: Body, *, vcid: int = 0, payload: bytes = b"", answer: Answer | None = None,
        term: int = 0, step_us: int = 0, now: ClockReading | None = None,
    ) -> BatchMeta:  # fmt: skip
        """Sequence a batch of one entry, such as a record of the leader.

        Code that serves a request calls ``PchannelLeader.write_record`` instead.

        Raises: the same errors as ``write``.
        """
        turn = self.begin(1, now := now or self.read_clock())
        if isinstance(body, Close):
            # The limit can be exact, because no unpersisted tick is handed out after Close.
            turn.limit = turn.tick + 1
        elif step_us:
            turn.limit = next_limit(
                limit=self.ticks.limit, last_tick=turn.tick, clock_us=now.clock_us, step_us=step_us
            )
        meta = meta_of(self.fold, body, tick=turn.tick, limit=turn.limit, term=term, vcid=vcid)
        if len(encoded := encode_column(meta.column)) > COLUMN_MAX_BYTES:
            raise _too_long(encoded)
        self.reserve(len(payload), 1, has_messages=isinstance(body, Records))
        # Apply first: a batch that the fold rejects must never reach the log.
        self.fold.apply(meta)
        # Unlike a list, a tuple of bytes is soon ignored by the garbage collector.
        type_ = type_of(meta)
        messages = Messages(payloads=(payload,), types=(type_,) if type_ else ())
        turn.is_plain = False
        if answer is not None:
            turn.answers.append(answer)
        self._submit_one(turn, meta, encoded, messages, len(payload), None)
        return meta

    def after_all(
        self, answer: Answer, *, tick: int | None = None, is_repeat: bool = False
    ) -> None:
        """Call ``answer`` once everything sequenced so far is acknowledged, which may be now.

        Args:
            tick: an unpersisted tick that the response reveals.
            is_repeat: the response is for a duplicate of a batch that may still be in flight. If
                the sequencer ends first, the result is UNKNOWN instead of MOVED.
        """
        if not self._waiting and self.ended is None:
            answer(None)
            return
        shown = self.ticks.last if tick is None else tick
        self._waiting.append(_Response(answer, shown, is_repeat))
        if self.ended is not None:
            self._settle()

    async def next_write(self) -> None:
        """Wait for the next batch. One that is sequenced right afterwards joins its block."""
        written = asyncio.Event()
        self.on_next_write.append(wake := written.set)
        try:
            await written.wait()
        finally:
            if not written.is_set():
                self.on_next_write.remove(wake)

    def unpersisted_tick(self) -> int | None:
        """Hand out a tick for something that is not written, or None if the leader is closing.

        Raises: the same errors as ``write``.
        """
        tick = self.ticks.unpersisted(self.clock_us)
        if tick is None and not self.ticks.is_closed:
            self.write_entry(Limit())
            tick = self.ticks.unpersisted(self.clock_us)
        if tick is not None:
            self.ticks = self.ticks.took(tick)
        return tick

    def pause(self, most_ms: int) -> None:
        """Acknowledge nothing until ``resume``, as if the log were slow [C224]."""
        if self._pause is None:
            self._pause = asyncio.get_running_loop().call_later(most_ms / 1000, self.resume)

    def resume(self) -> None:
        """End a pause, and give the responses that it has held back."""
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None
            self._settle()

    def end(self, cause: WoodpeckerError) -> None:
        """Stop sequencing. Each batch in flight is still answered with its own outcome."""
        if self.ended is None:
            self.ended = cause
            self._on_end(cause)

    # --- internals ---

    def _submit_one(
        self, turn: Turn, meta: BatchMeta, encoded: bytes, messages: Messages, size_bytes: int,
        headers: Sequence[Properties] | None,
    ) -> None:  # fmt: skip
        """Hand over a batch that the fold contains as a turn of its own, which may join the last."""
        column, count = meta.column, meta.count
        turn.size_bytes = size_bytes + ENTRY_OVERHEAD_BYTES * count
        turn.metas, turn.vcids = [meta], [column.vcid]
        turn.contents = [LogBatch(meta, turn.size_bytes, messages)]
        if column.offset >= 0:
            turn.next_offsets = [self.fold.offsets[column.vcid].next]
        self._hand_over(turn, messages.payloads, headers, [encoded])

    def _hand_over(
        self, turn: Turn, payloads: Sequence[bytes], headers: Sequence[Properties] | None,
        columns: Sequence[bytes],
    ) -> None:  # fmt: skip
        """Give the writer a turn whose batches the fold already contains."""
        fold, turns, future = self.fold, self._turns, None
        ticks = range(turn.tick, fold.last_tick + 1)
        try:
            if self.on_next_write:
                # Their writes must be scheduled before the writer, which would send the block.
                while self.on_next_write:
                    self.on_next_write.pop(0)()
            elif turn.columns:
                # Kafka's batches were gathered already, so nothing would join them in the queue.
                future = self._writer.send_at_once(payloads, ticks, columns)
            if future is None:
                counts = [*map(_COUNT, turn.metas)]
                future = self._writer.submit(payloads, headers, ticks, counts, columns)
        except WoodpeckerError as error:
            self._lost = turn.metas[0]
            # The fold cannot be taken back, so the sequencer cannot continue.
            self.end(error)
            raise
        turn.future = future
        self.queued_bytes += turn.size_bytes
        self.ticks = self.ticks.sequenced(fold.last_tick, fold.limit, is_close=fold.is_closed)
        if not turns or turns[-1].future is not future:
            future.add_done_callback(self._settle)
        elif turns[-1] is self._waiting[-1] and turns[-1].absorb(turn):
            return
        self._waiting.append(turn)
        turns.append(turn)

    def _settle(self, _: object = None) -> None:
        """Give all responses that are due, in order."""
        self.settled_us = int(self._now_ms() * 1000)
        waiting = self._waiting
        try:
            while waiting and self._pause is None:
                first = waiting[0]
                if isinstance(first, _Response):
                    waiting.popleft()
                    first.answer(self._outcome_of_response(first))
                elif first.future.done():
                    waiting.popleft()
                    self._settle_turn(self._turns.popleft())
                else:
                    break
            self._on_settled()
        except Exception as error:
            # This is a bug. End the sequencer, so that streams with open requests are cut.
            self.end(OutcomeUnknown(f"internal error: {error!r}"))
            raise

    def _outcome_of_response(self, response: _Response) -> Refusal | None:
        if self.ended is None:
            self.ticks = self.ticks.acknowledged(response.tick)
            return None
        return unknown(self.ended) if response.is_repeat else moved(str(self.ended))

    def _settle_turn(self, turn: Turn) -> None:
        metas, future, refusal = turn.metas, turn.future, None
        if len(metas) > 1 and self._is_followed(turn.vcids):
            # A listener takes the leader's position for its own while it is shown a batch.
            singles = list(turn.singles())[::-1]
            self._waiting.extendleft(singles)
            self._turns.extendleft(singles)
            return
        self.queued_bytes -= turn.size_bytes
        if future.cancelled() or future.exception() is not None:
            if self._lost is None or metas[0].seq < self._lost.seq:
                self._lost = metas[0]
            self.end(error := _error_of(future))
            refusal = refusal_of(error)
        else:
            last = metas[-1]
            self.acked = last.seq + last.count
            self.proven_us = max(self.proven_us, turn.sent_us)
            self.ticks = self.ticks.acknowledged(last.tick + last.count - 1)
            self._on_acked(turn)
        for answer in turn.answers:
            answer(refusal)


def _too_long(column: bytes) -> InvalidRequest:
    return InvalidRequest(f"names in this batch take {len(column)} bytes: shorten them")


def _error_of(future: asyncio.Future[Any]) -> WoodpeckerError:
    if future.cancelled():
        return OutcomeUnknown("a write was cancelled")
    error = future.exception()
    if isinstance(error, WoodpeckerError):
        return error
    return OutcomeUnknown(f"a write failed on an internal error: {error!r}")


def refusal_of(error: WoodpeckerError) -> Refusal:
    """Return MOVED for a failed write that is certainly not in the log, and otherwise UNKNOWN."""
    is_unwritten = isinstance(error, NotWritten) or (
        isinstance(error, Fenced) and error.outcome == "not_written"
    )
    return moved(str(error)) if is_unwritten else unknown(error)


def moved(why: str, *, term: int = 0, address: str = "") -> Refusal:
    """Build the refusal that makes a client refresh its assignment map and resend the request."""
    return Refusal(kind=ErrorCode.MOVED, message=why, term=term, address=address)


def unknown(error: WoodpeckerError) -> Refusal:
    """Build the refusal for a batch that may be in the log. Resending it is safe [C4]."""
    return Refusal(
        kind=ErrorCode.UNKNOWN,
        message=f"it is not known whether it was written: {error}; send it again",
    )
