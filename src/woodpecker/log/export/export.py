"""Export: one log, as it is now, in one portable, verified file (``log/formats/export_file.py``)."""

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from woodpecker.base.host.local_paths import local_path
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.prefetch import PrefetchLoad, closing, in_order
from woodpecker.errors import Corrupt, InvalidRequest, NotFound, Unavailable
from woodpecker.log.cursor import cursors_of, ordinary_cursors
from woodpecker.log.environment import Environment
from woodpecker.log.export.export_output import Earlier, FileOutput, Output, Vanished
from woodpecker.log.formats import export_file as form
from woodpecker.log.formats import keys, records
from woodpecker.log.formats.block import Block, Buffer
from woodpecker.log.formats.checksum import Checksum
from woodpecker.log.integrity.chain import ChainScan
from woodpecker.log.integrity.large_objects import Checker, in_parts, is_large
from woodpecker.log.metadata.cursors import StoredCursor
from woodpecker.log.objects import LogObjects
from woodpecker.log.read.reader_start import find_acknowledged_tail
from woodpecker.log.rules import snapshots
from woodpecker.log.rules.ids import ZERO_DIGEST, State
from woodpecker.log.rules.manifest import Anchor, Manifest, Segment
from woodpecker.log.rules.register import EMPTY_REGISTER, Register
from woodpecker.log.storage.base import ObjectInfo, ObjectStore
from woodpecker.log.stores import any_copy
from woodpecker.log.upkeep.holds import holding
from woodpecker.log.upkeep.kept import on_kept
from woodpecker.log.write.checkpoints import register_before

MOVED_TRIES = 8
OBJECTS_AT_ONCE, OBJECTS_AHEAD_BYTES = 32, 32 << 20

ExportCallback = Callable[[int, int], None]
"""A callback that periodically receives the number of entries done and the total."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExportReport:
    """What ``Log.export`` wrote or ``Client.import_log`` read.

    Attributes:
        first_seq, next_seq: The range of the entries. ``next_seq`` is exclusive.
        digest: The hash of the last block before ``next_seq``. Each block contains the hash of the
            previous one, so the digest also covers all earlier blocks.
        entries, blocks, segments, objects, cursors: How many of each the file holds.
        bytes: The size of the file.
        checksum: The checksum that is recorded in the file.
    """

    first_seq: int
    next_seq: int
    digest: str
    entries: int
    blocks: int
    segments: int
    objects: int
    cursors: int
    bytes: int
    checksum: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Start:
    """The parts of a log that change in place."""

    manifest: Manifest
    cursors: list[StoredCursor]


@dataclass(frozen=True, slots=True, kw_only=True)
class ExportExtent(Start):
    """The same with a tail that was read afterwards, so that no cursor stands beyond it.

    ``is_certain`` is False if entries beyond the tail may have been acknowledged [C222].
    """

    tail: int
    is_certain: bool = True

    def uncertain_end(self, step: str) -> Unavailable:
        """Return the error of a copy that is not ``is_certain``, which says to repeat ``step``."""
        return Unavailable(
            f"log {self.manifest.name!r} has lost its writer or too many replicas, so acknowledged "
            f"entries from seq {self.tail} on may be missing: start its members or run "
            f"`woodpecker log recover`, and {step} again"
        )


async def read_start(env: Environment, name: str, log_id: str) -> Start:
    """Read a log's manifest and cursors. Raises: NotFound, Corrupt, Unavailable."""
    manifest = await env.catalog.read(name, log_id=log_id)
    return Start(manifest=manifest, cursors=await ordinary_cursors(env, log_id))


async def with_tail(env: Environment, start: Start) -> ExportExtent:
    """Add the present tail to what was read earlier. Raises: as ``read_start``."""
    manifest = start.manifest
    tail, is_certain = await find_acknowledged_tail(env, manifest.name, manifest.log_id)
    return ExportExtent(manifest=manifest, cursors=start.cursors, tail=tail, is_certain=is_certain)


async def take_snapshot(env: Environment, name: str, log_id: str) -> ExportExtent:
    """Read what ``export_until`` needs of the log as it is now. Raises: as ``read_start``."""
    return await with_tail(env, await read_start(env, name, log_id))


