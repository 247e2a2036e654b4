"""Reads a channel by offset, for Kafka's Fetch, for queues and for moving its start.

The reader chooses between the archive, the log and the tail buffer, and continues in the archive if
the log is trimmed under it [C57]. It does not assume that offsets are dense. Markers, aborted
transactions and compaction leave gaps between batches, and a batch may have gaps inside.
"""

from collections.abc import AsyncIterator, Callable, Iterable

from msgspec import Struct, structs

from woodpecker.errors import OutOfRange
from woodpecker.streaming.codec.slices import PLAIN, Entry
from woodpecker.streaming.core.archive.search import Wanted, log_begins
from woodpecker.streaming.core.batch_meta import BatchMeta, Broadcast, Data, Records, TxnRecords
from woodpecker.streaming.core.offsets import BackwardCount, delivered
from woodpecker.streaming.core.read.isolation import Visibility
from woodpecker.streaming.core.read.marks import BatchStart
from woodpecker.streaming.core.read.start import channel_in, first_counted_offset
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.read.channel_reader import ChannelReader
from woodpecker.streaming.node.read.log_batch import ENTRY_OVERHEAD_BYTES, LogBatch
from woodpecker.streaming.node.serving import Serving

STEP_BYTES = 1 << 20


class NumberedBatch(Struct, frozen=True, gc=False):
    """A stored batch whose messages lie at the offsets from ``offset`` to ``end``.

    For a native transaction in the log, ``source`` is its commit. ``delivery_of`` reads the rest.
    """

    offset: int
    end: int
    source: LogBatch | Entry

    def position_at(self, offset: int) -> Position:
        """Return the position that belongs to one of its offsets."""
        (seq, is_plain), index = self._layout(), offset - self.offset
        return Position(seq + index) if is_plain else Position(seq, index)

    def offset_at(self, position: Position) -> int:
        """Return its first offset at or after a position, or ``end`` if there is none."""
        seq, is_plain = self._layout()
        if position.seq < seq:
            return self.offset
        if is_plain:
            return min(self.end, self.offset + position.seq - seq + (position.index > 0))
        return min(self.end, self.offset + position.index) if position.seq == seq else self.end

    def _layout(self) -> tuple[int, bool]:
        """Return the seq at its first offset, and whether each message has a seq of its own."""
        if isinstance(self.source, Entry):
            return self.source.seq, self.source.kind == PLAIN
        meta = self.source.meta
        body = meta.column.body
        if isinstance(body, Data) and body.txn < 0:
            return meta.seq, True
        return meta.end - 1, False


