"""Adapter: a node's disk as a directory of a local file system.

lock                    held by the process of the node, for as long as it lives
<name>                  small files, replaced by rename
<number>.journal        journal files, preallocated; ``*.new`` was never finished, or waits to be written again
<number>.<token>.used   that journal file has old records behind its own (``used_files.py``)
"""

import asyncio
import errno
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from woodpecker.base.host.directories import sync_directory
from woodpecker.base.host.filesystems import IN_PLACE_FILE_SYSTEMS, file_system_of, is_local
from woodpecker.base.host.locks import try_lock
from woodpecker.base.host.syncs import sync_file
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.threads import Lane, Threads, post
from woodpecker.errors import InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.log.disk.direct_file import DataFile
from woodpecker.log.journal import used_files
from woodpecker.log.journal.buffers import Buffers
from woodpecker.log.journal.disk_writes import Write, Writer, ZeroAhead
from woodpecker.log.rules import spares

READ_KEEP_BYTES = 64 << 20
THREADS = 4
SPARE_S = spares.KEEP_MS / 1000

_SUFFIX, _NEW = ".journal", ".new"
_MODE = 0o600  # journals hold users' data, so other accounts must not read them
_OWN = os.O_CLOEXEC | os.O_NOFOLLOW  # never follow a symlink that another account planted


class _Spare(NamedTuple):
    """A deleted journal file with ``used_bytes`` written. ``token`` identifies its next use."""

    path: Path
    size_bytes: int
    used_bytes: int
    token: str


class DirectoryDisk:
    """The ``Disk`` in ``path``, which is created if necessary. Use it on one event loop.

    Raises:
        Unavailable: another process holds it, or it cannot be used.
        InvalidRequest: its file system is not local, so locks and syncs cannot be trusted.
    """

    def __init__(self, path: Path) -> None:
        if not is_local(path):
            raise InvalidRequest(
                f"{path} is on {file_system_of(path)}: a node's journal belongs on a local disk "
                "(ext4, xfs, btrfs, ...)"
            )
        self.path = path
        try:
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
            sync_directory(path.parent)
            self._lock = _lock(path / "lock")
            self._drop_unfinished()
        except OSError as error:
            raise Unavailable(f"{path}: the disk cannot be used: {error}") from error
        self._threads = Threads("woodpecker-disk", THREADS)
        self._names = Lane(self._threads)  # so ``close`` comes after a cancelled ``create``
        self._writer = Writer()
        self._buffers = Buffers(READ_KEEP_BYTES)
        self._made: dict[int, DirectoryJournalFile] = {}  # by this process
        self._spares: list[_Spare] = []
        self._spares_from = 0  # files with lower numbers are not kept
        self._is_in_place = file_system_of(path) in IN_PLACE_FILE_SYSTEMS

    async def load(self, name: str) -> bytes | None:
        try:
            return await self._threads.run((self.path / name).read_bytes)
        except FileNotFoundError:
            return None

    async def store(self, name: str, data: bytes) -> None:
        await self._threads.run(lambda: _replace(self.path, name, data))

    async def files(self) -> Sequence[int]:
        paths = await self._threads.run(lambda: list(self.path.glob(f"*{_SUFFIX}")))
        return sorted(int(path.stem) for path in paths if path.stem.isdigit())

    async def create(self, number: int, size_bytes: int) -> DirectoryJournalFile:
        path = self._file(number)
        spare = self._spares.pop() if self._spares else None
        file, used = await self._names.start(
            lambda: _create(path, size_bytes, spare), lambda made: made[0].close()
        )
        made = DirectoryJournalFile(number, file, self._writer, self._threads, self._buffers, used)
        self._made[number] = made
        return made

    async def open(self, number: int) -> DirectoryJournalFile:
        path = self._file(number)
        file = await self._threads.run(lambda: _open(path), DataFile.close)
        return DirectoryJournalFile(number, file, self._writer, self._threads, self._buffers)

    async def delete(self, number: int) -> None:
        path = self._file(number)
        spare = self._as_spare(self._made.pop(number)) if number in self._made else None
        await self._names.start(lambda: _delete(path, spare))
        if spare is not None:
            self._spares.append(spare)
            asyncio.get_running_loop().call_later(SPARE_S, self._expire, spare)

    async def forgo_spares(self, below: int) -> None:
        self._spares_from = below
        self._spares.clear()
        await self._names.start(self._drop_spares)

    def _drop_spares(self) -> None:
        for path in self.path.glob(f"*{_NEW}"):
            if path.stem.isdigit():
                path.unlink()

    def _expire(self, spare: _Spare) -> None:
        """Delete a spare that no new file has needed, so that a quiet node frees its space."""
        if spare in self._spares and self._lock >= 0:
            self._spares.remove(spare)
            self._names.put(lambda: _delete_spare(spare))

    def free_bytes(self) -> tuple[int, int]:
        stat = os.statvfs(self.path)
        kept = sum(spare.size_bytes for spare in self._spares)
        return stat.f_bavail * stat.f_frsize + kept, stat.f_blocks * stat.f_frsize

    async def close(self) -> None:
        if self._lock >= 0:
            await self._writer.close()
            if not self._writer.has_failed:
                with suppress(OSError, WoodpeckerError):  # the next start does the same
                    await self._names.start(self._drop_old_records)
            self._threads.stop()
            lock, self._lock = self._lock, -1
            os.close(lock)

    def _as_spare(self, file: DirectoryJournalFile) -> _Spare | None:
        """Describe a file as a spare, or return None if it is not worth keeping."""
        if file.number < self._spares_from:
            return None
        if not self._is_in_place or not spares.is_journal_worth_keeping(
            file.end / file.size_bytes, kept=len(self._spares), free_bytes=self.free_bytes()[0]
        ):
            return None
        path = self._file(file.number).with_suffix(_NEW)
        return _Spare(path, file.size_bytes, file.end, SystemRuntime().token())

    def _drop_old_records(self) -> None:
        self._drop_unfinished()
        for number in used_files.noted(self.path):
            path, made = self._file(number), self._made.get(number)
            if path.exists():
                _open(path, None if made is None else made.end).close()
            used_files.forget(path)

    def _file(self, number: int) -> Path:
        return self.path / f"{number:012d}{_SUFFIX}"

    def _drop_unfinished(self) -> None:
        for path in self.path.glob(f"*{_NEW}"):
            path.unlink()


