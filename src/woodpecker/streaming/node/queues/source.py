"""Turns what an ``OffsetReader`` finds into the chunks of a queue.

Every error is a ``Refused`` or an error of the store.
"""

from dataclasses import field

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import OutOfRange
from woodpecker.streaming.codec.slices import Entry
from woodpecker.streaming.core.batch_meta import Broadcast, Data, Records
from woodpecker.streaming.core.queues.records import QueueSettings
from woodpecker.streaming.core.queues.rules import NO_SEQ
from woodpecker.streaming.core.queues.spans import Range, count_of, missing
from woodpecker.streaming.core.read.assembly import Delivery, Piece, plain_delivery
from woodpecker.streaming.core.values import ANYTHING, Start
from woodpecker.streaming.node.queues.chunks import Chunk
from woodpecker.streaming.node.queues.leading import Leading
from woodpecker.streaming.node.read.channel_reader import delivery_of
from woodpecker.streaming.node.read.locating import offset_at
from woodpecker.streaming.node.read.log_batch import LogBatch
from woodpecker.streaming.node.read.moving_starts import check_counted, exact_start
from woodpecker.streaming.node.read.offset_reader import NumberedBatch, OffsetReader
from woodpecker.streaming.node.read.starts import begin_of

STRETCH_BYTES = 1 << 20
CHUNK_OVERHEAD_BYTES = 500  # the approximate memory of a chunk beyond its messages


@dataclass(slots=True)
class Stretch:
    """All messages that a queue has from ``first`` to ``end``. The outer chunks may reach further.

    Attributes:
        scan_seq: a seq from which the log can be read for ``end``, or ``NO_SEQ``.
        filtered_bytes: about the size of the messages that the queue's filter has excluded.
    """

    first: int
    end: int
    scan_seq: int = NO_SEQ
    size_bytes: int = 0
    filtered_bytes: int = 0
    chunks: list[Chunk] = field(default_factory=list)

    def add(self, chunk: Chunk, settings: QueueSettings, lowest: int = 0) -> None:
        """Append the next chunk, without the messages below ``lowest`` or outside the filter."""
        chunk.narrow(lowest, settings.where)
        if not chunk.is_whole and settings.where != ANYTHING:
            self.filtered_bytes += chunk.bytes_of(
                chunk.end - chunk.offset - count_of(chunk.present)
            )
        self.first, self.end = min(self.first, chunk.offset), chunk.end
        self.size_bytes += chunk.size_bytes + CHUNK_OVERHEAD_BYTES
        if chunk.present:
            self.chunks.append(chunk)

    def gaps(self) -> list[Range]:
        """Return the offsets that hold nothing for the queue."""
        present = [span for chunk in self.chunks for span in chunk.present]
        return missing(present, self.first, self.end)


def simple_chunk(batch: LogBatch) -> Chunk | None:
    """Return the chunk of a batch with an offset, unless it is a marker or a native commit."""
    meta = batch.meta
    column, body = meta.column, meta.column.body
    if isinstance(body, Records):
        delivery = Delivery(
            pieces=(Piece(meta=meta, content=batch),),
            seq=meta.seq,
            tick=meta.tick,
            count=body.count,
            low=column.low,
            term=column.term,
            is_txn=True,
            offset=column.offset,
        )
        return Chunk(delivery, meta.seq)
    if isinstance(body, Broadcast) or (isinstance(body, Data) and body.txn < 0):
        return Chunk(plain_delivery(meta, batch), meta.seq)
    return None


async def read_stretch(
    leader: Leading, vcid: int, settings: QueueSettings, wanted: Range, scan_seq: int = NO_SEQ
) -> Stretch:
    """Read on from the first wanted offset, for about ``STRETCH_BYTES`` at most.

    Args:
        wanted: acknowledged offsets, and stable ones if the queue reads only committed messages.
        scan_seq: the seq of a batch at or before the first of them. The closer, the less is scanned.
    """
    first, end = wanted
    stretch = Stretch(first, first)
    start = await exact_start(leader, vcid, first)
    if first < start.offset:
        stretch.end = min(end, start.offset)
        return stretch
    await check_counted(leader, vcid, first)
    # A bare seq is no help where batches do not carry their offsets.
    seq = scan_seq if scan_seq >= leader.sequencer.fold.counted_from else 0
    reader = OffsetReader(
        leader, vcid, first, end, committed=settings.is_committed, scan_start=(seq, 0)
    )
    while not (batches := await reader.read(STRETCH_BYTES)) and reader.next < end:
        await leader.runtime.sleep_ms(0)
    reached = reader.next
    for batch in batches:
        if stretch.size_bytes >= STRETCH_BYTES and not isinstance(batch.source, Entry):
            reached = batch.offset
            break
        try:
            chunk = await _chunk_of(leader, batch)
        except OutOfRange as error:
            # The beginning of a transaction has left the log, so only the archive can have it.
            leader.trimmed(-1, error)
            return await read_stretch(leader, vcid, settings, wanted)
        stretch.add(chunk, settings, leader.starts.sequenced(vcid).offset)
        stretch.scan_seq = chunk.seq
    stretch.end = max(stretch.end, reached)
    return stretch


async def _chunk_of(leader: Leading, batch: NumberedBatch) -> Chunk:
    source = batch.source
    if isinstance(source, Entry):
        return Chunk(source, source.seq)
    simple = simple_chunk(source) if source.is_ready else None
    return simple or Chunk(await delivery_of(leader, source), source.meta.seq)


async def resolve_start(leader: Leading, vcid: int, start: Start | int) -> int:
    """Return the offset at which a queue begins."""
    if not isinstance(start, int):
        return await offset_at(leader, vcid, (await begin_of(leader, vcid, start)).position)
    if start > leader.sequencer.acked_offset(vcid):
        # A replaced leader's channel may end before what its successor has acknowledged.
        await leader.prove()
    return max(0, min(start, leader.sequencer.acked_offset(vcid)))
