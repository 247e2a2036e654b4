"""Turns an offset into the record batches of a Fetch response.

``ChannelReader`` supplies the log batches. Each one that delivers messages carries its first offset
(C34), and a native transaction has its offsets at its commit. Kafka's own batches are returned as
they were stored, and native messages are packed into new ones.

[C55] A Fetch passes over offsets that hold no message. If no batch follows them, the response ends
with a commit marker at the last of them. Connect and Streams wait until their position reaches the
end of a partition, and would otherwise wait forever.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field

from woodpecker.codec.kafka_markers import commit_marker
from woodpecker.errors import Corrupt, OutOfRange
from woodpecker.kafka.backend.native import batch_of
from woodpecker.kafka.backend.views import PartitionView
from woodpecker.kafka.ports import StoredBatch
from woodpecker.streaming.core.batch_meta import BatchMeta, Broadcast, Data, Records, TxnRecords
from woodpecker.streaming.core.isolation import Visibility
from woodpecker.streaming.core.marks import Place
from woodpecker.streaming.core.offsets import delivered
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.channel_reader import ChannelReader, delivery_of
from woodpecker.streaming.node.read.log_batch import LogBatch
from woodpecker.streaming.node.read.outgoing_batches import whole_of


@dataclass(slots=True, kw_only=True)
class Found:
    """Collects the batches of one response. ``next`` is the first offset that is still missing.

    A consumer of committed messages gets no aborted batch, and nothing from ``end`` on.
    """

    next: int
    max_bytes: int
    end: int = sys.maxsize
    is_committed: bool = False
    batches: list[StoredBatch] = field(default_factory=list)
    size_bytes: int = 0
    is_in_gap: bool = False  # whether offsets were skipped after the last batch

    def add(self, batch: StoredBatch) -> bool:
        """Add a batch if it fits or is the first, and return whether there is room for more."""
        if self.batches and self.size_bytes + len(batch.data) > self.max_bytes:
            return False
        self.batches.append(batch)
        self.size_bytes += len(batch.data)
        self.next, self.is_in_gap = batch.base_offset + batch.count, False
        return self.size_bytes < self.max_bytes

    def skip_to(self, offset: int) -> None:
        """Pass over the offsets below ``offset``, which hold nothing for this consumer."""
        if offset > self.next:
            self.next, self.is_in_gap = offset, True

    def finish(self) -> None:
        """End the response with a marker if its last offsets were skipped [C55]."""
        if self.is_in_gap:
            marker = commit_marker()
            self.add(StoredBatch(base_offset=self.next - 1, leader_epoch=-1, count=1, data=marker))


class BatchFetcher:
    """Finds the record batches of one partition by offset, in the tail buffer or in the log."""

    def __init__(self, leader: PchannelLeader, view: PartitionView, epoch_base: int) -> None:
        self._leader = leader
        self._view = view
        self._epoch_base = epoch_base

    @property
    def end(self) -> int:
        """The high watermark, which is the offset after the last acknowledged message."""
        return self._view.end

    async def at_tail(self, found: Found) -> bool:
        """Add the newest batches, whose slots the view remembers, without scanning for them.

        Return False if ``found.next`` is older than those and needs ``from_log``.
        """
        while found.next < self._view.end and found.next < found.end:
            slots, before = self._view.recent(found.next), found.next
            if slots is None:
                return False
            for number in slots:
                try:
                    slot = self._leader.tail.read(number)
                except KeyError:
                    return False
                if slot is None or slot.number != number or not isinstance(slot.content, LogBatch):
                    return False
                if _holds(slot.content.meta, found.next) and not await self._take(
                    found, slot.content
                ):
                    return True
            if found.next == before:
                return False
        return True

    async def from_log(self, found: Found, begin: Place, until_ms: float) -> Place:
        """Scan from ``begin`` until batches are found or time is up, and return where to resume.

        Raises:
            OutOfRange: The log was trimmed. Other errors of the log pass through as well.
        """
        leader, end = self._leader, min(self._view.end, found.end)
        reached = begin
        async for pieces, end_of_stretch in self._stretches(begin):
            reached = end_of_stretch
            for piece in pieces:
                meta = piece.meta
                is_wanted = _holds(meta, found.next)
                if is_wanted and (not await self._take(found, piece) or found.next >= end):
                    return _before(meta) if _holds(meta, found.next) else _after(meta)
                # Each native transaction may need a read of its own. Many of them would outlast the
                # client's timeout, and every retry would begin with the first again.
                if is_wanted and _is_commit(meta) and leader.runtime.monotonic_ms() >= until_ms:
                    return _after(meta)
            if found.batches or leader.runtime.monotonic_ms() >= until_ms:
                break
            await leader.runtime.sleep_ms(0)
        return reached

    async def first_offset(self, seq: int, known: Place) -> int:
        """Return the offset of the first message in a batch that begins at ``seq`` or later.

        Messages from before offsets were counted are counted backwards from the next batch that has
        an offset, or from ``known``, which is a later place.
        """
        count = 0
        async for pieces in ChannelReader(self._leader, self._view.vcid, seq).scan():
            for piece in pieces:
                meta = piece.meta
                if meta.seq >= known[0]:
                    return known[1] - count
                if meta.column.offset >= 0:
                    return meta.column.offset - count
                if meta.seq < self._leader.sequencer.fold.counted_from:
                    count += delivered(meta.column.body, meta.count)
        return known[1] - count

    async def seq_of(self, offset: int, begin: Place) -> int:
        """Scan from ``begin`` for the batch that holds ``offset``. Return its seq, or the tail."""
        seq = begin[0]
        async for pieces, (end, _) in self._stretches(begin):
            seq = end
            for piece in pieces:
                if _holds(piece.meta, offset):
                    return piece.meta.seq
        return seq

    async def _stretches(self, place: Place) -> AsyncIterator[tuple[Sequence[LogBatch], Place]]:
        """Yield the batches that deliver messages, in stretches, each with the place after it.

        Batches from before offsets were counted are given their offsets on the way.
        """
        seq, offset = place
        reader = ChannelReader(self._leader, self._view.vcid, seq)
        async for pieces in reader.scan():
            numbered = []
            for piece in pieces:
                meta = piece.meta
                if meta.seq < self._leader.sequencer.fold.counted_from:
                    if not delivered(meta.column.body, meta.count):
                        continue
                    piece = piece.at_offset(offset)  # noqa: PLW2901
                elif meta.column.offset < 0:
                    continue
                numbered.append(piece)
                _, offset = _after(piece.meta)
            yield numbered, (reader.assembly.next_seq, offset)

    async def _take(self, found: Found, piece: LogBatch) -> bool:
        """Add what the batch delivers to ``found``, and return whether there is room for more."""
        meta = piece.meta
        column, body = meta.column, meta.column.body
        epoch = self._epoch_base + column.term
        count = delivered(body, meta.count)
        if column.offset >= found.end:
            return False
        if type(body) is TxnRecords and found.is_committed and self._is_aborted(meta):
            found.skip_to(column.offset + count)
            return True
        if isinstance(body, Records):
            data: bytes | memoryview = piece.messages.payloads[0]
        elif not isinstance(body, Data | Broadcast):
            found.skip_to(column.offset + count)
            return True
        else:
            whole = whole_of(await delivery_of(self._leader, piece))
            if len(whole.messages) != count:
                where = f"seq {meta.seq}"
                text = f"{len(whole.messages)} messages at {where}, counted are {count}"
                raise Corrupt(text, where=where)
            data = batch_of(
                whole.messages, offset=column.offset, ticks=whole.ticks, leader_epoch=epoch
            )
        return found.add(
            StoredBatch(base_offset=column.offset, leader_epoch=epoch, count=count, data=data)
        )

    def _is_aborted(self, meta: BatchMeta) -> bool:
        """Judge a batch below the last stable offset. Raises: OutOfRange: it was passed [C77]."""
        visibility = self._leader.isolation.visibility(meta)
        assert visibility is not Visibility.OPEN
        if visibility is Visibility.PASSED:
            raise OutOfRange(f"the batch at seq {meta.seq} is no longer in the log")
        return visibility is Visibility.ABORTED


def _is_commit(meta: BatchMeta) -> bool:
    body = meta.column.body
    return isinstance(body, Data) and body.commit


def _before(meta: BatchMeta) -> Place:
    return meta.seq, meta.column.offset


def _after(meta: BatchMeta) -> Place:
    return meta.end, meta.column.offset + delivered(meta.column.body, meta.count)


def _holds(meta: BatchMeta, offset: int) -> bool:
    """Return whether the batch holds a message at or after ``offset``."""
    first = meta.column.offset
    return first >= 0 and first + delivered(meta.column.body, meta.count) > offset
