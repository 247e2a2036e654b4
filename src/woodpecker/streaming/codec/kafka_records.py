"""Kafka's record batches (magic 2): pure functions that validate, patch, unpack and build them.

A batch is stored and served as its producer made it. The CRC does not cover the base offset and
the leader epoch, so both can be set without computing it again. The records themselves are checked
on arrival, and unpacked only where they are needed, such as for native consumers.

A batch within the limits may have nine million records, so it is only ever opened in steps. Each
step reports its *work*, in units of one small record, which callers charge to a ``WorkBudget``.
"""

import struct
from bisect import bisect_right
from collections.abc import Generator, Iterable, Iterator, Sequence
from enum import Enum, auto
from io import BytesIO
from itertools import islice, pairwise, repeat
from operator import attrgetter, sub

from msgspec import Struct

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt
from woodpecker.streaming.codec.kafka_compression import (
    CODECS,
    TooLarge,
    WrongEnd,
    compressing,
    crc32c,
    decompressing,
    may_exceed,
)
from woodpecker.streaming.codec.kafka_writing import RecordHeaders, encode_records
from woodpecker.streaming.core.queues.dead_letters import CHANNEL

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
_PRODUCER_EPOCH_AT = 51
_LENGTH_FROM = 12
_CHANNEL_BYTES = len(CHANNEL)
MAGIC = 2
BATCH_MAX_BYTES = 16 << 20
UNPACKED_MAX_BYTES = 64 << 20
RECORD_MIN_BYTES = 7
_SPAN_MAX = UNPACKED_MAX_BYTES // RECORD_MIN_BYTES  # no batch had more records before compaction
STEP_RECORDS = 500  # the work of one step, which takes about a millisecond
PART_WORK = 5  # what a step costs, however few its records are
RECORD_WORK_BYTES = 512  # decompressing or copying this much is about as much work as one record
HELD_RECORDS = 10_000  # the records of a larger batch are parsed again rather than held in memory
# A record cannot be divided into steps, and it could otherwise have 32 million headers.
HEADERS_MAX_COUNT = 20_000
TIME_MAX_MS = (1 << 63) - 1
# ``check_records`` takes what producers send by default in one step, of ten milliseconds at most.
QUICK_RECORDS, QUICK_BYTES = 10_000, 2 << 20
QUICK_PER_WORK = 3  # it passes this many records or headers in the time of parsing one

APPEND_TIME, TRANSACTIONAL, CONTROL = 0x08, 0x10, 0x20
# Kafka's cleaner has replaced the base time with the time at which the tombstones may be removed.
DELETE_HORIZON = 0x40
# Marks the batch of a broadcast [C891]. No version has accepted an epoch below -1 from a producer,
# and consumers ignore the epoch of a batch without a producer id.
BROADCAST_EPOCH = -22_338
_WITHOUT_FIRST_TIME = APPEND_TIME | DELETE_HORIZON
_FIELDS = attrgetter("offset_delta", "time_ms", "key", "value", "headers")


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
    headers: RecordHeaders = ()


# ----------------------------------------------------------------------------------------- check


def check(
    data: bytes | memoryview, *, max_bytes: int = BATCH_MAX_BYTES, allows_gaps: bool = False
) -> BatchHead:
    """Return the header if ``data`` is exactly one batch with an acceptable header and checksum.

    Raises: BadBatch.
    """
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
    if crc32c(memoryview(data)[_CRC_FROM:]) != head.checksum:
        raise BadBatch(Defect.WRONG_CHECKSUM, "the checksum of a record batch is wrong")
    return head


def check_records(data: bytes, head: BatchHead) -> tuple[bool, int]:
    """Return whether the records of a checked batch are certainly sound, and the work of that.

    This runs for every produced batch, so it builds nothing and gives up on a large or unusual
    one. Only ``OpenBatch.scan`` can then judge it, and say what is wrong.
    """
    if head.count > QUICK_RECORDS:
        return False, 0
    at, work = _RECORDS_FROM, head.count // QUICK_PER_WORK
    try:
        if codec := head.attributes & 7:
            if head.size > QUICK_BYTES:
                return False, 0
            pieces = [*islice(decompressing(codec, data[at:], QUICK_BYTES), STEP_RECORDS)]
            if len(pieces) == STEP_RECORDS:
                raise IndexError
            data, at = b"".join(pieces), 0
            work += PART_WORK + len(pieces) + len(data) // RECORD_WORK_BYTES
        return True, work + _pass_records(data, at, head.count) // QUICK_PER_WORK
    except Corrupt, IndexError:
        return False, work + STEP_RECORDS


