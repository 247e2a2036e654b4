"""Lets a writer remember what sealing its segment in place needs, so that nothing is read again.

[L11] Such a segment is sealed by a link to its own file. No other copy is deleted, so reading it
would protect nothing. Only logs that trim their segments within minutes do this, because it costs
each append a little, and damage is then found by readers and ``verify`` instead of by sealing.
"""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.formats.block import PackedBlock
from woodpecker.log.formats.checksum import Checksum
from woodpecker.log.formats.sealed import IndexBuilder, encode_tail
from woodpecker.log.rules.file_rules import UNIT_BYTES, padded
from woodpecker.log.rules.manifest import Segment
from woodpecker.log.rules.register import Register

# Another process may seal the segments, in which case nobody takes their indexes.
MOST_KEPT = 32

_ZEROS = memoryview(bytes(UNIT_BYTES))


@dataclass(frozen=True, slots=True, kw_only=True)
class Described:
    """A segment's file: the tail that seals it, and the checksum and size of all before that."""

    tail: bytes
    checksum: Checksum


class WrittenIndex:
    """The index and the checksum of a ``file`` segment whose blocks do not change the register."""

    def __init__(self) -> None:
        self._builder = IndexBuilder()
        self._checksum = Checksum()
        self._last_timestamp_us = 0

    def add(self, block: PackedBlock) -> None:
        """Take the next block."""
        size_bytes = block.header.size_bytes
        self._builder.add(block.header, self._checksum.size_bytes)
        self._checksum.update(block.buffer)
        self._checksum.update(_ZEROS[: padded(size_bytes) - size_bytes])
        self._last_timestamp_us = max(self._last_timestamp_us, block.last_timestamp_us)

    def describe(self, segment: Segment, register: Register) -> Described | None:
        """Describe a CLOSED segment once. Return None unless it has exactly the blocks taken."""
        last = self._builder.last
        if last is None or segment.end is None or last.digest.hex() != segment.end.digest:
            return None
        at, last_us = self._checksum.size_bytes, self._last_timestamp_us
        tail = encode_tail(self._builder, register, last_timestamp_us=last_us, offset=at)
        return Described(tail=tail, checksum=self._checksum)


class WrittenIndexes:
    """The indexes of the segments that one client has closed and not yet sealed."""

    def __init__(self) -> None:
        self._kept: dict[tuple[str, int], WrittenIndex] = {}

    def keep(self, log_id: str, segment_id: int, index: WrittenIndex) -> None:
        """Keep an index, and drop the oldest if there are too many."""
        self._kept[log_id, segment_id] = index
        if len(self._kept) > MOST_KEPT:
            del self._kept[next(iter(self._kept))]

    def take(self, log_id: str, segment: Segment, register: Register) -> Described | None:
        """Describe a CLOSED segment if its index is here, and forget that."""
        index = self._kept.pop((log_id, segment.id), None)
        return None if index is None else index.describe(segment, register)
