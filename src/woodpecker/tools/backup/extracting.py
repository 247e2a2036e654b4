"""Reads one topic out of a backup: its records, the folds of its logs, and its messages.

A partition's older messages are in slices (``BackedUpService.slices``). The newer ones were still in
its log, among those of other channels (``BackedUpService.rest``). They are returned as entries of
slices too, because the restored channel gets an empty log.

``streaming/core/backup/extracting.py`` has the rules.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Container, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from typing import NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.prefetch import PrefetchLoad, closing, in_order
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Corrupt, InvalidRequest, NotFound, WoodpeckerError
from woodpecker.log.formats.block import Buffer
from woodpecker.log.integrity.large_objects import Checker, ReadRange, in_parts
from woodpecker.log.storage.base import Range, read_in_spans
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.codec.broadcast_origin import with_origin
from woodpecker.streaming.codec.cursors import decode_cursor
from woodpecker.streaming.codec.forks import decode_fork
from woodpecker.streaming.codec.slices import PLAIN, Entry, decode_block
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.archive.search import read_low
from woodpecker.streaming.core.backup.extracting import Txn, committing, is_committed
from woodpecker.streaming.core.backup.history import History
from woodpecker.streaming.core.backup.restoring import subscription_within
from woodpecker.streaming.core.batch_meta import AbortTxn, Data, TxnRecords
from woodpecker.streaming.core.broadcast_origin import BroadcastCopy
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.offsets import BackwardCount, delivered
from woodpecker.streaming.core.records import (
    BroadcastRecord,
    Counters,
    Life,
    VchannelRecord,
    partition_name,
)
from woodpecker.streaming.core.splits.layout import ancestry, holders_of, log_of
from woodpecker.streaming.core.subscriptions.records import SetSubscription, record_of
from woodpecker.streaming.frames import Messages
from woodpecker.streaming.node.archive.checked_blocks import (
    DamagedOffsets,
    Kept,
    checking_slice,
    kept_in,
    read_blocks,
)
from woodpecker.streaming.node.archive.copying import entry_of, transaction_entry
from woodpecker.streaming.node.archive.resolving import SliceBytes
from woodpecker.streaming.node.read.log_batch import LogBatch, size_of
from woodpecker.streaming.node.subscriptions.in_cursors import vcid_of
from woodpecker.streaming.node.upkeep import forks
from woodpecker.tools.backup.records import all_of, layout_of, one_of
from woodpecker.tools.backup.sources import Source
from woodpecker.tools.backup.stored_logs import StoredLog

SLICES_AT_ONCE, SLICES_AHEAD_BYTES = 64, 64 << 20
# A slice that was built in memory ends a little beyond 16 MiB.
LARGE_SLICE_BYTES = 17 << 20
MOST_LISTED = 20


@dataclass(frozen=True, slots=True)
class SliceReader:
    """Reads a slice in a backup. ``read`` counts from its first byte. Methods can raise Corrupt."""

    of: Slice
    kept: Kept
    read: ReadRange
    where: str

    async def whole(self) -> Buffer:
        """Return its verified bytes."""
        return _checked(self._checker(), await self.read(0, self.of.size_bytes))

    async def parts(self, runtime: Runtime) -> AsyncIterator[Buffer]:
        """Yield its bytes, which are verified before the last part. Close the iterator."""
        checker = self._checker()
        async with closing(in_parts(runtime, self.read, self.of.size_bytes)) as parts:
            async for part in parts:
                yield _checked(checker, part)

    async def entries(self) -> AsyncIterator[tuple[list[Entry], int]]:
        """Yield the entries and the compression of each block that the channel needs."""
        damaged, first = DamagedOffsets(self.where), self.of.first_offset
        async for block, data in read_blocks(self.read, self.of, self.where):
            if self.kept.needs(block):
                try:
                    yield decode_block(data, block), block.compression
                except Corrupt:
                    damaged.add(first, block.end_offset)
            first = block.end_offset
        damaged.check()

    def _checker(self) -> Checker:
        check = partial(checking_slice, self.of, self.kept, self.where)
        return Checker({0: check}, self.of.size_bytes)


@dataclass(frozen=True, slots=True)
class _CopiedObjects:
    """The objects of a log in a backup, which has no storages."""

    log: StoredLog

    async def read(self, name: str, *, start: int, length: int, storage: int) -> Buffer:
        return await self.log.read_object(name, start, length)

    async def read_ranges(
        self, name: str, ranges: Sequence[Range], *, storage: int
    ) -> Sequence[Buffer]:
        return await read_in_spans(partial(self.log.read_object, name), ranges)


def _checked(checker: Checker, part: Buffer) -> Buffer:
    checker.take(part)
    if checker.damage:
        raise checker.damage[0]
    return part


def active_channels(source: Source) -> dict[str, VchannelRecord]:
    """Return the records of the topics and partitions in a backup, by name."""
    found = all_of(source.index.backup.records, codec.VCHANNELS)
    return {record.name: record for record in found if record.state is Life.ACTIVE}


def partitions_in(
    channels: Mapping[str, VchannelRecord], name: str, where: str
) -> list[VchannelRecord]:
    """Return the records of a topic's partitions. Raises: NotFound, InvalidRequest."""
    topic = channels.get(name)
    if topic is None:
        topics = sorted(channel.name for channel in channels.values() if not channel.topic)
        raise NotFound(f"{where} has no channel {name!r}{listing(topics)}")
    if topic.topic:
        raise InvalidRequest(f"{name!r} is a partition: restore its channel {topic.topic!r}")
    names = [partition_name(name, at) for at in range(topic.partitions)]
    if not channels.keys() >= set(names):
        raise NotFound(f"channel {name!r} was being changed during {where}")
    return [channels[partition] for partition in names]


