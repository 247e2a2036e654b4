"""Stores a log's export in a place as chunks and a recipe, and reads it back as frames."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from typing import Self

from woodpecker.base.runtime.prefetch import closing
from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Corrupt, OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.log.export.export_output import Advance, Earlier, Output, Parts
from woodpecker.log.export.import_file import Frames
from woodpecker.log.formats import export_file as form
from woodpecker.log.formats import records
from woodpecker.log.formats.checksum import Checksum
from woodpecker.log.formats.header import parse_header
from woodpecker.log.integrity import large_objects
from woodpecker.log.rules.manifest import Segment
from woodpecker.log.storage.base import Buffer, ObjectInfo
from woodpecker.tools.backup.core import place_format as backup_place
from woodpecker.tools.backup.core.catalog import Chunk
from woodpecker.tools.backup.core.place_format import Frame
from woodpecker.tools.backup.place import CHUNKS_AHEAD_BYTES, CHUNKS_AT_ONCE, BackupRepository

UPLOAD_TRIES = 4


class UploadFailed(Exception):
    """Carries an error of the place past the code that handles errors of the store."""


class Uploads:
    """Writes the chunks of one backup in the background, bounded in number and bytes."""

    def __init__(self, place: BackupRepository, backup: str) -> None:
        self.sent_bytes = 0
        self._place = place
        self._backup = backup
        self._count = 0
        self._scope = Scope(place.runtime)
        self._running: deque[tuple[int, asyncio.Task[int]]] = deque()

    async def add(self, data: Buffer) -> Chunk:
        """Start to write a chunk. It is stored once ``drain`` returns. Raises: UploadFailed."""
        while self._running and (
            len(self._running) == CHUNKS_AT_ONCE
            or sum(size for size, _ in self._running) + len(data) > CHUNKS_AHEAD_BYTES
            or self._running[0][1].done()
        ):
            await self._wait_for_oldest()
        chunk = Chunk(self._backup, self._count, len(data), records.digest_of(data))
        self._count += 1
        self.sent_bytes += chunk.size
        task = self._scope.task(self._write(chunk, data), "upload of a backup")
        self._running.append((chunk.size, task))
        # Lets the request begin, because the caller may not wait for anything for a while.
        await self._place.runtime.sleep_ms(0)
        return chunk

    async def add_large(self, parts: Parts) -> Chunk:
        """Write a large object as one chunk. Raises: UploadFailed; the errors of ``parts``."""
        chunk = Chunk(self._backup, self._count, 0, "")
        self._count += 1
        of_source: list[WoodpeckerError] = []

        async def summed(checksum: Checksum) -> AsyncIterator[Buffer]:
            try:
                async with closing(parts()) as loaded:
                    async for part in loaded:
                        checksum.update(part)
                        yield part
            except WoodpeckerError as error:
                of_source.append(error)
                raise

        async def write() -> Chunk:
            of_source.clear()
            async with closing(summed(checksum := Checksum())) as data:
                await self._place.objects.write_stream(backup_place.chunk_key(chunk), data)
            self.sent_bytes += checksum.size_bytes
            return chunk._replace(size=checksum.size_bytes, digest=checksum.hex)

        # The other uploads would add their memory to that of this one.
        await self.drain()
        try:
            return await with_retries(
                self._place.runtime, write, OutcomeUnknown, Unavailable, tries=UPLOAD_TRIES
            )
        except WoodpeckerError as error:
            if of_source:
                raise
            raise UploadFailed from error

    async def drain(self) -> None:
        """Wait until all chunks are stored. Raises: UploadFailed."""
        while self._running:
            await self._wait_for_oldest()

    async def close(self) -> None:
        """Cancel what is under way."""
        await self._scope.clear()

    async def _wait_for_oldest(self) -> None:
        try:
            await self._running[0][1]
        except Exception as error:
            raise UploadFailed from error
        self._running.popleft()

    async def _write(self, chunk: Chunk, data: Buffer) -> int:
        async def parts() -> AsyncIterator[Buffer]:
            yield data

        objects, key = self._place.objects, backup_place.chunk_key(chunk)
        return await with_retries(
            self._place.runtime,
            lambda: objects.write_stream(key, parts()),
            OutcomeUnknown,
            Unavailable,
            tries=UPLOAD_TRIES,
        )


class ChunkOutput(Output):
    """Turns an export into chunks, and refers to those of the base for what has not changed.

    Args:
        base: the recipe of the same log in the backup's base, if there is one.
        is_stored: whether a chunk of the base is still in the place.
        finished: receives the chunk with the new recipe.
        is_full: share nothing with the base, and only compare the log with it.
    """

    def __init__(
        self,
        uploads: Uploads,
        base: Sequence[Frame],
        is_stored: Callable[[Chunk], bool],
        finished: Callable[[Chunk], None],
        advance: Advance | None,
        *,
        is_full: bool,
    ) -> None:
        super().__init__(advance)
        self._uploads = uploads
        self._finished = finished
        self._frames: list[Frame] = []
        self._chunks: list[Chunk] = []  # of the frame that comes next
        self._pending: list[Buffer] = []
        self._pending_bytes = 0
        self._objects = {
            frame.payload: frame
            for frame in _of_kind(base, form.OBJECT)
            if not is_full and all(map(is_stored, frame.chunks))
        }
        self._marks: list[tuple[int, int]] = []  # of the segment that comes next
        self._segment_bytes = 0
        segments = {_segment(frame): frame for frame in _of_kind(base, form.SEGMENT)}
        self._blocks = {segment.id: frame for segment, frame in segments.items()}
        if segments:
            chunks = (chunk for frame in segments.values() for chunk in frame.chunks)
            self.earlier = Earlier(
                log_id=records.decode_manifest(base[0].payload).log_id,
                segments=tuple(segments),
                register=records.decode_register(_of_kind(base, form.LAST)[0].payload),
                is_reusable=not is_full and all(map(is_stored, chunks)),
            )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        """Leave the chunks of an unfinished export to a pruning."""

    async def frame(self, kind: bytes, payload: Buffer) -> None:
        if kind == form.BLOCK:
            marked = self._marks[-1][1] if self._marks else 0
            if self._segment_bytes - marked >= self._coarsened(backup_place.MARK_BYTES):
                self._marks.append((parse_header(payload).base_seq, self._segment_bytes))
            self._segment_bytes += form.FRAME_BYTES + len(payload)
            await self._write(form.frame(kind, len(payload)))
            await self._write(payload)
        else:
            marks, self._marks, self._segment_bytes = tuple(self._marks), [], 0
            chunks = await self._take_chunks()
            self._append(Frame(kind.decode(), bytes(payload), chunks, marks=marks))

    async def add_object(self, name: str, info: ObjectInfo, data: Buffer) -> None:
        self.digests[name] = digest = records.digest_of(data)
        known = self._objects.get(name.encode())
        if known is not None and known.digest == digest:
            chunks = known.chunks
            self._count(len(data))
        else:
            await self._write(data)
            chunks = await self._take_chunks()
        self._append(Frame(form.OBJECT.decode(), name.encode(), chunks, info.etag, digest))

    async def add_large_object(self, name: str, info: ObjectInfo, parts: Parts) -> None:
        known = self._objects.get(name.encode())
        if known is not None and known.digest == await large_objects.digest_of_parts(parts()):
            chunks, digest = known.chunks, known.digest
        else:
            chunks = (await self._uploads.add_large(parts),)
            digest = chunks[0].digest
        self.digests[name] = digest
        self._count(info.size)
        self._append(Frame(form.OBJECT.decode(), name.encode(), chunks, info.etag, digest))

    def continue_after(self, attempt: ChunkOutput) -> None:
        """Reuse the objects of an attempt that the log has overtaken, so that this one is short."""
        self._objects |= attempt._objects
        self._objects |= {frame.payload: frame for frame in _of_kind(attempt._frames, form.OBJECT)}

    def reuse_blocks(self, segment_id: int) -> None:
        frame = self._blocks[segment_id]
        self._chunks, self._marks = list(frame.chunks), list(frame.marks)
        self._segment_bytes = _size(frame.chunks)
        self._count(self._segment_bytes)

    def reuse_object(self, name: str, info: ObjectInfo) -> bool:
        # An object never changes, but it may have been deleted and written again.
        frame = self._objects.get(name.encode())
        if (
            frame is None
            or not info.etag
            or (frame.etag, _size(frame.chunks)) != (info.etag, info.size)
            or not self.checks_of(name).keys() <= set(frame.checked)
        ):
            return False
        self.checked[name] = frame.checked
        self.digests[name] = frame.digest
        self._count(info.size)
        self._append(frame)
        return True

    async def finish(self) -> None:
        frames = self._frames
        for number, frame in enumerate(frames):
            is_object = frame.kind == form.OBJECT.decode()
            if is_object and (checked := self.checked[frame.payload.decode()]) != frame.checked:
                frames[number] = frame.changed(checked=checked)
        self._finished(await self._uploads.add(backup_place.encode_recipe(frames)))

    def _coarsened(self, usual_bytes: int) -> int:
        is_long = self.size_bytes > backup_place.LONG_LOG_BYTES
        return backup_place.LONG_CHUNK_BYTES if is_long else usual_bytes

    def _append(self, frame: Frame) -> None:
        self._frames.append(frame)
        self.checksum.update(frame.payload)
        self._count(len(frame.payload))

    async def _write(self, data: Buffer) -> None:
        rest = memoryview(data)
        while rest:
            room = self._coarsened(backup_place.CHUNK_BYTES) - self._pending_bytes
            part, rest = rest[:room], rest[room:]
            self._pending.append(part)
            self._pending_bytes += len(part)
            self._count(len(part))
            if len(part) == room:
                await self._flush()

    async def _flush(self) -> None:
        data, self._pending, self._pending_bytes = b"".join(self._pending), [], 0
        if data:
            self._chunks.append(await self._uploads.add(data))

    async def _take_chunks(self) -> tuple[Chunk, ...]:
        await self._flush()
        chunks, self._chunks = tuple(self._chunks), []
        return chunks


class ChunkFrames(Frames):
    """The frames of a log in a place. Call ``aclose`` afterwards."""

    def __init__(self, place: BackupRepository, recipe: Chunk, advance: Advance | None) -> None:
        super().__init__(advance)
        self._place = place
        self._recipe = recipe
        self._frames: AsyncGenerator[tuple[bytes, Buffer]] | None = None

    @property
    def where(self) -> str:
        return f"the log in {self._place.where(self._recipe)}, byte {self.offset}"

    async def start(self) -> None:
        await self.aclose()
        self.offset, self.left_bytes, self.checksum = 0, 0, Checksum()
        self._frames = self._walk(await self._place.recipe(self._recipe))

    async def next(self) -> tuple[bytes, memoryview, str]:
        assert self._frames is not None
        where = self.where
        if (found := await anext(self._frames, None)) is None:
            raise Corrupt(f"{where}: the recipe ends too early", where=where)
        return found[0], memoryview(found[1]), where

    async def next_part(self) -> Buffer:
        return (await self.next())[1]

    async def expect_end(self) -> None:
        assert self._frames is not None
        if await anext(self._frames, None) is not None:
            raise Corrupt(f"{self.where}: the recipe continues after its end", where=self.where)

    async def aclose(self) -> None:
        """Stop reading ahead."""
        if self._frames is not None:
            await self._frames.aclose()

    async def _walk(self, recipe: Sequence[Frame]) -> AsyncGenerator[tuple[bytes, Buffer]]:
        chunks = (chunk for frame in recipe for chunk in frame.chunks)
        async with closing(self._place.read_ahead(chunks)) as loaded:
            stream = ByteStream(loaded)
            for frame in recipe:
                kind, left = frame.kind.encode(), _size(frame.chunks)
                while left and kind == form.SEGMENT:
                    front = await stream.read(min(left, form.FRAME_BYTES))
                    _, size = form.parse_frame(front, where=self.where)
                    block = await stream.read(min(left - len(front), size))
                    left -= len(front) + len(block)
                    self._count(len(front) + len(block))
                    yield form.BLOCK, block
                if kind != form.TAIL:
                    self.checksum.update(frame.payload)
                self._count(len(frame.payload))
                if kind != form.OBJECT:
                    yield kind, frame.payload
                    continue
                name, self.left_bytes = form.pack_named(frame.payload.decode(), b""), left
                step = large_objects.PART_BYTES if large_objects.is_large(left) else left
                while name or self.left_bytes:
                    size = min(step, self.left_bytes)
                    self.left_bytes -= size
                    self._count(size)
                    yield kind, await stream.read(size, name)
                    name = b""


class ByteStream:
    """Reads consecutive chunks as one run of bytes."""

    def __init__(self, chunks: AsyncIterator[Buffer]) -> None:
        self._chunks = chunks
        self._rest = memoryview(b"")

    async def read(self, size: int, front: bytes = b"") -> Buffer:
        """Return ``front`` and the next ``size`` bytes."""
        parts: list[Buffer] = [front] if front else []
        while size:
            if not self._rest:
                self._rest = memoryview(await anext(self._chunks))
            parts.append(self._rest[:size])
            self._rest = self._rest[size:]
            size -= len(parts[-1])
        return parts[0] if len(parts) == 1 else b"".join(parts)


def _of_kind(frames: Sequence[Frame], kind: bytes) -> list[Frame]:
    return [frame for frame in frames if frame.kind == kind.decode()]


def _segment(frame: Frame) -> Segment:
    (segment,) = records.decode_page(frame.payload)
    assert isinstance(segment, Segment), "a recipe has a checksum"
    return segment


def _size(chunks: Sequence[Chunk]) -> int:
    return sum(chunk.size for chunk in chunks)
