"""Where an export goes: the interface, and the output that writes one file."""

import contextlib
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import BinaryIO, Self

from woodpecker.base.host.directories import sync_directory
from woodpecker.base.host.filesystems import require_directory_sync
from woodpecker.base.host.permissions import closed_opener
from woodpecker.base.host.syncs import sync_file
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.file_pool import begin_step, close_if_late, run_limited, run_on_path
from woodpecker.base.runtime.prefetch import closing
from woodpecker.errors import Corrupt, InvalidRequest, Unavailable
from woodpecker.log.formats import export_file as form
from woodpecker.log.formats import records
from woodpecker.log.formats.block import Buffer
from woodpecker.log.formats.checksum import Checksum
from woodpecker.log.integrity.large_objects import Checker, Checks
from woodpecker.log.rules.manifest import Segment
from woodpecker.log.rules.register import Register
from woodpecker.log.storage.base import ObjectInfo

WRITE_BYTES = 4 << 20


Advance = Callable[[int], None]
"""A callback that receives the number of bytes that were done since its last call."""

Parts = Callable[[], AsyncIterator[Buffer]]
"""Reads a large object from its beginning. The iterator may raise Vanished, and must be closed."""


class Vanished(Exception):
    """An object was deleted while it was being read."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Earlier:
    """An earlier export of a log with the same name: its segments, and the register at its end."""

    log_id: str
    segments: tuple[Segment, ...]
    register: Register
    is_reusable: bool


class CannotWrite(InvalidRequest):
    """The file of an export cannot be written. The log itself is not at fault."""


class Output(ABC):
    """Receives the frames of one export. Leaving the context without ``finish`` discards them.

    Attributes:
        checksum: what the last frame records.
        size_bytes: the size of the frames so far, including reused ones.
        earliest: the first seq that can be read from the export.
        digests: by name, the digest of each object so far.
        earlier: an export whose blocks this output may be able to reuse.
        has_diverged: whether the log has turned out not to continue ``earlier``.
        wants: returns whether the object with a name belongs in the export.
        checks_of: returns the checks for the object with a name.
        checked: by the name of an object, the positions of the parts that have passed them.
        damage: what is wrong with objects that were copied all the same, or are missing.
    """

    def __init__(self, advance: Advance | None) -> None:
        self.checksum = Checksum()
        self.size_bytes = 0
        self.earliest = 0
        self.digests: dict[str, str] = {}
        self.earlier: Earlier | None = None
        self.has_diverged = False
        self.wants: Callable[[str], bool] = lambda _: True
        self.checks_of: Callable[[str], Checks] = lambda _: {}
        self.checked: dict[str, tuple[int, ...]] = {}
        self.damage: list[Corrupt] = []
        self._advance = advance

    @abstractmethod
    async def __aenter__(self) -> Self: ...

    @abstractmethod
    async def __aexit__(self, *exc: object) -> None: ...

    @abstractmethod
    async def frame(self, kind: bytes, payload: Buffer) -> None:
        """Append one frame. ``payload`` must not change any more."""

    @abstractmethod
    async def add_object(self, name: str, info: ObjectInfo, data: Buffer) -> None:
        """Append an object of a layer above. ``info`` is from the listing of its store."""

    @abstractmethod
    async def add_large_object(self, name: str, info: ObjectInfo, parts: Parts) -> None:
        """Append an object without holding it. Raises: Vanished, and then nothing was appended."""

    @abstractmethod
    async def finish(self) -> None:
        """Complete the export."""

    def note_checks(self, name: str, checker: Checker) -> None:
        """Note the results of an object's checks."""
        self.damage += checker.damage
        self.checked[name] = tuple(checker.passed)

    def reuse_blocks(self, segment_id: int) -> None:
        """Append the blocks that ``earlier`` has of this segment."""
        raise AssertionError(f"there is no earlier copy of segment {segment_id}")

    def reuse_object(self, name: str, info: ObjectInfo) -> bool:
        """Append an object without its being read, and return whether that was possible."""
        del name, info
        return False

    def _count(self, size_bytes: int) -> None:
        self.size_bytes += size_bytes
        if self._advance is not None:
            self._advance(size_bytes)


