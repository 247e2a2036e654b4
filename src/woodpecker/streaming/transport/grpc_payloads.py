"""Frames with many payloads as they stand on the wire, joined once.

Protobuf's own encoder copies a repeated field again and again while its buffer grows: 4 MiB take many times as
long as this.
"""

from __future__ import annotations

from collections.abc import Sequence

TAG_BITS = 3
LENGTH_DELIMITED = 2  # wire type
PAYLOADS = 1  # number of the field in ``Messages``


def varint(value: int) -> bytes:
    """A number as protobuf writes it."""
    found = bytearray()
    while value > 127:  # seven bits a byte
        found.append(value & 127 | 128)
        value >>= 7
    found.append(value)
    return bytes(found)


def head_of(number: int, size_bytes: int) -> bytes:
    """What stands before the ``size_bytes`` of a field that is a message, bytes or text."""
    return varint(number << TAG_BITS | LENGTH_DELIMITED) + varint(size_bytes)


def join(path: Sequence[tuple[int, bytes]], payloads: Sequence[bytes]) -> bytes:
    """A message on the wire, with ``payloads`` in its innermost message.

    Args:
        path: from the outside in: number of the field, and all else that its message holds, on the wire.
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
    return b"".join(parts)
