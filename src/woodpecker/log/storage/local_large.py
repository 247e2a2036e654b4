"""Writes and reads the large files of a directory store, past the page cache where possible. Blocks.

Only whole units are written directly. The rest goes through the cache, so a file is never padded
and never longer than its object.

A log's sync waits for all that its disk was given before, including direct writes that are still in
the disk's own cache. So a large file is synced in steps, which costs little without the page cache.
"""

import errno
import os
from collections.abc import Callable, Sequence
from mmap import mmap

from woodpecker.base.host.buffer_pool import BUFFERS
from woodpecker.base.host.syncs import sync_file
from woodpecker.base.runtime.file_pool import begin_step
from woodpecker.log.disk.direct_file import set_direct
from woodpecker.log.rules.file_rules import UNIT_BYTES, padded
from woodpecker.log.storage.base import Buffer
from woodpecker.log.storage.local_files import write_all

CACHED_STEP_BYTES, DIRECT_STEP_BYTES = 256 << 10, 512 << 10
# A disk with slower syncs gets larger steps, because small ones would cost too much throughput.
SLOW_STEP_MS = 5.0
STAGE_BYTES = 1 << 20


class LargeWriter:
    """Fills an empty file in steps. Use it from one thread at a time.

    Args:
        may_bypass: whether to try direct writes.

    Attributes:
        size_bytes: how much it was given.
        end: the last bytes that it was given, up to a unit.
        is_direct: whether its whole units bypass the page cache.
    """

    def __init__(self, fd: int, now_ms: Callable[[], float], *, may_bypass: bool) -> None:
        self.size_bytes, self.end = 0, b""
        self._fd, self._now_ms, self._may_bypass = fd, now_ms, may_bypass
        self.is_direct = False
        self._stage: memoryview | None = None
        self._staged_bytes = self._written_bytes = self._unsynced_bytes = 0
        self._step_bytes = self._least_step_bytes = CACHED_STEP_BYTES
        self._step_ms, self._fastest_ms = 0.0, float("inf")

    def write_whole(self, data: memoryview) -> None:
        """Write all of an object, without a copy if its memory is aligned. Raises: OSError."""
        self._begin()
        if self.is_direct and isinstance(data.obj, mmap):
            whole_bytes = len(data) - len(data) % UNIT_BYTES
            try:
                self._write_in_steps(data[:whole_bytes])
            except OSError as error:
                if error.errno != errno.EINVAL:
                    raise
            self._count(data[: self._written_bytes])
            data = data[self._written_bytes :]
        if self.is_direct:
            self.write(data)
        else:
            self._count(data)
            self._write_in_steps(data)

    def stage(self, data: Buffer) -> bool:
        """Copy a part if that needs no system call, and return whether it did. It never blocks."""
        part = memoryview(data).cast("B")
        end = self._staged_bytes + len(part)
        if self._stage is None or end >= STAGE_BYTES:
            return False
        self._stage[self._staged_bytes : end], self._staged_bytes = part, end
        self._count(part)
        return True

    def write(self, data: Buffer) -> None:
        """Append a part. Raises: OSError."""
        part = memoryview(data).cast("B")
        self._count(part)
        if not self._may_bypass:
            write_all(self._fd, part)
            return
        if self._stage is None:
            self._stage = BUFFERS.take(STAGE_BYTES)
        while part:
            count = min(len(part), STAGE_BYTES - self._staged_bytes)
            self._stage[self._staged_bytes : self._staged_bytes + count] = part[:count]
            part, self._staged_bytes = part[count:], self._staged_bytes + count
            if self._staged_bytes == STAGE_BYTES:
                self._begin()
                self._write_staged(STAGE_BYTES)

    def finish(self) -> None:
        """Write what is left, and sync the file. Raises: OSError."""
        if self._stage is not None:
            end = self._staged_bytes
            whole_bytes = end - end % UNIT_BYTES if self.is_direct else 0
            self._write_staged(whole_bytes)
            if self.is_direct:
                set_direct(self._fd, on=False)
            write_all(self._fd, self._stage[whole_bytes:end])
            self._stage = None
        begin_step(self.size_bytes)
        sync_file(self._fd, data_only=True)

    def _count(self, part: memoryview) -> None:
        self.size_bytes += len(part)
        self.end = (self.end + part[-UNIT_BYTES:])[-UNIT_BYTES:]

    def _begin(self) -> None:
        if self._may_bypass and not self._written_bytes and set_direct(self._fd, on=True):
            self.is_direct = True
            self._step_bytes = self._least_step_bytes = DIRECT_STEP_BYTES

    def _write_staged(self, size_bytes: int) -> None:
        assert self._stage is not None
        begin, self._staged_bytes = self._written_bytes, 0
        try:
            self._write_in_steps(self._stage[:size_bytes])
        except OSError as error:
            # A file system may accept the flag, and then refuse our units or write only part of one.
            if error.errno != errno.EINVAL or not self.is_direct:
                raise
            self.is_direct = set_direct(self._fd, on=False)
            self._write_in_steps(self._stage[self._written_bytes - begin : size_bytes])

    def _write_in_steps(self, rest: memoryview) -> None:
        while rest:
            piece = rest[: self._step_bytes - self._unsynced_bytes]
            begin_step(self._step_bytes)
            begun_ms = self._now_ms()
            count = os.write(self._fd, piece)
            rest, self._written_bytes = rest[count:], self._written_bytes + count
            self._unsynced_bytes += count
            if is_due := self._unsynced_bytes == self._step_bytes:
                sync_file(self._fd, data_only=True)
            self._step_ms += self._now_ms() - begun_ms
            if is_due:
                self._fastest_ms = min(self._fastest_ms, self._step_ms)
                is_slow = self._fastest_ms > SLOW_STEP_MS
                self._step_bytes = 2 * self._step_bytes if is_slow else self._least_step_bytes
                self._step_ms, self._unsynced_bytes = 0.0, 0


