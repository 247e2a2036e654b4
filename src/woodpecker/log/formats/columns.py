"""Optional columns of a block body: timestamps, headers, batches, controls (docs/reference/formats.md).

Each variable column begins with its own length, so one can be read without the others. Decoders check
every length against the bytes at hand before they allocate anything.
"""

import struct
from array import array
from collections.abc import Iterable, Sequence
from itertools import accumulate, chain, compress, pairwise, starmap
from operator import add, le, lt
from typing import cast

from msgspec.structs import astuple

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.rules.batcher import BatchMark, EncodedHeaders, EntryHeaders, HeaderList
from woodpecker.log.rules.register import Control, DropProducer, EndLog, GrantProducer

Headers = tuple[tuple[bytes, bytes], ...]

MAX_PRODUCER_BYTES = 200
MAX_CALLER_COLUMN_BYTES = 64 << 10

_MARK_LENGTHS = 64  # ``HeaderColumn`` notes the position of one name or value in so many
_U32 = struct.Struct("<I")
# first, count, producer epoch, sequence, id length, column length.
# An array of "L" converts numbers faster than one of "Q", but has only 32 bits on Windows.
_U64 = "L" if array("L").itemsize == struct.calcsize("Q") else "Q"
_BATCH = struct.Struct("<IIQQII")
# The column of a block that is one batch without a producer. The general encoder is much slower.
_ONE_BATCH, _ONE_BATCH_BYTES = struct.Struct("<II4xI20xI"), _U32.size + _BATCH.size
_CONTROL = struct.Struct("<IIQ")  # kind, id length, epoch
_END_LOG, _GRANT, _DROP = 1, 2, 3


class Input:
    """Bytes being decoded: every read is bounds-checked, and fails as Corrupt."""

    __slots__ = ("pos", "view", "where")

    def __init__(self, view: Buffer, where: str) -> None:
        self.view = memoryview(view)
        self.pos = 0
        self.where = where

    def take(self, size_bytes: int) -> memoryview:
        """The next ``size_bytes`` bytes, not copied."""
        start = self.pos
        end = start + size_bytes
        if end > len(self.view):
            raise self.corrupt(f"{size_bytes} bytes needed, {len(self.view) - start} left")
        self.pos = end
        return self.view[start:end]

    def u32(self) -> int:
        """The next number."""
        return int(_U32.unpack(self.take(4))[0])

    def u32s(self, count: int) -> array[int]:
        """The next ``count`` numbers."""
        return numbers("I", self.take(4 * count))

    def done(self) -> None:
        """Check that nothing is left over."""
        if self.pos != len(self.view):
            raise self.corrupt(f"{len(self.view) - self.pos} bytes too many")

    def corrupt(self, what: str) -> Corrupt:
        """Build a Corrupt error that names this input."""
        return Corrupt(f"{self.where}: {what}", where=self.where)


def numbers(typecode: str, data: Buffer) -> array[int]:
    """Bytes as an array of numbers ("I": u32, "Q": u64)."""
    result: array[int] = array(typecode)
    result.frombytes(data)
    return result


def encode_timestamps(timestamps: Sequence[int], count: int) -> bytes:
    """Times of all entries, in us. Raises: InvalidRequest."""
    if len(timestamps) != count:
        raise InvalidRequest(f"{len(timestamps)} timestamps for {count} entries")
    try:
        return array(_U64, timestamps).tobytes()
    except (OverflowError, TypeError) as error:
        raise InvalidRequest(f"a timestamp is not a number of us below 2**64: {error}") from error


def encode_ahead(headers: Sequence[HeaderList]) -> EncodedHeaders:
    """Do nearly all the work of ``encode_headers`` for some consecutive entries."""
    flat = [*chain.from_iterable(chain.from_iterable(headers))]
    lengths = array("I", map(len, flat)).tobytes()
    return EncodedHeaders([*map(len, headers)], lengths, b"".join(flat))


