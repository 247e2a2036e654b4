"""Opens a backup for a restore, in the same way whether it is a directory or lies in a place."""

from bisect import bisect_right
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, suppress
from functools import partial
from itertools import accumulate
from pathlib import Path
from typing import BinaryIO, Protocol

from woodpecker.base.host.file_names import file_for
from woodpecker.base.host.local_paths import local_path
from woodpecker.base.runtime.file_pool import begin_step, run_on_path
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Corrupt, InvalidRequest, NotFound
from woodpecker.log.export.export_output import Advance
from woodpecker.log.export.import_file import Frames, file_frames
from woodpecker.log.formats import export_file as form
from woodpecker.log.formats.block import Buffer
from woodpecker.log.formats.header import HEADER_BYTES, parse_header
from woodpecker.tools.backup.chunks import ChunkFrames
from woodpecker.tools.backup.core.catalog import Chunk, Finished
from woodpecker.tools.backup.core.place_format import MARK_BYTES
from woodpecker.tools.backup.index import INDEX, LOGS, Index, read_index
from woodpecker.tools.backup.place import BackupRepository
from woodpecker.tools.backup.stored_logs import Extent, StoredLog


class Source(Protocol):
    """One backup. ``where`` names it in messages."""

    where: str
    index: Index

    def size_bytes(self) -> int:
        """Estimate the size of all logs."""

    def frames(self, name: str, advance: Advance | None) -> AbstractAsyncContextManager[Frames]:
        """Open a log for reading it from the beginning to the end."""

    async def log(self, name: str, runtime: Runtime) -> StoredLog:
        """Open a log for reading parts of it. Raises: Corrupt."""

    async def check_kept(self) -> None:
        """Raise NotFound if the backup has been removed, which explains what is missing of it."""


class DirectorySource:
    """A backup at a plain path. The constructor blocks, so use ``open_directory``."""

    def __init__(self, directory: Path) -> None:
        self.index = read_index(local_path(directory, "this kind of backup") / INDEX)
        self.where = str(directory)
        self._logs = directory / LOGS
        self._size_bytes = 0
        # The import reports a file that cannot be read.
        with suppress(OSError):
            for name in self.index.backup.logs:
                begin_step()
                self._size_bytes += self._path(name).stat().st_size

    def size_bytes(self) -> int:
        return self._size_bytes

    @asynccontextmanager
    async def frames(self, name: str, advance: Advance | None) -> AsyncIterator[Frames]:
        async with file_frames(await self._find(name), advance) as frames:
            yield frames

    async def log(self, name: str, runtime: Runtime) -> StoredLog:
        path, log = (
            await run_on_path(self._logs, partial(self._path, name)),
            StoredLog(name, runtime),
        )
        await _in_file(path, partial(_scan, path, log))
        return log

    async def check_kept(self) -> None:
        """Nothing prunes a directory."""

    async def _find(self, name: str) -> Path:
        path = await run_on_path(self._logs, partial(self._path, name))
        if not await run_on_path(path, path.exists):
            raise Corrupt(f"{path} is missing", where=str(path))
        return path

    def _path(self, name: str) -> Path:
        return file_for(self._logs, name, ".wal")


async def open_directory(directory: Path) -> DirectorySource:
    """Open a backup. Raises: NotFound, Corrupt: the directory holds no finished one. Unavailable."""
    return await run_on_path(directory, partial(DirectorySource, directory))


async def _in_file[T](path: Path, work: Callable[[BinaryIO], T]) -> T:
    def run() -> T:
        with path.open("rb") as file:
            return work(file)

    try:
        return await run_on_path(path, run)
    except FileNotFoundError:
        raise Corrupt(f"{path} is missing", where=str(path)) from None
    except OSError as error:
        raise InvalidRequest(f"{path} cannot be read: {error.strerror or error}") from error


