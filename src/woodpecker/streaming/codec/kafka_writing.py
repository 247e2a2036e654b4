"""Encodes the records of a Kafka batch, a whole column at a time.

A loop over the records would take most of a server's time while a consumer catches up.
"""

from collections.abc import Iterable, Sequence
from itertools import repeat
from operator import add, is_not

RecordHeaders = tuple[tuple[bytes, bytes | None], ...]

NULL = -1  # the length of a field that is null
REMEMBERED_BELOW = 1 << 13  # the numbers that take up to two bytes
# From this average size on, values stay parts of their own, so that they are copied only once.
SHARED_VALUE_BYTES = 1000


class _Varints(dict[int, bytes]):
    """Maps each number to its zigzag varint after a prefix, and remembers the small ones."""

    def __init__(self, prefix: bytes = b"") -> None:
        self._prefix = prefix

    def __missing__(self, number: int) -> bytes:
        rest, found = (number << 1) ^ (number >> 63), bytearray(self._prefix)
        while rest > 0x7F:
            found.append(rest & 0x7F | 0x80)
            rest >>= 7
        found.append(rest)
        encoded = bytes(found)
        if NULL <= number < REMEMBERED_BELOW:
            self[number] = encoded
        return encoded


_varint = _Varints().__getitem__
_after_zero, _after_null = _Varints(b"\0").__getitem__, _Varints(_varint(NULL)).__getitem__


def encode_records(
    deltas: Iterable[int],
    deltas_ms: Iterable[int],
    keys: Sequence[bytes | None],
    values: Sequence[bytes | None],
    headers: Sequence[RecordHeaders],
) -> list[bytes]:
    """Return the bytes of records in parts. ``keys`` and ``headers`` may be empty if none has any."""
    count = len(values)
    lengths, plain_values = _fields(values)
    # A record begins with its attributes, of which none is defined.
    columns: list[Iterable[bytes]] = [map(_after_zero, deltas_ms), map(_varint, deltas)]
    if any(map(is_not, keys, repeat(None))):
        key_lengths, plain_keys = _fields(keys)
        columns += map(_varint, key_lengths), plain_keys, map(_varint, lengths)
    else:
        columns.append(map(_after_null, lengths))
    fronts = [*map(b"".join, zip(*columns, strict=True))]
    backs = [*map(_encode_headers, headers)] if headers else [_varint(0)] * count
    sizes = map(add, map(len, fronts), map(len, plain_values), strict=False)
    sizes = map(add, sizes, map(len, backs) if headers else repeat(1), strict=False)
    parts = [b""] * (4 * count)
    parts[::4], parts[1::4], parts[2::4], parts[3::4] = (
        map(_varint, sizes), fronts, plain_values, backs,
    )  # fmt: skip
    return parts if sum(lengths) >= SHARED_VALUE_BYTES * count else [b"".join(parts)]


def _fields(column: Sequence[bytes | None]) -> tuple[list[int], Sequence[bytes]]:
    """Return the length and the bytes of each field."""
    try:
        return [*map(len, column)], column  # type: ignore[arg-type, return-value]  # None raises
    except TypeError:
        lengths = [NULL if data is None else len(data) for data in column]
        return lengths, [data or b"" for data in column]


def _encode_headers(headers: RecordHeaders) -> bytes:
    parts = [_varint(len(headers))]
    for name, value in headers:
        length = NULL if value is None else len(value)
        parts += _varint(len(name)), name, _varint(length), value or b""
    return b"".join(parts)