def read_direct(fd: int, first: int, end: int) -> memoryview | None:
    """Read the bytes [first, end) into a pooled buffer, or return None if the file system refuses.

    The result is shorter if the file is. Raises: OSError.
    """
    found = read_ranges_direct(fd, [(first, end)])
    return None if found is None else found[0]


def read_ranges_direct(fd: int, bounds: Sequence[tuple[int, int]]) -> list[memoryview] | None:
    """Do the same as ``read_direct`` for several ranges, which share one buffer."""
    if not set_direct(fd, on=True):
        return None
    sizes = [padded(end - first + first % UNIT_BYTES) for first, end in bounds]
    free, found = BUFFERS.take(sum(sizes)), []
    begin_step(len(free))
    try:
        for (first, end), size_bytes in zip(bounds, sizes, strict=True):
            begin, done = first - first % UNIT_BYTES, 0
            into, free = free[:size_bytes], free[size_bytes:]
            while done < end - begin and (count := os.preadv(fd, [into[done:]], begin + done)):
                done += count
            # Beyond what was read, the buffer holds the bytes of its last owner [L61].
            found.append(into[first - begin : min(done, end - begin)].toreadonly())
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        return None
    finally:
        set_direct(fd, on=False)
    return found


def check_end(
    fd: int, size_bytes: int, end: bytes | memoryview, *, is_direct: bool = False
) -> None:
    """Check the length and the last bytes of a synced file, before it gets its name [L63].

    Raises: OSError.
    """
    first = size_bytes - len(end)
    found = read_direct(fd, first, size_bytes) if is_direct else None
    last = os.pread(fd, len(end), first) if found is None else bytes(found)
    if os.fstat(fd).st_size != size_bytes or last != bytes(end):
        raise OSError("the file does not end with the bytes that were written")
