"""The bytes of a slice, which holds consecutive messages of one channel.

A slice begins with its index: four bytes of magic, one for the format, and a msgpack array of the
vcid and one ``BlockInfo`` for each block. The blocks follow without padding. Each is a msgpack array
of ``Entry`` values, and may be compressed as a whole.

The fold has the digest of the index, and the index has the digests of the blocks. Nothing in a slice
depends on where it lies, so it can be moved to another object unchanged. An object is only its
slices, one after another. Nothing reads the vcid, which in a restored channel is the original's.

A slice may be stored without its large payloads (``links.py``), which changes none of this.
"""

from collections import deque
from collections.abc import Generator, Iterator, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple, cast

import msgspec
from msgspec import Struct, structs
from xxhash import xxh3_64, xxh3_64_intdigest

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.formats.compression import NONE, Buffer, compress, decompress
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.values import Properties
from woodpecker.streaming.message_columns import (
    STEP_VALUES,
    WORK_VALUES,
    PackedProperties,
    StoredPayloads,
    array_header,
    unpack_payloads,
)

MAGIC = b"WPSL"
FORMAT = 1
# The kinds of entries. They differ in the position and tick of the message with index i.
PLAIN = 0  # native messages or a broadcast: position (seq + i, 0), tick + i
TRANSACTION = 1  # a native transaction, or a large message that was joined: position (seq, i), tick
KAFKA = 2  # a record batch, which is the only payload: position (seq, i), tick
_ARRAY_16, _ARRAY_32 = 0xDC, 0xDD  # msgpack's headers of arrays with more than 15 items
_OVERHEAD_BYTES = 48  # roughly what an entry takes beyond its messages
# From this average size on, it is cheaper to handle payloads one by one than to copy them again.
SHARED_PAYLOAD_BYTES = 1000

if TYPE_CHECKING:
    _Row = Properties
    _Column = Sequence[bytes]
else:
    # The decoder leaves properties packed, and ``decode_block`` wraps them.
    _Row = _Column = msgspec.Raw


class Entry(Struct, array_like=True, gc=False):
    """What one batch of the log delivers [C50]. The message with index i has ``offset + i``.

    Compaction removes messages, but changes neither ``offset``, ``seq`` and ``tick`` nor the indexes
    of the others.

    Attributes:
        span: the index of its last message plus one.
        messages: the number of its messages, which is below ``span`` if there are gaps.
        low: the ``low`` of its positions.
        newest_ms: the newest create time in it.
        size_bytes: the size of its messages, as quotas count it.
        keys, properties, types: empty, or as long as ``payloads``.
        indexes: the index of each native message. It is empty if there are no gaps, and for a Kafka
            batch, whose records have their indexes as offset deltas.
    """

    kind: int
    offset: int
    span: int
    messages: int
    seq: int
    tick: int
    low: int
    term: int
    newest_ms: int
    size_bytes: int
    payloads: Sequence[bytes]
    keys: Sequence[bytes] = ()
    properties: Sequence[_Row] = ()
    types: Sequence[str] = ()
    indexes: Sequence[int] = ()

    @property
    def end_offset(self) -> int:
        """The offset after its last message."""
        return self.offset + self.span

    @property
    def end_seq(self) -> int:
        """The seq after that of its last message."""
        return self.seq + (self.span if self.kind == PLAIN else 1)

    @property
    def last_tick(self) -> int:
        """The tick of its last message."""
        return self.tick + self.span - 1 if self.kind == PLAIN else self.tick


class _StoredEntry(Entry):
    """An entry whose payloads the decoder passes over."""

    payloads: _Column


class BlockInfo(Struct, frozen=True, array_like=True, gc=False):
    """One row of a slice's index. ``at`` counts from the end of the index."""

    at: int
    size_bytes: int
    raw_bytes: int
    compression: int
    digest: int
    end_offset: int
    end_seq: int
    last_tick: int
    newest_ms: int


class LargeRun(NamedTuple):
    """The payloads of one batch of the log, which are every second part of a slice from ``part`` on."""

    part: int
    seq: int
    lengths: list[int]


def _rows(column: PackedProperties) -> list[msgspec.Raw]:
    return [*map(msgspec.Raw, column.rows)]


_encode = msgspec.msgpack.Encoder(enc_hook=_rows).encode
_decode_block = msgspec.msgpack.Decoder(list[Entry]).decode
_decode_stored = msgspec.msgpack.Decoder(list[_StoredEntry]).decode
_decode_index = msgspec.msgpack.Decoder(tuple[int, list[BlockInfo]]).decode
_PAYLOADS, _PROPERTIES = attrgetter("payloads"), attrgetter("properties")
_NEWEST, _MESSAGES = attrgetter("newest_ms"), attrgetter("messages")


