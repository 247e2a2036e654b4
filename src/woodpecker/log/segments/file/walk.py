"""Scans a data file: only the headers to find a position, or whole verified blocks to read.

This runs in threads. Everything below ``Bound`` was acknowledged, so anything there other than the
expected block is damage.
"""

from collections.abc import Iterator

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt
from woodpecker.log.disk.direct_file import DataFile, make_buffer
from woodpecker.log.formats.block import HEADER_BYTES, Block, BlockHeader, parse_header
from woodpecker.log.formats.header import verify_digest
from woodpecker.log.rules.file_rules import UNIT_BYTES, Identity, Position, padded
from woodpecker.log.segments.file.aligned import BUFFER_BYTES, Window
from woodpecker.log.segments.file.index import Index

_STEP_BYTES = 256 << 10  # of one read while walking over small blocks
# Checking blocks holds the interpreter lock, so a read of many small ones would delay appends.
_MOST_BLOCKS = 64


@dataclass(frozen=True, slots=True, kw_only=True)
class Bound:
    """How far reading may go: a byte of the file (OPEN), or a block number (CLOSED). Exclusive."""

    offset: int | None = None
    block: int | None = None

    def allows(self, position: Position) -> bool:
        """Whether the block at ``position`` may be seen."""
        if self.offset is not None:
            return position.offset < self.offset
        return self.block is not None and position.block < self.block


class Walk:
    """Iterates over the blocks of one file in order."""

    def __init__(self, file: DataFile, identity: Identity, index: Index) -> None:
        self._file = file
        self._identity = identity
        self._index = index

    def headers(self, start: Position, bound: Bound) -> Iterator[tuple[Position, BlockHeader]]:
        """Yield each block's position and header from ``start`` on. Raises: OSError, Corrupt."""
        window = Window(self._file, ahead_bytes=_STEP_BYTES)
        position = start
        while bound.allows(position):
            header = self.check(position, window.view(position.offset, HEADER_BYTES))
            yield position, header
            position = position.after(header)

    def check(self, position: Position, view: memoryview) -> BlockHeader:
        """Parse the header at ``position``. Raises: Corrupt: it is not the expected one."""
        where = f"{self._file.path}@{position.offset}"
        header = parse_header(view, where=where)
        if not self._identity.owns(header) or not position.is_followed_by(header):
            raise Corrupt(
                f"{where}: another block than number {position.block} (seq {position.seq}) is here",
                where=where,
            )
        self._index.note(position, header.base_timestamp_us)
        return header

    def whole(
        self, start: Position, bound: Bound, ahead_bytes: int = BUFFER_BYTES
    ) -> Iterator[tuple[Block, memoryview]]:
        """Yield each block from ``start`` on, and its bytes with the padding. Both are verified.

        They are valid only until the next block is yielded.

        Raises: OSError, Corrupt.
        """
        window = Window(self._file, ahead_bytes=ahead_bytes)
        position = start
        while bound.allows(position):
            header = self.check(position, window.view(position.offset, UNIT_BYTES))
            view = window.view(position.offset, padded(header.size_bytes))
            block = self._block(position, header, view[: header.size_bytes])
            padding = bytes(view[header.size_bytes :])
            if padding != bytes(len(padding)):
                at = position.offset + len(view) - len(padding.lstrip(b"\0"))
                where = f"{self._file.path}@{at}"
                raise Corrupt(f"{where}: padding between blocks is not zero", where=where)
            yield block, view
            position = position.after(header)

    def read(
        self, position: Position, bound: Bound, expect_bytes: int
    ) -> tuple[list[Block], Position]:
        """Read verified blocks from ``position`` into a new buffer, and return them and the next
        position.

        ``expect_bytes`` is an optional guess of the next block's size, which saves a second read.

        Raises: OSError, Corrupt.
        """
        if not bound.allows(position):
            return [], position
        size = padded(expect_bytes) or BUFFER_BYTES
        # This reads whole blocks, if they are all alike.
        size *= max(1, min(BUFFER_BYTES // size, _MOST_BLOCKS))
        if bound.offset is not None:
            size = min(size, bound.offset - position.offset)
        buffer, got = self._load(position.offset, size)
        blocks: list[Block] = []
        at = 0
        while bound.allows(position) and at + HEADER_BYTES <= got:
            header = self.check(position, buffer[at : min(got, at + UNIT_BYTES)])
            end = at + header.size_bytes
            if end > got:
                if blocks:
                    break
                buffer, got = self._load(position.offset, padded(header.size_bytes))
                end = min(header.size_bytes, got)
            blocks.append(self._block(position, header, buffer[at:end]))
            position = position.after(header)
            at += padded(header.size_bytes)
        if not blocks:
            self.check(position, buffer[:got])  # this raises, because a whole header is missing
        return blocks, position

    def _block(self, position: Position, header: BlockHeader, view: memoryview) -> Block:
        """As ``Block.parse``, of a block whose header was checked. Raises: Corrupt."""
        where = f"{self._file.path}@{position.offset}"
        if len(view) != header.size_bytes or not verify_digest(view):
            raise Corrupt(f"{where}: the block is cut short or fails its checksum", where=where)
        return Block(header, view, where)

    def _load(self, offset: int, size_bytes: int) -> tuple[memoryview, int]:
        buffer = memoryview(make_buffer(size_bytes))[:size_bytes]
        return buffer, self._file.read(buffer, offset)
