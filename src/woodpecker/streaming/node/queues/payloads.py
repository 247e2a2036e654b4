"""Keeps in memory the messages that a queue is about to deliver, and reads them when it must.

A chunk is dropped as soon as none of its messages waits for a worker. One that comes back is read
again, by a task of its own, so that a slow read of the archive holds up no new message.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence

from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import Corrupt, InvalidRequest, WoodpeckerError
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.streaming.auth.read_rates import Reader
from woodpecker.streaming.core.queues.copies import copy_at
from woodpecker.streaming.core.queues.deliveries import Deliveries
from woodpecker.streaming.core.queues.rules import NO_SEQ
from woodpecker.streaming.core.queues.spans import Range, Spans, count_of, missing
from woodpecker.streaming.core.refusals import Refusal, Refused
from woodpecker.streaming.core.values import ANYTHING
from woodpecker.streaming.node.queues.chunks import Chunk, Part, chunk_of_copy
from woodpecker.streaming.node.queues.leading import Leading
from woodpecker.streaming.node.queues.source import (
    CHUNK_OVERHEAD_BYTES,
    Stretch,
    read_stretch,
    simple_chunk,
)
from woodpecker.streaming.node.read.log_batch import LogBatch
from woodpecker.streaming.node.read.tail import TailBudget
from woodpecker.streaming.node.refusals import refusal_from

AHEAD_BYTES = 1 << 20  # the next stretch is read while less than this is in memory
MOST_BYTES = 8 << 20
UNPACKED_BYTES = 64 << 20  # for the Kafka batches that it has unpacked, beyond the last two
NEAR_OFFSETS = 1_000  # messages that come back this close together are read again together
RETRY_MS = (100, 5_000)  # the first and the longest pause after a read has failed
_AHEAD, _AGAIN = "ahead", "again"

_log = logging.getLogger("woodpecker.streaming")


class Payloads:
    """The chunks of one queue in one generation, while it has workers. Close it after use.

    Offsets that a read finds empty are finished in ``state`` at once. Whatever is neither finished
    nor in memory therefore has to be read.

    Args:
        on_read: called when a read has ended or unpacking can go on, with the refusal if a read
            can never succeed.
        quota: is charged for the messages that are read but never delivered, because of a filter.
        skew_ms: returns the present value of ``Deliveries.skew_ms``.
    """

    def __init__(
        self, leader: Leading, vcid: int, state: Deliveries, budget: TailBudget, tasks: Scope,
        on_read: Callable[[Refusal | None], None], quota: Reader, skew_ms: Callable[[], int],
    ) -> None:  # fmt: skip
        self.size_bytes = 0
        self._leader = leader
        self._vcid = vcid
        self._state = state
        self._has_filter = state.settings.where != ANYTHING
        self._budget = budget
        self._tasks = tasks
        self._on_read = on_read
        self._quota = quota
        self._skew_ms = skew_ms
        self._number = budget.join(self)
        self._charged_bytes = 0
        self._chunks: Spans[Chunk] = Spans()
        self._sizes: dict[Chunk, int] = {}  # the first is evicted first
        self._unpacked: dict[Chunk, int] = {}  # their added bytes, and the last was used last
        self._unpacked_bytes = 0
        self._work = WorkBudget(leader.listeners.scheduler)
        self._reads: dict[str, asyncio.Task[None]] = {}
        self._ahead = (0, NO_SEQ)  # the offset up to which it has read ahead, and the seq there
        self._retry_ms = 0

    def first_from(self, offset: int) -> Chunk | None:
        """Return the chunk that holds an offset, or else the next one in memory."""
        if self._state.copies and (copy := copy_at(self._state.copies, offset)):
            return chunk_of_copy(offset, copy, self._leader.term)
        row = self._chunks.first_from(offset)
        return None if row is None else row[2]

    def unpack(self, chunk: Chunk, offset: int) -> Part | None:
        """Return the part of a Kafka batch with an offset, or None if others must run first."""
        part = self._work.attempt(chunk.unpack(offset))
        if part is None:
            self._work.when_refilled(self._resume)
        self._unpacked_bytes -= self._unpacked.pop(chunk, 0)
        self._unpacked[chunk] = chunk.unpacked_bytes
        self._unpacked_bytes += self._unpacked[chunk]
        while self._unpacked_bytes > UNPACKED_BYTES and len(self._unpacked) > 2:
            self._forget_unpacked(next(iter(self._unpacked)))
        return part

    def _resume(self) -> None:
        self._on_read(None)

    def _forget_unpacked(self, chunk: Chunk) -> None:
        self._unpacked_bytes -= self._unpacked.pop(chunk)
        chunk.forget_unpacked()

    def skip_absent(self, chunk: Chunk, part: Part, first: int, end: int) -> bool:
        """Return whether a range has offsets without a message, and finish all such of its part.

        Reading has not finished those that were locked then, or that only unpacking reveals.
        """
        if not missing(part.present, first, end):
            return False
        unread_count = 0
        for gap in missing(part.present, first, part.end):
            unread_count += count_of(self._state.unread.within(*gap))
            self._state.skip(*gap)
        if chunk.native is None and self._has_filter:
            self._quota.charge(self._leader.read_rates(self._vcid), chunk.bytes_of(unread_count))
        return True

    # --- reading ---

    def admit(self, end: int, room: int) -> bool:
        """Take the next unread messages into the queue, and return whether any were at hand."""
        state = self._state
        first = state.next_unread
        chunk = self.first_from(first)
        if room <= 0 or first >= end or chunk is None or chunk.offset > first:
            return False
        last = min(chunk.end, first + room)
        keys: Sequence[int | None] = ()
        due_ms: Sequence[int] = ()
        if chunk.native or not chunk.is_whole or state.keys is not None or chunk.may_have_delays:
            if (part := chunk.native or self.unpack(chunk, first)) is None:
                return False
            last = min(last, part.end)
            if not part.is_whole and self.skip_absent(chunk, part, first, last):
                self.drop_if_spent(chunk)
            if state.keys is not None:
                keys = part.keys(first, last)
            if due_ms := part.due_times(first, last):
                state.skew_ms = self._skew_ms()
        state.admit(first, last, chunk.seq, keys, due_ms)
        if due_ms:
            self.drop_if_spent(chunk)
        return True

    def show(self, batch: LogBatch) -> None:
        """Take a committed batch that was just acknowledged, if it is the next and there is room."""
        first = batch.meta.column.offset
        is_next = first == max(self._ahead[0], self._state.next_unread)
        if is_next and self.size_bytes < AHEAD_BYTES and (chunk := simple_chunk(batch)):
            self._ahead = chunk.end, chunk.seq
            if not self._has_filter:
                self._put(chunk)
            else:
                stretch = Stretch(first, first, chunk.seq)
                stretch.add(chunk, self._state.settings)
                self._add(stretch)

    def read_ahead(self, end: int) -> None:
        """Read on towards ``end``, if the next unread message is missing or little is in memory."""
        first, (reached, scan_seq) = self._state.next_unread, self._ahead
        if first >= end or _AHEAD in self._reads or copy_at(self._state.copies, first):
            return
        if not self._chunks.overlaps(first, first + 1):
            self._start(_AHEAD, (first, end), scan_seq if reached <= first else NO_SEQ)
        elif first <= reached < end and self.size_bytes < AHEAD_BYTES:
            self._start(_AHEAD, (reached, end), scan_seq)

    def read_again(self, first: int, scan_seq: int, end: int) -> None:
        """Read a waiting message that is not in memory, and those near it, below ``end``."""
        if _AGAIN in self._reads:
            return
        state = self._state
        reach = first + (NEAR_OFFSETS if state.blocked else 1)
        waiting = state.alone if state.alone.overlaps(first, first + 1) else state.ready
        for _ in range(NEAR_OFFSETS):
            row = waiting.first_from(reach)
            if row is None or row[0] > reach + NEAR_OFFSETS:
                break
            reach = row[1]
        self._start(_AGAIN, (first, max(first + 1, min(reach, end))), scan_seq)

    def _start(self, lane: str, wanted: Range, scan_seq: int) -> None:
        name = f"a queue of channel {self._vcid} reads {lane}"
        self._reads[lane] = self._tasks.background(self._read(lane, wanted, scan_seq), name)

    async def _read(self, lane: str, wanted: Range, scan_seq: int) -> None:
        leader, refusal = self._leader, None
        try:
            stretch = await read_stretch(leader, self._vcid, self._state.settings, wanted, scan_seq)
        except (Refused, WoodpeckerError) as error:
            if isinstance(error, Corrupt | InvalidRequest) and not isinstance(error, StoreRefused):
                refusal = refusal_from(error)
            else:
                # If the channel was deleted or the leader replaced, the queue is ended meanwhile.
                await self._pause_after(error, wanted[0])
        else:
            self._retry_ms = 0
            if lane == _AHEAD:
                self._ahead = stretch.end, stretch.scan_seq
            self._add(stretch)
        del self._reads[lane]
        self._on_read(refusal)

    async def _pause_after(self, error: Exception, offset: int) -> None:
        if not self._retry_ms:
            _log.warning("%s: a queue cannot read offset %d: %s", self._leader.name, offset, error)
        self._retry_ms = min(max(RETRY_MS[0], 2 * self._retry_ms), RETRY_MS[1])
        await self._leader.runtime.sleep_ms(self._retry_ms)

    # --- memory ---

    def _add(self, stretch: Stretch) -> None:
        if stretch.filtered_bytes:
            self._quota.charge(self._leader.read_rates(self._vcid), stretch.filtered_bytes)
        # The start may have moved during the read, and what it has removed is no gap [C1033].
        holds = self._state.settings.holds
        counted = self._leader.sequencer.fold.offsets.get(self._vcid)
        lowest = counted.start if holds and counted else 0
        for first, end in stretch.gaps():
            if end > lowest:
                self._state.skip(max(first, lowest), end)
        # The first chunk is the one that is waited for, so it must be evicted last.
        for chunk in reversed(stretch.chunks):
            if self._is_needed(chunk):
                for _, _, old in self._chunks.within(chunk.offset, chunk.end):
                    self._drop(old)
                self._put(chunk)

    def _put(self, chunk: Chunk) -> None:
        self._chunks.put(chunk.offset, chunk.end, chunk)
        self._sizes[chunk] = size = chunk.size_bytes + CHUNK_OVERHEAD_BYTES
        self.size_bytes += size

    def _is_needed(self, chunk: Chunk) -> bool:
        state, first, end = self._state, chunk.offset, chunk.end
        unread = state.unread if state.keys is None else state.keys.unread
        for spans in unread, state.ready, state.blocked, state.alone:
            if spans.rows and spans.overlaps(first, end):
                return True
        return False

    def drop_if_spent(self, chunk: Chunk) -> None:
        """Drop a chunk if none of its messages waits for a worker."""
        if not self._is_needed(chunk) and chunk in self._sizes:
            self._drop(chunk)

    def _drop(self, chunk: Chunk) -> None:
        self._chunks.take(chunk.offset, chunk.end)
        self.size_bytes -= self._sizes.pop(chunk)
        if chunk in self._unpacked:
            self._forget_unpacked(chunk)

    def charge(self) -> None:
        """Tell the node's budget of the change in size. Call this after delivering, not before."""
        if not (self.size_bytes or self._charged_bytes):
            return
        # Late acknowledgements finish messages without a delivery that would drop their chunk.
        while self._chunks.rows and not self._is_needed(lowest := self._chunks.rows[0][2]):
            self._drop(lowest)
        if self.size_bytes > MOST_BYTES:
            self._shrink(MOST_BYTES)
        change, self._charged_bytes = self.size_bytes - self._charged_bytes, self.size_bytes
        if change > 0:
            self._budget.grew(change)
        elif change < 0:
            self._budget.freed(-change, is_evicted=False)

    def evict(self, excess_bytes: int) -> int:
        """Drop chunks for the node's budget, and return the number of bytes freed."""
        self._shrink(self.size_bytes - excess_bytes)
        freed = max(0, self._charged_bytes - self.size_bytes)
        self._charged_bytes -= freed
        self._budget.freed(freed)
        return freed

    def _shrink(self, size_bytes: int) -> None:
        # One chunk stays, however large. A worker that only polls could otherwise never get it.
        # So does the one that is being unpacked, which would have to be validated again.
        in_use = next(reversed(self._unpacked), None)
        for chunk in [other for other in self._sizes if other is not in_use][:-1]:
            if self.size_bytes <= size_bytes:
                break
            self._drop(chunk)

    def close(self) -> None:
        """Cancel the reads and free the memory."""
        for task in self._reads.values():
            task.cancel()
        self._budget.freed(self._charged_bytes, is_evicted=False)
        self._budget.closed(self._number)
