"""Reads the log for the archive, from memory if possible."""

import asyncio
from collections.abc import AsyncGenerator, Iterator
from contextlib import AsyncExitStack, aclosing
from itertools import dropwhile, islice

from woodpecker.log.read.batch import Batch
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.lineage import Batches
from woodpecker.streaming.node.read.log_batch import LogBatch, PackedBatch, packed_pieces_of

BATCHES_A_STEP, BYTES_A_STEP = 20, 256 << 10

Step = list[LogBatch | PackedBatch]


class LogScan:
    """Reads ranges of a log, one at a time. Close it when no more will follow.

    Batches come from the tail buffer whenever it has them. A range that begins where the last one
    was left continues with the same reader, so that its read-ahead is not thrown away. The cache of
    runs is bypassed, because it belongs to consumers.

    Args:
        permit: is held from a range's first read of the store until that range is left.
    """

    def __init__(self, leader: PchannelLeader, permit: asyncio.Semaphore | None = None) -> None:
        self._leader = leader
        self._permit = permit
        self._closing = AsyncExitStack()
        self._open: tuple[Batches, Batch] | None = None  # the reader, and its last block

    async def steps(self, pace: ArchivePace, begin: int, end: int) -> AsyncGenerator[Step]:
        """Yield the batches that begin in a range, a few at a time, and rest in between.

        ``end`` must not be below that of an earlier range.

        Raises: OutOfRange if the log was trimmed; Corrupt, Unavailable.
        """
        pace.start()
        tail, missing = self._leader.tail, self._permit
        async with AsyncExitStack() as held:
            while begin < end:
                if step := tail.batches(range(begin, end), BATCHES_A_STEP, BYTES_A_STEP):
                    last = step[-1]
                    begin = last.meta.end if isinstance(last, LogBatch) else last.seq + 1
                    yield step
                    await pace.rest()
                    continue
                if missing is not None:
                    await held.enter_async_context(missing)
                    missing = None
                block = await self._block_at(begin, end)
                pace.start()
                for step in self._steps_in(block, begin):
                    yield step
                    await pace.rest()
                begin = block.end_seq
        await self.aclose()

    async def aclose(self) -> None:
        """Close the reader of the log, if one is open."""
        self._open = None
        await self._closing.aclose()

    async def _block_at(self, seq: int, end: int) -> Batch:
        if self._open is not None:
            reader, block = self._open
            if block.first_seq <= seq < block.end_seq:
                return block
            if seq == block.end_seq and (following := await anext(reader, None)) is not None:
                return self._keep(reader, following)
        await self.aclose()
        reader = self._leader.lineage.read_batches(seq, end)
        await self._closing.enter_async_context(reader)
        return self._keep(reader, await anext(reader))

    def _keep(self, reader: Batches, block: Batch) -> Batch:
        self._open = reader, block
        self._leader.archive.figures.reread_bytes += block.payload_bytes
        return block

    def _steps_in(self, block: Batch, begin: int) -> Iterator[Step]:
        def is_earlier(batch: LogBatch | PackedBatch) -> bool:
            return (batch.meta.seq if isinstance(batch, LogBatch) else batch.seq) < begin

        batches = dropwhile(is_earlier, packed_pieces_of(block, self._leader.name))
        while step := list(islice(batches, BATCHES_A_STEP)):
            yield step


async def batches_of(
    leader: PchannelLeader, pace: ArchivePace, begin: int, end: int
) -> AsyncGenerator[list[LogBatch]]:
    """Scan a single range, and unpack all its batches."""
    async with aclosing(LogScan(leader)) as scan, aclosing(scan.steps(pace, begin, end)) as steps:
        async for step in steps:
            yield [batch.unpack() if isinstance(batch, PackedBatch) else batch for batch in step]