def _pass_records(data: bytes, at: int, count: int) -> int:  # noqa: C901, PLR0912  see below
    """Return the number of headers. Raise IndexError unless sound records fill the rest of ``data``.

    Varints of one or two bytes are read in place, because calls would triple the time.
    """
    headers = 0
    for row in range(count):
        if (byte := data[at]) < 0x80:
            size, at = (byte >> 1) ^ -(byte & 1), at + 1
        elif (second := data[at + 1]) < 0x80:
            size, at = (byte >> 1 & 0x3F | second << 6) ^ -(byte & 1), at + 2
        else:
            size, at = _varint(data, at)
        end = at + size
        if data[at]:  # no attribute of a record is defined
            raise IndexError
        at = at + 2 if data[at + 1] < 0x80 else _varint(data, at + 1)[1]  # the time
        if (byte := data[at]) < 0x80:
            delta, at = (byte >> 1) ^ -(byte & 1), at + 1
        elif (second := data[at + 1]) < 0x80:
            delta, at = (byte >> 1 & 0x3F | second << 6) ^ -(byte & 1), at + 2
        else:
            delta, at = _varint(data, at)
        if (byte := data[at]) < 0x80:  # the key
            at += 1 if byte & 1 else 1 + (byte >> 1)
        else:
            at = _pass_field(data, at)
        if (byte := data[at]) < 0x80:  # the value
            at += 1 if byte & 1 else 1 + (byte >> 1)
        elif (second := data[at + 1]) < 0x80 and not byte & 1:
            at += 2 + (byte >> 1 & 0x3F | second << 6)
        else:
            at = _pass_field(data, at)
        if byte := data[at]:
            if byte & 0x81 or (headers := headers + (byte >> 1)) > HEADERS_MAX_COUNT:
                raise IndexError
            at = _pass_headers(data, at + 1, byte >> 1)
        else:
            at += 1
        if at != end or delta != row:
            raise IndexError
    if at != len(data):
        raise IndexError
    return headers


def _pass_headers(data: bytes, at: int, count: int) -> int:
    for _ in range(count):
        if (byte := data[at]) & 1:  # a name must not be null
            raise IndexError
        size, at = (byte >> 1, at + 1) if byte < 0x80 else _varint(data, at)
        if size == _CHANNEL_BYTES and data[at : at + size] == CHANNEL:
            raise IndexError  # A dead letter needs a further permission [C1101].
        at += size
        at = _pass_field(data, at) if (byte := data[at]) & 0x81 else at + 1 + (byte >> 1)
    return at


def _pass_field(data: bytes, at: int) -> int:
    size, at = _varint(data, at)
    return at + size if size > 0 else at


def has_doubtful_count(head: BatchHead) -> bool:
    """Return whether a batch claims more records than its size makes believable.

    Offset deltas differ, so even compressed records hardly ever take less than a byte each.
    """
    return head.count * (1 if head.attributes & 7 else RECORD_MIN_BYTES) > head.size - _RECORDS_FROM


def may_be_too_large(data: bytes, head: BatchHead) -> bool:
    """Return whether only decompressing can tell if a checked batch is within the limit."""
    return may_exceed(head.attributes & 7, memoryview(data)[_RECORDS_FROM:], UNPACKED_MAX_BYTES)


def refusal_of(error: Corrupt) -> BadBatch:
    """Return what a writer is told about a batch that cannot be opened."""
    if isinstance(error, TooLarge):
        text = f"a batch may hold at most {UNPACKED_MAX_BYTES >> 20} MiB before compression"
        return BadBatch(Defect.TOO_LARGE, f"{text}: lower the producer's batch.size")
    return BadBatch(Defect.INVALID, str(error))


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


