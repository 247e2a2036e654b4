"""The store for kind ``file``, in which an unsealed segment is one local append-only file.

A block is acknowledged once it is synced to that disk.
``log/rules/file_rules.py`` has the rules, ``directory.py`` the layout of the directory, and ``side.py`` that
of the side file.
"""

import asyncio
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from woodpecker.base.host.directories import make_directory, sync_directory
from woodpecker.base.host.filesystems import IN_PLACE_FILE_SYSTEMS
from woodpecker.base.host.locks import try_lock
from woodpecker.base.host.permissions import fit_directory, fit_in
from woodpecker.base.host.syncs import sync_file
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.threads import Lane, Threads
from woodpecker.errors import Corrupt, InvalidRequest, NotFound, NotWritten, Unavailable
from woodpecker.log.disk.direct_file import NO_ROOM, DataFile
from woodpecker.log.formats.block import HEADER_BYTES, parse_header
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import FileLocation, Segment, placed
from woodpecker.log.rules.spares import KEEP_MS
from woodpecker.log.segments.base import ReadManifest, Recovered, SegmentRef, Survey, begun_by
from woodpecker.log.segments.file.aligned import Buffers
from woodpecker.log.segments.file.append import Appender
from woodpecker.log.segments.file.directory import BufferDirectory
from woodpecker.log.segments.file.index import Index, Indexes
from woodpecker.log.segments.file.reader import FileSource
from woodpecker.log.segments.file.recovery import fence_lost, first_position, owner_of, recover
from woodpecker.log.segments.file.seal import seal
from woodpecker.log.segments.file.side import SideFile
from woodpecker.log.segments.file.spares import Spares
from woodpecker.log.segments.file.wake import Wakes
from woodpecker.log.segments.file.writer import Disk, FileWriter, open_writers_limit
from woodpecker.log.storage.base import ObjectStore

_WRITING_THREADS = 4  # concurrent disk writes; more would only queue in the disk
_OTHER_THREADS = 4  # for opening, reading and recovery, so that writes never wait for those


NOTHING_FOUND = Recovered(end=None, bytes=0, first_timestamp_us=0, last_timestamp_us=0, facts=())


