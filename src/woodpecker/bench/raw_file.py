"""The limit of a disk: synced writes without any log around them.

Writes go into blocks that were written before, which is the quickest state a file can be in; the best
of block size and method counts. O_DSYNC writes go through the page cache, the others around it. What
new blocks take, as those of a log that grows are, is measured beside it.
"""

import mmap
import os
import sys
from itertools import product
from pathlib import Path

from woodpecker.base.host.machine import cpu_seconds, now
from woodpecker.base.host.syncs import sync_file
from woodpecker.bench.figures import Slice
from woodpecker.log.disk.direct_file import DataFile

BLOCK_SIZES = (1 << 20, 4 << 20, 8 << 20)
SMALL_BYTES = 4096
FILE_BYTES = 128 << 20
TRY_SECONDS = 0.15
TRIES = 3
DIRECT, DSYNC = "O_DIRECT+fdatasync", "O_DSYNC"


class SyncedFile:
    """One file, and the ways to write it durably here. Everything blocks.

    Args:
        is_fresh: its blocks are allocated but were never written, as in a log that grows; else they were
            written before, which is the quickest state of all.
    Attributes:
        methods: those that this file system can do.
    """

    def __init__(self, path: Path, *, size_bytes: int = FILE_BYTES, is_fresh: bool = False) -> None:
        self.path = path
        self._size = size_bytes
        self._at = 0
        self._is_fresh = is_fresh
        self._descriptors = {DIRECT: _open(path, direct=True), DSYNC: _open(path, direct=False)}
        for method in [name for name, fd in self._descriptors.items() if fd < 0]:
            del self._descriptors[method]
        self.methods = tuple(self._descriptors)
        self._begin()

    def write(self, method: str, data: memoryview) -> None:
        """Write and sync, behind the last write or at the beginning again. Whole, aligned pages only."""
        if self._at + len(data) > self._size:
            self._at = 0
            if self._is_fresh:
                self._begin()
        fd = self._descriptors[method]
        os.pwrite(fd, data, self._at)
        # On macOS, O_DSYNC stops at the drive's cache.
        if method == DIRECT or sys.platform != "linux":
            sync_file(fd, data_only=True)
        self._at += len(data)

    def close(self) -> None:
        """Close and remove the file."""
        for fd in self._descriptors.values():
            os.close(fd)
        self.path.unlink(missing_ok=True)

    def _begin(self) -> None:
        fd = next(iter(self._descriptors.values()))
        if self._is_fresh:
            os.ftruncate(fd, 0)
            DataFile(fd, self.path, is_direct=False).allocate(0, self._size)
            sync_file(fd)
            return
        zeros = mmap.mmap(-1, 1 << 20)  # aligned
        for at in range(0, self._size, len(zeros)):
            os.pwrite(fd, memoryview(zeros)[: self._size - at], at)
        sync_file(fd)


class RawFile:
    """A scratch file written before, and one with new blocks. Everything blocks."""

    def __init__(self, path: Path, *, size_bytes: int = FILE_BYTES) -> None:
        self._size = size_bytes
        self._buffer = mmap.mmap(-1, max(BLOCK_SIZES))
        self._buffer.write(os.urandom(len(self._buffer)))
        self._view = memoryview(self._buffer)
        self._file = SyncedFile(path, size_bytes=size_bytes)
        new = path.with_name(f"{path.name}-new")
        self._new = SyncedFile(new, size_bytes=size_bytes, is_fresh=True)
        self._large = self._growing = ("", 0)
        self._small = ""

    def choose(self) -> str:
        """Find the best method and size; returns what was found, for people."""
        self._large, self._growing = self._best(self._file), self._best(self._new)
        small = {
            method: _write(self._file, method, self._view[:SMALL_BYTES], TRY_SECONDS).entries
            for method in self._file.methods
        }
        self._small = max(small, key=small.__getitem__)
        (method, size), (grows, grown) = self._large, self._growing
        return (
            f"limit: {method}, {size >> 20} MiB, into blocks written before (new blocks: {grows}, "
            f"{grown >> 20} MiB); one at a time: {self._small}, 4 KiB"
        )

    def throughput(self, seconds: float) -> Slice:
        """Large synced writes for a while, by the best method."""
        method, size = self._large
        return _write(self._file, method, self._view[:size], seconds)

    def growing(self, seconds: float) -> Slice:
        """The same into blocks that were never written, making room for them included."""
        method, size = self._growing
        return _write(self._new, method, self._view[:size], seconds)

    def latency(self, seconds: float) -> Slice:
        """Synced writes of 4 KiB, one at a time."""
        return _write(self._file, self._small, self._view[:SMALL_BYTES], seconds)

    def close(self) -> None:
        """Close and remove the files."""
        self._file.close()
        self._new.close()
        self._view.release()
        self._buffer.close()

    def _best(self, file: SyncedFile) -> tuple[str, int]:
        """By the best of several tries: one stall of the disk must not make a slower method the limit."""
        sizes = [size for size in BLOCK_SIZES if size <= self._size]
        _, method, size = max(
            (_write(file, method, self._view[:size], TRY_SECONDS / 2).mb_s, method, size)
            for _, method, size in product(range(TRIES), file.methods, sizes)
        )
        return method, size


def _write(file: SyncedFile, method: str, data: memoryview, seconds: float) -> Slice:
    done = Slice()
    cpu, begin = cpu_seconds(), now()
    end = last = begin
    while end - begin < seconds:
        file.write(method, data)
        end = now()
        done.entries += 1
        done.bytes += len(data)
        done.latencies.append(end - last)
        last = end
    done.seconds, done.cpu_seconds = end - begin, cpu_seconds() - cpu
    return done


def _open(path: Path, *, direct: bool) -> int:
    """A descriptor, or -1 where the file system refuses direct writes."""
    file = DataFile.open(path, os.O_RDWR | os.O_CREAT, direct=direct, mode=0o600)
    if file.is_direct != direct:
        file.close()
    return file.fd
