"""How a server holds native messages in memory, and divides the work on them into steps.

As Python objects, a property takes about 150 bytes, and a transaction may have millions. They are
therefore kept packed, and only those of one step exist as objects.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate, chain, repeat
from operator import add, mul
from typing import overload

import msgspec

from woodpecker.streaming.core.values import Properties
from woodpecker.streaming.frames import Messages

MISSING_KEY = "missing key"  # the ``Refusal.reason`` when a compacted channel refuses a batch
PAIR_OVERHEAD_BYTES = 16  # what limits and credit count for a property, beyond its own bytes
_PACKED_PAIR_BYTES = 5  # what it takes when it is packed
# Steps are measured in values. A property is one, and a message is several.
STEP_VALUES, MESSAGE_VALUES = 8_000, 4
STEP_MESSAGES = STEP_VALUES // MESSAGE_VALUES
WORK_VALUES = 8  # this many are one unit of a ``WorkBudget``

_pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder(Properties).decode
unpack_payloads = msgspec.msgpack.Decoder(list[bytes]).decode
_find_items = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


def array_header(items: int) -> bytes:
    """Return what msgpack puts before the items of an array."""
    if items < 16:
        return bytes((0x90 | items,))
    return b"\xdc" + items.to_bytes(2) if items < 1 << 16 else b"\xdd" + items.to_bytes(4)


class StoredPayloads(Sequence[bytes]):
    """The payloads of a batch as the archive stores them, for a client that unpacks them itself.

    They are unpacked when somebody looks at one, and the stored form is then dropped.
    """

    __slots__ = ("__weakref__", "_count", "_held", "_lengths", "head")

    def __init__(self, data: bytes | memoryview, count: int, head: bytes = b"") -> None:
        """``head`` and ``data`` together are a msgpack array."""
        self.head = head
        self._held: bytes | memoryview | list[bytes] = data
        self._count = count
        self._lengths: list[int] = []

    @property
    def data(self) -> bytes | memoryview:
        """What follows ``head``, or b"" once they are unpacked."""
        return b"" if isinstance(held := self._held, list) else held

    def unpacked(self) -> list[bytes]:
        """Return the payloads."""
        if not isinstance(held := self._held, list):
            held = self._held = unpack_payloads(self.head + held if self.head else held)
        return held

    def sizes(self) -> Iterator[int]:
        """Return the size of each payload, without unpacking them."""
        if isinstance(held := self._held, list):
            return map(len, held)
        # An item's own header has 2, 3 or 5 bytes.
        return (
            n - (2 if n < 2 + (1 << 8) else 3 if n < 3 + (1 << 16) else 5) for n in self._items()
        )

    def part(self, begin: int, end: int) -> Sequence[bytes]:
        """Return the payloads in a range, without unpacking or copying them."""
        if isinstance(held := self._held, list):
            return held[begin:end]
        lengths = self._items()
        start, own = len(held) - sum(lengths[begin:]), lengths[begin:end]
        view = memoryview(held)[start : start + sum(own)]
        part = StoredPayloads(view, len(own), array_header(len(own)))
        part._lengths = own
        return part

    def _items(self) -> list[int]:
        """Return the length of each item of the array."""
        self._lengths = self._lengths or [*map(len, _find_items(self.data))]
        return self._lengths

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.unpacked())

    @overload
    def __getitem__(self, at: int) -> bytes: ...
    @overload
    def __getitem__(self, at: slice) -> list[bytes]: ...
    def __getitem__(self, at: int | slice) -> bytes | list[bytes]:
        return self.unpacked()[at]


class PackedProperties(Sequence[Properties]):
    """The properties of some messages.

    Attributes:
        rows: those of each message in msgpack, as the archive stores them.
        counts: the number of properties in each row.
    """

    __slots__ = ("counts", "rows")

    def __init__(self, rows: list[bytes], counts: list[int]) -> None:
        self.rows, self.counts = rows, counts

    def add_rows(self, rows: list[bytes]) -> None:
        """Add stored rows. An array's length is in its first byte, or in the next two or four."""
        self.rows += rows
        self.counts += [
            row[0] & 15 if row[0] < 0xDC else int.from_bytes(row[1 : 3 if row[0] == 0xDC else 5])
            for row in rows
        ]

    def sizes(self) -> Iterator[int]:
        """Return the credit that each row uses. It is a few bytes too high for a long row."""
        unpacked = map(mul, self.counts, repeat(PAIR_OVERHEAD_BYTES - _PACKED_PAIR_BYTES))
        return map(add, map(add, map(len, self.rows), unpacked, strict=False), repeat(-1))

    def __len__(self) -> int:
        return len(self.rows)

    def __iter__(self) -> Iterator[Properties]:
        return map(_unpack, self.rows)

    @overload
    def __getitem__(self, at: int) -> Properties: ...
    @overload
    def __getitem__(self, at: slice) -> PackedProperties: ...
    def __getitem__(self, at: int | slice) -> Properties | PackedProperties:
        if isinstance(at, slice):
            return PackedProperties(self.rows[at], self.counts[at])
        pairs: Properties = _unpack(self.rows[at])
        return pairs

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Sequence) and list(self) == list(other)

    def __hash__(self) -> int:
        return hash(tuple(self))

    def __repr__(self) -> str:
        return repr(list(self))