class FileSegments:
    """The ``SegmentStore`` for one buffer directory. Use it on one event loop.

    Args:
        timeout_s: the time limit for reads, recovery and upkeep, for a directory on a mount that may hang.
    """

    kind = Kind.FILE
    finds_leftovers = True

    def __init__(
        self,
        directory: Path,
        runtime: Runtime,
        *,
        read_only: bool = False,
        has_metadata_beside: bool = False,
        open_writers: int | None = None,
        timeout_s: float | None = None,
    ) -> None:
        self._timeout_s = timeout_s
        self._directory = BufferDirectory(
            directory, runtime, read_only=read_only, has_metadata_beside=has_metadata_beside
        )
        self._read_only = read_only
        self._is_private = has_metadata_beside
        self._writing = Threads("woodpecker-file-write", _WRITING_THREADS)
        self._others = Threads("woodpecker-file", _OTHER_THREADS)
        self._disk = Disk(runtime, open_writers=open_writers or open_writers_limit())
        self._buffers = Buffers()
        self._indexes = Indexes()
        self._wakes = Wakes(runtime)
        self._spares = Spares(runtime.monotonic_ms)
        self._expiry: asyncio.TimerHandle | None = None

    async def prepare(
        self, log_id: str, segment: Segment, *, read_manifest: ReadManifest, timeout_ms: int
    ) -> tuple[FileLocation | None, FileWriter]:
        self._check_writable()
        location, appender = await self._run(
            lambda: self._prepare(log_id, segment), lambda made: made[1].close(trim=False)
        )
        writer = FileWriter(
            appender, Lane(self._writing), self._disk, self._buffers, timeout_ms=timeout_ms
        )
        if self._expiry is None:
            self._expire_spares()
        return location, writer

    async def recover(self, ref: SegmentRef, *, token: str) -> Recovered:
        self._check_writable()
        return await self._run(lambda: self._recover(ref))

    async def salvage(self, ref: SegmentRef, *, token: str) -> Recovered:
        self._check_writable()
        return await self._run(lambda: self._salvage(ref))

    def source(self, ref: SegmentRef) -> FileSource:
        return FileSource(
            ref,
            self._directory,
            self._index(ref.log_id, ref.segment),
            Lane(self._others),
            self._wakes,
            read_only=self._read_only,
            timeout_s=self._timeout_s,
        )

    async def hand_over(self, ref: SegmentRef) -> bool:
        """False: only this machine can reach the file."""
        return False

    async def drop(self, ref: SegmentRef, *, keep_fence: bool) -> None:
        """Delete the segment's files. A paused writer stays fenced through its memory mapping."""
        self._check_writable()
        await self._run(lambda: self._drop(ref, keep_directory=keep_fence))

    async def seal_in_place(
        self, ref: SegmentRef, tail: bytes, at: int, objects: ObjectStore, key: str
    ) -> bool:
        """Link the file as the sealed object.

        Return False if a paused writer holds the file, or if ``key`` is on another file system or
        already exists.
        """
        self._check_writable()
        target = objects.local_path(key)
        if target is None:
            return False
        return await self._run(lambda: self._seal(ref, target, tail, at))

    async def reclaim(self, ref: SegmentRef, path: Path) -> None:
        log = self._directory.path / ref.log_id
        await self._run(lambda: self._spares.offer(path, log, ref.segment.id))

    async def held(self, log_id: str) -> Sequence[tuple[int, str]]:
        """List the log's files, including those of segments that were prepared but never opened."""
        return await self._run(lambda: self._held(log_id))

    async def logs(self) -> Sequence[str]:
        """Ids of the logs that have a directory here: for the orphan sweep."""
        return await self._run(self._log_ids)

    async def survey(self, log_id: str, first: int, *, is_thorough: bool) -> Survey:
        """Look for files with blocks. An empty one may have been prepared but never opened."""
        return (await self.discover(log_id, first))[0]

    async def discover(self, log_id: str, first: int) -> tuple[Survey, Sequence[Segment]]:
        """Describe the segments from ``first`` on by the first blocks of their files."""
        found = await self._run(lambda: self._discover(log_id, first))
        where = str(self._directory.path / log_id)
        return Survey(where=where, last=found[-1].id if found else None), found

    async def log_names(self) -> dict[str, str]:
        """Return the logs that have blocks here, unless other stores may share the buffer."""
        ids = await self.logs() if self._is_private else ()
        return {log_id: "" for log_id in ids if (await self.discover(log_id, 0))[1]}

    async def close(self) -> None:
        if self._expiry is not None:
            self._expiry.cancel()
        if self._spares.count:
            await self._run(lambda: self._spares.expire(0))
        self._wakes.close()
        self._writing.stop()
        self._others.stop()

    # ------------------------------------------------------------------ in threads

    def _prepare(self, log_id: str, segment: Segment) -> tuple[FileLocation, Appender]:
        is_in_place = self._directory.check_file_system() in IN_PLACE_FILE_SYSTEMS
        location = self._directory.location()
        data_path = self._directory.data_path(log_id, segment)
        side_path = self._directory.side_path(log_id, segment)
        make_directory(data_path.parent)
        fit_directory(data_path.parent)
        spare = self._spares.take(data_path) if is_in_place else None
        try:
            file = spare or DataFile.open(data_path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
        except FileExistsError:
            raise Unavailable(
                f"segment {segment.id} was prepared by this writer before ({data_path}): drop it first"
            ) from None
        fit_in(file.fd, data_path.parent)
        try:
            # Lock first, so that from now on a takeover sees that a writer may be alive.
            assert try_lock(file.fd)
            side = SideFile.create(side_path, owner_of(log_id, segment, location.boot))
        except BaseException:
            file.close()
            data_path.unlink()
            raise
        return location, self._make_appender(log_id, segment, file, side)

    def _make_appender(
        self, log_id: str, segment: Segment, file: DataFile, side: SideFile
    ) -> Appender:
        """Allocate and zero the space for the first blocks, and make it durable."""
        start, index = first_position(segment), self._index(log_id, segment)
        appender = Appender(file, side, start, index, self._buffers, self._writing)
        try:
            appender.room.ensure(1)
            appender.zeros.first()
            sync_file(file.fd)
            sync_directory(file.path.parent)
        except BaseException:
            appender.close(trim=False)
            file.path.unlink()
            side.path.unlink()
            raise
        return appender

    def _recover(self, ref: SegmentRef) -> Recovered:
        self._directory.check_can_fence()
        try:
            return self._take_over(ref, accept_loss=False)
        except FileNotFoundError as error:
            raise Corrupt(
                f"{error.filename} is missing though the end of its log lies in it: restore the file, "
                "or give the end of the log up with `woodpecker log recover NAME --accept-loss`",
                where=str(error.filename),
            ) from error

    def _salvage(self, ref: SegmentRef) -> Recovered:
        try:
            return self._take_over(ref, accept_loss=True)
        except FileNotFoundError:
            side_path = self._directory.side_path(ref.log_id, ref.segment)
            boot = self._directory.location().boot
            fence_lost(ref.log_id, ref.segment, side_path=side_path, boot=boot)
            return NOTHING_FOUND

    def _take_over(self, ref: SegmentRef, *, accept_loss: bool) -> Recovered:
        return recover(
            ref.log_id,
            ref.segment,
            data_path=self._directory.find(ref.log_id, ref.segment, is_given_up=accept_loss),
            side_path=self._directory.side_path(ref.log_id, ref.segment),
            boot=self._directory.location().boot,
            accept_loss=accept_loss,
        )

    def _drop(self, ref: SegmentRef, *, keep_directory: bool) -> None:
        data_path = self._data_path(ref)
        # A sweep or a deletion passes a segment without an end, whose file must not be reused.
        if keep_directory and ref.segment.end is not None:
            self._spares.offer(data_path, data_path.parent, ref.segment.id)
        for path in (data_path, self._directory.side_path(ref.log_id, ref.segment)):
            path.unlink(missing_ok=True)
        self._indexes.forget(ref.log_id, ref.segment.id, ref.segment.token)
        if not keep_directory:
            self._remove_if_empty(data_path.parent)

    @staticmethod
    def _remove_if_empty(path: Path) -> None:
        try:
            path.rmdir()
        except OSError:
            return  # other segments are there, or it is gone

    def _seal(self, ref: SegmentRef, target: Path, tail: bytes, at: int) -> bool:
        path = self._data_path(ref)
        try:
            return seal(path, target, tail, at)
        except FileNotFoundError as error:
            raise NotFound(f"{path} is gone: sealed or deleted; read the manifest") from error

    def _held(self, log_id: str) -> list[tuple[int, str]]:
        found = (self._directory.path / log_id).glob("*-*.s*")
        return sorted({(int(number), token) for number, _, token in
                       (path.stem.partition("-") for path in found)})  # fmt: skip

    def _discover(self, log_id: str, first: int) -> list[Segment]:
        found = []
        for path in sorted((self._directory.path / log_id).glob("*-*.seg")):
            number, _, token = path.stem.partition("-")
            if not number.isdecimal() or int(number) < first or len(token) != len(log_id):
                continue
            with suppress(FileNotFoundError, Corrupt), path.open("rb", buffering=0) as file:
                header = parse_header(file.read(HEADER_BYTES), where=str(path))
                # A reused file begins with a block of an earlier segment.
                if (header.log_id, header.segment_id) == (log_id, int(number)):
                    segment = begun_by(header, Kind.FILE, token)
                    found.append(placed(segment, self._directory.location()))
        return found

    def _log_ids(self) -> list[str]:
        return sorted(path.name for path in self._directory.path.glob("*/") if path.is_dir())

    # ------------------------------------------------------------------ helpers

    def _expire_spares(self) -> None:
        """Expire old spares periodically, for as long as any exist or may appear."""
        self._expiry = None
        if not self._spares.is_empty:
            self._others.put(lambda: self._spares.expire(KEEP_MS))
            loop = asyncio.get_running_loop()
            self._expiry = loop.call_later(KEEP_MS / 4000, self._expire_spares)

    def _data_path(self, ref: SegmentRef) -> Path:
        """Return the data file's path. Raises: Unavailable: it is on another machine."""
        return self._directory.find(ref.log_id, ref.segment)

    def _index(self, log_id: str, segment: Segment) -> Index:
        return self._indexes.of(log_id, segment.id, segment.token)

    def _check_writable(self) -> None:
        if self._read_only:
            raise InvalidRequest(f"{self._directory.path} was opened for reading only")

    async def _run[T](
        self, work: Callable[[], T], discard: Callable[[T], object] | None = None
    ) -> T:
        try:
            async with asyncio.timeout(self._timeout_s):
                return await self._others.run(work, discard)
        except TimeoutError:
            raise Unavailable(
                f"{self._directory.path} has not answered in time; check the disk or mount"
            ) from None
        except OSError as error:
            what = f"{error.filename or self._directory.path}: {error.strerror}"
            if error.errno in NO_ROOM:
                raise NotWritten(f"{what}; free space on that disk and try again") from error
            raise Unavailable(f"{what}; check that directory, then try again") from error
