"""Reads a Produce request that is too large to hold, so that it can be refused by partition.

A client whose connection is closed instead sends the same request again until it times out.
"""

import struct
from collections.abc import Generator

from msgspec import structs

from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.frames import Request, read_request
from woodpecker.kafka.wire.tables import NO_UUID, Malformed
from woodpecker.kafka.wire.varints import read_varint, varint

PRODUCE = 0
TOPIC_ID_VERSION = 13
KEPT_MAX_BYTES = 1 << 20
_INT16, _INT32 = struct.Struct(">h"), struct.Struct(">i")

# A step says how many bytes come next, and whether to keep them.
_Steps = Generator[tuple[int, bool]]
_Number = Generator[tuple[int, bool], None, int]


class OversizedRequest:
    """Takes the bytes of one frame as they arrive, and keeps all but its record batches."""

    def __init__(self, size: int, max_bytes: int) -> None:
        self._left = size
        self._problem = f"a request of {size} bytes; at most {max_bytes} are allowed"
        self._kept = bytearray()
        self._is_flexible = False
        self._steps = self._walk()
        self._wanted, self._keeps = next(self._steps)

    @property
    def is_complete(self) -> bool:
        """Whether the whole frame has arrived."""
        return not self._left

    @property
    def kept_bytes(self) -> int:
        """How much memory the request holds."""
        return len(self._kept)

    def feed(self, data: memoryview) -> int:
        """Take bytes of the frame, and return how many of them belong to it.

        Raises:
            Malformed: it is no Produce request, or is too large even without its batches.
        """
        at = 0
        while self._left and at < len(data):
            count = min(self._wanted, len(data) - at, self._left)
            if self._keeps:
                self._kept += data[at : at + count]
            if len(self._kept) > KEPT_MAX_BYTES:
                raise Malformed(self._problem)
            at, self._left, self._wanted = at + count, self._left - count, self._wanted - count
            while not self._wanted and self._left:
                self._wanted, self._keeps = next(self._steps)
        return at

    def request(self) -> Request:
        """The complete request, without records. Raises: Malformed."""
        return structs.replace(read_request(memoryview(self._kept)), too_large=self._problem)

    def _walk(self) -> _Steps:
        """Follow the layout of Produce, whose versions may be flexible, and may have topic ids."""
        yield 8, True
        key, version, _ = struct.unpack(">hhi", self._kept)
        if key != PRODUCE or version not in APIS[PRODUCE].accepted:
            raise Malformed(self._problem)
        yield from self._text()  # the client id, which is never flexible
        self._is_flexible = version >= APIS[PRODUCE].flexible_from
        yield from self._tags()
        yield from self._text()  # the transactional id
        yield 2 + 4, True  # acks and the timeout
        for _ in range((yield from self._length(_INT32))):
            if version >= TOPIC_ID_VERSION:
                yield len(NO_UUID), True
            else:
                yield from self._text()
            for _ in range((yield from self._length(_INT32))):
                yield 4, True  # the partition
                begin = len(self._kept)
                size = yield from self._length(_INT32)
                self._kept[begin:] = varint(1) if self._is_flexible else _INT32.pack(0)
                yield size, False
                yield from self._tags()
            yield from self._tags()
        yield from self._tags()
        raise Malformed(self._problem)

    def _text(self) -> _Steps:
        yield (yield from self._length(_INT16)), True

    def _tags(self) -> _Steps:
        for _ in range((yield from self._varint()) if self._is_flexible else 0):
            yield from self._varint()
            yield (yield from self._varint()), True

    def _length(self, number: struct.Struct) -> _Number:
        """Read a length. That of a null counts as 0."""
        if self._is_flexible:
            return max(0, (yield from self._varint()) - 1)
        yield number.size, True
        return max(0, int(number.unpack(self._kept[-number.size :])[0]))

    def _varint(self) -> _Number:
        begin = len(self._kept)
        yield 1, True
        while self._kept[-1] >= 0x80:
            yield 1, True
        return read_varint(memoryview(self._kept[begin:]), 0)[0]
