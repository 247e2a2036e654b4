"""Arrays that stay encoded, for requests that repeat hundreds of unchanged elements."""

import re
import struct
from collections.abc import Callable, Sequence
from itertools import chain, islice, takewhile
from operator import itemgetter
from typing import Any

from msgspec import Struct

Part = bytes | bytearray | memoryview
_MATCHED = itemgetter(0)


class Rows[T](Sequence[T]):
    """A received array of messages, which are decoded only when they are used.

    Attributes:
        encoded: The bytes of each element. They can serve as its key in a cache.
        read: Decodes an element, given its bytes.
    """

    __slots__ = ("encoded", "read")

    def __init__(self, encoded: list[bytes], read: Callable[[bytes], T]) -> None:
        self.encoded = encoded
        self.read = read

    @classmethod
    def split(cls, data: Part, row_bytes: int, read: Callable[[bytes], T]) -> Rows[T]:
        """Cut ``data`` into elements of ``row_bytes``."""
        return cls(list(chain.from_iterable(struct.iter_unpack(f"{row_bytes}s", data))), read)

    def __len__(self) -> int:
        return len(self.encoded)

    def __getitem__(self, index: Any) -> Any:  # noqa: ANN401  an index or a slice, as for a list
        if isinstance(index, slice):
            return list(self)[index]
        return self.read(self.encoded[index])

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Sequence) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]  # equal to a list, which has no hash

    def __repr__(self) -> str:
        return repr(list(self))


class UsualTopics:
    """Finds the ends of encoded topics, each a name and an array of rows, without decoding them.

    A regular expression does that several times as fast as a loop. It has one alternative for each
    length, so it only knows ASCII names and arrays whose lengths fit into a byte. The version must
    not be flexible.
    """

    def __init__(self, row_bytes: int) -> None:
        names = b"|".join(rb"\x%02x[ -~]{%d}" % (size, size) for size in range(256))
        rows = b"|".join(rb"\x%02x.{%d}" % (count, count * row_bytes) for count in range(256))
        # The empty alternative keeps the search from skipping what does not match.
        self._find = re.compile(rb"\0(?:%b)\0\0\0(?:%b)|" % (names, rows), re.DOTALL).finditer

    def split(self, data: memoryview, at: int, most: int) -> list[bytes]:
        """Return up to ``most`` topics from ``data[at]`` on, stopping at the first unusual one."""
        return [*takewhile(len, map(_MATCHED, islice(self._find(data, at), most)))]


class Encoded(Struct, frozen=True):
    """Stands in for an array that is to be sent, whose ``count`` elements are already encoded."""

    count: int
    parts: Sequence[Part]

    def __len__(self) -> int:
        return self.count