def with_producer_epoch(data: bytes, epoch: int) -> bytes:
    """Give a batch another producer epoch."""
    batch = bytearray(data)
    struct.pack_into(">h", batch, _PRODUCER_EPOCH_AT, epoch)
    return _with_checksum(batch)


def _with_checksum(batch: bytearray) -> bytes:
    struct.pack_into(">I", batch, _CRC_FROM - 4, crc32c(memoryview(batch)[_CRC_FROM:]))
    return bytes(batch)


# ---------------------------------------------------------------------------------------- unpack


class RecordColumns(Struct):
    """Holds the records that one step has parsed, in one list for each field. It may hold none.

    Attributes:
        work: What the step has cost.
        deltas: The offset deltas as the records state them.
        indexes: The offsets, counted from the batch's first. They have gaps after compaction. In a
            batch without gaps they are counted, because nobody may have validated its deltas.
        headers: Those of the rows that have any, by row.
        bounds: Where each record begins in the decompressed batch, and where the last one ends.
    """

    work: int
    deltas: list[int] = []
    indexes: Sequence[int] = ()
    times_ms: list[int] = []
    keys: list[bytes | None] = []
    values: list[bytes | None] = []
    headers: dict[int, RecordHeaders] = {}
    bounds: list[int] = []

    def __len__(self) -> int:
        return len(self.deltas)

    def records(self) -> list[Record]:
        """Return an object for each record."""
        headers = map(self.headers.get, range(len(self)), repeat(()))
        return list(
            map(Record, self.deltas, self.times_ms, self.keys, self.values, headers, strict=False)
        )


class Outline(Struct, frozen=True):
    """Where the parts of a validated batch begin, as ``OpenBatch`` keeps it."""

    part_starts: list[tuple[int, int]]
    first_indexes: list[int]


