"""Caches the acknowledged tail of segments written in this process, to spare readers the bucket.

A writer publishes each acknowledged block; the newest are kept, bounded in bytes for all logs
together. Readers of the same process wait on the tail instead of polling.
"""

import asyncio
from collections import OrderedDict

from woodpecker.log.formats.block import PackedBlock
from woodpecker.log.rules.manifest import Segment

KEPT_BYTES = 32 << 20
# Python's objects for one block, which outweigh the bytes of a small one.
OVERHEAD_BYTES = 512


class ObjectTail:
    """Tail of one segment: blocks [0, count) are acknowledged, entries below ``end_seq`` visible."""

    def __init__(self, tails: Tails, key: tuple[str, int], base_seq: int) -> None:
        self._tails = tails
        self.key = key
        self.count = 0
        self.end_seq = base_seq
        self.is_closed = False
        self._moved = asyncio.Event()

    def publish(self, block: PackedBlock) -> None:
        """Publish the next acknowledged block."""
        self.count += 1
        self.end_seq = block.header.end_seq
        self._tails.keep((*self.key, block.header.number), block.buffer)
        self._wake()

    def close(self) -> None:
        """Record that the writer is gone, so that readers turn to the manifest."""
        self.is_closed = True
        self._tails.forget(self)
        self._wake()

    def recent(self, number: int) -> memoryview | None:
        """The bytes of an acknowledged block, if still kept."""
        return self._tails.recent((*self.key, number))

    async def moved(self) -> None:
        """Wait for the next ``publish`` or ``close``."""
        await self._moved.wait()

    def _wake(self) -> None:
        self._moved.set()
        self._moved = asyncio.Event()


class Tails:
    """All tails of one store in this process."""

    def __init__(self) -> None:
        self._open: dict[tuple[str, int], ObjectTail] = {}
        self._recent: OrderedDict[tuple[str, int, int], memoryview] = OrderedDict()
        self._bytes = 0

    def open(self, log_id: str, segment: Segment) -> ObjectTail:
        """Tail of a segment about to be written."""
        key = (log_id, segment.id)
        tail = self._open[key] = ObjectTail(self, key, segment.base_seq)
        return tail

    def find(self, log_id: str, segment_id: int) -> ObjectTail | None:
        """The tail of a segment written here, or None."""
        return self._open.get((log_id, segment_id))

    def keep(self, key: tuple[str, int, int], buffer: memoryview) -> None:
        """Remember the newest block, forget the oldest ones beyond the bound."""
        self._recent[key] = buffer
        self._bytes += len(buffer) + OVERHEAD_BYTES
        while self._bytes > KEPT_BYTES:
            _, old = self._recent.popitem(last=False)
            self._bytes -= len(old) + OVERHEAD_BYTES

    def recent(self, key: tuple[str, int, int]) -> memoryview | None:
        """Bytes of a block that is still remembered."""
        return self._recent.get(key)

    def forget(self, tail: ObjectTail) -> None:
        """Remove a tail whose writer is gone, but leave a newer tail of the same segment."""
        if self._open.get(tail.key) is tail:
            del self._open[tail.key]