class LogRange(NamedTuple):
    """The seqs to read from one log. After a split, the older ones are in the log's ancestors."""

    log: StoredLog
    begin: int
    end: int


class BackedUpService:
    """The streaming service in a backup. It folds each log when that is first needed."""

    def __init__(self, source: Source, runtime: Runtime) -> None:
        self._source = source
        self.identity = source.index.digest
        self.contents = backup = source.index.backup
        self._runtime = runtime
        self._layout = layout_of(backup.records)
        self._holders = holders_of(self._layout)
        self._channels = active_channels(source)
        self._logs: dict[str, StoredLog] = {}
        self._folds: dict[str, Fold] = {}
        self._histories: dict[str, History] = {}
        self._decided: set[Txn] | None = None

    def partitions(self, name: str) -> list[VchannelRecord]:
        """Return the records of a topic's partitions. Raises: NotFound, InvalidRequest."""
        return partitions_in(self._channels, name, self._source.where)

    def holder(self, partition: VchannelRecord) -> str:
        """Return the pchannel that has a partition."""
        return self._holders.of(partition.pchannel, partition.vcid)

    async def fold(self, pchannel: str) -> Fold:
        """Return the fold at the end of a pchannel's copy. Raises: Corrupt."""
        if pchannel not in self._folds:
            log = await self._log(pchannel)
            fold = await log.fold(self.contents.checkpoints.get(log.name, ()))
            if not fold.subscriptions.is_valid:
                _add_cursors(fold, log)
            self._folds[pchannel] = fold
        return self._folds[pchannel]

    def unfinished_broadcasts(self) -> list[BroadcastRecord]:
        """Return the broadcasts that were under way."""
        records = self.contents.records
        numbers = (one_of(records, codec.COUNTERS) or Counters()).unfinished
        return [found for number in numbers if (found := one_of(records, codec.broadcast(number)))]

    async def history(self, pchannel: str) -> History:
        """Return the forks of a pchannel's copy. Raises: Corrupt."""
        if pchannel not in self._histories:
            log = await self._log(pchannel)
            names = sorted(name for name in log.objects if name.startswith(forks.PREFIX))
            self._histories[pchannel] = History(
                tuple([decode_fork(await log.read_object(name), where=name) for name in names])
            )
        return self._histories[pchannel]

    async def homes(self) -> tuple[list[Fold], list[WoodpeckerError]]:
        """Return the folds of the logs with groups and transactions, and an error for each lost one."""
        folds, errors = [], list[WoodpeckerError]()
        for number in range((one_of(self.contents.records, codec.COUNTERS) or Counters()).homes):
            try:
                folds.append(await self.fold(f"p{number}"))
            except Corrupt as error:
                errors.append(error)
        return folds, errors

    async def decided(self) -> set[Txn]:
        """Return the Kafka transactions that are to commit."""
        if self._decided is None:
            homes, _ = await self.homes()
            self._decided = set[Txn]().union(*map(committing, homes))
        return self._decided

    async def slices(
        self, pchannel: str, vcids: Sequence[int]
    ) -> AsyncGenerator[tuple[int, SliceReader, Buffer | None]]:
        """Yield the slices of partitions of one log, with the verified bytes of the small ones.

        Raises: Corrupt.
        """
        fold = await self.fold(pchannel)

        async def load(vcid: int, slice_: Slice) -> tuple[int, SliceReader, Buffer | None]:
            table = fold.archive_objects
            rows = [table[token] for token, _ in slice_.uses]
            logs = {row: await self._log(row.stored_in or pchannel) for row in rows}
            where = f"the copy of log {logs[rows[0]].name!r}, object {name_of(rows[0])}"
            read = SliceBytes(slice_, table, lambda row: _CopiedObjects(logs[row]), where).read
            reader = SliceReader(slice_, kept_in(fold, vcid), read, where)
            is_large = slice_.size_bytes > LARGE_SLICE_BYTES
            return vcid, reader, None if is_large else await reader.whole()

        loads = (
            PrefetchLoad(size_bytes=slice_.size_bytes, start=partial(load, vcid, slice_))
            for vcid in vcids
            for slice_ in fold.archives.of(vcid).slices
        )
        most = {"max_loads": SLICES_AT_ONCE, "max_bytes": SLICES_AHEAD_BYTES}
        async with closing(in_order(self._runtime, loads, **most)) as loaded:
            async for found in loaded:
                yield found

    async def rest(self, pchannel: str, vcids: Sequence[int], decided: Container[Txn]) -> Rest:
        """Prepare to read what partitions of one log have beyond their slices. Raises: Corrupt."""
        fold = await self.fold(pchannel)
        wanted = min(read_low(fold, vcid, fold.next_seq) for vcid in vcids)
        ranges, end = [], fold.next_seq
        # Go back from child to parent, until the wanted seq is reached or a trim has left a gap.
        for split in (*ancestry(self._layout, pchannel), None):
            log = await self._log(pchannel)
            ranges.append(LogRange(log, max(wanted, log.earliest), end))
            if split is None or wanted >= split.seq or log.earliest > split.seq:
                break
            pchannel, end = split.cession.parent, split.seq
        rest = Rest(fold, vcids, ranges[::-1], decided)
        await rest.count_older()
        return rest

    async def stored_log(self, name: str) -> StoredLog:
        """Open any log of the backup. Raises: Corrupt."""
        if name not in self.contents.logs:
            raise Corrupt(f"{self._source.where} lacks log {name!r}", where=name)
        if name not in self._logs:
            self._logs[name] = await self._source.log(name, self._runtime)
        return self._logs[name]

    async def _log(self, pchannel: str) -> StoredLog:
        return await self.stored_log(log_of(pchannel))