async def export_until(
    env: Environment, snapshot: ExportExtent, end: int | None, output: Output
) -> ExportReport:
    """Export a log as it was earlier. The caller should have held it since before the snapshot.

    Args:
        end: where the export ends. It is the end of a block, at or after the snapshot's tail.
            With None, it ends anywhere from that tail on.

    Raises: as ``export_log``.
    """
    name, log_id = snapshot.manifest.name, snapshot.manifest.log_id
    manifest = await env.catalog.read(name, log_id=log_id)
    # The newer manifest knows where the segments are now, but a later trim must not be exported.
    if manifest.trim_point != snapshot.manifest.trim_point:
        manifest = snapshot.manifest
    export = _Export(env, name, log_id, None, is_end_exact=end is not None)
    tail = snapshot.tail if end is None else end
    async with output:
        report = await export.write(output, replace(snapshot, manifest=manifest, tail=tail))
        await output.finish()
    return report


async def export_log(
    env: Environment,
    name: str,
    log_id: str,
    path: str | os.PathLike[str],
    *,
    progress: ExportCallback | None = None,
) -> ExportReport:
    """Write the readable part of a log, up to the tail as it is now, with cursors, into one file.

    Every block is verified on the way. The file appears under its name only when it is complete and
    on disk; an existing one is replaced. It begins with the segment that holds the trim point.
    Retention waits until the export is over, unless the client is read-only [L33].
    Raises:
        NotFound: no such log. Corrupt: it is damaged. InvalidRequest: the path cannot be written.
        Unavailable: a store does not answer, the log's end is not known, or it was trimmed faster
            than it could be read.
    Cancellation: nothing is left behind. Only a killed process leaves ``<path>.part``.
    """
    output = FileOutput(local_path(path, "an export"))
    export = _Export(env, name, log_id, progress)
    async with output, holding(env, name, log_id):
        snapshot = await take_snapshot(env, name, log_id)
        if not snapshot.is_certain:
            raise snapshot.uncertain_end("export it")
        report = await export.write(output, snapshot)
        # Such a copy must not replace an earlier export, which may have what the log has lost.
        for damage in output.damage:
            text = f"{damage}, so it is not exported: `woodpecker backup` copies all that is intact"
            raise Corrupt(text, where=name)
        await output.finish()
    return report


def exported_log(path: Path) -> str | None:
    """Return the name of the log in an export file, or None for other files. Raises: OSError."""
    with path.open("rb") as file:
        if file.read(len(form.MAGIC)) != form.MAGIC:
            return None
        try:
            kind, size = form.parse_frame(file.read(form.FRAME_BYTES), where=str(path))
            if kind != form.HEAD:
                return None
            return records.decode_manifest(file.read(size), where=str(path)).name
        except Corrupt, InvalidRequest:  # damaged, or of a newer version
            return None


