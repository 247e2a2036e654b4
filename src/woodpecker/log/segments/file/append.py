"""Appends blocks to one data file, and preallocates and zeroes the space ahead of them.

Everything here blocks. It runs on the segment's lane or, for one small block on a fast disk, on the
event loop. Overwriting zeros is twice as fast as writing to space that is only allocated, where
each write costs a commit of the file system's journal.
"""

import errno
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from mmap import mmap

from woodpecker.base.host.locks import try_lock, unlock
from woodpecker.base.runtime.threads import Threads
from woodpecker.log.disk.direct_file import DataFile
from woodpecker.log.disk.headroom import measure_disk
from woodpecker.log.formats.block import PackedBlock
from woodpecker.log.rules.disk_space import DiskSpace, room_on
from woodpecker.log.rules.file_rules import (
    HINT_EVERY_BLOCKS,
    HINT_EVERY_BYTES,
    ORDER,
    UNIT_BYTES,
    Position,
    Step,
    after,
    padded,
)
from woodpecker.log.rules.store_errors import GONE
from woodpecker.log.segments.file.aligned import Buffers
from woodpecker.log.segments.file.index import STRIDE_BYTES, Index
from woodpecker.log.segments.file.side import Hint, SideFile
from woodpecker.log.segments.file.spares import allow_as_spare, imitates_a_block

FIRST_ROOM_BYTES = 1 << 20  # ten thousand idle logs must not fill a disk
MOST_ROOM_BYTES = 64 << 20
FIRST_ZEROS_BYTES = 64 << 10
MOST_ZEROS_BYTES = 1 << 20
# Zeroing doubles what the disk has to write, which pays only if the average block is this small.
ZERO_FOR_BYTES = 32 << 10

_ZEROS = memoryview(mmap(-1, MOST_ZEROS_BYTES))


def ignore_size(_: int) -> None:
    """Stand in for ``Preallocation.on_short`` while no writer uses the file."""