class OpenBatch:
    """Reads the records of one batch in *parts*, each of which takes one step.

    Only the decompressed bytes stay in memory, and the records if they are few. The methods raise
    Corrupt if the batch is damaged, unpacks to more than ``max_bytes``, or needs a codec that is not
    installed.

    Attributes:
        plain: The decompressed records.
        plain_bytes: How much has been decompressed so far.
        first_indexes: The index of the first record of each part that was scanned.
        wrong_order, flaw: What ``scan`` has found that native readers tolerate but Kafka's do not,
            in the offset deltas and elsewhere. They are empty for a sound batch.
        damage: Why ``validate`` has failed, or "".
    """

    def __init__(self, batch: bytes | memoryview, *, max_bytes: int = UNPACKED_MAX_BYTES) -> None:
        try:
            self.head = read_head(batch)
        except BadBatch as error:
            raise Corrupt(str(error)) from error
        self.plain, self.plain_bytes = b"", 0
        self.first_indexes: list[int] = []
        self.wrong_order = self.flaw = self.damage = ""
        self._packed: bytes | None = bytes(memoryview(batch)[HEAD.size : self.head.size])
        self._max_bytes = max_bytes
        self._part_starts: list[
            tuple[int, int]
        ] = []  # the first byte and the first row of each part
        self._held: list[RecordColumns] = []
        self._is_valid = False

    def decompress(self) -> Generator[int]:
        """Yield the work of each step, until ``plain`` is complete."""
        if self._packed is None:
            return
        pieces, work, codec = [], 0, self.head.attributes & 7
        try:
            for piece in decompressing(codec, self._packed, self._max_bytes):
                pieces.append(piece)
                self.plain_bytes += len(piece)
                # An empty piece has still used up a step's input.
                work += len(piece) // RECORD_WORK_BYTES + (1 if piece else STEP_RECORDS // 10)
                if work >= STEP_RECORDS:
                    yield work
                    work = 0
        except WrongEnd as error:
            self.flaw = str(error)
        except Corrupt:
            # The library may have decompressed up to the limit before it failed.
            yield self._max_bytes // RECORD_WORK_BYTES
            raise
        self.plain, self._packed = b"".join(pieces), None
        if work and codec:
            yield work

    def scan(self) -> Iterator[RecordColumns]:
        """Yield all steps from the beginning. Corrupt may be raised after some records."""
        yield from map(RecordColumns, self.decompress())
        head, at, row, last = self.head, 0, 0, -1
        if head.count * RECORD_MIN_BYTES > len(self.plain):
            raise Corrupt(f"{head.count} records in a batch of {len(self.plain)} bytes")
        self._part_starts, self.first_indexes = [], []
        while row < head.count:
            try:
                part = self._parse(at, row)
            except Corrupt:
                yield RecordColumns(HEADERS_MAX_COUNT)
                raise
            self._check_order(part, last)
            self._part_starts.append((at, row))
            self.first_indexes.append(part.indexes[0])
            at, row, last = part.bounds[-1], row + len(part), part.deltas[-1]
            yield part
        if at < len(self.plain):
            self.flaw = f"a batch has {len(self.plain) - at} bytes after its last record"

    @property
    def outline(self) -> Outline | None:
        """What spares another reader the scan. Only a large batch that is valid has one."""
        is_large = self._is_valid and self.head.count > HELD_RECORDS
        return Outline(self._part_starts, self.first_indexes) if is_large else None

    def trust(self, outline: Outline) -> None:
        """Take over the outline of the same bytes, so that ``validate`` only decompresses them."""
        self._part_starts, self.first_indexes = outline.part_starts, outline.first_indexes
        self._is_valid = True

    def validate(self) -> Generator[int]:
        """Scan the batch unless that was done, and yield the work of each step."""
        if self._is_valid:
            yield from self.decompress()
            return
        held, work = [], 0
        try:
            for part in self.scan():
                work += part.work
                if part and work <= HELD_RECORDS:
                    held.append(part)
                yield part.work
        except Corrupt as error:
            self.damage = str(error)
            raise
        self._held, self._is_valid = held, True

    def part(self, number: int) -> RecordColumns:
        """Return one part of a validated batch."""
        if number < len(self._held):
            return self._held[number]
        return self._parse(*self._part_starts[number])

    def parts_from(self, index: int) -> range:
        """Return the numbers of the parts of a validated batch, from the one with this index on."""
        return range(max(0, bisect_right(self.first_indexes, index) - 1), len(self.first_indexes))

    def _parse(self, at: int, row: int) -> RecordColumns:
        head = self.head
        try:
            part, flaw = _read_part(self.plain, at, head.count - row, head.base_ms)
        except IndexError:
            raise Corrupt("a record extends past the end of its batch") from None
        self.flaw = self.flaw or flaw
        part.work += PART_WORK
        if head.attributes & APPEND_TIME:
            part.times_ms = [head.newest_ms] * len(part)
        part.indexes = range(row, row + len(part)) if head.span == head.count else part.deltas
        return part

    def _check_order(self, part: RecordColumns, last: int) -> None:
        has_gaps = self.head.span > self.head.count
        if not has_gaps and (self.wrong_order or part.deltas == list(part.indexes)):
            return
        for before, delta in pairwise((last, *part.deltas)):
            if not before < delta < (self.head.span if has_gaps else before + 2):
                self.wrong_order = f"a record with offset delta {delta} after {before}"
                break
        if self.wrong_order and has_gaps:
            raise Corrupt(self.wrong_order)


def unpack(batch: bytes | memoryview, *, max_bytes: int = UNPACKED_MAX_BYTES) -> list[Record]:
    """Return all records of a batch in one step, for tests and tools. Raises: as ``OpenBatch``."""
    return [
        record for part in OpenBatch(batch, max_bytes=max_bytes).scan() for record in part.records()
    ]