class FileOutput(Output):
    """Buffers and checksums the output, writes it in a thread, and renames the file at the end."""

    def __init__(self, target: Path, advance: Advance | None = None) -> None:
        super().__init__(advance)
        self._target = target
        self._part = target.with_name(target.name + ".part")
        self._file: BinaryIO | None = None
        self._pending: list[Buffer] = []
        self._pending_bytes = 0

    async def __aenter__(self) -> Self:
        self._file = await _in_thread(self._target, self._create)
        await self._write(form.MAGIC)
        return self

    async def __aexit__(self, *exc: object) -> None:
        if self._file is not None:  # not finished
            with contextlib.suppress(OSError, Unavailable):
                await run_limited(str(self._target), self._discard)

    async def frame(self, kind: bytes, payload: Buffer) -> None:
        await self._write(form.frame(kind, len(payload)))
        await self._write(payload)

    async def add_object(self, name: str, info: ObjectInfo, data: Buffer) -> None:
        del info
        self.digests[name] = records.digest_of(data)
        await self.frame(form.OBJECT, form.pack_named(name, data))

    async def add_large_object(self, name: str, info: ObjectInfo, parts: Parts) -> None:
        before, digest, front = self.checksum.copy(), Checksum(), form.pack_named(name, b"")
        await self._write(form.frame(form.OBJECT, len(front) + info.size) + front)
        try:
            async with closing(parts()) as loaded:
                async for part in loaded:
                    digest.update(part)
                    await self._write(part)
        except Vanished:
            await self._flush()
            self.checksum, self.size_bytes = before, before.size_bytes
            await _in_thread(self._target, self._truncate)
            raise
        self.digests[name] = digest.hex

    async def finish(self) -> None:
        """Make the file durable and give it its name."""
        await self._flush()
        await _in_thread(self._target, self._publish)
        self._file = None

    def _create(self) -> BinaryIO:
        if self._target.exists() and not self._target.is_file():
            raise CannotWrite(f"{self._target} cannot be written: it is not a regular file")
        require_directory_sync(self._target.parent)
        begin_step()
        return close_if_late(open(self._part, "wb", opener=closed_opener))

    def _truncate(self) -> None:
        assert self._file is not None
        begin_step()
        self._file.seek(self.size_bytes)
        self._file.truncate()

    def _discard(self) -> None:
        assert self._file is not None
        with contextlib.suppress(OSError):
            self._file.close()
        # After the time limit, the name may belong to another attempt.
        begin_step()
        self._part.unlink()

    async def _write(self, data: Buffer) -> None:
        self.checksum.update(data)
        self._count(len(data))
        self._pending.append(data)
        self._pending_bytes += len(data)
        if self._pending_bytes >= WRITE_BYTES:
            await self._flush()

    async def _flush(self) -> None:
        file, pending = self._file, self._pending
        assert file is not None
        self._pending, self._pending_bytes = [], 0

        def write() -> None:
            begin_step(sum(map(len, pending)))
            file.writelines(pending)

        await _in_thread(self._target, write)

    def _publish(self) -> None:
        assert self._file is not None
        begin_step(self.size_bytes)
        self._file.flush()
        sync_file(self._file.fileno())
        self._file.close()
        begin_step()
        self._part.replace(self._target)
        sync_directory(self._target.parent)


async def _in_thread[T](path: Path, work: Callable[[], T]) -> T:
    try:
        return await run_on_path(path, work)
    except Unavailable as error:
        raise CannotWrite(str(error)) from error
    except OSError as error:
        raise CannotWrite(f"{path} cannot be written: {error.strerror or error}") from error
