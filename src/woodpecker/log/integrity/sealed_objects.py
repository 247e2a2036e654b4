"""Reads a whole sealed object, checks every byte, and compares it with the manifest.

Used where a sealed object is about to become the only copy (read-back, adoption) and by ``verify``.
Readers use ``segments/sealed.py``.
"""

from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.pace import Pace
from woodpecker.base.runtime.prefetch import PrefetchLoad, closing
from woodpecker.errors import Corrupt
from woodpecker.log.formats import keys
from woodpecker.log.formats.block import Block, Buffer
from woodpecker.log.formats.checksum import Checksum
from woodpecker.log.formats.sealed import (
    FOOTER_BYTES,
    Footer,
    SealedIndex,
    parse_footer,
    parse_index,
    parse_index_object,
    parse_register,
)
from woodpecker.log.integrity.chain import ChainScan
from woodpecker.log.rules.manifest import Manifest, Sealed, Segment
from woodpecker.log.rules.register import Register
from woodpecker.log.rules.window import REQUEST_BYTES
from woodpecker.log.segments.read_ahead import ReadAhead
from woodpecker.log.storage.base import ObjectStore

TAIL_GUESS_BYTES = 64 << 10
RANGE_BYTES = 8 << 20  # when ranges are read one by one
# A read costs no money there, and appends wait while a range is checked.
LOCAL_RANGE_BYTES = 1 << 20

OnBlock = Callable[[Block], None]
_Range = tuple[int, int, Buffer]  # the position of its first block, its offset and its bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class SealedTail:
    """The end of a sealed object, decoded, and its size in bytes."""

    footer: Footer
    index: SealedIndex
    register: Register
    data: memoryview
    size: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SealedCheck:
    """A sealed object that was read completely and found valid."""

    sealed: Sealed
    register: Register
    scan: ChainScan


async def read_tail(objects: ObjectStore, key: str) -> SealedTail:
    """Footer, index and register. Raises: NotFound, Corrupt, Unavailable; InvalidRequest: newer format."""
    where = f"{objects.url}/{key}"
    data, info = await objects.get(key, start=-TAIL_GUESS_BYTES)
    footer = parse_footer(data, object_bytes=info.size, where=where)
    if footer.tail_bytes > len(data):
        data, _ = await objects.get(key, start=-footer.tail_bytes)
    tail = memoryview(data)[-footer.tail_bytes :]
    index = parse_index(tail[: footer.index_bytes], footer, where=f"{where} index")
    register = parse_register(
        tail[footer.index_bytes : -FOOTER_BYTES], footer, where=f"{where} register"
    )
    return SealedTail(footer=footer, index=index, register=register, data=tail, size=info.size)


async def read_register(objects: ObjectStore, segment: Segment) -> Register:
    """The register at the end of a SEALED segment. Raises: as ``read_tail``."""
    assert segment.sealed is not None and segment.end is not None
    where = f"{objects.url}/{segment.sealed.key}"
    if segment.is_indexed:
        data, _ = await objects.get(segment.sealed.key)
        footer, _index, register = parse_index_object(data, where=where)
    else:
        tail = await read_tail(objects, segment.sealed.key)
        footer, register = tail.footer, tail.register
    if footer.digest.hex() != segment.end.digest:
        raise Corrupt(
            f"{where}: its footer and the manifest disagree about the end of the segment",
            where=where,
        )
    return register


