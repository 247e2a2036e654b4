r"""Bytes of a LogStore node's journal: file headers, groups of records, records.

A node's directory holds ``lock``, ``identity`` (a ``disk`` record) and files ``<number>.journal``
(12 digits). A file is preallocated with zeros and written from front to back, never twice in one
place (``log/journal/used_files.py`` makes a used file look so). Unit: 4096 bytes. It is a header of
one unit, then groups. A group is what one write and one sync make durable: it begins on a unit of
its own, and its first record tells its size. Records lie one after another, each on a multiple of
8; where the rest of a unit is left over, it is zero. All numbers are little-endian.

    file header                                        record header
    0    8   magic ``WPJOURN\n``                       0   4   magic ``WPR1``
    8    u16 format version, 1                         4   u8  kind          5  u8  flags, 0
    10   u16 bytes of the node's name                  6   u16 0
    12   u32 era: index of the incarnation             8   u64 number, counted across files
    16   16  home: first incarnation of the disk       16  u32 first of a group: units of the group
    32   16  current incarnation                       20  u32 bytes of the payload
    48   u64 number of the file                        24  u32 era of the copy
    56   u64 number of its first record                28  16  log id             44  u64 segment id
    64   u64 bytes of the file                         52  u64 epoch              60  i64 block number, or -1
    72   200 name of the node (UTF-8)                  68  16  XXH3-128 of the payload; kinds 1 to 3: zeros
    272  u32 CRC-32 of bytes 0 to 272                  84  u32 CRC-32 of home, file number and bytes 0 to 84

Kinds: 1 block of the writer, 2 block of a recoverer, 3 a block moved forward, 4 fence (MessagePack:
epoch, token, reason), 5 floor (segments below are forgotten), 6 end, 7 name of the log, 8 copy
whose blocks are elsewhere (MessagePack: fence, end, whether it is unsure, LAC), 9 checkpoint: all
live state has been rewritten since the start of the file in ``segment id``.

The CRC of a record's header is seeded with disk and file number, so that a record of another file,
or a journal stored in a payload, fails the check. The payload of a block is guarded by the block's
own digest, every other one by the digest in the record's header: a record whose payload is damaged
can still be identified.
"""

import struct
from enum import IntEnum
from typing import NamedTuple
from zlib import crc32

import msgspec
from xxhash import xxh3_128_digest

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.header import HEADER_BYTES as BLOCK_HEADER_BYTES
from woodpecker.log.formats.header import MAX_BLOCK_BYTES
from woodpecker.log.rules.ids import MAX_NAME_CHARS, NO_BLOCK
from woodpecker.log.rules.segment_copy import CopyState, FenceMark

UNIT_BYTES = 4096
RECORD_BYTES = 88  # of a record's header
ALIGN_BYTES = 8  # of a record
MAX_ITEM_BYTES = 64 << 10  # payload limit for a record without a block
MAX_REASON_CHARS = 1000
VERSION = 1

FILE_MAGIC = b"WPJOURN\n"
RECORD_MAGIC = b"WPR1"
NO_DIGEST = bytes(16)
NO_LOG = bytes(16)

_FILE = struct.Struct("<8sHHI16s16sQQQ200sI")
_FILE_CRC_AT = _FILE.size - 4
_RECORD = struct.Struct("<4sBBHQIII16sQQq16sI")
_CRC_AT = RECORD_BYTES - 4
_GROUP_AT = 16
_U32 = struct.Struct("<I")
_LIMIT = 1 << 63


class Kind(IntEnum):
    """The type of a record. The first three carry a block."""

    BLOCK = 1  # of the segment's writer
    REPAIRED = 2  # copied here by a recovery
    MOVED = 3  # a block written again, so that its old file can be deleted
    FENCE = 4
    FLOOR = 5  # ``segment_id``: copies below are forgotten for ever
    END = 6  # ``block``: last block of the segment, as its manifest says
    NAME = 7  # of the log
    COPY = 8  # a copy's whole state except its blocks; ``block`` is its last block
    CHECKPOINT = 9  # all live state has been rewritten since the start of file ``segment_id``


BLOCK_KINDS = frozenset({Kind.BLOCK, Kind.REPAIRED, Kind.MOVED})
_KINDS = frozenset(Kind)
_BARE = frozenset({Kind.FLOOR, Kind.END, Kind.CHECKPOINT})