def _read_part(data: bytes, begin: int, count: int, base_ms: int) -> tuple[RecordColumns, str]:
    """Parse up to ``count`` records, and name a flaw. Raise IndexError if one is damaged."""
    part, flaw = RecordColumns(0, bounds=[begin]), ""
    deltas, times_ms, keys, values = part.deltas, part.times_ms, part.keys, part.values
    end, total, header_count = begin, len(data), 0
    stop = begin + STEP_RECORDS * RECORD_WORK_BYTES
    for row in range(min(count, STEP_RECORDS)):
        size, at = _varint(data, end)
        end = at + size
        if data[at] > 0x7F:
            flaw = "a record has attributes that some clients take for a longer field"
        delta_ms, at = _varint(data, at + 1)
        times_ms.append(base_ms + delta_ms)
        delta, at = _varint(data, at)
        deltas.append(delta)
        size, at = _varint(data, at)
        keys.append(None if size < 0 else data[at : (at := at + size)])
        size, at = _varint(data, at)
        values.append(None if size < 0 else data[at : (at := at + size)])
        if data[at]:
            size, at = _varint(data, at)
            part.headers[row], at, is_sound = _read_headers(data, at, size)
            flaw = flaw if is_sound else "a record has malformed headers"
            header_count += max(size, 0)
            stop -= max(size, 0) * RECORD_WORK_BYTES
        else:
            at += 1
        if not at <= end <= total:
            raise IndexError
        if at < end:
            flaw = "a record is longer than its fields"
        part.bounds.append(end)
        if end >= stop:
            break
    part.work = len(deltas) + header_count + (end - begin) // RECORD_WORK_BYTES
    return part, flaw


def _read_headers(data: bytes, at: int, count: int) -> tuple[RecordHeaders, int, bool]:
    """Return the headers, the index after them, and whether Kafka's clients can read them."""
    if count > HEADERS_MAX_COUNT:
        raise Corrupt(f"a record has {count} headers, and the limit is {HEADERS_MAX_COUNT}")
    headers, is_sound = [], count >= 0
    for _ in range(count):
        name, at = _field(data, at)
        value, at = _field(data, at)
        is_sound = is_sound and name is not None
        headers.append((name or b"", value))
    return tuple(headers), at, is_sound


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
    """Holds what compaction needs of a record."""

    offset_delta: int
    key: bytes | None
    is_tombstone: bool


class KeyedBatch:
    """Reads the keys of a batch, and builds a copy with fewer records. Raises: as ``OpenBatch``."""

    def __init__(self, batch: bytes | memoryview) -> None:
        self._batch = OpenBatch(batch)
        self.head = self._batch.head
        self._kept, self._packed = bytearray(), bytearray()
        self._parts: Iterator[bytes] | None = None
        self._kept_count = self._last_delta = 0
        self._newest_delta_ms = -(1 << 63)

    def steps(self) -> Iterator[list[KeyedRecord]]:
        """Yield the records in short lists. An empty list stands for a whole step of other work.

        No record is yielded before all have been validated.

        Raises:
            Corrupt: A record is damaged, or the offset deltas do not fit the header.
        """
        batch = self._batch
        for work in batch.validate():
            if work >= STEP_RECORDS:
                yield []
        # Kafka's consumers number records by their deltas and native ones by counting, so a batch
        # in which the two disagree has no offsets that compaction could keep.
        if batch.wrong_order:
            raise Corrupt(batch.wrong_order)
        for part in map(batch.part, batch.parts_from(0)):
            if part.work >= len(part) + STEP_RECORDS // 2:
                yield []
            are_null = [value is None for value in part.values]
            yield list(map(KeyedRecord, part.deltas, part.keys, are_null, strict=False))

    def keeping(self, kept: Iterable[int]) -> Iterator[None]:
        """Copy the records for which ``kept`` is true, and yield after each whole step.

        It goes by the records' lengths alone, so ``steps`` must have accepted the same bytes.
        """
        for work in self._batch.decompress():
            if work >= STEP_RECORDS:
                yield None
        plain, end, work = self._batch.plain, 0, 0
        for is_kept in kept:
            size, at = _varint(plain, end)
            begin, end = end, at + size
            if is_kept:
                self._kept += plain[begin:end]
                self._kept_count += 1
                delta_ms, at = _varint(plain, at + 1)
                self._last_delta, _ = _varint(plain, at)
                self._newest_delta_ms = max(self._newest_delta_ms, delta_ms)
            work += 1 + size // RECORD_WORK_BYTES
            if work >= STEP_RECORDS:
                work = 0
                yield None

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
            newest_ms = valid_time(head.base_ms + self._newest_delta_ms)
        covered = _COVERED.pack(
            head.attributes,
            self._last_delta,
            head.base_ms,
            newest_ms,
            head.producer_id,
            head.producer_epoch,
            head.sequence,
            self._kept_count,
        )
        return _batch_of(head.base_offset, head.leader_epoch, (covered, self._packed))


