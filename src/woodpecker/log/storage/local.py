"""A directory as object store, on a local or a network file system.

Layout below the root: an object is the plain file at its key; a record (key under ``meta/`` or
``stream/``) is a directory of numbered versions (``local_records.py``). Only records can be replaced.

Durability: what a call returned is on disk, data and directory entry; what a read shows is, too.
Large objects bypass the page cache (``local_large.py``).
Directories are made as needed, and removed only when nothing below the first part of a key is left.
Every call has a time limit (``base/runtime/file_pool.py``), and sees what other machines wrote (``local_mount.py``).
"""

import asyncio
import builtins
import contextlib
import os
import stat
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path

from woodpecker.base.host.directories import sync_directory
from woodpecker.base.host.syncs import sync_file
from woodpecker.base.runtime.file_pool import LOCAL_PATIENCE, ThreadPool, begin_step, run_limited
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import (
    AlreadyExists,
    Closed,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Unavailable,
    Unconfirmed,
)
from woodpecker.log.disk.direct_file import delete_in_steps
from woodpecker.log.disk.reserve import DiskReserve
from woodpecker.log.formats import endmark, notes
from woodpecker.log.rules.file_rules import UNIT_BYTES
from woodpecker.log.storage import local_files as files
from woodpecker.log.storage.base import Buffer, Feature, ObjectInfo, Range
from woodpecker.log.storage.local_large import LargeWriter, check_end, read_ranges_direct
from woodpecker.log.storage.local_mount import Mount
from woodpecker.log.storage.local_paths import KeyPaths
from woodpecker.log.storage.local_records import RECORD_SUFFIX, RecordFiles, Version
from woodpecker.log.storage.local_scrubbing import scrub
from woodpecker.log.storage.names import BulkLength, byte_range, is_record

PAGE_OBJECTS = 1000
# Background work writes the objects that are larger than a block. Blocks stay in the page cache,
# where the readers at a log's tail find them.
LARGE_BYTES = 5 << 20
DIRECT_READ_BYTES = 128 << 10


