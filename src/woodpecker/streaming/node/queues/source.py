"""Reads a channel by offset for its queues, from the archive, the log or the tail buffer.

Every error is a ``Refused`` or an error of the store.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from woodpecker.errors import OutOfRange, Unavailable
from woodpecker.streaming.codec.slices import PLAIN, Entry
from woodpecker.streaming.core.admission import gone
from woodpecker.streaming.core.archive_search import Wanted, log_begins
from woodpecker.streaming.core.assembly import Delivery, Piece, plain_delivery
from woodpecker.streaming.core.batch_meta import BatchMeta, Broadcast, Data, Records
from woodpecker.streaming.core.fold import Vchannel
from woodpecker.streaming.core.isolation import Visibility
from woodpecker.streaming.core.offsets import delivered
from woodpecker.streaming.core.queue_records import QueueSettings
from woodpecker.streaming.core.queue_rules import NO_PLACE
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.spans import Range, missing
from woodpecker.streaming.core.values import ANYTHING, Position, Start
from woodpecker.streaming.node.queues.chunks import Chunk
from woodpecker.streaming.node.queues.leading import Leading
from woodpecker.streaming.node.read.channel_reader import ChannelReader, delivery_of
from woodpecker.streaming.node.read.log_batch import LogBatch
from woodpecker.streaming.node.read.starts import begin_of

STRETCH_BYTES = 1 << 20
CHUNK_OVERHEAD_BYTES = 500  # the approximate memory of a chunk beyond its messages
TRIES = 4  # of a read under which the log is trimmed or archived


@dataclass(slots=True)
class Stretch:
    """All messages that a queue has from ``first`` to ``end``. The outer chunks may reach further.

    Attributes:
        place: a seq from which the log can be read for ``end``, or ``NO_PLACE``.
    """

    first: int
    end: int
    place: int = NO_PLACE
    size_bytes: int = 0
    chunks: list[Chunk] = field(default_factory=list)

    def add(self, chunk: Chunk, settings: QueueSettings) -> None:
        """Append the next chunk, without the messages that the queue's filter excludes."""
        if settings.where != ANYTHING:
            chunk.select(settings.where)
        self.first, self.end = min(self.first, chunk.offset), chunk.end
        self.size_bytes += chunk.size_bytes + CHUNK_OVERHEAD_BYTES
        if chunk.present:
            self.chunks.append(chunk)

    def gaps(self) -> list[Range]:
        """Return the offsets that hold nothing for the queue."""
        present = [one for chunk in self.chunks for one in chunk.present]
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
    leader: Leading, vcid: int, settings: QueueSettings, wanted: Range, place: int = NO_PLACE
) -> Stretch:
    """Read on from the first wanted offset, for about ``STRETCH_BYTES`` at most.

    Args:
        wanted: acknowledged offsets, and stable ones if the queue reads only committed messages.
        place: the seq of a batch at or before the first of them. The closer, the less is scanned.
    """
    first, end = wanted
    for _ in range(TRIES):
        _channel(leader, vcid)
        fold, stretch = leader.sequencer.fold, Stretch(first, first)
        try:
            if first < fold.offsets[vcid].start:
                stretch.end = min(end, fold.offsets[vcid].start)
            elif first < fold.archives.of(vcid).end_offset:
                await _from_archive(leader, vcid, settings, stretch, end)
            else:
                await _from_log(leader, vcid, settings, stretch, (place, end))
        except OutOfRange as error:
            leader.trimmed(-1, error)
        if stretch.end > first:
            return stretch
    raise Unavailable(f"offset {first} of channel {vcid} moved while it was read; try again")


async def _from_archive(
    leader: Leading, vcid: int, settings: QueueSettings, stretch: Stretch, end: int
) -> None:
    entries = (await leader.slices.block(vcid, Wanted(offset=stretch.first))).entries
    start, fold = Position(_channel(leader, vcid).trim_before), leader.sequencer.fold
    if not entries:
        stretch.end = min(end, fold.archives.of(vcid).end_offset)
    for entry in entries:
        if entry.offset >= end:
            stretch.end = max(stretch.end, end)
            break
        chunk = Chunk(entry, entry.seq)
        chunk.hide_below(max(_offset_in_entry(entry, start), fold.offsets[vcid].start))
        stretch.add(chunk, settings)


async def _from_log(
    leader: Leading, vcid: int, settings: QueueSettings, stretch: Stretch, bounds: tuple[int, int]
) -> None:
    """Fill the stretch. It stays empty if its first offset has been archived meanwhile."""
    (place, end), fold = bounds, leader.sequencer.fold
    seq, offset = await _place_of(leader, vcid, stretch.first, place)
    if stretch.first < fold.archives.of(vcid).end_offset:
        return
    async for batches in ChannelReader(leader, vcid, seq).scan():
        for batch in batches:
            meta = batch.meta
            count = delivered(meta.column.body, meta.count)
            if meta.column.offset >= 0:
                offset = meta.column.offset
            elif meta.seq >= fold.counted_from or not count:
                continue
            first, offset = offset, offset + count
            if offset <= stretch.end:
                continue
            if first >= end:
                stretch.end = end
                return
            numbered = batch if meta.column.offset >= 0 else batch.at_offset(first)
            if not await _take(leader, settings, stretch, numbered):
                return
            stretch.end, stretch.place = offset, meta.seq
            if offset >= end or stretch.size_bytes >= STRETCH_BYTES:
                return
        if stretch.chunks:
            return
        await leader.runtime.sleep_ms(0)
    stretch.end = end