def valid_time(time_ms: int) -> int:
    """Return the nearest time that fits Kafka's fields, since a record can state any."""
    return max(-1, min(time_ms, TIME_MAX_MS))


# ------------------------------------------------------------------------------------------ pack


def pack(records: Sequence[Record], *, base_offset: int, leader_epoch: int = -1) -> bytes:
    """Build an uncompressed batch from records in the order of their offsets."""
    packer = Packer(records[0].time_ms)
    packer.add(*zip(*map(_FIELDS, records), strict=True))
    return packer.finish(base_offset, leader_epoch)


class Packer:
    """Does the same as ``pack`` for records that are added a few at a time, in columns."""

    def __init__(self, first_ms: int) -> None:
        self._first_ms = self._newest_ms = first_ms
        self._count = self._last_delta = 0
        self._parts: list[bytes] = []

    def add(
        self, deltas: Sequence[int], times_ms: Sequence[int], keys: Sequence[bytes | None],
        values: Sequence[bytes | None], headers: Sequence[RecordHeaders],
    ) -> None:  # fmt: skip
        """Append at least one record. ``keys`` and ``headers`` may be empty if none has any."""
        deltas_ms = map(sub, times_ms, repeat(self._first_ms))
        self._parts += encode_records(deltas, deltas_ms, keys, values, headers)
        self._count += len(values)
        self._newest_ms = max(self._newest_ms, *times_ms)
        self._last_delta = max(deltas[-1], self._count - 1)

    def finish(self, base_offset: int, leader_epoch: int) -> bytes:
        """Return the batch."""
        times_ms = self._first_ms, self._newest_ms
        head = _COVERED.pack(0, self._last_delta, *times_ms, -1, -1, -1, self._count)
        return _batch_of(base_offset, leader_epoch, [head, *self._parts])


def _batch_of(base_offset: int, leader_epoch: int, covered: Sequence[bytes | bytearray]) -> bytes:
    """Return a batch from the pieces that its checksum covers."""
    # Unlike a bytearray, this takes and returns bytes without another copy.
    batch = BytesIO(b"".join((bytes(_CRC_FROM), *covered)))
    with batch.getbuffer() as view:
        length, checksum = len(view) - _LENGTH_FROM, crc32c(view[_CRC_FROM:])
        _UNCOVERED.pack_into(view, 0, base_offset, length, leader_epoch, MAGIC, checksum)
    return batch.getvalue()


def from_offset(batch: bytes, offset: int) -> Generator[int, None, bytes | None]:
    """Return a batch without its offsets below ``offset``, or None if no record is left.

    It yields the work of each step.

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
    plain, count, last_delta, first_ms, newest_ms = bytearray(), 0, 0, -1, -1
    for part in OpenBatch(batch).scan() if shift < head.span else ():
        if rows := [row for row, index in enumerate(part.indexes) if index >= shift]:
            first = rows[0]
            deltas = [index - shift for index in part.indexes[first:]]
            times_ms = [*map(valid_time, part.times_ms[first:])]
            first_ms, newest_ms = first_ms if count else times_ms[0], max(newest_ms, *times_ms)
            count, last_delta = count + len(rows), deltas[-1]
            headers = [part.headers.get(row, ()) for row in rows]
            deltas_ms = map(sub, times_ms, repeat(first_ms))
            keys, values = part.keys[first:], part.values[first:]
            plain += b"".join(encode_records(deltas, deltas_ms, keys, values, headers))
        yield 2 * part.work
    if not count:
        return None
    attributes = head.attributes & (7 | APPEND_TIME)
    pieces = [_COVERED.pack(attributes, last_delta, first_ms, newest_ms, -1, -1, -1, count)]
    for piece in compressing(attributes & 7, plain):
        pieces.append(piece)
        yield STEP_RECORDS
    return _batch_of(offset, head.leader_epoch, pieces)