@dataclass(frozen=True, slots=True, kw_only=True)
class FileHeader:
    """Head of a journal file. ``first_record``: number of its first record."""

    node: str
    home: str  # first incarnation of this disk, 32 hex digits
    incarnation: str  # current one
    era: int  # its index among this disk's incarnations, where 0 is ``home``
    number: int
    size_bytes: int
    first_record: int


class RecordHeader(NamedTuple):
    """The header of one record. ``group_units`` is 0 except in the first record of a group."""

    kind: Kind
    number: int
    group_units: int
    payload_bytes: int
    era: int  # the index of the incarnation that the copy belongs to
    log_id: str
    segment_id: int
    epoch: int  # of the segment
    block: int
    digest: bytes

    @property
    def size_bytes(self) -> int:
        """The size of the whole record, without alignment padding."""
        return RECORD_BYTES + self.payload_bytes


def seed_of(home: str, file_number: int) -> int:
    """Return the seed for the CRCs of a file's records."""
    return crc32(file_number.to_bytes(8, "little"), crc32(bytes.fromhex(home)))


def padded(size_bytes: int) -> int:
    """Rounded up to whole units."""
    return -(-size_bytes // UNIT_BYTES) * UNIT_BYTES


def aligned(size_bytes: int) -> int:
    """Rounded up to where the next record may begin."""
    return -(-size_bytes // ALIGN_BYTES) * ALIGN_BYTES


# --- file headers ---


def encode_file_header(header: FileHeader) -> bytes:
    """Encode a file header as one unit. Raises: InvalidRequest: a field does not fit."""
    name = header.node.encode()
    try:
        if len(name) > MAX_NAME_CHARS:
            raise ValueError(f"the node's name has {len(name)} bytes")
        fields = _FILE.pack(
            FILE_MAGIC, VERSION, len(name), header.era, _exactly_16(header.home),
            _exactly_16(header.incarnation), header.number, header.first_record,
            header.size_bytes, name, 0,
        )  # fmt: skip
    except (struct.error, ValueError) as error:
        raise InvalidRequest(f"journal file {header.number}: {error}") from error
    covered = fields[:_FILE_CRC_AT]
    return (covered + _U32.pack(crc32(covered))).ljust(UNIT_BYTES, b"\0")


def parse_file_header(unit: Buffer, *, where: str) -> FileHeader:
    """Check and decode. Raises: Corrupt. InvalidRequest: written by a newer version of Woodpecker."""
    view = memoryview(unit)[: _FILE.size]
    if len(view) < _FILE.size or view[: len(FILE_MAGIC)] != FILE_MAGIC:
        raise Corrupt(f"{where}: no journal file begins here", where=where)
    (_, version, name_bytes, era, home, incarnation, number, first, size, name, crc) = _FILE.unpack(
        view
    )
    if crc != crc32(view[:_FILE_CRC_AT]):
        raise Corrupt(f"{where}: the file header fails its checksum", where=where)
    if version != VERSION:
        raise InvalidRequest(
            f"{where}: journal format {version} was written by a newer version of Woodpecker; "
            "upgrade this one to read it"
        )
    try:
        node = name[:name_bytes].decode()
    except UnicodeDecodeError as error:
        raise Corrupt(f"{where}: the node's name is no text", where=where) from error
    return FileHeader(
        node=node, home=home.hex(), incarnation=incarnation.hex(), era=era, number=number,
        size_bytes=size, first_record=first,
    )  # fmt: skip


# --- records ---


def put_record(
    buffer: memoryview, at: int, seed: int, kind: Kind, number: int, payload_bytes: int, *,
    era: int = 0, log_id: bytes = NO_LOG, segment_id: int = 0, epoch: int = 0,
    block: int = NO_BLOCK, digest: bytes = NO_DIGEST,
) -> None:  # fmt: skip
    """Write a record's header at ``at``. To start a group with it, also call ``begin_group``."""
    _RECORD.pack_into(
        buffer, at, RECORD_MAGIC, kind, 0, 0, number, 0, payload_bytes, era, log_id, segment_id,
        epoch, block, digest, 0,
    )  # fmt: skip
    _U32.pack_into(buffer, at + _CRC_AT, crc32(buffer[at : at + _CRC_AT], seed))


def begin_group(buffer: memoryview, at: int, seed: int, units: int) -> None:
    """Mark the record at ``at`` as the first of a group of ``units`` units."""
    _U32.pack_into(buffer, at + _GROUP_AT, units)
    _U32.pack_into(buffer, at + _CRC_AT, crc32(buffer[at : at + _CRC_AT], seed))


def parse_record(buf: Buffer, seed: int, at: int = 0) -> RecordHeader | None:
    """The header of the record at ``at``; None: no record of this file begins there."""
    view = memoryview(buf)[at : at + RECORD_BYTES]
    if len(view) < RECORD_BYTES or view[:4] != RECORD_MAGIC:
        return None
    if crc32(view[:_CRC_AT], seed) != _U32.unpack_from(view, _CRC_AT)[0]:
        return None
    (
        _, kind, flags, _, number, units, payload_bytes, era, log_id, segment_id, epoch, block,
        digest, _,
    ) = _RECORD.unpack(view)  # fmt: skip
    if kind not in _KINDS or flags or max(number, segment_id, epoch) >= _LIMIT or block < NO_BLOCK:
        return None
    header = RecordHeader(
        Kind(kind), number, units, payload_bytes, era, log_id.hex(), segment_id, epoch, block,
        digest,
    )  # fmt: skip
    return header if _fits(header) else None


def _fits(header: RecordHeader) -> bool:
    size = header.payload_bytes
    if header.kind in BLOCK_KINDS:
        return BLOCK_HEADER_BYTES <= size <= MAX_BLOCK_BYTES and header.block != NO_BLOCK
    return size == 0 if header.kind in _BARE else size <= MAX_ITEM_BYTES


def item_digest(payload: Buffer) -> bytes:
    """Return the checksum for the payload of a record without a block."""
    return xxh3_128_digest(payload) if len(payload) else NO_DIGEST


def is_sound(header: RecordHeader, payload: Buffer) -> bool:
    """Whether the payload of a record that carries no block is what was written."""
    return len(payload) == header.payload_bytes and item_digest(payload) == header.digest


# --- payloads of records without a block ---


class _Fence(msgspec.Struct, frozen=True, array_like=True):
    epoch: int
    token: str
    reason: str

    def mark(self) -> FenceMark:
        return FenceMark(epoch=self.epoch, token=self.token, reason=self.reason)


class _Copy(msgspec.Struct, frozen=True, array_like=True):
    fence: _Fence | None
    end: int | None
    is_unsure: bool
    lac: int


_encode = msgspec.msgpack.Encoder().encode
_decode_fence = msgspec.msgpack.Decoder(_Fence).decode
_decode_copy = msgspec.msgpack.Decoder(_Copy).decode


def encode_fence(mark: FenceMark) -> bytes:
    """Payload of a FENCE record."""
    return _encode(_fence(mark))


def decode_fence(payload: Buffer, *, where: str) -> FenceMark:
    """Undo ``encode_fence``. Raises: Corrupt."""
    try:
        return _decode_fence(payload).mark()
    except msgspec.MsgspecError as error:
        raise Corrupt(f"{where}: no fence: {error}", where=where) from error


def encode_copy(state: CopyState) -> bytes:
    """Encode a COPY payload: a copy's state except its blocks and the fields in the header."""
    fence = None if state.fence is None else _fence(state.fence)
    return _encode(_Copy(fence, state.end, state.is_unsure, state.lac))


def decode_copy(payload: Buffer, *, incarnation: str, epoch: int, where: str) -> CopyState:
    """Decode a copy's state, without blocks and with its fence synced. Raises: Corrupt."""
    try:
        item = _decode_copy(payload)
    except msgspec.MsgspecError as error:
        raise Corrupt(f"{where}: no copy: {error}", where=where) from error
    return CopyState(
        incarnation=incarnation,
        epoch=epoch,
        fence=None if item.fence is None else item.fence.mark(),
        is_fence_synced=item.fence is not None,
        end=item.end,
        lac=item.lac,
        is_unsure=item.is_unsure,
    )


def _fence(mark: FenceMark) -> _Fence:
    return _Fence(mark.epoch, mark.token, mark.reason[:MAX_REASON_CHARS])


def _exactly_16(text: str) -> bytes:
    value = bytes.fromhex(text)
    if len(value) != 16:
        raise ValueError(f"{text!r} is no id of 32 hex digits")
    return value
