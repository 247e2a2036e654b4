"""Writes and reads protobuf's bytes directly, where its library would be slow or copy too often."""

from collections.abc import Sequence
from contextlib import suppress

from woodpecker.streaming.transport.grpc_bounds import read_varint

RUN_FROM_COUNT = 32
_FIRST_BYTES = [bytes((128 | low,)) for low in range(128)]
TAG_BITS = 3
LENGTH_DELIMITED = 2  # wire type
PAYLOADS = 1  # number of the field in ``Messages``
CONSUMER = 1  # number of the field in ``Data``


def varint(value: int) -> bytes:
    """Encode a number as a protobuf varint."""
    found = bytearray()
    while value > 127:  # seven bits a byte
        found.append(value & 127 | 128)
        value >>= 7
    found.append(value)
    return bytes(found)


def varints(numbers: range) -> bytes:
    """Encode many consecutive numbers, or return b"" where that is not worth it or not possible.

    Runs of 128 differ only in their first bytes. Giving protobuf the numbers takes ten times as long.
    """
    first, end = numbers.start, numbers.stop
    if numbers.step != 1 or not 128 <= first <= end - RUN_FROM_COUNT or end > 1 << 63:
        return b""
    runs: list[bytes] = []
    for high in range(first >> 7, ((end - 1) >> 7) + 1):
        rest, base = varint(high), high << 7
        runs += rest.join(_FIRST_BYTES[max(0, first - base) : end - base]), rest
    return b"".join(runs)


def head_of(number: int, size_bytes: int) -> bytes:
    """Return the tag and length that precede a message, bytes or string field."""
    return varint(number << TAG_BITS | LENGTH_DELIMITED) + varint(size_bytes)


def pieces_of(path: Sequence[tuple[int, bytes]], payloads: Sequence[bytes]) -> list[bytes]:
    """Encode a message that has ``payloads`` in its innermost message, as pieces to be joined.

    Protobuf's own encoder copies a repeated field each time its buffer grows, which takes many
    times as long for 4 MiB.

    Args:
        path: for each level from the outside in, the field's number and the encoded other fields of
            its message.
    """
    sizes = list(map(len, payloads))
    heads = {size: head_of(PAYLOADS, size) for size in set(sizes)}
    parts = [b""] * (2 * len(sizes))
    parts[::2] = fronts = list(map(heads.__getitem__, sizes))
    parts[1::2] = payloads
    size_bytes = sum(sizes) + len(b"".join(fronts))
    for number, others in reversed(path):
        size_bytes += len(others)
        before = head_of(number, size_bytes) + others
        size_bytes += len(before) - len(others)
        parts.insert(0, before)
    return parts


def with_consumer(data: bytes, consumer: int) -> bytes:
    """Return an encoded ``Data`` frame for another consumer. In protobuf, a field's last value wins."""
    begin = next(at for at in range(1, len(data)) if data[at] < 128) + 1
    own = varint(CONSUMER << TAG_BITS) + varint(consumer % (1 << 64))
    return b"".join((data[:1], varint(len(data) - begin + len(own)), memoryview(data)[begin:], own))


def split_off(number: int, data: bytes | memoryview) -> tuple[memoryview, memoryview]:
    """Return the contents of a field that comes first, if it does, and the other fields."""
    view = memoryview(data)
    if number and data[:1] == varint(number << TAG_BITS | LENGTH_DELIMITED):
        with suppress(IndexError):
            size_bytes, start = read_varint(data, 1)
            if (end := start + size_bytes) <= len(data):
                return view[start:end], view[end:]
    return view[:0], view
