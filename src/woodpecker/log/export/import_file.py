"""Creates a log from an export file, with the same seqs. It is verified before it appears.

The file is read twice. The first pass checks all of it and computes the digests of the new chain,
and the second writes the sealed objects. Until the last CAS the name is only reserved, so an
interrupted import is cleaned up like an interrupted deletion.
"""

import contextlib
import io
import logging
import os
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import field, replace
from functools import partial
from pathlib import Path
from typing import BinaryIO

from woodpecker.base.host.local_paths import local_path
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.file_pool import begin_step, close_if_late, run_limited, run_on_path
from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.waves import in_waves
from woodpecker.errors import Corrupt, InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.log.cursor import cursors_of
from woodpecker.log.environment import Environment
from woodpecker.log.export.export import (
    OBJECTS_AHEAD_BYTES,
    OBJECTS_AT_ONCE,
    ExportCallback,
    ExportReport,
)
from woodpecker.log.export.export_output import Advance
from woodpecker.log.formats import export_file as form
from woodpecker.log.formats import keys, records
from woodpecker.log.formats.block import Block, Buffer
from woodpecker.log.formats.checksum import Checksum
from woodpecker.log.formats.holds import holders_of
from woodpecker.log.integrity import large_objects
from woodpecker.log.integrity.chain import ChainScan
from woodpecker.log.integrity.notes import note_import
from woodpecker.log.integrity.sealed_objects import check_sealed
from woodpecker.log.metadata.history import History
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.metadata.serials import raise_serial
from woodpecker.log.rules import recovery_holds
from woodpecker.log.rules.commands import ImportLog, SpillPage
from woodpecker.log.rules.ids import Kind, State, check_name
from woodpecker.log.rules.manifest import Anchor, Claim, End, Manifest, Options, Segment
from woodpecker.log.rules.register import EMPTY_REGISTER, Register
from woodpecker.log.rules.retention import fold_due, spill_due
from woodpecker.log.rules.service_logs import may_be_used
from woodpecker.log.rules.transitions import apply
from woodpecker.log.storage.base import WideStream
from woodpecker.log.upkeep.deletion import delete_log

PASSES = 2
READ_BYTES = 4 << 20
LISTING_TIMEOUT_MS = 120_000

_log = logging.getLogger("woodpecker")


async def import_log(
    env: Environment,
    name: str,
    path: str | os.PathLike[str],
    *,
    progress: ExportCallback | None = None,
) -> ExportReport:
    """Make the log ``name`` from an export file: same seqs, payloads, headers, times and registers.

    The new log has an id of its own, so the chain digests differ from the exported ones. Its options
    are those of the exported log, but the mode follows the store if that mode cannot be used here.
    Args:
        path: made by ``export_log``.
    Raises:
        AlreadyExists: a log of that name is there. Corrupt(where=): the file is damaged; nothing
        was made. InvalidRequest: no such file, or a newer format. NotFound: the log was deleted
        during the import. Unavailable, OutcomeUnknown.
    Cancellation: nothing appears; what was written is removed now, or by ``gc`` after a kill.
    """
    check_name(name)
    async with file_frames(local_path(path, "an export")) as frames:
        return await import_frames(env, name, frames, progress=progress)