class Rest:
    """The committed messages that partitions have in a log and its ancestors, as entries of slices.

    Attributes:
        begin: the seq from which those logs can be read, or are needed.
        offsets: by vcid, the next offset at the place that has been reached.
    """

    def __init__(
        self,
        fold: Fold,
        vcids: Sequence[int],
        ranges: Sequence[LogRange],
        decided: Container[Txn],
    ) -> None:
        oldest = ranges[0]
        self.begin = min(oldest.begin, oldest.end)
        self.offsets = {vcid: fold.archives.of(vcid).end_offset for vcid in vcids}
        self._fold = fold
        self._ranges = ranges
        self._decided = decided
        self._open: dict[int, list[LogBatch]] = {}

    async def count_older(self) -> None:
        """Number the messages from before offsets were counted, backwards from there [C34]."""
        fold = self._fold
        if self.begin < fold.counted_from:
            ends = {
                v: offsets.next for v, offsets in fold.first_counted(0).items() if v in self.offsets
            }
            older = BackwardCount(self.begin, fold.counted_from, ends)
            async with aclosing(self._batches(fold.counted_from)) as batches:
                async for batch in batches:
                    older.add(batch.meta)
            self.offsets |= older.offsets_at_begin()

    async def entries(self) -> AsyncGenerator[tuple[int, Entry]]:
        """Yield each entry with its vcid. Raises: Corrupt."""
        async with aclosing(self._batches(self._fold.next_seq)) as batches:
            async for batch in batches:
                vcid = batch.meta.column.vcid
                if vcid in self.offsets and (entry := self._entry(vcid, batch)):
                    yield vcid, entry

    def _entry(self, vcid: int, batch: LogBatch) -> Entry | None:
        fold, meta = self._fold, batch.meta
        body, offset = meta.column.body, meta.column.offset
        # This comes before any return, because a commit needs the batches that yield no entry.
        transaction = self._note(batch)
        is_counted = offset >= 0 or not 0 <= fold.counted_from <= meta.seq
        if not (is_counted and (count := delivered(body, meta.count))):
            return None
        offset = self.offsets[vcid] if offset < 0 else offset
        # Batches that are left out below keep their offsets, so the others are not renumbered.
        self.offsets[vcid] = offset + count
        if meta.end <= fold.passed(vcid):
            return None
        if isinstance(body, TxnRecords) and not is_committed(fold, vcid, body, self._decided):
            return None
        if isinstance(body, Data) and body.txn >= 0:
            # A transaction whose beginning was trimmed away is dropped whole.
            return transaction_entry(transaction, offset) if transaction else None
        return entry_of(batch, offset)

    def _note(self, batch: LogBatch) -> list[LogBatch] | None:
        """Hold the batches of a native transaction, and return them at its commit."""
        body = batch.meta.column.body
        if isinstance(body, AbortTxn):
            self._open.pop(body.txn, None)
        elif isinstance(body, Data) and body.txn >= 0:
            if body.begin:
                self._open[body.txn] = []
            if body.txn in self._open:
                # Decoding the messages now lets go of the rest of their block.
                self._open[body.txn].append(LogBatch(batch.meta, batch.size_bytes, batch.messages))
            if body.commit or body.abort:
                return self._open.pop(body.txn, None)
        return None

    async def _batches(self, until: int) -> AsyncGenerator[LogBatch]:
        for log, begin, end in self._ranges:
            async with aclosing(log.batches(begin, min(end, until))) as batches:
                async for batch in batches:
                    yield batch


