"""Writes groups to the journal files of a directory.

One thread writes for the whole directory, bypassing the page cache where the file system allows. A
small synced write takes twice as long in space that is only allocated as in space that was written
before, so another thread writes zeros ahead of small writes.

Switching to a thread and back costs as much as a small write to a fast disk. So while no other
write is in progress and syncs are fast (``core.file_rules.Pace``), a small write runs in the event
loop's thread. Requests that arrive meanwhile would have had to wait for it anyway.
"""

import asyncio
import errno
import os
import threading
from collections.abc import Sequence
from mmap import mmap
from queue import SimpleQueue

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.thread_starts import in_thread, try_to_start
from woodpecker.base.runtime.threads import Threads, post
from woodpecker.log.disk.direct_file import DataFile
from woodpecker.log.journal.disk import UNIT_BYTES
from woodpecker.log.rules.file_rules import Pace

MAX_PARTS = 512  # of one system call; Linux takes 1024
ZEROS_BYTES = 512 << 10
ZERO_FOR_BYTES = 128 << 10  # for larger writes, zeroing costs more than it saves
INLINE_BYTES = 16 << 10  # a larger group comes from several writers, which gain from overlap
# A node's event loop has little to do but wait for its journal, so it accepts slower syncs than that
# of an application. The measured time includes the wait for a CPU after the sync.
INLINE_MAX_MS = 1.0

_ZEROS = memoryview(mmap(-1, ZEROS_BYTES))


class Write:
    """One group on its way to the disk."""

    __slots__ = ("file", "future", "loop", "offset", "parts", "size_bytes", "took_ms", "zeros")

    def __init__(
        self, file: DataFile, zeros: ZeroAhead, parts: Sequence[memoryview], offset: int
    ) -> None:
        self.file = file
        self.zeros = zeros
        self.parts = parts
        self.offset = offset
        self.size_bytes = sum(map(len, parts))
        self.took_ms = 0.0
        self.loop = asyncio.get_running_loop()
        self.future: asyncio.Future[None] = self.loop.create_future()

    def run(self) -> None:
        """Write and sync. Raises: OSError."""
        end = self.offset + self.size_bytes
        self.zeros.take(end)
        _write_all(self.file, self.parts, self.offset, end)
        self.file.sync()

    def settle(self, error: OSError | None) -> None:
        """Complete the write's future. This runs in the event loop's thread."""
        self.parts = ()
        if self.future.done():
            return
        if error is None:
            self.future.set_result(None)
        else:
            self.future.set_exception(error)