class LocalObjectStore:
    """Objects as files under one directory.

    Args:
        root: the directory; made, durably, by the first write.
        runtime: names temporary files and tells the time for sweeping them.
        read_only: every write is InvalidRequest; nothing on disk is touched.
        reserve: a file that keeps room for records, end marks and notes, without which nothing could be
            trimmed or deleted on a full disk.
        guard: runs in a thread before each write, and raises if the path is no longer this store's.
    Concurrency: many tasks of one event loop; any number of processes and machines on one directory.
    """

    def __init__(
        self,
        root: str | os.PathLike[str],
        runtime: Runtime,
        *,
        read_only: bool = False,
        reserve: DiskReserve | None = None,
        guard: Callable[[], None] = lambda: None,
    ) -> None:
        self._guard = guard
        self._reserve = reserve
        self._root = os.path.abspath(os.fspath(root))
        self._runtime = runtime
        self._read_only = read_only
        self._directories = files.Directories(self._root)
        self._mount = mount = Mount(self._root)
        self._records = RecordFiles(self._directories, mount)
        self._paths = KeyPaths(self._root, mount)
        self._pool = ThreadPool(self.url, lambda: LOCAL_PATIENCE if mount.is_local else 1)

    @property
    def url(self) -> str:
        return f"file://{self._root}"

    async def create(self, key: str, data: Buffer, *, long_lived: bool = False) -> str:
        token, now_ms = self._stamp()
        if is_record(key):
            version = await self._write(
                key,
                self._with_reserve(
                    lambda: self._records.create(self._paths.of(key), data, token, now_ms)
                ),
            )
            return version.etag
        create = partial(self._create, key, data, token)
        frees_space = endmark.is_mark_size(len(data)) or notes.parse(key) is not None
        return await self._write(key, self._with_reserve(create) if frees_space else create)

    async def replace(self, key: str, data: Buffer, *, etag: str) -> str:
        if not is_record(key):
            raise InvalidRequest(
                f"{self.url}: only keys under meta/ and stream/ can be replaced, not {key}"
            )
        token, now_ms = self._stamp()
        version = await self._write(
            key,
            self._with_reserve(
                lambda: self._records.replace(self._paths.of(key), data, etag, token, now_ms)
            ),
        )
        return version.etag

    async def get(
        self, key: str, *, start: int = 0, length: int | None = None
    ) -> tuple[Buffer, ObjectInfo]:
        if not is_record(key):
            return await self._read(key, lambda: self._get(key, self._paths.of(key), start, length))
        version = await self._read(key, lambda: self._records.current(self._paths.of(key)))
        if version is None or version.value is None:
            raise NotFound(f"{self.url}: no object {key}")
        first, end = byte_range(len(version.value), start, length)
        return version.value[first:end], _record_info(key, version)

    async def head(self, key: str) -> ObjectInfo | None:
        return await self._read(key, lambda: self._info(key, self._paths.of(key), self._mount.stat))

    async def list(
        self, prefix: str, *, start_after: str = ""
    ) -> AsyncIterator[Sequence[ObjectInfo]]:
        with_temps = set[str]()
        pages = self._pages(prefix, start_after, with_temps)
        while page := await self._read(prefix, lambda: next(pages, None)):
            yield page
        if not self._read_only:
            _, now_ms = self._stamp()
            for directory in with_temps:
                await self._read(prefix, partial(files.sweep_temps, directory, now_ms))

    async def write_stream(self, key: str, parts: AsyncIterable[Buffer]) -> int:
        path = await self._write(key, lambda: self._paths.of(key))
        if is_record(key):
            raise InvalidRequest(f"{self.url}: {key} is a record; write it with create or replace")
        token, _ = self._stamp()
        temp = await self._begin_stream(key, path, token)
        try:
            writer = self._writer_of(temp)
            async for part in parts:
                if not writer.stage(part):
                    await self._write(key, partial(temp.run, partial(writer.write, part)))
            await self._write(key, partial(self._finish_stream, temp, writer, path, token))
        finally:
            await self._discard(temp)
        return writer.size_bytes

    async def delete(self, keys: Sequence[str]) -> None:
        paths = await self._read("delete", lambda: self._paths_of(keys))
        plain = [path for key, path in paths.items() if not is_record(key)]
        if plain:
            await self._delete(plain[0], lambda: _delete_plain(self._mount, self._root, plain))
        for key, path in paths.items():
            if is_record(key):
                token, now_ms = self._stamp()
                await self._delete(
                    key, self._with_reserve(partial(self._records.delete, path, token, now_ms))
                )

    async def probe(self, feature: Feature) -> str | None:
        # both features rest on exclusive hard links, which some file systems lack or fake
        if self._read_only:
            return f"{self.url} is opened read-only"
        first, second = self._runtime.token(), self._runtime.token()
        return await self._write_scratch("probe", lambda: self._probe_links(first, second))

    async def checks_writes(self) -> bool:
        """Return whether each write is known to be synced and checked, as on a local disk [L63]."""
        return self._mount.is_local or await self._read("probe", lambda: self._mount.is_local)

    async def can_link(self) -> bool:
        """Return whether this is a local disk. Over a network, each small read is a round trip."""
        return await self.checks_writes()

    async def link(self, source: str, key: str) -> bool:
        """Make a hard link, as the port describes."""
        return await self._write(key, partial(self._link, source, key))

    async def get_ranges(self, key: str, ranges: Sequence[Range]) -> Sequence[Buffer]:
        """Read parts of a file with one call of a thread."""
        return await self._read(key, partial(self._get_ranges, key, ranges))

    async def scrub(self, prefix: str) -> None:
        """Remove abandoned temporary files and the old versions of records, as the port describes."""
        now_ms = await self.clock_ms() or 0
        if young := await self._write_scratch(prefix, partial(scrub, self._root, prefix, now_ms)):
            minutes = files.LARGE_TEMP_MAX_AGE_MS // 60_000
            raise Unavailable(
                f"the half-written file {young} is kept until it is {minutes} minutes old"
            )

    def local_path(self, key: str) -> Path | None:
        self._paths.check(key)
        # Finding the path of a key with capitals would block. No block or segment has such a key.
        return None if is_record(key) or key != key.lower() else Path(self._root, key)

    async def clock_ms(self) -> int | None:
        if self._read_only:
            return None
        token, _ = self._stamp()  # a network file system's server stamps its files by its own clock
        return await self._write_scratch("clock", lambda: self._file_time_ms(token))

    async def close(self) -> None:
        await self._pool.close()

    # ------------------------------------------------------------------------ work in the threads

    def _create(self, key: str, data: Buffer, token: str) -> str:
        path = self._paths.of(key)
        with self._temp_file(path, token) as temp:
            self._write_and_sync(temp, memoryview(data).cast("B"))
            if not temp.link_to(path):
                raise AlreadyExists(f"{self.url}: object {path} already exists")
            return temp.settle_at(path).etag

    def _link(self, source: str, key: str) -> bool:
        path = self._paths.of(key)
        self._directories.ensure(os.path.dirname(path))
        try:
            return files.link_durably(self._paths.of(source), path)
        except FileNotFoundError:
            self._directories.forget()
            raise NotFound(f"{self.url}: no object {source}") from None

    def _get_ranges(self, key: str, ranges: Sequence[Range]) -> Sequence[Buffer]:
        try:
            return self._mount.look_up(partial(self._read_ranges, ranges), self._paths.of(key))
        except FileNotFoundError, NotADirectoryError:
            raise NotFound(f"{self.url}: no object {key}") from None

    def _read_ranges(self, ranges: Sequence[Range], path: str) -> Sequence[Buffer]:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            return self._read_from(fd, os.fstat(fd).st_size, ranges)
        finally:
            os.close(fd)

    def _read_from(
        self, fd: int, size_bytes: int, ranges: Sequence[tuple[int, int | None]]
    ) -> Sequence[Buffer]:
        bounds = [byte_range(size_bytes, start, length) for start, length in ranges]
        is_bulk = all(isinstance(length, BulkLength) for _, length in ranges)
        is_large = is_bulk and self._is_large(size_bytes, sum(end - first for first, end in bounds))
        if is_large and (parts := read_ranges_direct(fd, bounds)) is not None:
            return parts
        return [files.read_range(fd, first, end) for first, end in bounds]

    def _write_and_sync(self, temp: files.TempFile, data: memoryview) -> None:
        if len(data) > LARGE_BYTES:
            writer = self._writer_of(temp)
            writer.write_whole(data)
            self._finish(temp, writer)
            return
        temp.write(data)
        sync_file(temp.fd, data_only=True)
        if self._mount.is_local:
            check_end(temp.fd, len(data), data[-UNIT_BYTES:])

    def _writer_of(self, temp: files.TempFile) -> LargeWriter:
        may_bypass = self._mount.may_bypass_cache
        return LargeWriter(temp.fd, self._runtime.monotonic_ms, may_bypass=may_bypass)

    def _finish(self, temp: files.TempFile, writer: LargeWriter) -> None:
        writer.finish()
        if self._mount.is_local or writer.is_direct:
            check_end(temp.fd, writer.size_bytes, writer.end, is_direct=writer.is_direct)

    def _finish_stream(
        self, temp: files.TempFile, writer: LargeWriter, path: str, token: str
    ) -> None:
        temp.run(partial(self._finish, temp, writer))
        temp.rename_to(path, token + "-2")

    def _paths_of(self, keys: Sequence[str]) -> dict[str, str]:
        paths = {}
        for key in keys:
            begin_step()
            paths[key] = self._paths.of(key)
        return paths

    def _temp_file(self, path: str, token: str) -> files.TempFile:
        directory = os.path.dirname(path)
        try:
            self._directories.ensure(directory)
            return files.TempFile(directory, token)
        except FileNotFoundError:
            # A deletion has removed the directory, or one above it.
            self._directories.forget()
            self._directories.ensure(directory)
            return files.TempFile(directory, token)

    def _get(
        self, key: str, path: str, start: int, length: int | None
    ) -> tuple[Buffer, ObjectInfo]:
        try:
            return self._mount.look_up(partial(self._read_file, key, start, length), path)
        except FileNotFoundError, NotADirectoryError:
            raise NotFound(f"{self.url}: no object {key}") from None

    def _read_file(
        self, key: str, start: int, length: int | None, path: str
    ) -> tuple[Buffer, ObjectInfo]:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            status = os.fstat(fd)
            if not stat.S_ISREG(status.st_mode):
                raise NotFound(f"{self.url}: {key} is a directory, not an object")
            facts = files.facts_of(status)
            if not facts.settled:
                files.settle(path)
            return self._read_from(fd, facts.size, [(start, length)])[0], _info(key, facts)
        finally:
            os.close(fd)

    def _is_large(self, file_bytes: int, read_bytes: int) -> bool:
        is_large = file_bytes > LARGE_BYTES and read_bytes >= DIRECT_READ_BYTES
        return is_large and self._mount.may_bypass_cache

    def _info(
        self, key: str, path: str, status_of: Callable[[str], os.stat_result]
    ) -> ObjectInfo | None:
        if is_record(key):
            version = self._records.current(path)
            deleted = version is None or version.value is None
            return None if version is None or deleted else _record_info(key, version)
        try:
            status = status_of(path)
        except FileNotFoundError, NotADirectoryError:
            return None
        if not stat.S_ISREG(status.st_mode):
            return None
        facts = files.facts_of(status)
        if not facts.settled:
            files.settle(path)
        return _info(key, facts)

    def _pages(
        self, prefix: str, start_after: str, with_temps: set[str]
    ) -> Iterator[Sequence[ObjectInfo]]:
        page: builtins.list[ObjectInfo] = []
        start = self._paths.directory_of(prefix)
        # The walk has just refreshed each directory.
        status_of = partial(self._mount.look_up, os.stat)
        for key, path in files.walk(
            self._mount, start, prefix, start_after, RECORD_SUFFIX, with_temps
        ):
            begin_step()
            info = self._info(key, path, status_of)
            if info is not None:
                page.append(info)
            if len(page) == PAGE_OBJECTS:
                yield page
                page = []
        if page:
            yield page

    def _probe_links(self, first: str, second: str) -> str | None:
        path = os.path.join(self._root, "probe")
        target = os.path.join(self._root, files.TEMP_PREFIX + "link-" + first)
        with self._temp_file(path, first) as file, self._temp_file(path, second) as two:
            try:
                made = file.link_to(target)
                refused = not two.link_to(target)
            finally:
                if os.path.exists(target):
                    os.unlink(target)
        return None if made and refused else f"{self.url}: hard links are not exclusive here"

    def _file_time_ms(self, token: str) -> int:
        with self._temp_file(os.path.join(self._root, "clock"), token) as temp:
            return os.fstat(temp.fd).st_mtime_ns // 1_000_000

    # ---------------------------------------------------------------------------------- plumbing

    async def _read[T](self, what: str, work: Callable[[], T]) -> T:
        try:
            return await self._pool.run(self._mount.checked(work, writes=False))
        except OutcomeUnknown as error:  # from the time limit, or from settling what was read
            raise Unavailable(str(error)) from error
        except OSError as error:
            raise files.translate(error, f"{self.url}: {what}") from error

    async def _write[T](self, key: str, work: Callable[[], T]) -> T:
        if self._read_only:
            raise InvalidRequest(f"{self.url} is opened read-only; {key} was not written")

        def guarded() -> T:
            self._guard()
            return work()

        try:
            return await self._pool.run(self._mount.checked(guarded, writes=True))
        except OSError as error:
            raise files.translate(error, f"{self.url}: {key}") from error

    async def _begin_stream(self, key: str, path: str, token: str) -> files.TempFile:
        """Open a temporary file. If the caller gives up meanwhile, one of the two sides closes it."""
        opened: builtins.list[files.TempFile] = []
        is_cancelled = False

        def begin() -> files.TempFile:
            opened.append(temp := self._temp_file(path, token))
            try:
                begin_step()
            except OutcomeUnknown:
                temp.close()
                raise
            if is_cancelled:
                temp.close()
            return temp

        try:
            return await self._write(key, begin)
        except asyncio.CancelledError:
            is_cancelled = True
            if opened:
                await self._discard(opened[0])
            raise

    async def _discard(self, temp: files.TempFile) -> None:
        with contextlib.suppress(OutcomeUnknown, Unavailable):
            try:
                await self._pool.run(temp.close, is_cleanup=True)
            except Closed:
                await run_limited(self.url, temp.close)

    async def _delete(self, key: str, work: Callable[[], object]) -> None:
        try:
            await self._write(key, work)
        except OutcomeUnknown as error:
            raise Unconfirmed(str(error)) from error

    async def _write_scratch[T](self, key: str, work: Callable[[], T]) -> T:
        """Run work that touches only temporary files, so that it is harmless if it ends late."""
        try:
            return await self._write(key, work)
        except OutcomeUnknown as error:
            raise Unavailable(str(error)) from error

    def _with_reserve[T](self, work: Callable[[], T]) -> Callable[[], T]:
        return work if self._reserve is None else partial(self._reserve.lend_to, work)

    def _stamp(self) -> tuple[str, int]:
        return self._runtime.token(), self._runtime.now_us() // 1000