class SliceWriter:
    """Builds one slice in memory from entries that are added in order.

    Large payloads are not copied unless they are compressed. They become parts of the slice as they
    are, so their only copy is the one into the archive object.

    Args:
        link_bytes: batches with payloads of this size are noted in ``large``, unless it is 0.

    Attributes:
        large, large_bytes: those batches, and the size of their payloads.
        content_bytes: the size of the messages so far.
        size_bytes: the approximate size of the slice so far. It is 0 while the slice is empty.
    """

    def __init__(
        self, vcid: int, block_bytes: int, compression: int = NONE, *, has_end_index: bool = False,
        link_bytes: int = 0,
    ) -> None:  # fmt: skip
        self.vcid = vcid
        self.large: list[LargeRun] = []
        self.large_bytes = 0
        self._link_bytes = link_bytes if compression == NONE else 0
        self.content_bytes = 0
        self.size_bytes = 0
        self._block_bytes = block_bytes
        self._compression = compression
        self._entries: list[Entry] = []
        self._parts: list[bytes] = []
        self._index: list[BlockInfo] = []
        self._stored_bytes = 0
        self._first = (0, 0, 0)  # offset, seq and tick
        self._messages = 0
        self._has_end_index = has_end_index
        self._end_index = 0

    def add(self, entry: Entry) -> bool:
        """Append an entry, which must not change afterwards. Return whether a block was encoded."""
        is_long = 0 < self._link_bytes <= entry.size_bytes and entry.kind != TRANSACTION
        # A large batch gets a block of its own, so that damage to its file costs no other batch.
        lengths = self._lengths_if_large(entry) if is_long else None
        if lengths and self._entries:
            self._cut_block()
        self._entries.append(entry)
        self.content_bytes += entry.size_bytes
        self.size_bytes += entry.size_bytes + _OVERHEAD_BYTES + 2 * len(entry.payloads)
        if lengths:
            # Its first payload follows the index, and the beginning of the block.
            self.large.append(LargeRun(len(self._parts) + 2, entry.seq, lengths))
            self.large_bytes += sum(lengths)
        is_full = bool(lengths) or self.size_bytes - self._stored_bytes >= self._block_bytes
        if is_full:
            self._cut_block(is_large=bool(lengths))
        return is_full

    def finish(self, token: int, at: int) -> tuple[Slice, list[bytes]]:
        """Describe the slice as it will lie in an object, and return its bytes in parts.

        The writer must have an entry, and cannot be used afterwards.
        """
        if self._entries:
            self._cut_block()
        index = MAGIC + bytes((FORMAT,)) + _encode((self.vcid, self._index))
        parts, self._parts, last = [index, *self._parts], [], self._index[-1]
        stored = Slice(
            token=token,
            at=at,
            size_bytes=len(index) + self._stored_bytes,
            index_bytes=len(index),
            digest=xxh3_64_intdigest(index),
            first_offset=self._first[0],
            end_offset=last.end_offset,
            first_seq=self._first[1],
            end_seq=last.end_seq,
            first_tick=self._first[2],
            last_tick=last.last_tick,
            newest_ms=max(map(_NEWEST, self._index)),
            messages=self._messages,
            content_bytes=self.content_bytes,
            end_index=self._end_index if self._has_end_index else 0,
        )
        return stored, parts

    def _lengths_if_large(self, entry: Entry) -> list[int] | None:
        size_bytes = sum(lengths := [*map(len, entry.payloads)])
        # Readers would have to put many small payloads back one by one.
        least_bytes = len(lengths) * min(SHARED_PAYLOAD_BYTES, self._link_bytes)
        return lengths if size_bytes >= max(self._link_bytes, least_bytes) else None

    def _cut_block(self, *, is_large: bool = False) -> None:
        entries, self._entries = self._entries, []
        if not self._index:
            self._first = entries[0].offset, entries[0].seq, entries[0].tick
        payloads = sum(map(len, map(_PAYLOADS, entries)))
        is_large |= self.size_bytes - self._stored_bytes >= payloads * SHARED_PAYLOAD_BYTES
        if is_large and self._compression == NONE:
            parts, compression = _parts_of(entries), NONE
            raw_bytes = size_bytes = sum(map(len, parts))
        else:
            raw = _encode(entries)
            data, compression = _packed(raw, self._compression)
            parts, raw_bytes, size_bytes = [data], len(raw), len(data)
        last = entries[-1]
        self._end_index = 1 if last.kind == PLAIN else last.span
        self._index.append(
            BlockInfo(
                at=self._stored_bytes,
                size_bytes=size_bytes,
                raw_bytes=raw_bytes,
                compression=compression,
                digest=_digest_of(parts),
                end_offset=last.end_offset,
                end_seq=last.end_seq,
                last_tick=last.last_tick,
                newest_ms=max(map(_NEWEST, entries)),
            )
        )
        self._parts += parts
        self._messages += sum(map(_MESSAGES, entries))
        self.size_bytes = self._stored_bytes = self._stored_bytes + size_bytes