class DirectoryJournalFile:
    """A ``JournalFile`` in a directory.

    ``used`` is the spare that it reuses, and ``end`` the offset after the last write.
    """

    def __init__(
        self, number: int, file: DataFile, writer: Writer, threads: Threads, buffers: Buffers,
        used: _Spare | None = None,
    ) -> None:  # fmt: skip
        self.end = 0
        self._mark = None if used is None else used_files.mark_of(used.token)
        self.number = number
        self.size_bytes = file.size
        self._file = file
        self._writer = writer
        self._threads = threads
        self._buffers = buffers
        self._zeros = ZeroAhead(file, threads, 0 if used is None else used.used_bytes)
        self._under_way = 0
        self._idle = asyncio.Event()
        self._idle.set()

    def write(self, parts: Sequence[memoryview], offset: int) -> asyncio.Future[None]:
        self.end = offset + sum(map(len, parts))
        if self._mark is not None and self.end < self.size_bytes:
            parts = [*parts, self._mark]
        future = self._writer.put(Write(self._file, self._zeros, parts, offset))
        if not future.done():
            self._begin()
            future.add_done_callback(lambda _: self._end())
        return future

    async def read(self, offset: int, size_bytes: int) -> memoryview:
        if self._file.fd < 0:
            raise OSError(errno.EBADF, f"journal file {self.number} is closed")
        buffer = memoryview(self._buffers.take(size_bytes))[:size_bytes]
        count = await self._run(lambda: self._file.read(buffer, offset))
        return buffer[:count]

    async def sync(self) -> None:
        await self._run(lambda: sync_file(self._file.fd, data_only=True))

    async def close(self) -> None:
        while self._under_way:
            await self._idle.wait()
        if self._file.fd >= 0:
            self._zeros.close()
            self._file.close()

    async def _run[T](self, work: Callable[[], T]) -> T:
        """Like ``Threads.run``; the file stays open until the work is really done."""
        self._begin()
        loop = asyncio.get_running_loop()

        def job() -> T:
            try:
                return work()
            finally:
                post(loop, self._end)

        return await self._threads.run(job)

    def _begin(self) -> None:
        self._under_way += 1
        self._idle.clear()

    def _end(self) -> None:
        self._under_way -= 1
        if not self._under_way:
            self._idle.set()


def _lock(path: Path) -> int:
    """Descriptor of the lock file, locked. Raises: Unavailable: it is held. OSError."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT | _OWN, _MODE)
    if not try_lock(fd):
        holder = os.pread(fd, 20, 0).decode(errors="replace").strip()
        os.close(fd)
        raise Unavailable(
            f"{path.parent} is in use by another node (pid {holder or 'unknown'}): stop that node, or choose another "
            "directory"
        )
    os.ftruncate(fd, 0)
    os.pwrite(fd, f"{os.getpid()}\n".encode(), 0)
    return fd


def _replace(directory: Path, name: str, data: bytes) -> None:
    new = directory / (name + _NEW)
    fd = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | _OWN, _MODE)
    try:
        written = os.write(fd, data)
        if written != len(data):
            raise OSError(errno.ENOSPC, f"{written} of {len(data)} bytes were written")
        sync_file(fd)
    finally:
        os.close(fd)
    new.replace(directory / name)
    sync_directory(directory)


def _create(path: Path, size_bytes: int, spare: _Spare | None) -> tuple[DataFile, _Spare | None]:
    """Create the file, and return it with the spare if that was reused."""
    if path.exists():
        raise FileExistsError(errno.EEXIST, "the journal file already exists", str(path))
    used_files.forget(path)
    file = None if spare is None else DataFile.open_to_overwrite(spare.path)
    if file is None:
        spare, new = None, path.with_name(path.name + _NEW)
        file = DataFile.open(new, os.O_RDWR | os.O_CREAT | os.O_TRUNC | _OWN, mode=_MODE)
    try:
        if spare is None:
            file.allocate(0, size_bytes)
        else:
            assert spare.size_bytes == size_bytes, "all files of a process have one size"
            used_files.begin(file, path, spare.token)
        sync_file(file.fd)
        file.path.rename(path)
        sync_directory(path.parent)
    except BaseException:
        file.close()
        with suppress(OSError):
            file.path.unlink()
        raise
    return DataFile(file.fd, path, is_direct=file.is_direct), spare


def _open(path: Path, end: int | None = None) -> DataFile:
    file = DataFile.open(path, os.O_RDWR)
    try:
        sync_file(file.fd, data_only=True)
        file.drop_cache()  # what is read must come from the disk
        used_files.cut(file, end)
    except BaseException:
        file.close()
        raise
    return file


def _delete_spare(spare: _Spare) -> None:
    with suppress(OSError):  # the next start deletes it
        spare.path.unlink()


def _delete(path: Path, spare: _Spare | None) -> None:
    with suppress(FileNotFoundError):
        if spare is None:
            path.unlink()
        else:
            path.rename(spare.path)
    sync_directory(path.parent)
    used_files.forget(path)
