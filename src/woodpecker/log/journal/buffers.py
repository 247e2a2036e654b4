"""Aligned buffers for journal writes and reads, which are reused once nothing refers to them.

A buffer is shared without copying: the transport receives into it, the journal writes it to disk,
the tail cache keeps it, and responses to readers are sent from it. Every view keeps its buffer
alive, so the reference count shows when it is free, and nobody has to release it. The count of a
free buffer is measured at import. An interpreter that does not count views gets a new buffer each
time.
"""

import sys
from mmap import ACCESS_COPY, mmap

from woodpecker.log.formats.journal import RECORD_BYTES, padded

SMALLEST_BYTES = 64 << 10
_SLACK_BYTES = 8 << 10  # extra room for the headers and lengths of a block of a target size
_LARGEST_POOLED_BYTES = 4 << 20


class PooledBuffer(mmap):
    """A page-aligned buffer of one pool."""

    pool: Buffers


def _references(pool: list[PooledBuffer], index: int = 0) -> int:
    return sys.getrefcount(pool[index])


def _references_unused() -> int:
    """Return the reference count of an unused buffer, or 0 if a view does not add one to it."""
    pool = [PooledBuffer(-1, 4096)]
    unused = _references(pool)
    view = memoryview(pool[0])[1:2]
    seen = _references(pool)
    del view
    return unused if (seen, _references(pool)) == (unused + 1, unused) else 0


_UNUSED = _references_unused()


class Buffers:
    """A pool that tracks at most ``keep_bytes`` of buffers, whether they are in use or not.

    If a pool serves ``for_block``, no other buffer from it may come back as a block's payload.
    """

    def __init__(self, keep_bytes: int) -> None:
        self._keep_bytes = keep_bytes
        self._bytes = 0
        self._pools: dict[int, list[PooledBuffer]] = {}  # by size, in the order of their use

    @property
    def size_bytes(self) -> int:
        """The total size of the tracked buffers, in use or not."""
        return self._bytes

    def take(self, size_bytes: int) -> PooledBuffer:
        """Return a buffer of at least ``size_bytes``, in whole units and with arbitrary contents."""
        size = _class_of(size_bytes)
        if size > _LARGEST_POOLED_BYTES + _SLACK_BYTES or not _UNUSED:
            return self._new(padded(size_bytes))
        pool = self._pools.setdefault(size, [])
        # The first is usually free. Looking at all costs less than the page faults of a new one.
        for index in range(len(pool)):
            if _references(pool, index) == _UNUSED:
                pool.append(pool.pop(index))
                return pool[-1]
        return self._make(pool, size)

    def for_block(self, size_bytes: int) -> memoryview:
        """Return a view for a block of exactly this size, with room for its record header before it."""
        buffer = self.take(RECORD_BYTES + size_bytes)
        return memoryview(buffer)[RECORD_BYTES : RECORD_BYTES + size_bytes]

    def owns(self, block: memoryview) -> bool:
        """Whether it came from ``for_block`` of this pool."""
        return isinstance(block.obj, PooledBuffer) and block.obj.pool is self

    def _new(self, size_bytes: int) -> PooledBuffer:
        # The page faults of a shared mapping, which is the default, cost more.
        buffer = PooledBuffer(-1, size_bytes, access=ACCESS_COPY)
        buffer.pool = self
        return buffer

    def _make(self, pool: list[PooledBuffer], size: int) -> PooledBuffer:
        if self._bytes + size > self._keep_bytes:
            self._forget_oldest()
        buffer = self._new(size)
        if self._bytes + size <= self._keep_bytes:
            pool.append(buffer)
            self._bytes += size
        return buffer

    def _forget_oldest(self) -> None:
        """Stop tracking the older half of the buffers. Unused ones are freed at once."""
        for size, pool in self._pools.items():
            count = len(pool) // 2
            del pool[:count]
            self._bytes -= count * size


def _class_of(size_bytes: int) -> int:
    """Return the size class, which is a power of two plus some slack."""
    power = max(SMALLEST_BYTES, 1 << max(0, size_bytes - _SLACK_BYTES - 1).bit_length())
    return power + _SLACK_BYTES
