"""The batches that readers return: consecutive entries of one verified block, decoded lazily."""

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import repeat

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.entry import Entry
from woodpecker.log.formats.block import Block
from woodpecker.log.formats.columns import Headers


@dataclass(frozen=True, slots=True, kw_only=True)
class CallerColumn:
    """The ``column`` data that was stored with one call of ``LogWriter.append_many``.

    Attributes:
        first_seq, count: The seq of the first entry that the call appended, and the number of
            entries that it appended. Some of those entries may be outside the batch that you read.
        data: The bytes that were given as ``column``.
    """

    first_seq: int
    count: int
    data: bytes


# This bypasses Entry.__new__, so that building an entry from checked fields runs entirely in C.
_entry: Callable[[tuple[bytes, Headers, int, int]], Entry] = partial(
    tuple.__new__,
    Entry,
)


class Batch:
    """Consecutive entries of one log. A batch is never empty.

    Iterate over it to get ``Entry`` values, or use the properties, which are faster. ``len`` gives
    the number of entries.

    The entries come from one stored block whose checksum has been verified. That block stays in
    memory while you keep the batch. A block that was written incorrectly can still have a valid
    checksum, so any property may raise ``Corrupt``.
    """

    __slots__ = ("_begin", "_block", "_end", "_payloads")

    def __init__(self, block: Block, begin: int = 0, end: int | None = None) -> None:
        self._block = block
        self._begin = begin
        self._end = block.count if end is None else end
        self._payloads: list[bytes] | None = None

    @property
    def first_seq(self) -> int:
        """The seq of the first entry."""
        return self._block.header.base_seq + self._begin

    @property
    def end_seq(self) -> int:
        """The seq after the last entry, at which the next read starts."""
        return self._block.header.base_seq + self._end

    def __len__(self) -> int:
        return self._end - self._begin

    def head(self, count: int) -> Batch:
        """Return a batch of the first ``count`` entries, or of all entries if there are fewer.

        A ``count`` below 1 is treated as 1, because a batch is never empty.
        """
        return Batch(self._block, self._begin, min(self._end, self._begin + max(count, 1)))

    @property
    def payloads(self) -> list[bytes]:
        """The payloads in order. They are copied out of the block on first use."""
        if self._payloads is None:
            self._payloads = self._block.payloads_from(self._begin)[: len(self)]
        return self._payloads

    @property
    def views(self) -> list[memoryview]:
        """The payloads in order, as read-only views into the block. Nothing is copied."""
        return self._block.views_from(self._begin)[: len(self)]

    def joined(self) -> tuple[Sequence[int], memoryview]:
        """Return the length of each payload, and all payloads as one view into the block."""
        block, lengths = self._block, self._block.lengths
        begin = block.header.payloads_at + sum(lengths[: self._begin])
        end = len(block.body) - sum(lengths[self._end :])
        return lengths[self._begin : self._end], block.body[begin:end].toreadonly()

    @property
    def payload_bytes(self) -> int:
        """The total size of the payloads."""
        return sum(self._block.lengths[self._begin : self._end])

    @property
    def has_headers(self) -> bool:
        """Whether any entry in the underlying block has headers. This is very cheap to check."""
        return self._block.header_bytes > 0

    @property
    def headers(self) -> list[Headers]:
        """The headers of each entry, as pairs of bytes."""
        headers = self._block.headers
        return [()] * len(self) if headers is None else headers[self._begin : self._end]

    @property
    def timestamps_us(self) -> Sequence[int]:
        """The timestamp of each entry, in microseconds since 1970. They never decrease."""
        timestamps = self._block.timestamps
        if timestamps is None:
            return array("Q", [self._block.header.base_timestamp_us]) * len(self)
        return timestamps[self._begin : self._end]

    @property
    def columns(self) -> list[CallerColumn]:
        """The ``column`` data of every append call that has entries in this batch.

        Reading this property does not require decoding the entries' payloads.
        """
        return [
            CallerColumn(first_seq=seq, count=count, data=data)
            for seq, count, data in columns_of(self)
        ]

    def __iter__(self) -> Iterator[Entry]:
        """Iterate over the entries, creating each one on demand."""
        block = self._block
        headers: Iterable[Headers] = repeat(()) if block.headers is None else self.headers
        times: Iterable[int] = self.timestamps_us
        if block.timestamps is None:
            times = repeat(block.header.base_timestamp_us)
        seqs = range(self.first_seq, self.end_seq)
        return map(_entry, zip(self.payloads, headers, times, seqs, strict=False))

    def __repr__(self) -> str:
        return f"Batch(first_seq={self.first_seq}, {len(self)} entries)"

    def __reduce__(self) -> tuple[object, ...]:
        # A block holds memoryviews, which cannot be pickled.
        return _unpickle, (bytes(self._block.buffer), self._block.where, self._begin, self._end)


def columns_of(batch: Batch) -> list[tuple[int, int, bytes]]:
    """Return ``Batch.columns`` as plain tuples, which cost far less to make."""
    block, begin, end = batch._block, batch._begin, batch._end  # noqa: SLF001  the class's own module
    base = block.header.base_seq
    return [
        (base + mark.first, mark.count, mark.column)
        for mark in block.batches
        if mark.column and begin - mark.count < mark.first < end
    ]


def block_of(batch: Batch) -> Block:
    """Return the block that holds a batch."""
    return batch._block  # noqa: SLF001  the class's own module


def _unpickle(stored: bytes, where: str, begin: int, end: int) -> Batch:
    return Batch(Block.parse(stored, where=where), begin, end)


def stored_bytes(batch: Batch) -> int:
    """Return the size of the block that a batch keeps in memory."""
    return len(batch._block.buffer)  # noqa: SLF001  a class of this module