def _parts_of(entries: Sequence[Entry]) -> list[bytes]:
    """Return ``_encode(entries)`` in parts, of which every second one is a payload itself."""
    parts: list[bytes] = []
    between = array_header(len(entries))
    for entry in entries:
        payloads = entry.payloads
        # An entry is an array of 15 fields, of which the payloads are the eleventh.
        fields = structs.astuple(entry)
        between += b"\x9f" + _encode(fields[:10])[1:] + array_header(len(payloads))
        if len(payloads) == 1:
            parts += between + bytes_header(len(payloads[0])), payloads[0]
            between = b""
        elif payloads:
            pairs = [b""] * (2 * len(payloads))
            pairs[::2], pairs[1::2] = map(bytes_header, map(len, payloads)), payloads
            pairs[0], between = between + pairs[0], b""
            parts += pairs
        between += _encode(fields[11:])[1:]
    parts.append(between)
    return parts


def _read_array_header(view: memoryview) -> tuple[int, int]:
    """Return the number of an array's items, and the size of its header."""
    head_bytes = {_ARRAY_16: 3, _ARRAY_32: 5}.get(view[0], 1)
    return int.from_bytes(view[1:head_bytes]) if head_bytes > 1 else view[0] & 0x0F, head_bytes


@lru_cache(maxsize=4096)
def bytes_header(size_bytes: int) -> bytes:
    """Return what msgpack puts before a payload."""
    if size_bytes < 1 << 8:
        return b"\xc4" + size_bytes.to_bytes(1)
    if size_bytes < 1 << 16:
        return b"\xc5" + size_bytes.to_bytes(2)
    return b"\xc6" + size_bytes.to_bytes(4)


def _digest_of(parts: Sequence[Buffer]) -> int:
    digest = xxh3_64()
    deque(map(digest.update, parts), maxlen=0)
    return digest.intdigest()


def running_digest() -> xxh3_64:
    """Begin a digest of bytes that come in parts."""
    return xxh3_64()


def _packed(raw: bytes, compression: int) -> tuple[bytes, int]:
    if compression != NONE and len(packed := compress(compression, raw)) < len(raw):
        return packed, compression
    return raw, NONE


class BlockCopier:
    """Collects blocks for a new slice, and combines the small ones up to about ``block_bytes``.

    No entry is decoded, because the items of msgpack arrays can follow a new header as they are.
    """

    def __init__(self, block_bytes: int, compression: int) -> None:
        self._block_bytes = block_bytes
        self._compression = compression
        self._rows: list[BlockInfo] = []
        self._parts: list[Buffer] = []
        self._small: list[BlockInfo] = []
        self._items: list[Buffer] = []
        self._entries = self._small_bytes = 0

    def add(self, data: Buffer, block: BlockInfo, *, where: str = "slice") -> None:
        """Check a stored block and append it [C562]. Raises: Corrupt."""
        check_block(data, block, where=where)
        if block.raw_bytes >= self._block_bytes:
            self._combine()
            self._rows.append(block)
            self._parts.append(data)
            return
        if block.compression != NONE:
            data = decompress(block.compression, data, block.raw_bytes, where=where)
        view = memoryview(data)
        entries, head_bytes = _read_array_header(view)
        self._entries += entries
        self._items.append(view[head_bytes:])
        self._small.append(block)
        self._small_bytes += block.raw_bytes
        if self._small_bytes >= self._block_bytes:
            self._combine()

    def finish(self) -> tuple[list[BlockInfo], list[Buffer]]:
        """Return the rows for ``joined_slice``, and the bytes of their blocks in parts."""
        self._combine()
        return self._rows, self._parts

    def _combine(self) -> None:
        if not self._small:
            return
        parts: list[Buffer] = [bytes((_ARRAY_32,)) + self._entries.to_bytes(4), *self._items]
        raw_bytes, compression = sum(map(len, parts)), NONE
        if self._compression != NONE:
            data, compression = _packed(b"".join(parts), self._compression)
            parts = [data]
        row = structs.replace(
            self._small[-1],
            size_bytes=sum(map(len, parts)),
            raw_bytes=raw_bytes,
            compression=compression,
            digest=_digest_of(parts),
            newest_ms=max(map(_NEWEST, self._small)),
        )
        self._rows.append(row)
        self._parts += parts
        self._small, self._items, self._entries, self._small_bytes = [], [], 0, 0