def encode_headers(headers: Sequence[EntryHeaders], count: int) -> bytes:
    """Headers of all entries as one column; costs nothing for entries without any.

    Raises: InvalidRequest.
    """
    if len(headers) != count:
        raise InvalidRequest(f"headers of {len(headers)} entries for {count} entries")
    counts: list[int] = []
    runs: list[EncodedHeaders] = []
    kinds = [*map(type, headers), EncodedHeaders]
    while (at := len(counts)) < count:
        if not isinstance(run := headers[at], EncodedHeaders):
            plain = headers[at : kinds.index(EncodedHeaders, at)]
            run = encode_ahead(cast("Sequence[HeaderList]", plain))
        runs.append(run)
        counts += run.counts
    owners = array("I", compress(range(count), counts))
    return _column(
        struct.pack("<II", len(owners), sum(counts)),
        owners,
        array("I", filter(None, counts)),
        *[run.lengths for run in runs],
        *[run.content for run in runs],
    )


class HeaderColumn:
    """The checked headers of a block of ``count`` entries, of which any range can be decoded.

    Attributes:
        counts: the number of headers of each entry.
    """

    def __init__(self, column: Input, count: int) -> None:
        owner_count, pair_count = column.u32(), column.u32()
        owners, counts = column.u32s(owner_count), column.u32s(owner_count)
        self._lengths = lengths = column.take(8 * pair_count).cast("I")
        if sum(counts) != pair_count or 0 in counts:
            raise column.corrupt("header counts do not add up")
        if owner_count and (
            owners[-1] >= count or not all(map(lt, owners, owners[1:], strict=False))
        ):
            raise column.corrupt("headers of entries that are not there, or out of order")
        self._content = column.take(len(column.view) - column.pos)
        marked = range(0, len(lengths), _MARK_LENGTHS)
        sizes = [sum(lengths[at : at + _MARK_LENGTHS]) for at in marked]
        self._marks = array("Q", accumulate(sizes, initial=0))
        if self._marks[-1] != len(self._content):
            raise column.corrupt("the lengths in a column do not add up")
        self.counts = counts
        if owner_count < count:
            self.counts = array("I", [0]) * count
            for owner, own in zip(owners, counts, strict=True):
                self.counts[owner] = own
        self._firsts = array("I", accumulate(self.counts, initial=0))

    def between(self, begin: int, end: int) -> list[Headers]:
        """Return the headers of each entry in a range."""
        low, high = 2 * self._firsts[begin], 2 * self._firsts[end]
        mark, after = divmod(low, _MARK_LENGTHS)
        at = self._marks[mark] + sum(self._lengths[low - after : low])
        ends = [*accumulate(self._lengths[low:high], initial=0)]
        data = bytes(self._content[at : at + ends[-1]])
        flat = [data[a:b] for a, b in pairwise(ends)]
        pairs = tuple(zip(flat[::2], flat[1::2], strict=True))
        return [pairs[a:b] for a, b in pairwise(accumulate(self.counts[begin:end], initial=0))]


def decode_headers(column: Input, count: int) -> list[Headers]:
    """Headers of each of ``count`` entries."""
    return HeaderColumn(column, count).between(0, count)


def encode_batches(batches: Sequence[BatchMark], count: int) -> bytes:
    """Batch marks of a block of ``count`` entries as one column. Raises: InvalidRequest."""
    if len(batches) == 1 and count and batches[0] == BatchMark(0, count, batches[0].column):
        size = len(column := batches[0].column)
        if size <= MAX_CALLER_COLUMN_BYTES:
            return _ONE_BATCH.pack(_ONE_BATCH_BYTES + size, 1, count, size) + column
    firsts, counts, columns, producers, epochs, sequences = zip(*map(astuple, batches), strict=True)
    if not _fit(firsts, counts, count):
        raise InvalidRequest(f"the batches of a block do not fit into its {count} entries")
    if (largest_bytes := max(map(len, columns))) > MAX_CALLER_COLUMN_BYTES:
        raise InvalidRequest(
            f"caller column of {largest_bytes} bytes: at most {MAX_CALLER_COLUMN_BYTES} are allowed"
        )
    ids = list(map(_producer, producers)) if any(producers) else [b""] * len(batches)
    rows = map(
        _BATCH.pack,
        firsts,
        counts,
        epochs,
        sequences,
        map(len, ids),
        map(len, columns),
        strict=False,
    )
    try:
        return _column(_U32.pack(len(batches)), *rows, *map(add, ids, columns, strict=False))
    except struct.error as error:
        raise InvalidRequest(f"a batch of the producers {set(producers)}: {error}") from error