def _scan(path: Path, log: StoredLog, file: BinaryIO) -> None:
    """Find the frames of an export file, and skip the data of blocks and objects."""
    at = segment_at = len(form.MAGIC)
    marks: list[tuple[int, int]] = []
    kind = b""
    while kind != form.TAIL:
        where = f"{path} byte {at}"
        begin_step()
        file.seek(at)
        kind, size = form.parse_frame(file.read(form.FRAME_BYTES), where=where)
        end = at + form.FRAME_BYTES + size
        if kind == form.BLOCK:
            if at - segment_at - (marks[-1][1] if marks else 0) >= MARK_BYTES:
                # The reader reports a damaged block if it needs it.
                with suppress(Corrupt):
                    marks.append((parse_header(file.read(HEADER_BYTES)).base_seq, at - segment_at))
            at = end
            continue
        if kind == form.OBJECT:
            front = file.read(min(size, form.LONGEST_NAME_BYTES))
            name, rest = form.unpack_named(front, where=where)
            data_bytes = size - len(front) + len(rest)
            log.objects[name] = _in_path(path, end - data_bytes, data_bytes)
        else:
            blocks = _in_path(path, segment_at, at - segment_at)
            log.add(kind, file.read(size), blocks, marks, where)
        at, segment_at, marks = end, end, []


def _in_path(path: Path, first: int, size_bytes: int) -> Extent:
    def read_now(start: int, length: int, file: BinaryIO) -> bytes:
        begin_step(length)
        file.seek(first + start)
        if len(data := file.read(length)) != length:
            raise Corrupt(f"{path} ends too early", where=str(path))
        return data

    async def read(start: int, length: int) -> Buffer:
        return await _in_file(path, partial(read_now, start, length))

    return Extent(size_bytes, read)


class PlaceSource:
    """A backup in a place, to which nothing is written. ``open_backup`` makes one."""

    def __init__(self, place: BackupRepository, chosen: Finished, index: Index) -> None:
        self.index = index
        self.where = f"backup {chosen.name} in {place.url}"
        self._place = place
        self._chosen = chosen

    def size_bytes(self) -> int:
        return self._chosen.bytes

    def frames(self, name: str, advance: Advance | None) -> AbstractAsyncContextManager[Frames]:
        return aclosing(ChunkFrames(self._place, self.index.recipes[name], advance))

    async def log(self, name: str, runtime: Runtime) -> StoredLog:
        log, recipe = StoredLog(name, runtime), self.index.recipes[name]
        for frame in await self._place.recipe(recipe):
            kind, data = frame.kind.encode(), self._in_chunks(frame.chunks)
            if kind == form.OBJECT:
                log.objects[frame.payload.decode()] = data
            else:
                log.add(kind, frame.payload, data, frame.marks, self._place.where(recipe))
        return log

    async def check_kept(self) -> None:
        await _check_kept(self._place, self._chosen)

    def _in_chunks(self, chunks: Sequence[Chunk]) -> Extent:
        starts = [0, *accumulate(chunk.size for chunk in chunks)]

        async def read(start: int, length: int) -> Buffer:
            parts, end = [], start + length
            while start < end:
                number = bisect_right(starts, start) - 1
                size = min(end, starts[number + 1]) - start
                parts.append(
                    await self._place.read_part(chunks[number], start - starts[number], size)
                )
                start += size
            return parts[0] if len(parts) == 1 else b"".join(parts)

        return Extent(starts[-1], read)


async def open_backup(place: BackupRepository, chosen: Finished) -> PlaceSource:
    """Read the index of a backup in a place. Raises: Corrupt; NotFound: it has been removed."""
    try:
        return PlaceSource(place, chosen, await place.index(chosen))
    except Corrupt as error:
        await _check_kept(place, chosen)
        advice = "run `woodpecker backups verify`, and restore a good one"
        error.args = (f"{error}, and it is the index of backup {chosen.name}: {advice}",)
        raise


async def _check_kept(place: BackupRepository, chosen: Finished) -> None:
    if all(backup.name != chosen.name for backup in (await place.newest()).catalog.finished):
        raise NotFound(
            f"a pruning has removed backup {chosen.name} from {place.url} during this restore: "
            "restore another backup"
        )
