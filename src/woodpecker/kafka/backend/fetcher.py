"""From an offset to record batches: out of the tail buffer, or out of the log.

Only batches that say an offset deliver anything. A transaction is delivered where its commit stands, so its bodies
are gathered there.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field

from woodpecker.errors import Corrupt
from woodpecker.kafka.backend.native import batch_of
from woodpecker.kafka.backend.views import View
from woodpecker.kafka.ports import StoredBatch
from woodpecker.streaming.core.assembly import Delivery
from woodpecker.streaming.core.assembly import Piece as Part
from woodpecker.streaming.core.batch_meta import BatchMeta, Data, Records
from woodpecker.streaming.core.marks import Place
from woodpecker.streaming.core.offsets import delivered
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.log_batch import LogBatch
from woodpecker.streaming.node.read.outgoing_batches import whole_of

SLOTS_A_TURN = 1000  # looked at before others have their turn


@dataclass(slots=True, kw_only=True)
class Found:
    """Batches found so far, from the one that holds ``next`` on."""

    next: int  # offset
    max_bytes: int
    batches: list[StoredBatch] = field(default_factory=list)
    size_bytes: int = 0

    def add(self, batch: StoredBatch) -> bool:
        """Take the next one; whether there is room for more. The first one always goes."""
        if self.batches and self.size_bytes + len(batch.data) > self.max_bytes:
            return False
        self.batches.append(batch)
        self.size_bytes += len(batch.data)
        self.next = batch.base_offset + batch.count
        return self.size_bytes < self.max_bytes


class BatchFetcher:
    """Reads one channel of one life."""

    def __init__(self, leader: PchannelLeader, view: View, epoch_base: int) -> None:
        self._leader = leader
        self._view = view
        self._epoch_base = epoch_base

    @property
    def end(self) -> int:
        """The offset after all that is acknowledged."""
        return self._view.end

    async def at_tail(self, found: Found) -> bool:
        """Take what is remembered of the tail; False: look for ``found.next`` from further back."""
        while found.next < self._view.end:
            slots, before = self._view.recent(found.next), found.next
            if slots is None:
                return False
            for number in slots:
                try:
                    slot = self._leader.tail.read(number)
                except KeyError:
                    return False  # evicted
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
        """Take what is at or after ``begin``. Returns: where to go on: the rest is far, or there was no time.

        Raises: OutOfRange and the like.
        """
        leader, end = self._leader, self._view.end
        reached = begin
        async for pieces, end_of_stretch in self._stretches(begin):
            reached = end_of_stretch
            for piece in pieces:
                meta = piece.meta
                is_wanted = _holds(meta, found.next)
                if is_wanted and (not await self._take(found, piece) or found.next >= end):
                    return _before(meta) if _holds(meta, found.next) else _after(meta)
            if found.batches or leader.runtime.monotonic_ms() >= until_ms:
                break
            await leader.runtime.sleep_ms(0)
        return reached

    async def first_offset(self, seq: int, known: Place) -> int:
        """Of the first message in a batch that begins at ``seq`` or later; ``known``: a later place."""
        count = 0  # from before offsets were counted
        async for piece in self._pieces(seq):
            meta = piece.meta
            if meta.seq >= known[0]:
                break
            if meta.column.offset >= 0:
                return meta.column.offset - count
            if meta.seq < self._leader.sequencer.fold.counted_from:
                count += delivered(meta.column.body, meta.count)
        return known[1] - count

    async def seq_of(self, offset: int, begin: Place) -> int:
        """Where the batch begins that holds ``offset``, looked for from ``begin`` on; the tail, if there is none."""
        seq = begin[0]
        async for pieces, (end, _) in self._stretches(begin):
            seq = end
            for piece in pieces:
                if _holds(piece.meta, offset):
                    return piece.meta.seq
        return seq

    async def _stretches(self, place: Place) -> AsyncIterator[tuple[Sequence[LogBatch], Place]]:
        """Batches of the channel from a place on that deliver something, and the place behind each stretch.

        Those from before offsets were counted get theirs.
        """
        seq, offset = place
        async for pieces, end in self._own(seq):
            numbered = []
            for piece in pieces:
                meta = piece.meta
                if meta.seq < self._leader.sequencer.fold.counted_from:
                    if not delivered(meta.column.body, meta.count):
                        continue
                    piece = piece.at_offset(offset)  # noqa: PLW2901  the same one
                elif meta.column.offset < 0:
                    continue
                numbered.append(piece)
                _, offset = _after(piece.meta)
            yield numbered, (end, offset)

    async def _pieces(self, seq: int) -> AsyncIterator[LogBatch]:
        async for pieces, _ in self._own(seq):
            for piece in pieces:
                yield piece

    async def _own(self, seq: int) -> AsyncIterator[tuple[Sequence[LogBatch], int]]:
        """Batches of the channel from ``seq`` on up to what is acknowledged, and the seq behind each stretch."""
        leader, vcid = self._leader, self._view.vcid
        while seq < leader.sequencer.acked:
            number = leader.tail.attach(seq)
            if number is None:
                run = await leader.runs.at(seq, leader.sequencer.acked)
                leader.runs.use(vcid, run)
                yield run.of(vcid, seq), run.end
                seq = run.end
                continue
            pieces: list[LogBatch] = []
            try:
                for _ in range(SLOTS_A_TURN):
                    slot = leader.tail.read(number)
                    if slot is None:
                        break
                    if isinstance(slot.content, LogBatch):
                        seq = slot.content.meta.end
                        if slot.vcid == vcid:
                            pieces.append(slot.content)
                    number = slot.number + 1
            except KeyError:
                pass  # evicted meanwhile: from the log
            yield pieces, seq

    # --- inside ---

    async def _take(self, found: Found, piece: LogBatch) -> bool:
        meta = piece.meta
        column, body = meta.column, meta.column.body
        epoch = self._epoch_base + column.term
        count = delivered(body, meta.count)
        if isinstance(body, Records):
            data: bytes | memoryview = piece.messages.payloads[0]
        else:
            pieces = [piece]
            if isinstance(body, Data) and body.txn >= 0:
                pieces = await self._bodies(meta, body)
            data = self._packed(pieces, meta, count, epoch)
        return found.add(
            StoredBatch(base_offset=column.offset, leader_epoch=epoch, count=count, data=data)
        )

    def _packed(self, pieces: Sequence[LogBatch], last: BatchMeta, count: int, epoch: int) -> bytes:
        """Messages of a plain batch or transaction as one; ``last``: what delivers them."""
        body = last.column.body
        is_txn = isinstance(body, Data) and body.txn >= 0
        delivery = Delivery(
            pieces=tuple(Part(meta=piece.meta, content=piece) for piece in pieces),
            seq=last.end - 1 if is_txn else last.seq,
            tick=last.last_tick if is_txn else last.tick,
            count=count,
            low=last.column.low,
            term=last.column.term,
            is_txn=is_txn,
            is_joined=isinstance(body, Data) and body.join,
        )
        whole = whole_of(delivery)
        if len(whole.messages) != count:
            where = f"seq {last.seq}"
            raise Corrupt(
                f"{len(whole.messages)} messages at {where}, counted are {count}", where=where
            )
        return batch_of(
            whole.messages, offset=last.column.offset, ticks=whole.ticks, leader_epoch=epoch
        )

    async def _bodies(self, commit: BatchMeta, data: Data) -> list[LogBatch]:
        """The batches of a transaction that hold messages, in order."""
        pieces = []
        async for piece in self._pieces(data.txn):
            body = piece.meta.column.body
            if isinstance(body, Data) and body.txn == data.txn and piece.meta.messages:
                pieces.append(piece)
            if piece.meta.seq >= commit.seq:
                break
        return pieces


def _before(meta: BatchMeta) -> Place:
    return meta.seq, meta.column.offset


def _after(meta: BatchMeta) -> Place:
    return meta.end, meta.column.offset + delivered(meta.column.body, meta.count)


def _holds(meta: BatchMeta, offset: int) -> bool:
    """Whether something at or after ``offset`` is in the batch."""
    first = meta.column.offset
    return first >= 0 and first + delivered(meta.column.body, meta.count) > offset