def joined_slice(
    vcid: int, old: Sequence[Slice], blocks: Sequence[BlockInfo], token: int, at: int
) -> tuple[Slice, bytes]:
    """Describe a slice whose ``blocks`` hold all messages of ``old``, and return its index too."""
    rows, size_bytes = [], 0
    for block in blocks:
        rows.append(structs.replace(block, at=size_bytes))
        size_bytes += block.size_bytes
    index = MAGIC + bytes((FORMAT,)) + _encode((vcid, rows))
    made = structs.replace(
        old[-1],
        token=token,
        at=at,
        size_bytes=len(index) + size_bytes,
        index_bytes=len(index),
        digest=xxh3_64_intdigest(index),
        first_offset=old[0].first_offset,
        first_seq=old[0].first_seq,
        first_tick=old[0].first_tick,
        newest_ms=max(map(_NEWEST, rows)),
        messages=sum(map(_MESSAGES, old)),
        content_bytes=sum(slice_.content_bytes for slice_ in old),
        tombstones_us=max(slice_.tombstones_us for slice_ in old),
        has_unreadable=any(slice_.has_unreadable for slice_ in old),
        links=None,
    )
    return made, index


def decode_index(data: Buffer, of: Slice, *, where: str = "slice") -> list[BlockInfo]:
    """Decode the index of a slice. ``data`` begins where the slice does, and may be longer.

    Raises:
        Corrupt: these are not the bytes that were written.
        InvalidRequest: a newer version wrote the slice.
    """
    view = memoryview(data)[: of.index_bytes]
    if xxh3_64_intdigest(view) != of.digest or view[:4] != MAGIC:
        raise Corrupt(f"{where}: the index of the slice fails its checksum", where=where)
    if view[4] != FORMAT:
        raise InvalidRequest(f"{where}: slice of format {view[4]}; this version reads {FORMAT}")
    try:
        return _decode_index(view[5:])[1]
    except msgspec.MsgspecError as error:
        raise Corrupt(f"{where}: index of the slice: {error}", where=where) from error


def stored_blocks(
    data: memoryview, of: Slice, *, where: str = "slice"
) -> Iterator[tuple[BlockInfo, memoryview]]:
    """Cut a whole slice into its blocks, unchecked. Raises: the errors of ``decode_index``."""
    for block in decode_index(data, of, where=where):
        at = of.index_bytes + block.at
        yield block, data[at : at + block.size_bytes]


def check_block(data: Buffer, block: BlockInfo, *, where: str = "slice") -> None:
    """Raise Corrupt unless ``data`` is exactly the block that was written."""
    if xxh3_64_intdigest(data) != block.digest:
        text = f"{where}: the block that ends at offset {block.end_offset} fails its checksum"
        raise Corrupt(text, where=where)


def decode_block(data: Buffer, block: BlockInfo, *, where: str = "slice") -> list[Entry]:
    """Decode exactly the bytes of one block. Raises: Corrupt."""
    entries = _parse_block(data, block, where)
    for _ in _wrapping(entries):
        pass
    return entries


def decoding_block(
    data: Buffer, block: BlockInfo, where: str, stored_max_bytes: int = 0
) -> Generator[int, None, list[Entry]]:
    """Do the same as ``decode_block``, and yield the work of each step if it has many properties.

    Args:
        stored_max_bytes: the payloads of a batch up to this size become ``StoredPayloads``.
    """
    entries = _parse_block(data, block, where, stored_max_bytes)
    yield from _wrapping(entries)
    return entries


def _parse_block(
    data: Buffer, block: BlockInfo, where: str, stored_max_bytes: int = 0
) -> list[Entry]:
    check_block(data, block, where=where)
    if block.compression != NONE:
        data = decompress(block.compression, data, block.raw_bytes, where=where)
    try:
        return _keeping_stored(data, stored_max_bytes) if stored_max_bytes else _decode_block(data)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise Corrupt(f"{where}: block of a slice: {error}", where=where) from error


def _keeping_stored(data: Buffer, most_bytes: int) -> list[Entry]:
    entries = _decode_stored(data)
    for entry in entries:
        view = memoryview(cast("bytes", entry.payloads))
        if entry.kind != KAFKA and entry.messages > 1 and len(view) <= most_bytes:
            # A view keeps all around it in memory, which may be a whole response of the store.
            is_own = isinstance(data, bytes) and len(data) - len(view) < len(view) // 8
            count = _read_array_header(view)[0]
            entry.payloads = StoredPayloads(view if is_own else bytes(view), count)
        else:
            entry.payloads = unpack_payloads(view)
    return cast("list[Entry]", entries)


def _wrapping(entries: list[Entry]) -> Iterator[int]:
    for entry in filter(_PROPERTIES, entries):
        rows = cast("Sequence[bytes]", entry.properties)
        entry.properties = column = PackedProperties([], [])
        for at in range(0, len(rows), STEP_VALUES):
            if at:
                yield STEP_VALUES // WORK_VALUES
            column.add_rows([*map(bytes, rows[at : at + STEP_VALUES])])
