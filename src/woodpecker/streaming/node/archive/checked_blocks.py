"""Reads and checks slices of any size without a leader, and says which offsets are damaged.

[C576] A damaged block costs only its own messages. Once those are trimmed it no longer counts as
damage, although its slice may stay for another day.
"""

from collections.abc import AsyncIterator
from typing import NamedTuple

from woodpecker.errors import Corrupt
from woodpecker.log.integrity import large_objects
from woodpecker.log.integrity.large_objects import Check, ReadRange
from woodpecker.streaming.codec.links import check_stored
from woodpecker.streaming.codec.slices import BlockInfo, check_block, decode_index
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.fold import Fold

MOST_NAMED = 20


class Kept(NamedTuple):
    """The offset and the seq below which a channel's messages are removed."""

    offset: int
    seq: int

    def needs(self, block: BlockInfo) -> bool:
        """Return whether a block may hold a message that is not removed."""
        return block.end_offset > self.offset and block.end_seq > self.seq


def kept_in(fold: Fold, vcid: int) -> Kept:
    """Return where a channel with an archive begins."""
    offsets = fold.offsets.get(vcid)
    return Kept(0 if offsets is None else offsets.start, fold.vchannels[vcid].trim_before)


class DamagedOffsets:
    """Collects the damaged blocks of one slice, in their order."""

    def __init__(self, where: str) -> None:
        self._where = where
        self._ranges: list[tuple[int, int]] = []

    def add(self, first: int, end: int) -> None:
        """Note the offsets of a block."""
        if self._ranges and self._ranges[-1][1] == first:
            first = self._ranges.pop()[0]
        self._ranges.append((first, end))

    def check(self) -> None:
        """Raise Corrupt if a block was noted."""
        if not self._ranges:
            return
        named = ", ".join(f"{first} to {end - 1}" for first, end in self._ranges[:MOST_NAMED])
        if len(self._ranges) > MOST_NAMED:
            named += f" and others up to {self._ranges[-1][1] - 1}"
        text = f"{self._where}: the data of offsets {named} fails its checksum"
        raise Corrupt(text, where=self._where)


def checking_slice(of: Slice, kept: Kept, where: str) -> Check:
    """Check the index of a slice, and the blocks that its channel needs."""
    damaged, first = DamagedOffsets(where), of.first_offset
    for block in decode_index((yield of.index_bytes), of, where=where):
        try:
            check_block((yield block.size_bytes), block)
        except Corrupt:
            if kept.needs(block):
                damaged.add(first, block.end_offset)
        first = block.end_offset
    damaged.check()


def checking_stored(of: Slice, kept: Kept, where: str) -> Check:
    """Check as much of a slice as its own object can show."""
    if of.links is None:
        yield from checking_slice(of, kept, where)
    else:
        check_stored((yield of.stored_bytes), of, where=where)


async def read_blocks(
    read: ReadRange, of: Slice, where: str
) -> AsyncIterator[tuple[BlockInfo, memoryview]]:
    """Yield the blocks of a slice, unchecked. ``read`` counts from the slice's first byte.

    Raises: the errors of ``read`` and ``decode_index``.
    """

    async def part(at: int, least_bytes: int) -> memoryview:
        length = min(max(large_objects.PART_BYTES, least_bytes), of.size_bytes - at)
        return memoryview(await read(at, length))

    begin, data = 0, await part(0, of.index_bytes)
    for block in decode_index(data, of, where=where):
        at = of.index_bytes + block.at
        if at + block.size_bytes > begin + len(data):
            begin, data = at, await part(at, block.size_bytes)
        yield block, data[at - begin : at - begin + block.size_bytes]
