"""Reads and writes what flexible versions add: unsigned varints and tagged fields (KIP-482)."""

ELEMENTS_MAX = 500_000  # in all arrays and tagged fields of a frame together
NO_TAGS = b"\0"
_ONE_BYTE = [bytes([value]) for value in range(0x80)]


class Malformed(Exception):
    """Reports that bytes cannot be parsed as the expected message."""


def varint(value: int) -> bytes:
    """Encode a number that is not negative."""
    if value < 0x80:
        return _ONE_BYTE[value]
    return bytes([value & 0x7F | 0x80]) + varint(value >> 7)


def read_varint(data: memoryview, at: int) -> tuple[int, int]:
    """Return the number of up to 32 bits at ``data[at]``, and where it ends. Raises: Malformed."""
    value = 0
    for index, byte in enumerate(data[at : at + 5]):
        value |= (byte & 0x7F) << (7 * index)
        if byte < 0x80 and value >> 32 == 0:
            return value, at + index + 1
    raise Malformed("a varint that is cut off or has more than 32 bits")


def skip_tags(data: memoryview, at: int, elements: int = 0) -> tuple[int, int]:
    """Skip the tagged fields at ``data[at]``. No supported version defines one that we use.

    Return where they end, and ``elements`` plus their number. Raises: Malformed.
    """
    count, at = read_varint(data, at)
    if elements + count > ELEMENTS_MAX:
        raise Malformed(f"more than {ELEMENTS_MAX} elements and tagged fields")
    for _ in range(count):
        size, at = read_varint(data, read_varint(data, at)[1])
        at += size
        if at > len(data):
            raise Malformed(f"a tagged field of {size} bytes that is cut off")
    return at, elements + count