async def _take(
    leader: Leading, settings: QueueSettings, stretch: Stretch, batch: LogBatch
) -> bool:
    """Add what a batch holds for the queue. Return False if the archive must be read instead."""
    meta, body = batch.meta, batch.meta.column.body
    vcid = meta.column.vcid
    trim_before = _channel(leader, vcid).trim_before
    if meta.end <= trim_before:
        return True
    if settings.is_committed:
        visibility = leader.isolation.visibility(meta)
        if visibility is not Visibility.COMMITTED:
            return visibility is Visibility.ABORTED
    chunk = simple_chunk(batch)
    if chunk is None and isinstance(body, Data):
        if body.txn < leader.earliest:
            # The beginning of the transaction has left the log, so only the archive can have it.
            return meta.column.offset >= leader.sequencer.fold.archives.of(vcid).end_offset
        chunk = Chunk(await delivery_of(leader, batch), meta.seq)
    if chunk is not None:
        start = leader.sequencer.fold.offsets.get(vcid)
        trimmed = chunk.offset + _count_below(meta, Position(trim_before))
        chunk.hide_below(max(trimmed, start.start if start else 0))
        stretch.add(chunk, settings)
    return True


async def _place_of(leader: Leading, vcid: int, offset: int, known: int) -> tuple[int, int]:
    """Return where to scan the log from, and the offset there if batches do not carry theirs."""
    fold, created = leader.sequencer.fold, _channel(leader, vcid).seq
    is_counted = offset >= fold.counted_from - created
    if not is_counted and not await leader.index.knows_older():
        raise Unavailable("the messages from before feature level 2 are being counted; try again")
    seq, at_seq = await leader.index.place_of_offset(vcid, offset)
    if is_counted:
        return max(seq, known, _log_floor(leader, vcid), fold.counted_from), 0
    floor = _log_floor(leader, vcid)
    if seq >= floor:
        return seq, at_seq
    return floor, await _offset_in_log(leader, vcid, Position(floor), floor)


async def seq_of(leader: Leading, vcid: int, offset: int) -> int:
    """Return a seq below which the channel has only messages with lower offsets."""
    while True:
        _channel(leader, vcid)
        archives, sequencer = leader.sequencer.fold.archives, leader.sequencer
        if offset >= sequencer.acked_offset(vcid):
            return sequencer.acked
        if offset < archives.of(vcid).end_offset:
            entries = (await leader.slices.block(vcid, Wanted(offset=offset))).entries
            return entries[0].seq if entries else archives.of(vcid).end_seq
        seq, _ = await leader.index.place_of_offset(vcid, offset)
        if offset >= archives.of(vcid).end_offset:
            return max(seq, _log_floor(leader, vcid))


async def resolve_start(leader: Leading, vcid: int, start: Start | int) -> tuple[int, int]:
    """Return the offset at which a queue begins, and a seq at or below that of its message."""
    if isinstance(start, int):
        if start > leader.sequencer.acked_offset(vcid):
            # A replaced leader's channel may end before what its successor has acknowledged.
            await leader.prove()
        offset = max(0, min(start, leader.sequencer.acked_offset(vcid)))
        return offset, await seq_of(leader, vcid, offset)
    begin = await begin_of(leader, vcid, start)
    position, archives = begin.position, leader.sequencer.fold.archives
    for _ in range(TRIES):
        if position.seq < archives.of(vcid).end_seq:
            entries = (await leader.slices.block(vcid, Wanted(seq=position.seq))).entries
            end = archives.of(vcid).end_offset
            return (_offset_in_entry(entries[0], position) if entries else end), position.seq
        try:
            seq = max(begin.read_from, _log_floor(leader, vcid))
            return await _offset_in_log(leader, vcid, position, seq), position.seq
        except OutOfRange as error:
            leader.trimmed(-1, error)
    raise Unavailable(f"the start of channel {vcid} moved while it was read; try again")


async def _offset_in_log(leader: Leading, vcid: int, position: Position, seq: int) -> int:
    """Scan from ``seq`` for the offset of the first message at or after a position.

    Messages from before offsets were counted are counted backwards from the next that has one.
    """
    uncounted, counted_from = 0, leader.sequencer.fold.counted_from
    async for batches in ChannelReader(leader, vcid, seq).scan():
        for meta in (batch.meta for batch in batches if batch.meta.end > position.seq):
            below = _count_below(meta, position)
            if meta.column.offset >= 0:
                return meta.column.offset + below - uncounted
            if meta.seq < counted_from:
                uncounted += delivered(meta.column.body, meta.count) - below
        await leader.runtime.sleep_ms(0)
    return leader.sequencer.acked_offset(vcid) - uncounted


def _count_below(meta: BatchMeta, position: Position) -> int:
    """Return how many of the messages that a batch delivers lie below a position."""
    body = meta.column.body
    is_plain = isinstance(body, Data) and body.txn < 0
    seq = meta.seq if is_plain else meta.end - 1
    return _index_of(position, seq, delivered(body, meta.count), is_plain=is_plain)


def _offset_in_entry(entry: Entry, position: Position) -> int:
    return entry.offset + _index_of(position, entry.seq, entry.span, is_plain=entry.kind == PLAIN)


def _index_of(position: Position, seq: int, count: int, *, is_plain: bool) -> int:
    if position.seq < seq:
        return 0
    if is_plain:
        return min(count, position.seq - seq + (position.index > 0))
    return min(count, position.index) if position.seq == seq else count


def _log_floor(leader: Leading, vcid: int) -> int:
    _channel(leader, vcid)
    sequencer = leader.sequencer
    return max(leader.earliest, log_begins(sequencer.fold, vcid, sequencer.low))


def _channel(leader: Leading, vcid: int) -> Vchannel:
    channel = leader.sequencer.fold.vchannels.get(vcid)
    if channel is None:
        raise Refused(gone(vcid))
    return channel
