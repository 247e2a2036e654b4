"""Arrays that stay encoded, for requests that repeat hundreds of unchanged elements."""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from itertools import chain
from typing import Any, TypeVar

from msgspec import Struct

T = TypeVar("T")

Part = bytes | bytearray | memoryview


class Rows(Sequence[T]):
    """A received array of messages of one fixed size, which are decoded only when they are used.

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


class Encoded(Struct, frozen=True):
    """Stands in for an array that is to be sent, whose ``count`` elements are already encoded."""

    count: int
    parts: Sequence[Part]

    def __len__(self) -> int:
        return self.count