class Writer:
    """Runs writes in order, in its own thread or the event loop's, and stops after a failure."""

    def __init__(self) -> None:
        self._queue: SimpleQueue[Write | None] = SimpleQueue()
        self._thread: threading.Thread | None = None
        self._error: OSError | None = None
        self._at_thread = 0  # writes handed to the thread and not yet completed
        self._usual_bytes = 0.0  # largest of the last writes; falls slowly
        self._pace = Pace(INLINE_MAX_MS)
        self._now_ms = SystemRuntime().monotonic_ms  # a real disk has the real time

    @property
    def has_failed(self) -> bool:
        """Whether it is unknown what the last write left on the disk."""
        return self._error is not None

    def put(self, write: Write) -> asyncio.Future[None]:
        # Without a thread, no earlier write is under way, so the order is kept.
        if self._may_block(write) or not self._has_thread():
            self._run(write)
            self._settle(write, self._error)
            return write.future
        self._at_thread += 1
        self._queue.put(write)
        return write.future

    async def close(self) -> None:
        """Return when what was put before is done."""
        if self._thread is not None:
            self._queue.put(None)
            await in_thread(self._thread.join)
            self._thread = None

    def _has_thread(self) -> bool:
        """Start the thread if necessary, and return False if the system refuses it."""
        if self._thread is None:
            # a daemon: a disk that hangs must not keep the process from ending
            thread = threading.Thread(target=self._serve, name="woodpecker-journal", daemon=True)
            if try_to_start(thread):
                self._thread = thread
        return self._thread is not None

    def _serve(self) -> None:
        while True:
            write = self._queue.get()
            if write is None:
                return
            self._run(write)
            post(write.loop, self._thread_settled, write, self._error)
            del write  # it holds buffers, and the next write may not come soon

    def _may_block(self, write: Write) -> bool:
        """Whether the loop may wait for this write."""
        self._usual_bytes = max(write.size_bytes, self._usual_bytes * 7 / 8)
        return (
            self._usual_bytes <= INLINE_BYTES
            and not self._at_thread
            and write.zeros.cover(write.offset + write.size_bytes)
            and self._pace.allows_inline(self._now_ms())
        )

    def _run(self, write: Write) -> None:
        if self._error is not None:
            return
        began_ms = self._now_ms()
        try:
            write.run()
        except OSError as error:
            self._error = error
        except Exception as bug:  # noqa: BLE001  a dead thread would leave every append waiting
            self._error = OSError(errno.EIO, f"the write failed with {bug!r}")
        write.took_ms = self._now_ms() - began_ms

    def _thread_settled(self, write: Write, error: OSError | None) -> None:
        self._at_thread -= 1
        self._settle(write, error)

    def _settle(self, write: Write, error: OSError | None) -> None:
        """Handle the result of a write. This runs in the event loop's thread."""
        if write.size_bytes <= INLINE_BYTES:
            self._pace.took(write.took_ms, self._now_ms())
        if error is None and write.size_bytes <= ZERO_FOR_BYTES:
            write.zeros.ask(write.offset + write.size_bytes)
        write.settle(error)


class ZeroAhead:
    """Zeros in front of the groups of one file, written by another thread while groups are small."""

    def __init__(self, file: DataFile, threads: Threads, used_bytes: int) -> None:
        self._file = file
        self._threads = threads
        self._lock = threading.Lock()
        self._is_asked = False
        self._is_off = not file.is_direct  # in the page cache an overwrite gains nothing
        self._end = used_bytes  # everything below was written before: no zeros are written there
        self._limit = file.size

    def take(self, end: int) -> None:
        """Claim the space up to ``end`` for a group, waiting for any zeroing in progress there."""
        if end > self._end:
            with self._lock:
                self._end = max(self._end, end)

    def cover(self, end: int) -> bool:
        """Whether the space up to ``end`` was written before, or needs no zeroing."""
        return self._is_off or end <= self._end

    def ask(self, position: int) -> None:
        """Schedule more zeroing after a small group that ends at ``position``."""
        if not self._is_off and not self._is_asked and position + ZEROS_BYTES // 2 > self._end:
            self._is_asked = True
            self._threads.put(self._zero)

    def close(self) -> None:
        with self._lock:
            self._is_off = True

    def _zero(self) -> None:
        with self._lock:
            count = min(ZEROS_BYTES, self._limit - self._end)
            if count > 0 and not self._is_off:
                try:
                    self._file.write(_ZEROS[:count], self._end)
                    self._end += count
                except OSError:
                    self._is_off = True  # the next group's write will hit this error and report it
        self._is_asked = False


def _write_all(file: DataFile, parts: Sequence[memoryview], offset: int, end: int) -> None:
    """Write the parts, which fill the range from ``offset`` to ``end``. Raises: OSError."""
    while True:
        count = os.pwritev(file.fd, parts[:MAX_PARTS], offset)
        if offset + count == end:
            return
        count -= count % UNIT_BYTES  # after a short write: go on from a whole unit
        if count <= 0:
            raise OSError(errno.EIO, "the file system takes no more bytes")
        offset += count
        parts = _without(parts, count)


def _without(parts: Sequence[memoryview], count: int) -> list[memoryview]:
    """Return the parts without their first ``count`` bytes."""
    for index, part in enumerate(parts):
        if count < len(part):
            return [part[count:], *parts[index + 1 :]]
        count -= len(part)
    return []