class _Export:
    """One walk over the log. Unless its end is exact, it may continue to the end of a segment."""

    def __init__(
        self,
        env: Environment,
        name: str,
        log_id: str,
        progress: ExportCallback | None,
        *,
        is_end_exact: bool = False,
    ) -> None:
        self._is_end_exact = is_end_exact
        self._env = env
        self._name = name
        self._log_id = log_id
        self._progress = progress
        self._register: Register = EMPTY_REGISTER
        self._digest = ZERO_DIGEST
        self._timestamp_us = 0
        self._first_seq = self._next_seq = self._next_segment = self._until = 0
        self._entries = self._blocks = self._segments = 0
        self._scan: ChainScan | None = None  # of the segment being written

    async def write(self, output: Output, snapshot: ExportExtent) -> ExportReport:
        self._until = snapshot.tail
        manifest, anchor = await self._write_head(output, snapshot.manifest)
        if output.earlier is not None:
            segment = await self._compare(output, manifest, snapshot, output.earlier)
            if segment is not None and output.earlier.is_reusable:
                await self._reuse(output, segment, output.earlier)
        await self._write_segments(output, manifest)
        objects = await self._write_objects(output)
        await self._check_replicas(output, snapshot.cursors)
        cursors = await self._write_cursors(output, snapshot.cursors)
        return await self._write_tail(output, manifest, anchor, objects, cursors)

    async def _write_head(self, output: Output, manifest: Manifest) -> tuple[Manifest, Anchor]:
        manifest, anchor = await on_kept(self._env, manifest, self._find_beginning)
        self._first_seq = self._next_seq = anchor.seq
        self._next_segment, self._digest = anchor.first_segment, anchor.digest
        output.earliest = max(manifest.trim_point, anchor.seq)
        await output.frame(form.HEAD, form.encode_head(manifest, anchor))
        await output.frame(form.REGISTER, records.encode_register(self._register))
        return manifest, anchor

    async def _find_beginning(self, manifest: Manifest) -> tuple[Manifest, Anchor]:
        """Find the first kept segment that extends past the trim point, and the register before it."""
        first = None
        async with closing(self._env.segments(manifest)) as segments:
            async for segment in segments:
                if segment.end is None or segment.end.seq > manifest.trim_point:
                    first = segment
                    break
        if first is None:
            history = self._env.history(manifest)
            self._register = await history.load_register(manifest.register, manifest.register_key)
            seq, digest, number = manifest.next_seq, manifest.digest, manifest.next_segment_id
        else:
            self._register = await register_before(self._env, manifest, first)
            seq, digest, number = first.base_seq, first.prev_digest, first.id
        return manifest, Anchor(first_segment=number, seq=seq, digest=digest)

    async def _compare(
        self, output: Output, manifest: Manifest, snapshot: ExportExtent, earlier: Earlier
    ) -> Segment | None:
        """Return the segment with the last block of an earlier export, if the log still has that.

        Each block holds the digest of the one before, so the log then has them all.
        """
        last, segment = earlier.segments[-1], None
        assert last.end is not None
        if earlier.log_id != self._log_id or last.id < self._next_segment:
            return None
        if last.end.seq <= self._until:
            segment = await on_kept(self._env, manifest, partial(self._continuation, last))
        output.has_diverged = segment is None and snapshot.is_certain
        return segment

    async def _reuse(self, output: Output, segment: Segment, earlier: Earlier) -> None:
        """Take over the blocks of an earlier export, and continue in ``segment`` where it ends."""
        kept = [old for old in earlier.segments if old.id >= self._next_segment]
        last = kept[-1]
        assert last.end is not None
        if (kept[0].base_seq, kept[0].prev_digest) != (self._next_seq, self._digest):
            return
        if self._is_end_exact and last.base_seq >= self._until:
            return
        for known in kept:
            assert known.end is not None
            output.reuse_blocks(known.id)
            self._entries += known.end.seq - known.base_seq
            self._blocks += known.end.block + 1
            if known is not last:
                await self._end_segment(output, known)
        self._scan = self._new_scan(segment)
        self._scan.skip(last)
        self._next_seq, self._next_segment, self._register = last.end.seq, last.id, earlier.register

    async def _continuation(self, known: Segment, manifest: Manifest) -> Segment | None:
        """Return the log's segment that begins with the blocks of ``known``, if there is one."""
        end = known.end
        assert end is not None
        async with closing(self._env.segments(manifest, from_seq=end.seq)) as segments:
            segment = await anext(segments, None)
            while segment is not None and segment.id < known.id:
                segment = await anext(segments, None)
        if segment is None or segment.id != known.id:
            return None
        if segment.end is not None and segment.end.block <= end.block:
            return segment if segment.end == end else None
        async with self._blocks_from(manifest, segment, end.seq) as blocks:
            async for block in blocks:
                if block.header.number >= end.block:
                    return segment if block.header.digest.hex() == end.digest else None
        raise NotFound(f"block {end.block} is no longer in segment {segment.id}")

    async def _write_segments(self, output: Output, manifest: Manifest) -> None:
        tries = 0
        while True:
            before = self._blocks
            try:
                await self._write_known(output, manifest)
                return
            except NotFound as error:  # sealed, spilled or trimmed meanwhile
                tries = 0 if self._blocks > before else tries + 1
                manifest = await self._env.catalog.read(self._name, log_id=self._log_id)
                if tries == MOVED_TRIES or manifest.anchor.seq > self._next_seq:
                    raise Unavailable(
                        f"log {self._name!r} was trimmed faster than it could be exported "
                        f"({error}); try again"
                    ) from error

    async def _write_known(self, output: Output, manifest: Manifest) -> None:
        async with closing(self._env.segments(manifest, from_seq=self._next_seq)) as segments:
            async for segment in segments:
                if self._is_end_exact and segment.base_seq >= self._until:
                    break
                is_new = segment.id >= self._next_segment
                if is_new and segment.base_seq <= self._until:
                    await self._write_segment(output, manifest, segment)
        if self._next_seq < self._until or (self._scan is not None and self._scan.blocks):
            raise NotFound(f"seq {self._next_seq} is in a segment that was opened meanwhile")

    async def _write_segment(self, output: Output, manifest: Manifest, segment: Segment) -> None:
        """Write a segment's blocks and then its description. A repeated call resumes the work."""
        if self._scan is None or not self._scan.blocks:
            self._scan = self._new_scan(segment)
        elif self._scan.segment.id != segment.id:
            raise NotFound(f"the rest of segment {self._scan.segment.id} is gone")
        scan, scan.segment = self._scan, segment
        is_partial = segment.end is None or (self._is_end_exact and segment.end.seq > self._until)

        def is_done() -> bool:
            return scan.is_complete or (is_partial and scan.next_seq >= self._until)

        if not (scan.blocks and is_done()):
            async with self._blocks_from(manifest, segment, scan.next_seq) as blocks:
                async for block in blocks:
                    if block.header.number >= scan.blocks:
                        await self._write_block(output, scan, block)
                    if is_done():
                        break
        if not is_partial:
            scan.finish()
        elif scan.next_seq < self._until:
            # The reader of an open segment takes a missing block for the end, but this one was
            # closed, and perhaps sealed and removed, since the manifest was read.
            raise NotFound(f"seq {scan.next_seq} is no longer in the open segment {segment.id}")
        if scan.blocks:
            await self._end_segment(output, _described(scan))
            self._register = scan.register(self._register)
        self._next_segment = segment.id + 1
        self._scan = None

    def _new_scan(self, segment: Segment) -> ChainScan:
        return ChainScan(self._log_id, segment, f"log {self._name!r} segment {segment.id}")

    @asynccontextmanager
    async def _blocks_from(
        self, manifest: Manifest, segment: Segment, next_seq: int
    ) -> AsyncIterator[AsyncIterator[Block]]:
        source = any_copy(self._env, manifest, segment)
        try:
            # Starting at the last entry written, and not after it, skips no block without entries.
            async with closing(source.blocks(max(segment.base_seq, next_seq - 1))) as blocks:
                yield blocks
        finally:
            await source.close()

    async def _end_segment(self, output: Output, described: Segment) -> None:
        assert described.end is not None
        await output.frame(form.SEGMENT, records.encode_page((described,)))
        self._digest = described.end.digest
        self._timestamp_us = max(self._timestamp_us, described.last_timestamp_us)
        self._segments += 1

    async def _write_block(self, output: Output, scan: ChainScan, block: Block) -> None:
        scan.add(block)
        await output.frame(form.BLOCK, block.buffer)
        self._next_seq = scan.next_seq
        self._entries += block.count
        self._blocks += 1
        if self._progress is not None:
            done = self._next_seq - self._first_seq
            self._progress(done, max(done, self._until - self._first_seq))

    async def _write_objects(self, output: Output) -> int:
        """Write the objects of layers above, from all storages, and return their number."""
        # Read the manifest again, because a storage may have been added since the export began.
        manifest = await self._env.catalog.read(self._name, log_id=self._log_id)
        count = 0
        for storage in manifest.storages:
            count += await self._write_objects_of(output, self._env.adapters.objects(storage))
        return count

    async def _write_objects_of(self, output: Output, objects: ObjectStore) -> int:
        prefix = keys.objects_prefix(self._log_id)
        count = 0
        async for found in objects.list(prefix):
            page = [listed for listed in found if output.wants(listed.key[len(prefix) :])]
            new = [
                listed
                for listed in page
                if not output.reuse_object(listed.key[len(prefix) :], listed)
            ]
            count += len(page) - len(new)
            loads = (
                PrefetchLoad(size_bytes=info.size, start=partial(_load_object, objects, info))
                for info in new
                if not is_large(info.size)
            )
            loaded = in_order(
                self._env.runtime, loads, max_loads=OBJECTS_AT_ONCE, max_bytes=OBJECTS_AHEAD_BYTES
            )
            async with closing(loaded):
                async for info, data in loaded:
                    if data is not None:
                        name = info.key[len(prefix) :]
                        checker = Checker(output.checks_of(name), len(data))
                        checker.take(data)
                        output.note_checks(name, checker)
                        await output.add_object(name, info, data)
                        count += 1
            for info in new:
                if is_large(info.size):
                    count += await self._write_large(output, objects, info.key[len(prefix) :], info)
        return count

    async def _write_large(
        self, output: Output, objects: ObjectStore, name: str, info: ObjectInfo
    ) -> bool:
        """Copy an object part by part. Return False if it was deleted meanwhile."""
        etags, checkers = set[str](), list[Checker]()

        async def read(start: int, length: int) -> Buffer:
            try:
                data, found = await objects.get(info.key, start=start, length=length)
            except NotFound as error:
                raise Vanished from error
            etags.add(found.etag)
            if len(etags) > 1 or (found.size, len(data)) != (info.size, length):
                raise Unavailable(
                    f"log {self._name!r}: object {name!r} was replaced during its export; try again"
                )
            return data

        async def parts() -> AsyncIterator[Buffer]:
            checkers.append(checker := Checker(output.checks_of(name), info.size))
            async with closing(in_parts(self._env.runtime, read, info.size)) as loaded:
                async for part in loaded:
                    checker.take(part)
                    yield part

        try:
            await output.add_large_object(name, info, parts)
        except Vanished:
            return False
        # The output may have read the object more than once, and keeps what it read last.
        output.note_checks(name, checkers[-1])
        return True

    async def _check_replicas(self, output: Output, cursors: list[StoredCursor]) -> None:
        """Note the replicas that could not start from the copy, for lack of an intact snapshot.

        Raises: Unavailable if one could start from the log [C254]. That happens if the export has
            no hold, and newer snapshots replace those that it lists.
        """
        for stored in cursors:
            replica = stored.name.removeprefix(snapshots.CURSOR_PREFIX)
            if replica == stored.name or stored.cursor is None:
                continue
            try:
                kept = records.decode_snapshots(stored.cursor.data)
            except Corrupt, InvalidRequest:  # an ordinary cursor, or one of a newer version
                continue
            intact = tuple(
                [snapshot for snapshot in kept if await self._is_intact(output, replica, snapshot)]
            )
            if snapshots.can_restore(intact, replica, output.digests, output.earliest):
                continue
            now = (await cursors_of(self._env).load(self._log_id, stored.name)).cursor
            if now is not None and now.data != stored.cursor.data:
                raise Unavailable(
                    f"log {self._name!r}: the snapshots of replica {replica!r} were replaced faster "
                    "than they could be exported; try again, with a client that is not read-only"
                )
            text = (
                f"log {self._name!r} lacks an intact snapshot of replica {replica!r} that covers "
                "its trimmed entries"
            )
            output.damage.append(Corrupt(text, where=self._name))

    async def _is_intact(
        self, output: Output, replica: str, snapshot: snapshots.StoredSnapshot
    ) -> bool:
        """Check the copy of a snapshot. Its digest spans all parts, so they are read once more."""
        names, digest = snapshots.part_names(replica, snapshot), Checksum()
        if all(output.checked.get(name) for name in names):
            return True
        objects = LogObjects(self._env, self._name, self._log_id)
        for name in names:
            try:
                data = await objects.get(name)
            except NotFound:
                return False
            if records.digest_of(data) != output.digests.get(name):
                return False
            digest.update(data)
        if digest.hex == snapshot.digest:
            output.checked.update(dict.fromkeys(names, (0,)))
        return digest.hex == snapshot.digest

    async def _write_cursors(self, output: Output, cursors: list[StoredCursor]) -> int:
        for stored in cursors:
            assert stored.cursor is not None
            data = records.encode_cursor(stored.cursor)
            await output.frame(form.CURSOR, form.pack_named(stored.name, data))
        return len(cursors)

    async def _write_tail(
        self, output: Output, manifest: Manifest, anchor: Anchor, objects: int, cursors: int
    ) -> ExportReport:
        final = replace(
            manifest,
            next_segment_id=self._next_segment,
            next_seq=self._next_seq,
            digest=self._digest,
            timestamp_us=self._timestamp_us or manifest.timestamp_us,
            ended=self._register.ended,
        )
        await output.frame(form.LAST, records.encode_register(self._register))
        checksum = output.checksum.hex
        await output.frame(form.TAIL, form.encode_tail(final, anchor, output.checksum))
        return ExportReport(
            first_seq=anchor.seq,
            next_seq=final.next_seq,
            digest=final.digest,
            entries=self._entries,
            blocks=self._blocks,
            segments=self._segments,
            objects=objects,
            cursors=cursors,
            bytes=output.size_bytes,
            checksum=checksum,
        )


async def _load_object(objects: ObjectStore, info: ObjectInfo) -> tuple[ObjectInfo, Buffer | None]:
    """Return a listed object with its data, or with None if it was deleted since."""
    try:
        return info, (await objects.get(info.key))[0]
    except NotFound:
        return info, None


def _described(scan: ChainScan) -> Segment:
    """Describe the exported part of a segment, without the fields that are specific to this store."""
    return Segment(
        id=scan.segment.id,
        kind=scan.segment.kind,
        state=State.CLOSED,
        epoch=scan.segment.epoch,
        token="",
        base_seq=scan.segment.base_seq,
        prev_digest=scan.segment.prev_digest,
        end=scan.end,
        bytes=scan.bytes,
        first_timestamp_us=scan.first_timestamp_us,
        last_timestamp_us=scan.last_timestamp_us,
        opened_at_ms=scan.segment.opened_at_ms,
        closed_at_ms=scan.segment.closed_at_ms,
    )