async def check_sealed(
    objects: ObjectStore,
    key: str,
    log_id: str,
    segment: Segment,
    *,
    on_block: OnBlock | None = None,
    pace: Pace | None = None,
    ahead: ReadAhead | None = None,
) -> SealedCheck:
    """Read the whole object at ``key``, and check that it is exactly the closed ``segment``.

    The check covers the blocks, chain, index, register, footer and padding.
    ``on_block`` receives each block in order, and ``pace`` throttles the work. With ``ahead``,
    several ranges of a bucket's object are read at once.

    Raises:
        NotFound: no such object. Corrupt(where=object and byte). Unavailable, InvalidRequest.
    """
    where = f"{objects.url}/{key}"
    tail = await read_tail(objects, key)
    checksum = Checksum()
    scan = ChainScan(log_id, segment, f"segment {segment.id}")
    if objects.local_path(key) is not None:
        ranges = _one_by_one(_ranges(objects, key, tail, LOCAL_RANGE_BYTES))
    elif ahead is None:
        ranges = _one_by_one(_ranges(objects, key, tail, RANGE_BYTES))
    else:
        ranges = ahead.in_order(_ranges(objects, key, tail, REQUEST_BYTES))
    async with closing(ranges):
        async for first, offset, data in ranges:
            checksum.update(data)
            for block in _check_range(tail, first, offset, memoryview(data), where):
                scan.add(block)
                if on_block is not None:
                    on_block(block)
                if pace is not None:
                    await pace.did(block.header.size_bytes)
    scan.finish()
    _check_footer(tail.footer, scan, where)
    checksum.update(tail.data)
    if checksum.size_bytes != tail.size:
        raise Corrupt(f"{where}: {checksum.size_bytes} bytes read of {tail.size}", where=where)
    sealed = Sealed(key=key, size=tail.size, checksum=checksum.hex)
    return SealedCheck(sealed=sealed, register=tail.register, scan=scan)


def _ranges(
    objects: ObjectStore, key: str, tail: SealedTail, range_bytes: int
) -> Iterator[PrefetchLoad[_Range]]:
    """Plan consecutive ranges from 0 to the index, cut between blocks."""

    async def read(first: int, offset: int, length: int) -> _Range:
        data, info = await objects.get(key, start=offset, length=length)
        if info.size != tail.size or len(data) != length:
            where = f"{objects.url}/{key}"
            raise Corrupt(f"{where}: its size changed while it was read", where=where)
        return first, offset, data

    index, first, offset = tail.index, 0, 0
    while offset < tail.footer.index_offset:
        end = index.run(first, range_bytes) if first < len(index) else first
        until = index.offsets[end] if end < len(index) else tail.footer.index_offset
        yield PrefetchLoad(
            size_bytes=until - offset, start=partial(read, first, offset, until - offset)
        )
        first, offset = end, until


async def _one_by_one(loads: Iterator[PrefetchLoad[_Range]]) -> AsyncIterator[_Range]:
    for load in loads:
        yield await load.start()


def _check_range(
    tail: SealedTail, first: int, offset: int, view: memoryview, where: str
) -> Iterator[Block]:
    """Verify and yield the blocks of one range, and check the padding. Raises: Corrupt."""
    index, at, position = tail.index, offset, first
    while position < len(index) and index.offsets[position] < offset + len(view):
        start, size = index.offsets[position], index.sizes[position]
        check_zero(view[at - offset : start - offset], at, where)
        data = view[start - offset : start - offset + size]
        block = Block.parse(data, where=f"{where} byte {start} (block {position})")
        if block.count != index.counts[position]:
            raise Corrupt(f"{where}: block {position} does not fit the index", where=where)
        yield block
        at, position = start + size, position + 1
    check_zero(view[at - offset :], at, where)


def check_zero(view: memoryview, offset: int, where: str) -> None:
    """Check that padding is all zeros. Raises: Corrupt, with the offset of the wrong byte."""
    data = bytes(view)
    if data != bytes(len(data)):
        at = offset + len(data) - len(data.lstrip(b"\0"))
        raise Corrupt(
            f"{where} byte {at}: padding between blocks is not zero", where=f"{where} byte {at}"
        )


def _check_footer(footer: Footer, scan: ChainScan, where: str) -> None:
    first, last = scan.headers[0], scan.headers[-1]
    found = (
        footer.log_id, footer.segment_id, footer.epoch, footer.base_seq, footer.end_seq,
        footer.block_count, footer.block_bytes, footer.raw_body_bytes, footer.prev_digest,
        footer.digest,
    )  # fmt: skip
    wanted = (
        first.log_id, first.segment_id, first.epoch, first.base_seq, last.end_seq,
        len(scan.headers), scan.bytes, sum(header.raw_body_bytes for header in scan.headers),
        first.prev_digest, last.digest,
    )  # fmt: skip
    if found != wanted:
        raise Corrupt(f"{where}: the footer does not fit the blocks", where=f"{where} footer")


def sealed_key(manifest: Manifest, segment: Segment) -> str:
    """The one key at which this closed segment is sealed."""
    assert segment.end is not None
    return keys.sealed(manifest.log_id, segment.id, segment.end.seq, segment.end.digest)