class OffsetReader:
    """Returns the batches that hold messages in a range of offsets. The outer ones may reach further.

    It passes over what lies below the channel's start. A caller that must not miss messages
    compares its own offset with the start after each read [C32].

    Args:
        end: an acknowledged offset. To leave out open transactions, pass the last stable offset.
        committed: whether to leave out aborted batches.
        scan_start: a position in the log at or before the first batch. The closer, the less is scanned.

    Attributes:
        next: all offsets below it were returned or hold no message.
        scan_start: where the log is scanned from for ``next``.
        admit: see ``Slices.try_block``.
    """

    def __init__(
        self,
        serving: Serving,
        vcid: int,
        first: int,
        end: int,
        *,
        committed: bool = False,
        scan_start: BatchStart = (0, 0),
    ) -> None:
        self.next, self.end, self.scan_start = first, end, scan_start
        self.admit: Callable[[int], bool] | None = None
        self._serving = serving
        self._fold = serving.sequencer.fold
        self._vcid = vcid
        self._is_committed = committed

    @property
    def is_in_archive(self) -> bool:
        """Whether the next offset must be read from the slices."""
        return self.next < self._fold.archives.of(self._vcid).end_offset

    async def batches(self) -> AsyncIterator[NumberedBatch]:
        """Yield all remaining batches. Raises: the errors of ``read``."""
        while self.next < self.end:
            for batch in await self.read():
                yield batch
            await self._serving.runtime.sleep_ms(0)

    async def read(
        self, max_bytes: int = STEP_BYTES, *, waits: bool = True, time_ms: int | None = None
    ) -> list[NumberedBatch]:
        """Read one block of the archive or one stretch of the log, which may hold no batch.

        Args:
            max_bytes: a stretch of the log ends once its batches have this size.
            waits: whether to wait for a block of the archive. Otherwise its read is only started.
            time_ms: batches that are older than this may be passed over.

        Raises:
            Refused: GONE or MOVED. The errors of the store pass through as well.
        """
        self._skip_removed()
        if self.next >= self.end:
            return []
        if self.is_in_archive:
            return await self._from_archive(time_ms, waits=waits)
        earliest = self._serving.earliest
        try:
            return await self._from_log(max_bytes, time_ms)
        except OutOfRange as error:
            self._serving.trimmed(-1, error)
            if self._serving.earliest == earliest:
                raise
            return []

    async def locate(self) -> int:
        """Return the seq from which the log would be read next. Raises: the errors of the store."""
        serving, fold, vcid = self._serving, self._fold, self._vcid
        self.scan_start = max(self.scan_start, await serving.index.start_of_offset(vcid, self.next))
        floor = log_floor(serving, vcid)
        if self.next >= first_counted_offset(fold, vcid):
            # From there on batches carry their own offsets, so the 0 is never used.
            self.scan_start = max(self.scan_start, (max(floor, fold.counted_from), 0))
        elif self.scan_start[0] < floor and not self.is_in_archive:
            self.scan_start = floor, await self._count_back(floor)
        return self.scan_start[0]

    def _skip_removed(self) -> None:
        self.next = max(self.next, min(self.end, self._serving.starts.sequenced(self._vcid).offset))

    async def _from_archive(self, time_ms: int | None, *, waits: bool) -> list[NumberedBatch]:
        slices, wanted = self._serving.slices, Wanted(offset=self.next)
        if time_ms is not None:
            wanted = structs.replace(wanted, time_ms=time_ms)
        block = await slices.try_block(self._vcid, wanted, waits=waits, admit=self.admit)
        self._skip_removed()
        if block is None:
            return []
        entries, first, end = block.entries, self.next, self.end
        reached = entries[-1] if entries else self._fold.archives.of(self._vcid)
        self.next = max(first, min(end, reached.end_offset))
        return [
            NumberedBatch(entry.offset, after, entry)
            for entry in entries
            if (after := entry.offset + entry.span) > first and entry.offset < end
        ]

    async def _from_log(self, max_bytes: int, time_ms: int | None) -> list[NumberedBatch]:
        serving = self._serving
        if time_ms is not None:
            self.scan_start = max(
                self.scan_start, await serving.index.start_of_time(self._vcid, time_ms)
            )
        reader = ChannelReader(serving, self._vcid, await self.locate())
        batches = None if self.is_in_archive else await reader.next_batches()
        self._skip_removed()
        # The fold forgets the aborts that the archive has passed, so nothing is awaited below [C77].
        if self.is_in_archive:
            return []
        if batches is None:
            self.next = self.end
            return []
        return self._numbered(batches, reader, max_bytes)

    def _numbered(
        self, batches: Iterable[LogBatch], reader: ChannelReader, room_bytes: int
    ) -> list[NumberedBatch]:
        found, offset, wanted, end = [], self.scan_start[1], self.next, self.end
        serving, committed = self._serving, self._is_committed
        for batch in batches:
            meta = batch.meta
            first, count = meta.column.offset, delivered(meta.column.body, meta.count)
            source = batch
            if first < 0:
                if not count or meta.seq >= self._fold.counted_from:
                    continue
                first, source = offset, batch.at_offset(offset)
            offset = first + count
            if offset <= wanted:
                continue
            if first < end and has_messages(serving, meta, committed=committed):
                found.append(NumberedBatch(first, offset, source))
                room_bytes -= batch.size_bytes - ENTRY_OVERHEAD_BYTES * meta.count
            self.next = offset
            if offset >= end or room_bytes <= 0:
                self.next = min(offset, end)
                self.scan_start = (meta.seq, first) if offset > end else (meta.end, offset)
                return found
        self.scan_start = reader.assembly.next_seq, offset
        return found

    async def _count_back(self, seq: int) -> int:
        """Return the offset at ``seq``, by counting backwards from a later one that is known [C34]."""
        serving, fold, vcid = self._serving, self._fold, self._vcid
        counted = fold.counted_from, first_counted_offset(fold, vcid)
        if seq >= fold.counted_from:
            return counted[1]
        until, offset = min(counted, await serving.index.offset_from(vcid, seq, counted))
        reader, older = ChannelReader(serving, vcid, seq), BackwardCount(0, until, {vcid: offset})
        while reader.assembly.next_seq < until:
            for batch in await reader.next_batches() or ():
                older.add(batch.meta)
            await serving.runtime.sleep_ms(0)
        return older.offsets_at_begin()[vcid]


def has_messages(serving: Serving, meta: BatchMeta, *, committed: bool) -> bool:
    """Return whether a batch beyond the archive's end gives a reader any message.

    Its channel must exist. The result is valid until the next await [C77].
    """
    body = meta.column.body
    if meta.end <= serving.sequencer.fold.vchannels[meta.column.vcid].trim_before:
        return False
    if type(body) is Records:
        return True
    if type(body) is TxnRecords and committed:
        return serving.isolation.visibility(meta) is not Visibility.ABORTED
    if isinstance(body, Data):
        # A transaction whose beginning has left the log is dropped whole.
        return body.txn < 0 or body.txn >= serving.earliest
    return isinstance(body, (Records, Broadcast))


def log_floor(serving: Serving, vcid: int) -> int:
    """Return the seq below which the log is trimmed or not needed for a channel [C57]."""
    sequencer = serving.sequencer
    channel_in(sequencer.fold, vcid)
    return max(serving.earliest, log_begins(sequencer.fold, vcid, sequencer.low))