class Preallocation:
    """Allocates disk space ahead of the blocks, in steps that grow with the file.

    Attributes:
        on_short: is called, in any thread, with the size of a segment on a short disk.
    """

    def __init__(self, file: DataFile, threads: Threads) -> None:
        self._file = file
        self._threads = threads
        self._lock = threading.Lock()
        self._is_closed = False
        self._is_asked = False
        self._most_step_bytes = MOST_ROOM_BYTES
        self.on_short: Callable[[int], None] = ignore_size
        self.end = file.size // UNIT_BYTES * UNIT_BYTES  # a reused spare file already has space

    def ensure(self, end: int, *, leave_headroom: bool = False) -> None:
        """Allocate space up to at least ``end``. Raises: OSError: the disk is full."""
        if end <= self.end:
            return
        with self._lock:
            if self._is_closed or end <= self.end:
                return
            disk = self._measure()
            try:
                self._allocate(max(end, self.end + self._step_bytes), disk)
            except OSError:
                # The disk is nearly full, so take only what is needed.
                self._allocate(end, disk if leave_headroom else None)

    def ensure_soon(self, end: int) -> None:
        """Allocate more space in the background if ``end`` is close to the allocated end."""
        if end + self._step_bytes // 2 > self.end and not self._is_asked:
            self._is_asked = True
            self._threads.put(self._more)

    @property
    def is_busy(self) -> bool:
        """Whether a background allocation is pending."""
        return self._is_asked

    def cut(self, end: int) -> None:
        """Free the space from ``end`` on. Raises: OSError."""
        with self._lock:
            if not self._is_closed:
                os.ftruncate(self._file.fd, end)
                self.end = end

    def close(self) -> None:
        with self._lock:
            self._is_closed = True

    def _more(self) -> None:
        try:
            self.ensure(self.end + 1, leave_headroom=True)
        except OSError:
            return  # the write that needs the space will report the error
        finally:
            self._is_asked = False

    @property
    def _step_bytes(self) -> int:
        return max(FIRST_ROOM_BYTES, min(self._most_step_bytes, self.end))

    def _measure(self) -> DiskSpace | None:
        """Measure the disk, and fit the steps and the segment to it. None means that it failed."""
        try:
            disk = measure_disk(self._file.path)
        except OSError:
            return None
        room = room_on(disk)
        self._most_step_bytes = min(MOST_ROOM_BYTES, room.step_bytes // 4)
        if room.is_short:
            self.on_short(room.step_bytes)
        return disk

    def _allocate(self, end: int, disk: DiskSpace | None) -> None:
        """Allocate up to ``end``, and leave the headroom of ``disk`` free if that is given."""
        end = padded(end)
        headroom = 0 if disk is None else disk.headroom_bytes
        if disk and headroom and disk.free_bytes - (end - self.end) < headroom:
            text = f"No space left on device, of which {headroom >> 20} MiB must stay free"
            raise OSError(errno.ENOSPC, text)
        try:
            self._file.allocate(self.end, end)
        except OSError:
            os.ftruncate(self._file.fd, self.end)  # free what the failed attempt allocated
            raise
        self.end = end


class ZeroAhead:
    """Writes zeros ahead of the blocks in a background thread, as long as the blocks are small."""

    def __init__(self, file: DataFile, room: Preallocation, threads: Threads) -> None:
        self._file = file
        self._room = room
        self._threads = threads
        self._lock = threading.Lock()
        self._is_asked = False
        self._is_off = not file.is_direct  # with the page cache, overwriting is no faster
        self._is_closed = False
        # Everything below this offset has been written before and is never zeroed.
        self.end = room.end

    def first(self) -> None:
        """Zero the start of the file, which also tests that direct writes work. Raises: OSError."""
        if not self._is_off:
            self._file.write(_ZEROS[:FIRST_ZEROS_BYTES], 0)
            self.end = max(self.end, FIRST_ZEROS_BYTES)

    def take(self, end: int) -> None:
        """Claim the space up to ``end`` for a block, so that zeroing can never overwrite it."""
        if end > self.end:
            with self._lock:
                self.end = max(self.end, end)

    def cut(self, end: int) -> None:
        """Forget that the space from ``end`` on has been written before."""
        with self._lock:
            self.end = end

    def ask(self, position: int) -> None:
        """Schedule more zeroing after a small block, so that the next blocks overwrite zeros."""
        ahead = min(MOST_ZEROS_BYTES, max(FIRST_ZEROS_BYTES, position))
        if self._is_off or self._is_asked or position + ahead // 2 <= self.end:
            return
        start, end = self.end, min(position + ahead, self._room.end)
        if end > start:
            self._is_asked = True
            self._threads.put(lambda: self._zero(start, end))

    @property
    def is_busy(self) -> bool:
        """Whether background zeroing is pending."""
        return self._is_asked

    def close(self) -> None:
        with self._lock:
            self._is_closed = True

    def _zero(self, start: int, end: int) -> None:
        with self._lock:
            # Skip the work if blocks have overtaken the zeroing.
            if self.end == start and not self._is_closed:
                try:
                    self._file.write(_ZEROS[: end - start], start)
                    self.end = end
                except OSError:
                    self._is_off = True  # the next block write will hit this error and report it
        self._is_asked = False


class Appender:
    """Writes blocks to a data file one at a time. The first failure ends it."""

    def __init__(
        self, file: DataFile, side: SideFile, start: Position, index: Index,
        buffers: Buffers, threads: Threads,
    ) -> None:  # fmt: skip
        self.file = file
        self.side = side
        self.room = Preallocation(file, threads)
        self.zeros = ZeroAhead(file, self.room, threads)
        self.position = start
        self.error = ""  # why the last block failed
        self.is_stopped = False  # set by the event loop to stop further publishing
        self._index = index
        self._buffers = buffers
        self._last_offset = 0
        self._bytes = 0
        self._first_us = 0
        self._last_us = 0
        self._hinted = start
        # The offsets from which the index, and the space ahead or the hint, need attention again.
        self._index_due_at = self._space_due_at = 0
        self._mean_bytes = 0  # of the recent blocks
        self._is_plain = True  # true while no payload looks like a block

    def begin(self, start: Position) -> None:
        """Set the segment's final start position and publish it, before the first block."""
        self.position = start
        self.side.publish(0, start.seq)

    def append(self, block: PackedBlock) -> Step:
        """Write one block by the steps of ``core/file_rules`` [L13] and return the outcome."""
        for step, do in _STEPS:
            try:
                if not do(self, block):
                    return after(step, ok=False)
            except OSError as error:
                self.error = f"{self.file.path}: {error.strerror or error}"
                return after(step, ok=False)
            except Exception as bug:  # noqa: BLE001  a dead thread would leave the append waiting
                self.error = f"{self.file.path}: the write failed with {bug!r}"
                return after(step, ok=False)
        return Step.ACKNOWLEDGED

    # --- the steps; each returns whether it succeeded, or raises OSError ---

    def _write(self, block: PackedBlock) -> bool:
        size, start = len(block.buffer), self.position.offset
        whole = padded(size)
        if start + whole > self.room.end:
            self.room.ensure(start + whole)
        if start + whole > self.zeros.end:
            self.zeros.take(start + whole)
        own = block.buffer.obj
        # A block in an mmap was packed into one of our buffers, starting at offset 0.
        if type(own) is mmap:
            buffer = own
        else:
            buffer = self._buffers.take(whole)
            buffer[:size] = block.buffer
        units = memoryview(buffer)[:whole]
        units[size:] = _ZEROS[: whole - size]
        if size > UNIT_BYTES and imitates_a_block(units):
            self._is_plain = False
        self.file.write(units, start)
        if buffer is not own:
            self._buffers.give(buffer)
        return True

    def _sync(self, _: PackedBlock) -> bool:
        self.file.sync()
        # Nobody would find a block in a file that has lost its name. A takeover fences before it
        # deletes. This avoids stat, after which Linux updates the file's times in the next write.
        if not os.access(self.file.path, os.F_OK, effective_ids=True) and not self.side.is_fenced:
            raise FileNotFoundError(errno.ENOENT, f"the file {GONE}")
        return True

    def _look(self, _: PackedBlock) -> bool:
        return not self.side.is_fenced and not self.is_stopped

    def _publish(self, block: PackedBlock) -> bool:
        header, before = block.header, self.position
        if before.offset >= self._index_due_at:
            self._index_due_at = before.offset + STRIDE_BYTES
            self._index.note(before, header.base_timestamp_us)
        if before.offset == 0:
            self._first_us = header.base_timestamp_us
        self._last_offset = before.offset
        self._bytes += header.size_bytes
        self._last_us = block.last_timestamp_us
        self.position = position = before.after(header)
        self.side.publish(position.offset, position.seq)
        return True

    # --- between blocks ---

    def afterwards(self) -> bool:
        """Wake readers, and schedule zeroing and preallocation, after a block was acknowledged.

        Returns: whether ``write_hint`` is due.
        """
        if self.side.is_awaited:
            with suppress(OSError):  # readers also poll, so they only notice later
                self.side.wake()
        offset = self.position.offset
        if offset < self._space_due_at:
            return False
        # This step is small against what is kept ready ahead, which also grows with the file.
        self._space_due_at = offset + min(offset // 8, FIRST_ZEROS_BYTES)
        # A log with large blocks also has a few small ones, which must not start the zeroing.
        size_bytes = min(offset - self._last_offset, 8 * ZERO_FOR_BYTES)
        self._mean_bytes += (size_bytes - self._mean_bytes) // 16
        if max(size_bytes // 8, self._mean_bytes) < ZERO_FOR_BYTES:
            self.zeros.ask(offset)
        self.room.ensure_soon(offset)
        # Each block takes at least one unit, so a hint cannot become due any sooner than this.
        left_blocks = self._hinted.block + HINT_EVERY_BLOCKS - self.position.block
        left_bytes = min(self._hinted.offset + HINT_EVERY_BYTES - offset, left_blocks * UNIT_BYTES)
        self._space_due_at = min(self._space_due_at, offset + left_bytes)
        return left_bytes <= 0

    def write_hint(self) -> None:
        """Record how far the file is synced. A failure is ignored, as it only slows recovery."""
        if self._hinted.offset == self.position.offset:
            return
        self._hinted = self.position
        hint = Hint(
            position=self.position,
            last_offset=self._last_offset,
            bytes=self._bytes,
            first_timestamp_us=self._first_us,
            last_timestamp_us=self._last_us,
        )
        with suppress(OSError):
            self.side.write_hint(hint)

    def shrink(self) -> None:
        """Free the space behind the last block. Call it on the lane, between two blocks."""
        # A block that failed may lie there, and a take-over may count it.
        if self.is_stopped or self.is_parked:
            return
        self._space_due_at = self.position.offset
        self.zeros.cut(self.position.offset)
        with suppress(OSError):  # the space is freed later, when the segment is closed
            self.room.cut(self.position.offset)

    @property
    def is_parked(self) -> bool:
        return self.file.fd < 0

    def park(self) -> bool:
        """Release the lock, descriptors and mapping. Return False if a thread is using the file.

        Call it only while nothing is being appended. Raises: OSError.
        """
        if self.room.is_busy or self.zeros.is_busy:
            return False
        # Give back the preallocated space. It is allocated again after unparking.
        os.ftruncate(self.file.fd, self.position.offset)
        self.room.end = self.zeros.end = self._space_due_at = self.position.offset
        # Unlock explicitly, because a forked child may hold a copy of the descriptor.
        unlock(self.file.fd)
        self.file.close()
        self.side.close()
        return True

    def unpark(self) -> bool:
        """Reopen and lock the files. Return False if the log was taken over. Raises: OSError."""
        side = None
        try:
            self.file.reopen()
            if try_lock(self.file.fd):
                side = SideFile.open(self.side.path, self.side.owner)
            if side is not None and not side.is_fenced:
                self.side, side = side, None
                return True
        except FileNotFoundError:
            pass  # the segment was sealed, trimmed or deleted meanwhile
        except BaseException:
            if self.file.is_open:
                self.file.close()
            raise
        if side is not None:
            side.close()
        if self.file.is_open:
            self.file.close()
        return False

    def close(self, *, trim: bool) -> None:
        """Release the lock, descriptors and mapping. Raises: OSError.

        ``trim`` also frees the unused space at the end of the file.
        """
        self.room.close()
        self.zeros.close()
        if self.is_parked:
            return
        try:
            if trim:
                os.ftruncate(self.file.fd, self.position.offset)
                if self._is_plain:
                    allow_as_spare(self.file)
        finally:
            self.file.close()
            self.side.close()


_STEPS = tuple((step, getattr(Appender, f"_{step}")) for step in ORDER)
