"""Orders a pchannel leader's batches and responses by their position in the log."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct

from woodpecker.client.batch_queue import BatchQueue
from woodpecker.errors import Fenced, InvalidRequest, NotWritten, OutcomeUnknown, WoodpeckerError
from woodpecker.runtime.runtime import Runtime
from woodpecker.streaming.codec.column import encode_column
from woodpecker.streaming.core.batch_meta import BatchMeta, Body, Close, Data, Limit, Records
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.values import Properties
from woodpecker.streaming.core.write.admission import Admit, data_meta, meta_of
from woodpecker.streaming.core.write.ticks import OwnerClock, TickClock, Ticks, next_limit
from woodpecker.streaming.frames import Messages
from woodpecker.streaming.node.read.log_batch import ENTRY_OVERHEAD_BYTES, LogBatch, type_of

Answer = Callable[[Refusal | None], None]
"""A callback that is called once, with None on success and otherwise with the refusal."""

COLUMN_MAX_BYTES = 64 << 10  # the most metadata that the log stores with a batch
NOTHING = Messages(payloads=[b""])  # the single entry of a batch without messages


class ClockReading(Struct, frozen=True):
    """One reading of the monotonic clock and the tick clock. It is valid until the next await."""

    monotonic_us: int
    clock_us: int


class _Waiting(Struct, kw_only=True, eq=False):
    """An unacknowledged batch, or a response queued behind one (then ``future`` is None)."""

    answer: Answer | None
    future: asyncio.Future[Any] | None = None
    piece: LogBatch | None = None
    sent_us: int = 0
    tick: int = 0  # the tick of the first thing that it makes visible
    is_repeat: bool = False


class Sequencer:
    """Assigns seq and tick to each batch and queues it for the log.

    A batch is applied to the fold and handed to the writer in one step. The fold comes first, so
    that a batch which the fold rejects never reaches the log. The batches of one block share one
    item in the writer's queue and one future, and are answered together.

    Responses leave in log order [C6]. A written batch is answered when it is acknowledged. Anything
    that is not written (a refusal, a duplicate, an ephemeral message) is answered when all earlier
    batches are. The first failure ends the sequencer for good [C29].

    Use it from one event loop. Only ``next_write`` awaits.

    Args:
        fold: the tables, folded up to the writer's next seq. The sequencer takes ownership of them.
        ticks: the tick state at the start of the term.
        on_acked: called for each durable batch, in log order and before the batch is answered.
        on_settled: called after all responses that are currently due have been given.
        on_end: called with the first failure.
    """

    def __init__(
        self,
        writer: BatchQueue,
        runtime: Runtime,
        fold: Fold,
        ticks: Ticks,
        *,
        step_us: int,
        on_acked: Callable[[LogBatch], None],
        on_settled: Callable[[], None],
        on_end: Callable[[WoodpeckerError], None],
    ) -> None:
        self.fold = fold
        self.ticks = ticks
        self.acked = fold.next_seq  # every seq below this is acknowledged
        self.queued_bytes = 0
        self._runtime = runtime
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
        self._on_settled = on_settled
        self._on_end = on_end
        # The first batch that is in the fold but may be missing from the log.
        self._lost: BatchMeta | None = None
        self._waiting: deque[_Waiting] = deque()
        self._batches: deque[_Waiting] = deque()  # the entries of _waiting that are batches
        self._next_write: asyncio.Event | None = None
        self._pause: asyncio.TimerHandle | None = None

    # --- time ---

    @property
    def monotonic_us(self) -> int:
        """The monotonic clock in microseconds."""
        return int(self._runtime.monotonic_ms() * 1000)

    @property
    def clock_us(self) -> int:
        """The clock that ticks come from."""
        return self._clock.ticking.read(self.monotonic_us)

    def read_clock(self) -> ClockReading:
        """Read the clocks once, for any number of batches that are sequenced without an await."""
        monotonic_us = self.monotonic_us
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
        return self.monotonic_us - self._batches[0].sent_us if self._batches else None

    @property
    def low(self) -> int:
        """The seq to read from to see every transaction delivered from ``acked`` on in full."""
        first = self._batches[0].piece if self._batches else None
        open_ended = [self._lost, None if first is None else first.meta]
        return min(
            (meta.column.low for meta in open_ended if meta is not None), default=self.fold.low
        )

    def acked_offset(self, vcid: int) -> int:
        """Return the offset after a channel's last acknowledged message, or 0 if none is kept."""
        for waiting in self._batches:
            assert waiting.piece is not None
            column = waiting.piece.meta.column
            if column.vcid == vcid and column.offset >= 0:
                return column.offset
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

    def write(
        self, admit: Admit, messages: Messages, size_bytes: int, answer: Answer,
        headers: Sequence[Properties] | None, now: ClockReading,
    ) -> BatchMeta:  # fmt: skip
        """Sequence an admitted batch.

        Raises: WoodpeckerError: either nothing was changed, or the sequencer has ended.
        """
        tick = self.ticks.first(now.clock_us)
        limit = self._limit(tick + admit.count - 1, now.clock_us)
        meta = data_meta(self.fold, admit, tick=tick, limit=limit)
        return self._submit(meta, messages or NOTHING, size_bytes, answer, headers, now)

    def write_entry(
        self, body: Body, *, vcid: int = 0, payload: bytes = b"", answer: Answer | None = None,
        term: int = 0, step_us: int = 0, now: ClockReading | None = None,
    ) -> BatchMeta:  # fmt: skip
        """Sequence a batch of one entry, which is a record of the leader or a Kafka record batch.

        Code that serves a request calls ``PchannelLeader.write_record`` instead.

        Raises: the same errors as ``write``.
        """
        now = now or self.read_clock()
        tick = self.ticks.first(now.clock_us)
        if isinstance(body, Close):
            # The limit can be exact, because no unpersisted tick is handed out after Close.
            limit = tick + 1
        else:
            limit = self._limit(tick, now.clock_us, step_us)
        meta = meta_of(self.fold, body, tick=tick, limit=limit, term=term, vcid=vcid)
        type_ = type_of(meta)
        # Unlike a list, a tuple of bytes is soon ignored by the garbage collector.
        messages = Messages(payloads=(payload,), types=(type_,) if type_ else ())
        return self._submit(meta, messages, len(payload), answer, None, now)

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
        self._waiting.append(_Waiting(answer=answer, tick=shown, is_repeat=is_repeat))
        if self.ended is not None:
            self._settle()

    async def next_write(self) -> None:
        """Wait for the next batch. One that is sequenced right afterwards joins its block."""
        if self._next_write is None:
            self._next_write = asyncio.Event()
        await self._next_write.wait()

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
            self._answered()

    def end(self, cause: WoodpeckerError) -> None:
        """Stop sequencing. Each batch in flight is still answered with its own outcome."""
        if self.ended is None:
            self.ended = cause
            self._on_end(cause)

    # --- internals ---

    def _limit(self, last_tick: int, clock_us: int, step_us: int = 0) -> int:
        return next_limit(
            limit=self.ticks.limit,
            last_tick=last_tick,
            clock_us=clock_us,
            step_us=step_us or self._step_us,
        )

    def _submit(
        self,
        meta: BatchMeta,
        messages: Messages,
        size_bytes: int,
        answer: Answer | None,
        headers: Sequence[Properties] | None,
        now: ClockReading,
    ) -> BatchMeta:
        if self.ended is not None:
            raise self.ended
        # If the seqs differ, the writer has dropped batches that the fold already contains.
        if self._writer.next_seq != meta.seq:
            self.end(NotWritten("batches before this one were refused by the writer"))
            raise NotWritten("this leader has stopped; a new one is starting")
        column = encode_column(meta.column)
        if len(column) > COLUMN_MAX_BYTES:
            raise InvalidRequest(f"names in this batch take {len(column)} bytes: shorten them")
        # Messages are refused first, so that consumers can go on and space can still be freed.
        body = meta.column.body
        has_messages = isinstance(body, Records) or (isinstance(body, Data) and not body.hollow)
        try:
            self._writer.reserve(size_bytes, leave_headroom=has_messages)
        except NotWritten as error:
            self.refused = str(error)
            raise
        if has_messages:
            self.refused = ""
        size_bytes += ENTRY_OVERHEAD_BYTES * meta.count
        # Apply first: a batch that the fold rejects must never reach the log.
        self.fold.apply(meta)
        if self._next_write is not None:
            # The waiting tasks must be scheduled before the writer, which would send the block.
            self._next_write.set()
            self._next_write = None
        ticks = range(meta.tick, meta.tick + meta.count)
        try:
            future = self._writer.submit(messages.payloads, headers, ticks, column)
        except WoodpeckerError as error:
            self._lost = meta
            # The fold already contains the batch, so the sequencer cannot continue.
            self.end(error)
            raise
        if not self._batches or self._batches[-1].future is not future:
            future.add_done_callback(self._answered)
        waiting = _Waiting(
            answer=answer,
            future=future,
            piece=LogBatch(meta, size_bytes, messages),
            sent_us=now.monotonic_us,
            tick=meta.tick,
        )
        self._waiting.append(waiting)
        self._batches.append(waiting)
        self.queued_bytes += size_bytes
        is_close = isinstance(meta.column.body, Close)
        self.ticks = self.ticks.sequenced(ticks[-1], meta.column.limit, is_close=is_close)
        return meta

    def _answered(self, _: object = None) -> None:
        try:
            self._settle()
        except Exception as error:
            # This is a bug. End the sequencer, so that streams with open requests are cut.
            self.end(OutcomeUnknown(f"internal error: {error!r}"))
            raise

    def _settle(self) -> None:
        """Give all responses that are due, in order."""
        self.settled_us = self.monotonic_us
        future, error = None, None
        while self._waiting and self._pause is None:
            waiting = self._waiting[0]
            if waiting.future is not None and waiting.future is not future:
                if not waiting.future.done():
                    break
                future, error = waiting.future, _error_of(waiting.future)
            self._waiting.popleft()
            refusal = self._outcome(waiting, error)
            if waiting.answer is not None:
                waiting.answer(refusal)
        self._on_settled()

    def _outcome(self, waiting: _Waiting, error: WoodpeckerError | None) -> Refusal | None:
        if waiting.future is None:
            if self.ended is None:
                self.ticks = self.ticks.acknowledged(waiting.tick)
                return None
            return unknown(self.ended) if waiting.is_repeat else moved(str(self.ended))
        piece = waiting.piece
        assert piece is not None
        self._batches.popleft()
        self.queued_bytes -= piece.size_bytes
        if error is not None:
            if self._lost is None or piece.meta.seq < self._lost.seq:
                self._lost = piece.meta
            self.end(error)
            return refusal_of(error)
        self.acked = piece.meta.end
        self.proven_us = max(self.proven_us, waiting.sent_us)
        self.ticks = self.ticks.acknowledged(piece.meta.last_tick)
        self._on_acked(piece)
        return None


def _error_of(future: asyncio.Future[Any]) -> WoodpeckerError | None:
    if future.cancelled():
        return OutcomeUnknown("a write was cancelled")
    error = future.exception()
    if error is None or isinstance(error, WoodpeckerError):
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
