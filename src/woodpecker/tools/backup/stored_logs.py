"""Reads parts of a log where its backup lies, without importing it.

The checksums of a backup cover whole files and chunks. So each part is verified by the checksum
that it had in the store, and damage to other parts does not matter.
"""

from bisect import bisect_right
from collections.abc import AsyncGenerator, Callable, Coroutine, Sequence
from contextlib import aclosing
from functools import partial
from operator import itemgetter
from typing import Any, NamedTuple

from woodpecker.base.runtime.prefetch import PrefetchLoad, closing, in_order
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Corrupt
from woodpecker.log.formats import export_file as form
from woodpecker.log.formats import records
from woodpecker.log.formats.block import Block, Buffer
from woodpecker.log.read.batch import Batch
from woodpecker.log.rules.manifest import Segment
from woodpecker.streaming.codec.checkpoint import decoding
from woodpecker.streaming.core.backup.restoring import is_within
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import CheckpointRef
from woodpecker.streaming.node.read.log_batch import LogBatch, pieces_of
from woodpecker.streaming.node.upkeep import checkpoints
from woodpecker.tools.backup.chunks import ByteStream

READ_BYTES, READS_AT_ONCE = 2 << 20, 8

Marks = Sequence[tuple[int, int]]


class Extent(NamedTuple):
    """Consecutive bytes of a backup. ``read`` takes a start and a length, and may raise Corrupt."""

    size_bytes: int
    read: Callable[[int, int], Coroutine[Any, Any, Buffer]]


class StoredLog:
    """The copy of one log. Its source fills it.

    Attributes:
        earliest, next_seq: the range of seqs that can be read.
        log_id: the id that it had in its store.
    """

    def __init__(self, name: str, runtime: Runtime) -> None:
        self.name = name
        self.earliest = self.next_seq = 0
        self.log_id = ""
        self.objects: dict[str, Extent] = {}
        self.cursors: dict[str, records.Cursor] = {}
        self._segments: list[tuple[Segment, Extent, Marks]] = []
        self._runtime = runtime

    def add(self, kind: bytes, payload: bytes, blocks: Extent, marks: Marks, where: str) -> None:
        """Take a frame that is neither a block nor an object. A segment comes with its blocks."""
        if kind == form.SEGMENT:
            (segment,) = records.decode_page(payload, where=where)
            assert isinstance(segment, Segment), "the record has a checksum"
            self._segments.append((segment, blocks, marks))
        elif kind == form.CURSOR:
            name, data = form.unpack_named(payload, where=where)
            self.cursors[name] = records.decode_cursor(data, where=where)
        elif kind == form.TAIL:
            tail = records.decode_manifest(payload[form.DIGEST_BYTES :], where=where)
            self.earliest, self.next_seq = max(tail.trim_point, tail.anchor.seq), tail.next_seq
            self.log_id = tail.log_id

    async def read_object(self, name: str, start: int = 0, length: int | None = None) -> Buffer:
        """Read bytes of an object, which the caller must verify. Raises: Corrupt."""
        found = self.objects.get(name)
        if found is None or start + (length or 0) > found.size_bytes:
            text = f"the copy of log {self.name!r} lacks object {name}, or a part of it"
            raise Corrupt(text, where=self.name)
        return await found.read(start, found.size_bytes if length is None else length)

    async def batches(self, begin: int, end: int) -> AsyncGenerator[LogBatch]:
        """Yield the batches of a pchannel that begin in this range. Raises: Corrupt."""
        for segment, blocks, marks in self._segments:
            assert segment.end is not None
            if segment.end.seq <= begin or segment.base_seq >= end:
                continue
            number = bisect_right(marks, begin, key=itemgetter(0))
            seq, at = marks[number - 1] if number else (segment.base_seq, 0)
            async with aclosing(self._blocks(blocks, at, seq)) as found:
                async for block in found:
                    for piece in pieces_of(Batch(block), self.name):
                        if piece.meta.seq >= end:
                            return
                        if piece.meta.seq >= begin:
                            yield piece

    async def _blocks(self, blocks: Extent, at: int, seq: int) -> AsyncGenerator[Block]:
        """Yield the blocks with entries, from the one with this position and seq on."""
        sizes = (
            (start, min(READ_BYTES, blocks.size_bytes - start))
            for start in range(at, blocks.size_bytes, READ_BYTES)
        )
        loads = (
            PrefetchLoad(size_bytes=span[1], start=partial(blocks.read, *span)) for span in sizes
        )
        most = {"max_loads": READS_AT_ONCE, "max_bytes": READS_AT_ONCE * READ_BYTES}
        async with closing(in_order(self._runtime, loads, **most)) as loaded:
            stream, left = ByteStream(loaded), blocks.size_bytes - at
            while left:
                where = f"the copy of log {self.name!r}, seq {seq}"
                front = await stream.read(min(left, form.FRAME_BYTES))
                size = min(left - len(front), form.parse_frame(front, where=where)[1])
                block = Block.parse(await stream.read(size), where=where)
                if block.header.base_seq != seq:
                    raise Corrupt(f"{where}: another block is in its place", where=where)
                left, seq = left - len(front) - size, block.header.end_seq
                if block.count:
                    yield block

    async def fold(self, refs: Sequence[CheckpointRef]) -> Fold:
        """Return the fold at the end of a pchannel's copy. Raises: Corrupt."""
        fold = await self._checkpoint(refs)
        async with aclosing(self.batches(fold.next_seq, self.next_seq)) as batches:
            async for batch in batches:
                fold.apply(batch.meta)
        if fold.next_seq != self.next_seq:
            text = f"the copy of log {self.name!r} lacks the entries from seq {fold.next_seq} on"
            raise Corrupt(text, where=self.name)
        return fold

    async def _checkpoint(self, refs: Sequence[CheckpointRef]) -> Fold:
        # Backups of older versions may contain a checkpoint that their index omits.
        others = sorted(name for name in self.objects if name.startswith(checkpoints.PREFIX))
        damage = "it has none"
        for name in dict.fromkeys([*(ref.object for ref in refs), *reversed(others)]):
            if not is_within(checkpoints.seq_of(name), earliest=self.earliest, tail=self.next_seq):
                continue
            try:
                data = memoryview(await self.read_object(name))
                return await checkpoints.in_steps(self._runtime, decoding(data, where=name))
            except Corrupt as error:
                damage = str(error)
        if self.earliest:
            text = f"the copy of log {self.name!r} has no usable checkpoint: {damage}"
            raise Corrupt(text, where=self.name)
        return Fold()
