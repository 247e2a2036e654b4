"""The rules of group commit: entries collect in a draft until it is cut into a block.

There is no fixed flush interval. A draft that is full, or that a flush waits for, is cut as soon as
a slot is free. A partial draft is cut once its linger has ended and few enough blocks are in
flight. At low load an append is therefore written at once, and under load blocks grow by
themselves.
"""

from collections.abc import Sequence

from msgspec import Struct, field

from woodpecker.log.rules.register import Control

HeaderList = Sequence[tuple[bytes, bytes]]


class EncodedHeaders(Struct, frozen=True, gc=False):
    """The headers of consecutive entries, encoded ahead so that packing their block is quick.

    It stands in the place of the first entry's headers, and those of the others are left empty.

    Attributes:
        counts: the number of headers of each entry.
        lengths: the length of each name and value, as a u32.
        content: all names and values, joined.
    """

    counts: Sequence[int]
    lengths: bytes
    content: bytes


EntryHeaders = HeaderList | EncodedHeaders


class BatchMark(Struct, frozen=True, gc=False):
    """Describes a batch within a draft: ``count`` entries from index ``first``, and its producer.

    ``producer`` is "" for a batch that only carries the caller's opaque ``column``.
    """

    first: int
    count: int
    column: bytes = b""
    producer: str = ""
    producer_epoch: int = 0
    sequence: int = 0


class Draft(Struct, eq=False):
    """The entries of a future block, in order. It is mutable and owned by one writer.

    ``headers`` and ``timestamps`` stay None until an entry needs them, so a plain entry costs only
    two list appends and an addition. Once they exist, they have one item per entry.
    """

    base_seq: int
    payloads: list[bytes | bytearray | memoryview] = field(default_factory=list)
    payload_bytes: int = 0
    headers: list[EntryHeaders] | None = None
    timestamps: list[int] | None = None  # the values to store, never decreasing
    batches: list[BatchMark] = field(default_factory=list)
    controls: list[Control] = field(default_factory=list)

    @property
    def count(self) -> int:
        """The number of entries, which is 0 for a block with only control records."""
        return len(self.payloads)


def may_cut(
    *,
    full: bool,
    in_flight: int,
    slots: int,
    partial_slots: int,
    flushing: bool,
    linger_over: bool,
) -> bool:
    """Whether the oldest draft may be cut into a block now."""
    if in_flight >= slots:
        return False
    if full or flushing:
        return True
    return linger_over and in_flight < partial_slots