def _delete_file(path: str) -> None:
    delete_in_steps(Path(path), begin_step)


def _delete_plain(mount: Mount, root: str, paths: Sequence[str]) -> None:
    directories: dict[str, None] = {}
    for path in paths:
        try:
            mount.look_up(_delete_file, path)
        except FileNotFoundError, NotADirectoryError:
            continue
        directories[os.path.dirname(path)] = None
    for directory in directories:
        begin_step()
        # Another process may have pruned it.
        with contextlib.suppress(FileNotFoundError):
            mount.look_up(sync_directory, directory)
    _prune(root, directories)


def _prune(root: str, directories: Iterable[str]) -> None:
    """Remove what holds no file any more: all below the first part of a key, as a deleted log leaves it."""
    parts = (directory.removeprefix(root).strip(os.sep).split(os.sep) for directory in directories)
    for top in {os.path.join(root, part[0]): None for part in parts if len(part) > 1}:
        if _holds_files(top):
            continue
        for directory, _, _ in os.walk(top, topdown=False):
            begin_step()
            with contextlib.suppress(OSError):  # somebody has begun to write there
                os.rmdir(directory)


def _holds_files(top: str) -> bool:
    for _, _, names in os.walk(top):
        if names:
            return True
        begin_step()
    return False


def _info(key: str, facts: files.FileFacts) -> ObjectInfo:
    return ObjectInfo(key=key, size=facts.size, etag=facts.etag, modified_ms=facts.modified_ms)


def _record_info(key: str, version: Version) -> ObjectInfo:
    return ObjectInfo(
        key=key,
        size=len(version.value or b""),
        etag=version.etag,
        modified_ms=version.facts.modified_ms,
    )