def packed(column: Sequence[Properties]) -> PackedProperties:
    """Pack the properties of some messages, unless they are packed already."""
    if type(column) is PackedProperties:
        return column
    # The encoder's results keep the spare room of its buffer, which their copies do not.
    rows = [memoryview(row).tobytes() for row in map(_pack, column)]
    return PackedProperties(rows, [*map(len, column)])


def pair_counts(messages: Messages) -> Sequence[int]:
    """Return the number of each message's properties, or nothing if that column is empty."""
    column = messages.properties
    return column.counts if type(column) is PackedProperties else [*map(len, column)]


def values_of(messages: Messages) -> int:
    """Return how much work it is to look at all the messages."""
    values = MESSAGE_VALUES * len(messages.payloads)
    return values + sum(pair_counts(messages)) if messages.properties else values


def steps_of(count: int, pairs: Sequence[int]) -> Iterator[tuple[int, int, int]]:
    """Divide messages with so many properties into steps. Yield the begin, end and work of each."""
    begin = 0
    while begin < count:
        taken = min(STEP_MESSAGES, count - begin)
        values = MESSAGE_VALUES * taken
        if pairs:
            totals = [*accumulate(map(add, pairs[begin : begin + taken], repeat(MESSAGE_VALUES)))]
            taken = max(1, bisect_right(totals, STEP_VALUES))
            values = totals[taken - 1]
        # Rounding up makes one full step use up a turn.
        yield begin, begin + taken, 1 + (values + values // taken) // WORK_VALUES
        begin += taken


def parts_of(messages: Messages) -> Iterator[tuple[int, Messages, int]]:
    """Yield the first index, the messages and the work of each step."""
    for begin, end, work in steps_of(len(messages), pair_counts(messages)):
        yield begin, cut(messages, begin, end), work


def cut(messages: Messages, begin: int, end: int) -> Messages:
    """Return the messages in a range. All of them keep their columns, which may be shared."""
    if end - begin == len(messages.payloads):
        return messages
    return Messages(
        payloads=messages.payloads[begin:end],
        keys=messages.keys[begin:end],
        properties=messages.properties[begin:end],
        types=messages.types[begin:end],
    )


def cut_stored(messages: Messages, begin: int, end: int) -> Messages:
    """Do the same as ``cut``, and leave ``StoredPayloads`` as they are stored."""
    if type(payloads := messages.payloads) is not StoredPayloads:
        return cut(messages, begin, end)
    return Messages(
        payloads=payloads.part(begin, end),
        keys=messages.keys[begin:end],
        properties=messages.properties[begin:end],
        types=messages.types[begin:end],
    )


def pick(messages: Messages, chosen: Sequence[int]) -> Messages:
    """Return the messages with these ascending indexes."""
    if chosen and chosen[-1] - chosen[0] + 1 == len(chosen):
        return cut(messages, chosen[0], chosen[-1] + 1)
    column = messages.properties
    return Messages(
        payloads=[messages.payloads[index] for index in chosen],
        keys=[messages.keys[index] for index in chosen] if messages.keys else (),
        properties=[column[index] for index in chosen] if column else (),
        types=[messages.types[index] for index in chosen] if messages.types else (),
    )


def with_packed(messages: Messages) -> Messages:
    """Return the same messages with their properties packed."""
    if not messages.properties:
        return messages
    return msgspec.structs.replace(messages, properties=packed(messages.properties))


def with_unpacked(messages: Messages) -> Messages:
    """Return the same messages with their properties as objects."""
    return msgspec.structs.replace(messages, properties=[*messages.properties])


def joined_columns(parts: Sequence[Messages]) -> Messages:
    """Return the messages of all parts, in order. A column that all of them lack stays empty."""
    if len(parts) == 1:
        return parts[0]
    keys: list[bytes] = []
    types: list[str] = []
    properties = PackedProperties([], [])
    if any(part.keys for part in parts):
        keys += chain.from_iterable(part.keys or [b""] * len(part) for part in parts)
    if any(part.types for part in parts):
        types += chain.from_iterable(part.types or [""] * len(part) for part in parts)
    if any(part.properties for part in parts):
        for part in parts:
            own = packed(part.properties or [()] * len(part))
            properties.rows += own.rows
            properties.counts += own.counts
    return Messages(
        payloads=[*chain.from_iterable(part.payloads for part in parts)],
        keys=keys or (),
        properties=properties or (),
        types=types or (),
    )
