"""The short string of a position. Users store it, so it is a stored format.

It is ``p1.`` and then, in URL-safe Base64 without padding, a msgpack array of integers followed by
its CRC-32 in four bytes. The integers are the position's five fields, and then the three of its
origin if that is known. A position between messages, such as a read point, has -3 minus its tick.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from binascii import crc32
from collections.abc import Sequence
from contextlib import suppress

from msgspec import msgpack

PREFIX = "p1."
MAX_CHARS = 128
_CHECK_BYTES = 4
_NUMBERS = msgpack.Decoder(list[int])


def text_of(numbers: Sequence[int]) -> str:
    """Return the string for these numbers."""
    data = msgpack.encode(numbers)
    data += crc32(data).to_bytes(_CHECK_BYTES)
    return PREFIX + urlsafe_b64encode(data).decode().rstrip("=")


def is_meant(text: str) -> bool:
    """Return whether a string begins like that of a position, even if it is damaged."""
    return text.lstrip("\ufeff").lstrip().startswith(PREFIX)


def numbers_in(text: object) -> list[int] | None:
    """Return the numbers of a string, or None unless ``text_of`` has made exactly this one."""
    if not isinstance(text, str) or len(text) > MAX_CHARS:
        return None
    # A file or an editor may have added these.
    text = text.lstrip("\ufeff").strip()
    with suppress(ValueError):
        data = urlsafe_b64decode(text.removeprefix(PREFIX) + "==")
        numbers = _NUMBERS.decode(data[:-_CHECK_BYTES])
        # This checks the prefix and the checksum, and that Base64 has ignored nothing.
        if text_of(numbers) == text:
            return numbers
    return None
