"""The pool of large, page-aligned buffers for frames, archive objects and reads.

New memory costs a page fault and a zeroing for each page, which takes longer than filling it.

A buffer is owned by whoever has a view of it, and nobody gives it back. The pool reuses it only
once the buffer protocol proves that no view is left [L60]. Sockets, threads and libraries in C or
Rust all hold a view while they read, so a view that is kept too long can only cost speed.
"""

import os
import sys
import threading
from contextlib import suppress
from mmap import ACCESS_COPY, mmap

if sys.platform == "linux":
    from mmap import MADV_HUGEPAGE

LEAST_BYTES, HUGE_BYTES = 64 << 10, 2 << 20
# Only a server raises the limit, because only a server calls ``tidy``.
LIBRARY_LIMIT_BYTES = 16 << 20
MOST_BUFFERS = 256
IDLE_ROUNDS = 10
# With this variable, the pool overwrites new buffers and those that come back. Tests set it.
OVERWRITE_VARIABLE, OVERWRITTEN = "OVERWRITE_WOODPECKER_BUFFERS", b"\xdb"


class _Buffer(mmap):
    """A private mapping.

    Attributes:
        asked_bytes: the size that its owner asked for.
        round: the pool's round in which it was last taken.
    """

    asked_bytes = round = 0


def _new(size_bytes: int) -> _Buffer:
    buffer = _Buffer(-1, size_bytes, access=ACCESS_COPY)
    if sys.platform == "linux" and size_bytes >= HUGE_BYTES:
        with suppress(OSError):  # The kernel may not support huge pages.
            buffer.madvise(MADV_HUGEPAGE)
    return buffer


def _has_views(buffer: _Buffer) -> bool:
    """Ask a mapping whether it is exported.

    It refuses to be resized with BufferError if it is, and otherwise with TypeError, because it
    is private. Neither answer takes a system call.
    """
    try:
        buffer.resize(len(buffer))
    except BufferError:
        return True
    except TypeError:
        pass
    return False


def _can_prove() -> bool:
    """Return whether this interpreter answers as ``_has_views`` expects."""
    with suppress(AttributeError, OSError, SystemError, ValueError), _new(1) as buffer:
        with memoryview(buffer)[:1]:
            is_seen = _has_views(buffer)
        return is_seen and not _has_views(buffer)
    return False


def _rounded(size_bytes: int) -> int:
    """Round a size up by at most a quarter, so that buffers of similar sizes fit each other."""
    step = max(LEAST_BYTES, 1 << size_bytes.bit_length() >> 3)
    return max(step, -(-size_bytes // step) * step)


class BufferPool:
    """Hands out buffers, and reuses those that nobody can see any more. Any thread may use it.

    Attributes:
        limit_bytes: the bound on ``size_bytes``. A buffer beyond it is freed after one use.
        size_bytes: the size of all buffers that the pool tracks, in use or not.
        spare_bytes: the part of that which no owner has asked for, as far as the pool has noticed.
        new_bytes: the total size of the buffers that it had to allocate.
    """

    def __init__(self, limit_bytes: int = LIBRARY_LIMIT_BYTES, *, overwrites: bool = False) -> None:
        self.limit_bytes = limit_bytes
        self.overwrites = overwrites
        self.new_bytes = self._round = 0
        self._most_buffers = MOST_BUFFERS if _can_prove() else 0
        self.forget()

    def forget(self) -> None:
        """Start afresh, also in a forked child. Buffers that are in use stay with their owners."""
        self._lock = threading.Lock()
        self._lent: list[_Buffer] = []
        self._free: list[_Buffer] = []
        self.size_bytes = self.spare_bytes = 0

    def take(self, size_bytes: int) -> memoryview:
        """Return a writable view of exactly this size, which begins at a page boundary.

        It holds the bytes of an earlier owner, so pass on only the part that you have written
        [L61]. Drop all views when you are done, and never keep their ``obj``.
        """
        whole_bytes = _rounded(size_bytes)
        with self._lock:
            buffer = None if self.overwrites else self._pop_free(whole_bytes)
            if buffer is None:
                self._collect()
                buffer = self._pop_free(whole_bytes)
            if buffer is None:
                buffer = self._overwritten(_new(whole_bytes))
                self.new_bytes += whole_bytes
                if not self._make_room(whole_bytes):
                    return memoryview(buffer)[:size_bytes]
                self.size_bytes += whole_bytes
                self.spare_bytes += whole_bytes
            buffer.asked_bytes, buffer.round = size_bytes, self._round
            self.spare_bytes -= size_bytes
            self._lent.append(buffer)
            return memoryview(buffer)[:size_bytes]

    def abandon(self, data: object) -> None:
        """Never reuse the buffer of a view, as after a cancelled upload. Other data is ignored."""
        if isinstance(data, memoryview) and isinstance(buffer := data.obj, _Buffer):
            with self._lock:
                if buffer in self._lent:
                    self._drop_lent(buffer)

    def tidy(self) -> None:
        """End a round. Let go of the buffers that were not taken in the last ``IDLE_ROUNDS``."""
        with self._lock:
            self._round += 1
            self._collect()
            oldest = self._round - IDLE_ROUNDS
            for buffer in [other for other in self._free if other.round < oldest]:
                self._drop_free(buffer)
            for buffer in [other for other in self._lent if other.round < oldest]:
                self._drop_lent(buffer)

    def resize(self, limit_bytes: int) -> None:
        """Set the limit, and let go of what exceeds it."""
        self.limit_bytes = limit_bytes
        if self.size_bytes > limit_bytes:
            with self._lock:
                self._collect()
                while self._free and self.size_bytes > limit_bytes:
                    self._drop_free(self._free[0])
                while self._lent and self.size_bytes > limit_bytes:
                    self._drop_lent(self._lent[0])

    def _pop_free(self, size_bytes: int) -> _Buffer | None:
        # The newest is the likeliest to be in the processor's cache, and lets the others grow old.
        for at in reversed(range(len(self._free))):
            if size_bytes <= len(self._free[at]) <= 2 * size_bytes:
                return self._free.pop(at)
        return None

    def _collect(self) -> None:
        lent, self._lent = self._lent, []
        for buffer in lent:
            if _has_views(buffer):
                self._lent.append(buffer)
            else:
                self.spare_bytes += buffer.asked_bytes
                self._free.append(self._overwritten(buffer))

    def _make_room(self, size_bytes: int) -> bool:
        """Free unused buffers until one more of this size fits, and return whether it does."""
        if size_bytes + self.size_bytes - sum(map(len, self._free)) > self.limit_bytes:
            return False
        while (
            self.size_bytes + size_bytes > self.limit_bytes
            or len(self._lent) + len(self._free) >= self._most_buffers
        ):
            if not self._free:
                return False
            self._drop_free(self._free[0])
        return True

    def _drop_free(self, buffer: _Buffer) -> None:
        self._free.remove(buffer)
        self.size_bytes -= len(buffer)
        self.spare_bytes -= len(buffer)

    def _drop_lent(self, buffer: _Buffer) -> None:
        self._lent.remove(buffer)
        self.size_bytes -= len(buffer)
        self.spare_bytes -= len(buffer) - buffer.asked_bytes

    def _overwritten(self, buffer: _Buffer) -> _Buffer:
        if self.overwrites:
            pattern = OVERWRITTEN * LEAST_BYTES
            for at in range(0, len(buffer), LEAST_BYTES):
                buffer[at : at + LEAST_BYTES] = pattern
        return buffer


BUFFERS = BufferPool(overwrites=os.environ.get(OVERWRITE_VARIABLE) == "1")
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=BUFFERS.forget)
