"""Kafka's record batches (magic 2): pure functions that validate, patch, unpack and build them.

A batch is stored and served as its producer made it. The CRC does not cover the base offset and
the leader epoch, so both can be set without computing it again. The records themselves are only
unpacked where they are needed, such as for native consumers and for look-ups by time.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from dataclasses import replace
from enum import Enum, auto

from msgspec import Struct

from woodpecker.codec.kafka_compression import CODECS, compressing, crc32c, decompress, exceeds
from woodpecker.errors import Corrupt
from woodpecker.lazy_dataclasses import dataclass

# Base offset, length, leader epoch, magic and CRC, followed by the fields of _COVERED.
HEAD = struct.Struct(">qiibIhiqqqhii")
_UNCOVERED = struct.Struct(">qiibI")  # what the CRC does not cover, and the CRC
_COVERED = struct.Struct(">hiqqqhii")
_PATCH = struct.Struct(">qii")  # base offset, length, leader epoch
_CRC_FROM = 21
_RECORDS_FROM = HEAD.size
_COUNT = slice(HEAD.size - 4, HEAD.size)
_LAST_DELTA_AT = 23
_NEWEST_AT = 35
_LENGTH_FROM = 12
MAGIC = 2
BATCH_MAX_BYTES = 16 << 20
UNPACKED_MAX_BYTES = 64 << 20
RECORD_MIN_BYTES = 7
_SPAN_MAX = UNPACKED_MAX_BYTES // RECORD_MIN_BYTES  # no batch had more records before compaction
STEP_RECORDS = 500  # about a millisecond of work
HELD_RECORDS = 100_000  # the records of a larger batch are parsed again rather than held in memory

APPEND_TIME, TRANSACTIONAL, CONTROL = 0x08, 0x10, 0x20
# Kafka's cleaner has replaced the base time with the time at which the tombstones may be removed.
DELETE_HORIZON = 0x40
_WITHOUT_FIRST_TIME = APPEND_TIME | DELETE_HORIZON


class Defect(Enum):
    """Says what is wrong with a record batch."""

    INVALID = auto()
    TOO_LARGE = auto()
    WRONG_CHECKSUM = auto()
    UNKNOWN_CODEC = auto()
    UNKNOWN_FORMAT = auto()


class BadBatch(Exception):
    """Reports that a producer sent something other than one acceptable record batch."""

    def __init__(self, defect: Defect, message: str) -> None:
        super().__init__(message)
        self.defect = defect


class BatchHead(Struct, frozen=True):
    """Holds the fields of a batch's header, which takes its first 61 bytes.

    Attributes:
        size: The length of the whole batch in bytes.
        span: The number of offsets that the batch covers. It is above ``count`` after compaction.
        newest_ms: The newest create time, or the first record's if the producer left it out.
        producer_id: The id of an idempotent producer, or -1.
        sequence: The sequence number of the first record.
    """

    base_offset: int
    size: int
    leader_epoch: int
    attributes: int
    count: int
    span: int
    base_ms: int
    newest_ms: int
    producer_id: int
    producer_epoch: int
    sequence: int
    checksum: int


@dataclass(frozen=True, slots=True)
class Record:
    """Holds one record. ``offset_delta`` counts from the base offset of its batch."""

    offset_delta: int
    time_ms: int
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[bytes, bytes | None], ...] = ()


# ----------------------------------------------------------------------------------------- check


def check(
    data: memoryview, *, max_bytes: int = BATCH_MAX_BYTES, allows_gaps: bool = False
) -> BatchHead:
    """Return the header if ``data`` is exactly one acceptable batch, or raise BadBatch."""
    if (size := len(data)) > max_bytes:
        raise BadBatch(Defect.TOO_LARGE, f"a batch of {size} bytes, the limit is {max_bytes}")
    head = read_head(data)
    if head.size != size:
        raise BadBatch(
            Defect.INVALID, "a request must hold exactly one record batch for each partition"
        )
    if head.span != head.count and not (allows_gaps and head.span <= _SPAN_MAX):
        raise BadBatch(
            Defect.INVALID, f"a batch of {head.count} records whose last is {head.span - 1}"
        )
    if head.producer_id >= 0 and (head.sequence < 0 or head.producer_epoch < 0):
        raise BadBatch(Defect.INVALID, "a producer id without sequence or epoch")
    if attributes := head.attributes:
        _check_attributes(attributes, head.producer_id)
    if crc32c(data[_CRC_FROM:]) != head.checksum:
        raise BadBatch(Defect.WRONG_CHECKSUM, "the checksum of a record batch is wrong")
    may_exceed = attributes or size > UNPACKED_MAX_BYTES
    if may_exceed and exceeds(attributes & 7, data[_RECORDS_FROM:], UNPACKED_MAX_BYTES):
        text = f"a batch may hold at most {UNPACKED_MAX_BYTES >> 20} MiB before compression"
        raise BadBatch(Defect.TOO_LARGE, f"{text}: lower the producer's batch.size")
    return head


def _check_attributes(attributes: int, producer_id: int) -> None:
    if attributes & CONTROL:
        raise BadBatch(Defect.INVALID, "a control batch from a producer")
    if attributes & TRANSACTIONAL and producer_id < 0:
        raise BadBatch(Defect.INVALID, "a transactional batch without a producer id")
    if attributes & 7 >= len(CODECS):
        raise BadBatch(Defect.UNKNOWN_CODEC, f"codec {attributes & 7}")


def record_count(data: memoryview | bytes) -> int:
    """Return the number of records in a batch, which is the last field of its header."""
    return int.from_bytes(data[_COUNT])


def read_head(data: memoryview | bytes) -> BatchHead:
    """Parse the header at the start of ``data`` and ignore the rest. Raises: BadBatch."""
    try:
        (
            base, length, leader_epoch, magic, checksum, attributes, last, first_ms, newest_ms,
            producer, epoch, sequence, count,
        ) = HEAD.unpack_from(data)  # fmt: skip
    except struct.error:
        raise BadBatch(Defect.INVALID, f"{len(data)} bytes are not a valid record batch") from None
    if magic != MAGIC:
        text = f"records of format {magic}: send format {MAGIC}, as clients since 2017 do"
        raise BadBatch(Defect.UNKNOWN_FORMAT, text)
    size, span = _LENGTH_FROM + length, last + 1
    if count < 1 or span < count or size < _RECORDS_FROM:
        raise BadBatch(Defect.INVALID, f"a batch of {count} records whose last is {last}")
    if newest_ms < first_ms and not attributes & _WITHOUT_FIRST_TIME:
        newest_ms = first_ms
    return BatchHead(
        base, size, leader_epoch, attributes, count, span, first_ms, newest_ms, producer, epoch,
        sequence, checksum,
    )  # fmt: skip


def head_with(base_offset: int, leader_epoch: int, data: bytes | memoryview) -> bytes:
    """Return the first 16 bytes of a batch as consumers get it. The rest is sent unchanged."""
    return _PATCH.pack(base_offset, _PATCH.unpack_from(data)[1], leader_epoch)


def with_append_time(data: bytes, time_ms: int) -> bytes:
    """Give all records of a batch this time. As in Kafka, only the header changes."""
    batch = bytearray(data)
    batch[_CRC_FROM + 1] |= APPEND_TIME
    struct.pack_into(">q", batch, _NEWEST_AT, time_ms)
    return _with_checksum(batch)


def with_span(data: bytes, span: int) -> bytes:
    """Make a batch cover this many offsets, which must include those of all its records."""
    batch = bytearray(data)
    struct.pack_into(">i", batch, _LAST_DELTA_AT, span - 1)
    return _with_checksum(batch)


def _with_checksum(batch: bytearray) -> bytes:
    struct.pack_into(">I", batch, _CRC_FROM - 4, crc32c(memoryview(batch)[_CRC_FROM:]))
    return bytes(batch)


# ---------------------------------------------------------------------------------------- unpack


def unpack(batch: bytes | memoryview, *, max_bytes: int = UNPACKED_MAX_BYTES) -> list[Record]:
    """Return the records of one batch.

    Raises:
        Corrupt: The batch is damaged, unpacks to more than ``max_bytes``, or needs a codec that
            is not installed.
    """
    head, plain = _opened(batch, max_bytes)
    records, at = [], 0
    try:
        for _ in range(head.count):
            record, at = _read_record(plain, at, head.base_ms)
            records.append(record)
    except IndexError:
        raise Corrupt("a record extends past the end of its batch") from None
    if head.attributes & APPEND_TIME:
        return [replace(record, time_ms=head.newest_ms) for record in records]
    return records


def _opened(batch: bytes | memoryview, max_bytes: int) -> tuple[BatchHead, bytes]:
    try:
        head = read_head(batch)
    except BadBatch as error:
        raise Corrupt(str(error)) from error
    packed = bytes(memoryview(batch)[HEAD.size : head.size])
    plain = decompress(head.attributes & 7, packed, max_bytes)
    if head.count * RECORD_MIN_BYTES > len(plain):
        raise Corrupt(f"{head.count} records in a batch of {len(plain)} bytes")
    return head, plain


def _read_record(data: bytes, at: int, base_ms: int) -> tuple[Record, int]:
    size, at = _varint(data, at)
    end = at + size
    if size < 0 or end > len(data):
        raise IndexError
    delta_ms, at = _varint(data, at + 1)
    delta, at = _varint(data, at)
    key, at = _field(data, at)
    value, at = _field(data, at)
    count, at = _varint(data, at)
    headers = _read_headers(data, at, count) if count > 0 else ()
    return Record(delta, base_ms + delta_ms, key, value, headers), end


def _read_headers(data: bytes, at: int, count: int) -> tuple[tuple[bytes, bytes | None], ...]:
    headers = []
    for _ in range(count):
        name, at = _field(data, at)
        value, at = _field(data, at)
        headers.append((name or b"", value))
    return tuple(headers)


def _field(data: bytes, at: int) -> tuple[bytes | None, int]:
    size, at = _varint(data, at)
    if size < 0:
        return None, at
    end = at + size
    if end > len(data):
        raise IndexError
    return data[at:end], end


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """Return a zigzag varint and the index after it. Raise IndexError if it is cut or too long."""
    byte = data[at]
    if byte < 0x80:
        return (byte >> 1) ^ -(byte & 1), at + 1
    if (second := data[at + 1]) < 0x80:
        return (byte >> 1 & 0x3F | second << 6) ^ -(byte & 1), at + 2
    value, shift = byte & 0x7F, 7
    while byte >= 0x80:
        if shift > 63:
            raise IndexError
        at += 1
        byte = data[at]
        value |= (byte & 0x7F) << shift
        shift += 7
    return (value >> 1) ^ -(value & 1), at + 1


# --------------------------------------------------------------------------------------- compact


class KeyedRecord(Struct, gc=False):
    """Holds what compaction needs of a record, and where its bytes are in the unpacked batch."""

    offset_delta: int
    key: bytes | None
    is_tombstone: bool
    begin: int = 0
    end: int = 0


class OpenBatch:
    """Reads the keys of a batch, and builds a copy with fewer records. Values are not parsed.

    Raises:
        Corrupt: As ``unpack``.
    """

    def __init__(self, batch: bytes | memoryview, *, max_bytes: int = UNPACKED_MAX_BYTES) -> None:
        self.head, self._plain = _opened(batch, max_bytes)
        self._held: list[list[KeyedRecord]] | None = None
        self._kept, self._packed = bytearray(), bytearray()
        self._parts: Iterator[bytes] | None = None
        self._kept_count = self._last_delta = 0
        self._newest_delta_ms = -(1 << 63)

    def steps(self) -> Iterator[list[KeyedRecord]]:
        """Yield the records in short lists, between which the caller can let others run.

        No record is yielded before all have been validated, so the first lists may be empty.

        Raises:
            Corrupt: A record is damaged, or the offset deltas do not fit the header.
        """
        if self._held is None:
            held = []
            for records in self.parse():
                if self.head.count <= HELD_RECORDS:
                    held.append(records)
                if self.head.count > STEP_RECORDS:
                    yield []
            self._held = held
        yield from self._held or self.parse()

    def keep(self, record: KeyedRecord) -> None:
        """Add a record to the copy. Call it in the order of the records."""
        self._kept += self._plain[record.begin : record.end]
        self._kept_count += 1
        self._last_delta = record.offset_delta
        delta_ms, _ = _varint(self._plain, _varint(self._plain, record.begin)[1] + 1)
        self._newest_delta_ms = max(self._newest_delta_ms, delta_ms)

    def compressing(self) -> Iterator[None]:
        """Compress the kept records in short steps. ``rebuilt`` does whatever is left."""
        if self._parts is None:
            self._parts = compressing(self.head.attributes & 7, self._kept)
        for part in self._parts:
            self._packed += part
            yield None

    def rebuilt(self) -> bytes:
        """Return a batch of the kept records, of which there must be one.

        It has the same base offset, base time, codec and producer, so the bytes of each record
        stay valid. It ends at its last record [C64].
        """
        head = self.head
        assert self._kept_count
        for _ in self.compressing():
            pass
        newest_ms = head.newest_ms
        if not head.attributes & APPEND_TIME:
            newest_ms = max(-1, min(head.base_ms + self._newest_delta_ms, (1 << 63) - 1))
        covered = (
            _COVERED.pack(
                head.attributes,
                self._last_delta,
                head.base_ms,
                newest_ms,
                head.producer_id,
                head.producer_epoch,
                head.sequence,
                self._kept_count,
            )
            + self._packed
        )
        length = _CRC_FROM - _LENGTH_FROM + len(covered)
        start = _UNCOVERED.pack(head.base_offset, length, head.leader_epoch, MAGIC, crc32c(covered))
        return start + covered

    def parse(self) -> Iterator[list[KeyedRecord]]:
        """Do the same as ``steps``, except that Corrupt may be raised after some records."""
        at, last, span = 0, -1, self.head.span
        for first in range(0, self.head.count, STEP_RECORDS):
            try:
                records = _read_keyed(self._plain, at, min(STEP_RECORDS, self.head.count - first))
            except IndexError:
                raise Corrupt("a record extends past the end of its batch") from None
            for record in records:
                # Kafka's consumers number records by their deltas and native ones by counting, so
                # a batch in which the two disagree has no offsets that compaction could keep.
                if not last < record.offset_delta < span:
                    raise Corrupt(f"a record with offset delta {record.offset_delta} after {last}")
                last = record.offset_delta
            at = records[-1].end
            yield records


def _read_keyed(data: bytes, end: int, count: int) -> list[KeyedRecord]:
    """Parse records from the index ``end`` on. Raise IndexError if one is damaged."""
    records = []
    for _ in range(count):
        begin = end
        size, at = _varint(data, begin)
        end = at + size
        # The attributes take one byte, and the time delta usually one too.
        at = at + 2 if data[at + 1] < 0x80 else _varint(data, at + 1)[1]
        delta, at = _varint(data, at)
        size, at = _varint(data, at)
        key = None
        if size >= 0:
            key, at = data[at : at + size], at + size
        size, at = _varint(data, at)
        if size > 0:
            at += size
        at = _skip_headers(data, at) if data[at] else at + 1
        if not at <= end <= len(data):
            raise IndexError
        records.append(KeyedRecord(delta, key, size < 0, begin, end))
    return records


def _skip_headers(data: bytes, at: int) -> int:
    count, at = _varint(data, at)
    for _ in range(2 * count):
        at = _field(data, at)[1]
    return at


# ------------------------------------------------------------------------------------------ pack


def pack(records: Sequence[Record], *, base_offset: int, leader_epoch: int = -1) -> bytes:
    """Build an uncompressed batch from records in the order of their offsets."""
    first_ms = records[0].time_ms
    newest_ms = max(record.time_ms for record in records)
    last_delta = max(records[-1].offset_delta, len(records) - 1)
    covered = bytearray(_COVERED.pack(0, last_delta, first_ms, newest_ms, -1, -1, -1, len(records)))
    for record in records:
        _write_record(covered, record, first_ms)
    length = _CRC_FROM - _LENGTH_FROM + len(covered)
    return _UNCOVERED.pack(base_offset, length, leader_epoch, MAGIC, crc32c(covered)) + covered


def from_offset(batch: bytes, offset: int) -> bytes | None:
    """Return a batch without its offsets below ``offset``, or None if no record is left.

    Raises:
        Corrupt: The batch begins below ``offset`` and is damaged.
    """
    shift = offset - int.from_bytes(batch[:8], signed=True)
    if shift <= 0:
        return batch
    try:
        # The copy gets a new checksum, which must not hide damage.
        head = check(memoryview(batch), allows_gaps=True)
    except BadBatch as error:
        raise Corrupt(str(error)) from error
    records = (
        [one for one in unpack(batch) if one.offset_delta >= shift] if shift < head.span else []
    )
    if not records:
        return None
    first_ms, newest_ms = records[0].time_ms, max(one.time_ms for one in records)
    plain = bytearray()
    for record in records:
        _write_record(plain, replace(record, offset_delta=record.offset_delta - shift), first_ms)
    attributes, last_delta = head.attributes & (7 | APPEND_TIME), records[-1].offset_delta - shift
    covered = _COVERED.pack(attributes, last_delta, first_ms, newest_ms, -1, -1, -1, len(records))
    covered += b"".join(compressing(attributes & 7, plain))
    length = _CRC_FROM - _LENGTH_FROM + len(covered)
    return _UNCOVERED.pack(offset, length, head.leader_epoch, MAGIC, crc32c(covered)) + covered


def _write_record(out: bytearray, record: Record, first_ms: int) -> None:
    body = bytearray(b"\0")
    _put_varint(body, record.time_ms - first_ms)
    _put_varint(body, record.offset_delta)
    _put_field(body, record.key)
    _put_field(body, record.value)
    _put_varint(body, len(record.headers))
    for name, value in record.headers:
        _put_field(body, name)
        _put_field(body, value)
    _put_varint(out, len(body))
    out += body


def _put_field(out: bytearray, data: bytes | None) -> None:
    if data is None:
        out.append(1)  # -1
    else:
        _put_varint(out, len(data))
        out += data


def _put_varint(out: bytearray, value: int) -> None:
    rest = (value << 1) ^ (value >> 63)
    while rest > 0x7F:
        out.append(rest & 0x7F | 0x80)
        rest >>= 7
    out.append(rest)