async def import_frames(
    env: Environment,
    name: str,
    frames: Frames,
    *,
    progress: ExportCallback | None = None,
    adjust: Callable[[Options, Sequence[Segment]], Options] = lambda options, _: options,
    claim: Claim | None = None,
) -> ExportReport:
    """Like ``import_log``, but from any source of frames.

    ``adjust`` may change the log's options, and ``claim`` is that of the service which gets it.
    """
    check_name(name)
    log_id = env.runtime.token()
    plan = await _Plan(frames, log_id, progress).make()
    options = adjust(_fitting(env, plan.head.options), plan.segments)
    new = _bare(plan, name, log_id, options, env.runtime.now_us() // 1000)
    reserved = replace(new, deleting=True, epoch=0, next_seq=0, trim_point=0, anchor=Anchor())
    await env.catalog.change(name, ImportLog(log_id=log_id, manifest=reserved))
    try:
        full = replace(await _Writing(env, new, plan, frames).run(), claim=claim)
        await env.catalog.change(name, ImportLog(log_id=log_id, manifest=full))
    except BaseException:
        with contextlib.suppress(WoodpeckerError):
            # The last step may have taken effect, and a writer may have opened the log since.
            found = (await env.catalog.load(name)).manifest
            if found is not None and found.epoch <= new.epoch:
                await delete_log(env, name, force=True, log_id=log_id)
        raise
    await note_import(env, full)
    await _warn_without_nodes(env, new)
    return plan.report


async def preview_import(
    frames: Frames, like: Manifest, adjust: Callable[[Options, Sequence[Segment]], Options]
) -> Manifest:
    """Return the manifest, without segments, of an import with the id of ``like``. Raises: Corrupt."""
    plan = await _Plan(frames, like.log_id, None).make()
    options = adjust(plan.head.options, plan.segments)
    return _bare(plan, like.name, like.log_id, options, like.created_at_ms)


async def _warn_without_nodes(env: Environment, manifest: Manifest) -> None:
    # A restore chooses the mode of a service's logs itself.
    if manifest.options.mode is not Kind.QUORUM or may_be_used(manifest.name):
        return
    with contextlib.suppress(WoodpeckerError):
        if not await NodeRecords(env.catalog.store, env.runtime).all():
            _log.warning(
                "log %r is in mode quorum, and this store has no LogStore nodes to write to: start "
                "them, or run `woodpecker log alter %s --mode %s`",
                manifest.name, manifest.name, env.adapters.default_kind,
            )  # fmt: skip


def _fitting(env: Environment, options: Options) -> Options:
    """Return the exported log's options, with this store's defaults for those that it cannot use."""
    if env.default_sealing == "rewrite":
        options = replace(options, sealing="rewrite")
    try:
        env.adapters.check_kind(options.mode, "")
    except InvalidRequest:
        return replace(options, mode=env.adapters.default_kind)
    return options


class Frames(ABC):
    """The frames of an export, one after the other. Every method can raise Corrupt.

    Attributes:
        offset: the size of the frames since ``start``.
        checksum: what the last frame must record.
        left_bytes: how much of a large object ``next`` has left for ``next_part``.
    """

    def __init__(self, advance: Advance | None) -> None:
        self.offset = self.left_bytes = 0
        self.checksum = Checksum()
        self._advance = advance

    @property
    @abstractmethod
    def where(self) -> str:
        """The location of the next frame, for error messages."""

    @abstractmethod
    async def start(self) -> None:
        """Go to the first frame."""

    @abstractmethod
    async def next(self) -> tuple[bytes, memoryview, str]:
        """Return the next frame's type, payload and location. TAIL is the last.

        The payload of a large object may end anywhere after its name.
        """

    @abstractmethod
    async def next_part(self) -> Buffer:
        """Return more of a large object. Call it until ``left_bytes`` is 0."""

    @abstractmethod
    async def expect_end(self) -> None:
        """Check that nothing follows the last frame."""

    def _count(self, size_bytes: int) -> None:
        self.offset += size_bytes
        if self._advance is not None:
            self._advance(size_bytes)


@contextlib.asynccontextmanager
async def file_frames(path: Path, advance: Advance | None = None) -> AsyncIterator[Frames]:
    """Open an export file. Raises: InvalidRequest, Unavailable."""
    try:
        file = await run_on_path(path, lambda: close_if_late(path.open("rb")))
    except OSError as error:
        raise InvalidRequest(f"{path} cannot be read: {error.strerror or error}") from error
    try:
        yield _FileFrames(path, file, advance)
    finally:
        with contextlib.suppress(Unavailable):
            await run_limited(str(path), file.close)


class _FileFrames(Frames):
    def __init__(self, path: Path, file: BinaryIO, advance: Advance | None) -> None:
        super().__init__(advance)
        self._path = path
        self._file = file
        self._ahead = io.BytesIO()
        self._position = 0

    @property
    def where(self) -> str:
        return f"{self._path} byte {self.offset}"

    async def start(self) -> None:
        self._ahead, self._position = io.BytesIO(), 0
        magic = await self._read(len(form.MAGIC))
        if bytes(magic) != form.MAGIC:
            raise Corrupt(f"{self._path} is not a Woodpecker export file", where=str(self._path))
        self.offset, self.checksum = 0, Checksum()
        self.checksum.update(magic)
        self._count(len(magic))

    async def next(self) -> tuple[bytes, memoryview, str]:
        where = self.where
        front = await self._read(form.FRAME_BYTES)
        kind, size = form.parse_frame(front, where=where)
        is_large = kind == form.OBJECT and large_objects.is_large(size)
        self.left_bytes = max(0, size - form.LONGEST_NAME_BYTES) if is_large else 0
        size -= self.left_bytes
        payload = await self._read(size)
        if len(payload) != size:
            raise Corrupt(f"{where}: the export file ends too early", where=where)
        if kind != form.TAIL:
            self.checksum.update(front)
            self.checksum.update(payload)
        self._count(len(front) + size)
        return kind, memoryview(payload), where

    async def next_part(self) -> Buffer:
        part = await self._read(min(self.left_bytes, large_objects.PART_BYTES))
        if not part:
            raise Corrupt(f"{self.where}: the export file ends too early", where=self.where)
        self.left_bytes -= len(part)
        self.checksum.update(part)
        self._count(len(part))
        return part

    async def expect_end(self) -> None:
        if await self._read(1):
            raise Corrupt(
                f"{self.where}: there is unexpected data after the end of the export",
                where=self.where,
            )

    async def _read(self, size: int) -> bytes:
        data = self._ahead.read(size)
        if len(data) < size:
            # Reading ahead spares small frames a thread each.
            read = partial(self._read_at, self._position + len(data), max(size, READ_BYTES))
            self._ahead = io.BytesIO(await run_on_path(self._path, read))
            data += self._ahead.read(size - len(data))
        self._position += len(data)
        return data

    def _read_at(self, position: int, size: int) -> bytes:
        begin_step(size)
        try:
            self._file.seek(position)
            return self._file.read(size)
        except OSError as error:
            raise InvalidRequest(f"{self._path} cannot be read: {error}") from error


@dataclass(slots=True, kw_only=True)
class _Planned:
    """The verified result of the first pass, with the digests of the new chain."""

    head: Manifest
    tail: Manifest
    before: Register  # at the anchor
    after: Register  # at the end
    segments: list[Segment] = field(default_factory=list)  # of the new log, CLOSED
    report: ExportReport


class _Plan:
    """The first pass, which checks everything and writes nothing."""

    def __init__(self, frames: Frames, log_id: str, progress: ExportCallback | None) -> None:
        self._frames = frames
        self._log_id = log_id
        self._progress = progress
        self._segments: list[Segment] = []
        self._scan: ChainScan | None = None
        self._first_digest = b""
        self._entries = self._blocks = self._objects = self._cursors = 0

    async def make(self) -> _Planned:
        frames = self._frames
        await frames.start()
        head = records.decode_manifest(await self._expect(form.HEAD), where=frames.where)
        before = records.decode_register(await self._expect(form.REGISTER), where=frames.where)
        self._head, self._register = head, before
        self._seq, self._digest = head.anchor.seq, head.anchor.digest
        self._chained = bytes.fromhex(self._digest)  # of the new chain
        last: Register | None = None
        while True:
            kind, payload, where = await frames.next()
            if kind == form.TAIL:
                break
            if kind == form.LAST:
                last = records.decode_register(payload, where=where)
            else:
                self._take(kind, payload, where)
            while frames.left_bytes:
                await frames.next_part()
        tail = form.parse_tail(payload, frames.checksum.bytes, where=where)
        await frames.expect_end()
        self._check_end(tail, last, where)
        return _Planned(
            head=head,
            tail=tail,
            before=before,
            after=self._register,
            segments=self._segments,
            report=self._report(tail),
        )

    async def _expect(self, wanted: bytes) -> memoryview:
        kind, payload, where = await self._frames.next()
        if kind != wanted:
            raise Corrupt(f"{where}: found {kind!r}, expected {wanted!r}", where=where)
        return payload

    def _take(self, kind: bytes, payload: memoryview, where: str) -> None:
        if kind == form.BLOCK:
            self._take_block(Block.parse(payload, where=where))
        elif kind == form.SEGMENT:
            self._take_segment(payload, where)
        elif kind == form.OBJECT:
            form.unpack_named(payload, where=where)
            self._objects += 1
        elif kind == form.CURSOR:
            records.decode_cursor(form.unpack_named(payload, where=where)[1], where=where)
            self._cursors += 1
        else:
            raise Corrupt(f"{where}: {kind!r} does not belong here", where=where)

    def _take_block(self, block: Block) -> None:
        header = block.header
        if self._scan is None:
            started = Segment(
                id=header.segment_id,
                kind=Kind.OBJECT,
                state=State.OPEN,
                epoch=header.epoch,
                token="",
                base_seq=self._seq,
                prev_digest=self._digest,
            )
            self._scan = ChainScan(self._head.log_id, started, f"segment {header.segment_id}")
            self._first_digest = self._chained
        self._scan.add(block)
        self._chained = form.rebase(block, self._log_id, self._chained).header.digest
        self._entries += block.count
        self._blocks += 1
        if self._progress is not None:
            self._progress(self._entries, self._entries)

    def _take_segment(self, payload: memoryview, where: str) -> None:
        items = records.decode_page(payload, where=where)
        scan, self._scan = self._scan, None
        told = items[0] if len(items) == 1 else None
        if scan is None or not isinstance(told, Segment):
            raise Corrupt(f"{where}: a segment without blocks", where=where)
        scan.segment = replace(scan.segment, end=told.end)
        scan.finish()
        if (told.id, told.epoch, told.base_seq, told.prev_digest) != (
            scan.segment.id, scan.segment.epoch, self._seq, self._digest,
        ):  # fmt: skip
            raise Corrupt(f"{where}: the segment does not fit its blocks", where=where)
        assert told.end is not None
        self._register = scan.register(self._register)
        self._seq, self._digest = told.end.seq, told.end.digest
        self._segments.append(
            replace(
                told,
                kind=Kind.OBJECT,
                place=None,
                ensemble=None,
                prev_digest=self._first_digest.hex(),
                end=End(block=told.end.block, seq=told.end.seq, digest=self._chained.hex()),
                bytes=scan.bytes,
            )
        )

    def _check_end(self, tail: Manifest, last: Register | None, where: str) -> None:
        found = (self._seq, self._digest, self._register, None)
        if found != (tail.next_seq, tail.digest, last, self._scan):
            raise Corrupt(f"{where}: the totals do not match the contents of the file", where=where)

    def _report(self, tail: Manifest) -> ExportReport:
        return ExportReport(
            first_seq=self._head.anchor.seq,
            next_seq=tail.next_seq,
            digest=self._chained.hex(),
            entries=self._entries,
            blocks=self._blocks,
            segments=len(self._segments),
            objects=self._objects,
            cursors=self._cursors,
            bytes=self._frames.offset,
            checksum=self._frames.checksum.hex,
        )


def _bare(plan: _Planned, name: str, log_id: str, options: Options, now_ms: int) -> Manifest:
    """The new log without segments and registers."""
    head, tail = plan.head, plan.tail
    return Manifest(
        name=name,
        log_id=log_id,
        created_at_ms=now_ms,
        epoch=max([1, *(segment.epoch for segment in plan.segments)]),
        options=options,
        attributes=head.attributes,
        next_segment_id=tail.next_segment_id,
        next_seq=tail.next_seq,
        digest=plan.report.digest,
        timestamp_us=tail.timestamp_us,
        anchor=replace(head.anchor, register=EMPTY_REGISTER),
        trim_point=max(head.trim_point, head.anchor.seq),
        ended=tail.ended,
        losses=head.losses,
    )


class _Writing:
    """The second pass, which writes the objects of the new log."""

    def __init__(
        self, env: Environment, manifest: Manifest, plan: _Planned, frames: Frames
    ) -> None:
        self._env = env
        self._manifest = manifest
        self._plan = plan
        self._frames = frames
        self._objects = env.adapters.objects(manifest.storages[0])
        self._history = History(self._objects, env.runtime)
        self._register = plan.before
        self._chained = bytes.fromhex(manifest.anchor.digest)

    async def run(self) -> Manifest:
        await self._frames.start()
        for _ in (form.HEAD, form.REGISTER):
            await self._frames.next()
        segments = [await self._segment(segment) for segment in self._plan.segments]
        await self._rest()
        manifest = await self._with_registers(segments)
        return await self._with_pages(replace(manifest, segments=tuple(segments)))

    async def _segment(self, segment: Segment) -> Segment:
        assert segment.end is not None
        log_id = self._manifest.log_id
        key = keys.sealed(log_id, segment.id, segment.end.seq, segment.end.digest)
        scan = ChainScan(log_id, segment, f"segment {segment.id}")
        await self._objects.write_stream(key, WideStream(self._parts(scan), 0, is_read_back=True))
        check = await check_sealed(self._objects, key, log_id, segment)
        self._register = check.register
        return replace(segment, state=State.SEALED, sealed=check.sealed)

    async def _parts(self, scan: ChainScan) -> AsyncIterator[Buffer]:
        offsets: list[int] = []
        offset, pending, size = 0, list[Buffer](), 0
        while not scan.is_complete:
            _, payload, where = await self._frames.next()
            block = form.rebase(
                Block.parse(payload, where=where), self._manifest.log_id, self._chained
            )
            scan.add(block)
            self._chained = block.header.digest
            offsets.append(offset)
            offset += block.header.size_bytes
            pending.append(block.buffer)
            size += len(block.buffer)
            if size >= READ_BYTES:
                yield b"".join(pending)
                pending, size = [], 0
        await self._frames.next()  # SEGM
        scan.finish()
        yield b"".join([*pending, scan.tail(self._register, offsets, offset)])

    async def _rest(self) -> None:
        """Import the objects of higher layers, and the cursors."""
        log_id, cursors = self._manifest.log_id, cursors_of(self._env)
        written = set[str]()
        wave: list[tuple[str, Buffer]] = []
        while True:
            kind, payload, where = await self._frames.next()
            is_large = sum(len(data) for _, data in wave) >= OBJECTS_AHEAD_BYTES
            if kind != form.OBJECT or len(wave) == OBJECTS_AT_ONCE or is_large:
                await in_waves(self._write_object, wave, OBJECTS_AT_ONCE)
                wave = []
            if kind == form.TAIL:
                # This pass may have read other bytes than the first.
                form.parse_tail(payload, self._frames.checksum.bytes, where=where)
                await self._wait_until_listed(written)
                return
            if kind == form.OBJECT:
                name, data = form.unpack_named(payload, where=where)
                key = keys.caller_object(log_id, name)
                if self._frames.left_bytes:
                    await self._objects.write_stream(key, self._large_object(data))
                else:
                    wave.append((key, data))
                written.add(key)
            elif kind == form.CURSOR:
                name, data = form.unpack_named(payload, where=where)
                cursor = records.decode_cursor(data, where=where)
                # Older versions exported holds, and cursors that had moved on during the export.
                if holders_of(name, cursor) is None:
                    cursor = replace(cursor, position=min(cursor.position, self._manifest.next_seq))
                    await cursors.change(log_id, name, partial(_always, cursor))
                if name == recovery_holds.CURSOR:
                    # The copy's retention stays paused, so ``status`` must show that too.
                    key = keys.HOLDS + self._manifest.name
                    await raise_serial(self._env.catalog.store, self._env.runtime, key, 1)

    async def _large_object(self, first: Buffer) -> AsyncIterator[Buffer]:
        yield first
        while self._frames.left_bytes:
            yield await self._frames.next_part()

    async def _write_object(self, keyed: tuple[str, Buffer]) -> None:
        key, data = keyed
        await self._objects.write_stream(key, _once(data))

    async def _wait_until_listed(self, missing: set[str]) -> None:
        """Some stores list new objects late, and a restore finds its checkpoints by listing them."""
        backoff = Backoff(self._env.runtime, timeout_ms=LISTING_TIMEOUT_MS)
        while missing:
            async for page in self._objects.list(keys.objects_prefix(self._manifest.log_id)):
                missing -= {info.key for info in page}
            if missing and backoff.is_overdue():
                raise Unavailable(
                    f"{self._objects.url} still does not list {min(missing)}, which was written "
                    f"{LISTING_TIMEOUT_MS // 1000} s ago: try the import again later"
                )
            if missing:
                await backoff.pause()

    async def _with_registers(self, segments: list[Segment]) -> Manifest:
        log_id, manifest, history = self._manifest.log_id, self._manifest, self._history
        first = manifest.anchor.first_segment
        before, before_key = await history.store_register(
            log_id, first, self._plan.before, is_anchor=True
        )
        last_id = segments[-1].id if segments else first
        after, after_key = await history.store_register(log_id, last_id, self._plan.after)
        anchor = replace(manifest.anchor, register=before, register_key=before_key)
        return replace(manifest, anchor=anchor, register=after, register_key=after_key)

    async def _with_pages(self, manifest: Manifest) -> Manifest:
        """Spill as the background worker would, before anybody sees the log."""
        while True:
            segments, run = spill_due(manifest), fold_due(manifest)
            log_id = manifest.log_id
            if segments:
                page = await self._history.store_page(log_id, 0, segments)
            elif run is not None:
                level, first, end = run
                items = manifest.pages[first:end]
                page = await self._history.store_page(log_id, level + 1, items)
            else:
                return manifest
            spilled = apply(manifest, SpillPage(log_id=log_id, page=page))
            assert isinstance(spilled, Manifest), "the page covers what is due"
            manifest = spilled


def _always(wanted: records.Cursor, _found: records.Cursor | None) -> records.Cursor:
    return wanted


async def _once(data: Buffer) -> AsyncIterator[Buffer]:
    yield data