def _producer(producer: str) -> bytes:
    try:
        encoded = producer.encode()
    except UnicodeEncodeError as error:
        raise InvalidRequest(f"producer id {producer!r}: {error}") from error
    if len(encoded) > MAX_PRODUCER_BYTES:
        raise InvalidRequest(
            f"producer id of {len(encoded)} bytes: at most {MAX_PRODUCER_BYTES} are allowed"
        )
    return encoded


def decode_batches(column: Input, count: int) -> tuple[BatchMark, ...]:
    """Batch marks of a block of ``count`` entries; they lie one after another."""
    rows = list(_BATCH.iter_unpack(column.take(_BATCH.size * column.u32())))
    if not rows:
        column.done()
        return ()
    firsts, counts, epochs, sequences, id_sizes, column_sizes = zip(*rows, strict=True)
    if max(id_sizes) > MAX_PRODUCER_BYTES or max(column_sizes) > MAX_CALLER_COLUMN_BYTES:
        raise column.corrupt("a producer id or caller column above its limit")
    if not _fit(firsts, counts, count):
        raise column.corrupt(f"its batches do not fit into {count} entries")
    parts = _split(column, chain.from_iterable(zip(id_sizes, column_sizes, strict=True)))
    try:
        producers = list(map(bytes.decode, parts[::2]))
    except UnicodeDecodeError as error:
        raise column.corrupt(f"a producer id is not UTF-8: {error}") from error
    return tuple(
        map(BatchMark, firsts, counts, parts[1::2], producers, epochs, sequences, strict=False)
    )


def _fit(firsts: Sequence[int], counts: Sequence[int], count: int) -> bool:
    """Whether batches are not empty, and lie one after another in a block of ``count`` entries."""
    return min(counts) > 0 and all(
        map(le, map(add, firsts, counts, strict=False), (*firsts[1:], count), strict=False)
    )


def encode_controls(controls: Sequence[Control]) -> bytes:
    """Controls as one column. Raises: InvalidRequest."""
    parts = [_U32.pack(len(controls))]
    for control in controls:
        kind, producer_id, epoch = _control_row(control)
        producer = _producer(producer_id)
        try:
            parts += [_CONTROL.pack(kind, len(producer), epoch), producer]
        except struct.error as error:
            raise InvalidRequest(f"control for producer {producer_id!r}: {error}") from error
    return _column(*parts)


def decode_controls(column: Input) -> tuple[Control, ...]:
    """Controls of a block, in order."""
    result: list[Control] = []
    for _ in range(column.u32()):
        kind, id_bytes, epoch = _CONTROL.unpack(column.take(_CONTROL.size))
        if id_bytes > MAX_PRODUCER_BYTES:
            raise column.corrupt("a producer id above its limit")
        result.append(_control(column, kind, _text(column, id_bytes), epoch))
    column.done()
    return tuple(result)


def _control_row(control: Control) -> tuple[int, str, int]:
    match control:
        case EndLog():
            return _END_LOG, "", 0
        case GrantProducer(id=producer, epoch=epoch):
            return _GRANT, producer, epoch
        case DropProducer(id=producer):
            return _DROP, producer, 0


def _control(column: Input, kind: int, producer: str, epoch: int) -> Control:
    if kind == _END_LOG:
        return EndLog()
    if kind == _GRANT:
        return GrantProducer(id=producer, epoch=epoch)
    if kind == _DROP:
        return DropProducer(id=producer)
    raise column.corrupt(f"unknown control {kind}")


def _text(column: Input, size_bytes: int) -> str:
    try:
        return str(column.take(size_bytes), "utf-8")
    except UnicodeDecodeError as error:
        raise column.corrupt("a producer id is not UTF-8") from error


def _column(*parts: Buffer | array[int]) -> bytes:
    content = b"".join(parts)
    return _U32.pack(len(content)) + content


def _split(column: Input, lengths: Iterable[int]) -> list[bytes]:
    data = bytes(column.take(len(column.view) - column.pos))
    ends = list(accumulate(lengths, initial=0))
    if ends[-1] != len(data):
        raise column.corrupt("the lengths in a column do not add up")
    return list(map(data.__getitem__, starmap(slice, pairwise(ends))))