def copy_entry(copy: BroadcastCopy, *, offset: int, seq: int, tick: int, term: int) -> Entry:
    """Return the entry of a broadcast's copy that the backup lacks [C249]."""
    properties = with_origin(copy.properties, copy.origin, offset, copy.remember_s)
    size_bytes = size_of(Messages(payloads=(copy.payload,), properties=(properties,)))
    return Entry(
        PLAIN, offset, 1, 1, seq, tick, seq, term, tick // 1000, size_bytes, (copy.payload,),
        properties=(properties,), types=(copy.type,) if copy.type else (),
    )  # fmt: skip


def _add_cursors(fold: Fold, log: StoredLog) -> None:
    """Read the subscriptions from where they are below feature level 5."""
    for name, cursor in log.cursors.items():
        if (vcid := vcid_of(name)) and vcid in fold.vchannels:
            state = decode_cursor(cursor.data, position=cursor.position, where=f"cursor {name!r}")
            # The oldest versions copied the cursors after the entries, so they may be ahead [C46].
            state = subscription_within(state, fold)
            record = record_of((vcid, name.partition(".")[2]), None, state)
            assert isinstance(record, SetSubscription)
            fold.subscriptions.put((vcid, record.name), record.row)


def listing(names: Sequence[str]) -> str:
    """End a sentence with the names that a backup has instead."""
    more = f" and {len(names) - MOST_LISTED} more" if len(names) > MOST_LISTED else ""
    return f": it has {', '.join(names[:MOST_LISTED])}{more}" if names else ", nor any other"
