"""Seals a CLOSED segment by rewriting it once as one object or, if it is large, by indexing it.

Segments are sealed in order. Any number of workers may seal the same segment, and each may be
killed at any point, because they all write identical bytes to the key.

[L11] The manifest refers to an object only after all of it was read back. Blocks are deleted only
after a read of the manifest shows that the segment is rewritten or trimmed. Waiting for a grace
period would not prove that a second copy exists. A file that is sealed in place is no second copy,
and is read once or, with ``written_index.py``, not at all.

[L12] The key of a sealed object contains the segment's end, so an object that was uploaded for
another end is never adopted.
"""

from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from itertools import accumulate
from typing import Protocol

from woodpecker.base.host.memory import Loan
from woodpecker.base.runtime.pace import Pace
from woodpecker.base.runtime.prefetch import closing
from woodpecker.base.runtime.retry import with_retries
from woodpecker.errors import Conflict, Corrupt, NotFound, OutcomeUnknown
from woodpecker.log.environment import Environment
from woodpecker.log.formats.block import Block, Buffer
from woodpecker.log.formats.checksum import Checksum
from woodpecker.log.integrity.chain import ChainScan
from woodpecker.log.integrity.sealed_objects import SealedCheck, check_sealed, read_tail, sealed_key
from woodpecker.log.rules.collect import Collector
from woodpecker.log.rules.commands import SealSegment
from woodpecker.log.rules.file_rules import padded
from woodpecker.log.rules.ids import State
from woodpecker.log.rules.indexing import should_index
from woodpecker.log.rules.manifest import Manifest, Sealed, Segment
from woodpecker.log.rules.register import Register
from woodpecker.log.rules.rolling import has_grown
from woodpecker.log.rules.space import SHORT_LIVED, may_stay_unsealed
from woodpecker.log.rules.transitions import apply
from woodpecker.log.rules.window import REQUEST_BYTES, USUAL_SLOTS, upload_bytes
from woodpecker.log.segments.base import ScansFile, SegmentRef
from woodpecker.log.segments.read_ahead import ReadAhead, ReadsAhead
from woodpecker.log.segments.sealed import is_padded
from woodpecker.log.storage.base import ObjectStore, WideStream
from woodpecker.log.upkeep.indexing import WRITE_TRIES, write_index
from woodpecker.log.upkeep.kept import current_manifest
from woodpecker.log.upkeep.written_index import Described
from woodpecker.log.write.checkpoints import last_closed, register_before
from woodpecker.observability.names import Counter, Event, Histogram, Span

PART_BYTES = 4 << 20
TOGETHER, TOGETHER_BYTES = 64, 4 << 20  # small segments sealed by one change


async def seal_log(
    env: Environment,
    name: str,
    *,
    log_id: str | None = None,
    settle_ms: int = 0,
    leave_ms: int = 0,
    once: bool = False,
) -> int:
    """Seal all CLOSED segments of a log, oldest first, and return how many this call sealed.

    Cancelling the call loses nothing, and the next call resumes the work.

    Args:
        settle_ms: leave segments that were closed within this time to the process that closed them.
            This has no effect if its clock differs from ours by more than that.
        leave_ms: likewise, leave them to the nodes that hold them, if any can be asked. Unless it
            is 0, segments that will probably be trimmed soon are left unsealed too.
        once: stop after one change of the manifest.
    Raises: NotFound: the log is gone. Unavailable, OutcomeUnknown: retry later. Corrupt: damage.
    """
    count = 0
    while True:
        manifest = await env.catalog.read(name, log_id=log_id)
        segment = first_to_seal(manifest)
        if segment is None:
            return count
        if _is_younger(env, segment, settle_ms):
            return count
        if leave_ms and may_stay_unsealed(manifest, segment, env.runtime.now_us() // 1000):
            return count
        if _is_younger(env, segment, leave_ms) and await hand_over(env, manifest, segment):
            return count
        log_id = manifest.log_id
        together = _batch_to_seal(env, manifest, segment, max(settle_ms, leave_ms))
        try:
            with env.observer.span(Span.SEAL, log=name, segment=segment.id):
                await seal_segments(env, manifest, together)
        except (NotFound, Conflict) as error:
            if _needs(await env.catalog.read(name, log_id=log_id)) != _needs(manifest):
                continue  # another worker has sealed it, or trimmed it or an earlier segment
            if _needs(await current_manifest(env, manifest)) != _needs(manifest):
                continue
            where = f"log {name!r} segment {segment.id}"
            raise Corrupt(
                f"{where} cannot be sealed, data that the manifest refers to is missing: {error}",
                where=where,
            ) from error
        count += len(together)
        if once:
            return count


def _batch_to_seal(
    env: Environment, manifest: Manifest, first: Segment, age_ms: int
) -> tuple[Segment, ...]:
    """Return ``first`` and the following segments that one change of the manifest can seal."""
    found, size_bytes = [first], first.bytes
    for segment in manifest.segments:
        if segment.id <= first.id:
            continue
        size_bytes += segment.bytes
        is_due = segment.state is State.CLOSED and not _is_younger(env, segment, age_ms)
        if not is_due or size_bytes > TOGETHER_BYTES or len(found) == TOGETHER:
            break
        found.append(segment)
    return tuple(found)


def _needs(manifest: Manifest) -> tuple[object, ...]:
    """Return what the next seal depends on: the segment, its form and the register before it."""
    first_unsealed = first_to_seal(manifest)
    return first_unsealed, manifest.options, manifest.anchor, manifest.pages, manifest.register_key


def first_to_seal(manifest: Manifest) -> Segment | None:
    """Return the oldest CLOSED segment, unless it is fully trimmed and will be dropped unsealed."""
    for segment in manifest.segments:
        if segment.end is not None and segment.sealed is None:
            return segment if segment.end.seq > manifest.trim_point else None
    return None


def _is_younger(env: Environment, segment: Segment, age_ms: int) -> bool:
    return abs(env.runtime.now_us() // 1000 - segment.closed_at_ms) < age_ms


async def hand_over(env: Environment, manifest: Manifest, segment: Segment) -> bool:
    """Ask the nodes that hold a CLOSED segment to seal it.

    False means that the caller must do it.
    """
    ref = SegmentRef(log_id=manifest.log_id, segment=segment, name=manifest.name)
    return await env.store_of(manifest, segment).hand_over(ref)


async def seal_segments(env: Environment, manifest: Manifest, segments: Sequence[Segment]) -> None:
    """Seal consecutive CLOSED segments that follow the SEALED ones, and drop rewritten blocks.

    Raises: Conflict, NotFound: read the manifest again. Others as ``seal_log``.
    """
    started_ms = env.runtime.monotonic_ms()
    others = sum(kept.state is State.CLOSED for kept in manifest.segments) - len(segments)
    commands: list[SealSegment] = []
    planned = manifest
    for segment in segments:
        has_class = env.has_storage_class(manifest.storages[segment.storage])
        if should_index(manifest, segment, has_storage_class=has_class):
            sealed = await write_index(env, planned, segment)
        else:
            is_hurried = others > 0 or has_grown(manifest.options, segment)
            sealed = (await write_sealed(env, planned, segment, is_hurried=is_hurried)).sealed
        assert segment.end is not None
        command = SealSegment(
            log_id=manifest.log_id, segment_id=segment.id, end=segment.end, sealed=sealed
        )
        after = apply(planned, command)
        assert isinstance(after, Manifest), after
        planned = after
        commands.append(command)
    await env.catalog.change(manifest.name, replace(commands[0], then=tuple(commands[1:])))
    env.hub.moved(manifest.log_id)
    shown = await env.catalog.read(manifest.name, log_id=manifest.log_id)
    collector = Collector(shown)
    for segment in segments:
        if collector.may_drop_blocks(segment.id):
            ref = SegmentRef(log_id=manifest.log_id, segment=segment, name=manifest.name)
            await env.store_of(manifest, segment).drop(ref, keep_fence=True)
    _report_sealed(env, planned, commands, env.runtime.monotonic_ms() - started_ms)


def _report_sealed(
    env: Environment, manifest: Manifest, commands: Sequence[SealSegment], took_ms: float
) -> None:
    sizes = {segment.id: segment.stored_bytes for segment in manifest.segments}
    for command in commands:
        env.observer.count(Counter.SEALED)
        env.observer.observe(Histogram.SEAL, took_ms / len(commands))
        env.observer.event(
            Event.SEGMENT_SEALED,
            log=manifest.name,
            segment=command.segment_id,
            bytes=sizes[command.segment_id],
        )


async def write_sealed(
    env: Environment, manifest: Manifest, segment: Segment, *, is_hurried: bool = True
) -> SealedCheck:
    """Make sure that the sealed object exists, and return the result of reading it back.

    If an earlier attempt or another worker has written a valid object, that one is adopted.

    Args:
        is_hurried: work at full speed, because something waits for it. Otherwise take pauses.
    """
    pace, ahead = Pace(env.runtime, is_hurried=is_hurried), ReadAhead(env.runtime)
    key = sealed_key(manifest, segment)
    objects = env.objects_of(manifest, segment)
    before = await register_before(env, manifest, segment)

    async def check() -> SealedCheck:
        return await check_sealed(objects, key, manifest.log_id, segment, pace=pace, ahead=ahead)

    if await objects.head(key) is not None:
        try:
            return _check_register(manifest, await check(), before)
        except Corrupt:
            pass  # it is incomplete or damaged, so rewrite it from the blocks, which still exist
    if (linked := await _seal_in_place(env, manifest, segment, objects, before, pace)) is None:
        await _write(env, manifest, segment, before, ahead)
    return _check_register(manifest, linked or await check(), before)


def _check_register(manifest: Manifest, check: SealedCheck, before: Register) -> SealedCheck:
    """Check the register against the blocks and, for the last closed segment, the checkpoint."""
    segment = check.scan.segment
    expected = check.scan.register(before)
    if segment == last_closed(manifest) and manifest.register_key is None:
        expected = manifest.register
    if check.register != expected or check.scan.register(before) != expected:
        where = f"log {manifest.name!r} segment {segment.id}"
        raise Corrupt(f"{where}: the register does not match the blocks", where=where)
    return check


async def _seal_in_place(
    env: Environment,
    manifest: Manifest,
    segment: Segment,
    objects: ObjectStore,
    before: Register,
    pace: Pace,
) -> SealedCheck | None:
    """Make the segment's own file the sealed object, or return None if it has to be copied.

    The blocks stay where they are, so only the added tail is read back [L11].
    """
    key = sealed_key(manifest, segment)
    if not is_padded(segment, objects, key):
        return None
    scan = ChainScan(manifest.log_id, segment, f"log {manifest.name!r} segment {segment.id}")
    file = env.written.take(manifest.log_id, segment, before)
    if (file := file or await _read_file(env, manifest, scan, before, pace)) is None:
        return None
    ref = SegmentRef(log_id=manifest.log_id, segment=segment, name=manifest.name)
    store, checksum = env.store_of(manifest, segment), file.checksum
    if not await store.seal_in_place(ref, file.tail, checksum.size_bytes, objects, key):
        return None
    found = await read_tail(objects, key)
    checksum.update(file.tail)
    if bytes(found.data) != file.tail or found.size != checksum.size_bytes:
        where = f"{objects.url}/{key}"
        raise Corrupt(f"{where}: its index is not the one that was written", where=where)
    sealed = Sealed(key=key, size=found.size, checksum=checksum.hex)
    return SealedCheck(sealed=sealed, register=found.register, scan=scan)


async def _read_file(
    env: Environment, manifest: Manifest, scan: ChainScan, before: Register, pace: Pace
) -> Described | None:
    """Verify a segment's file. Return None if it is damaged, or cannot be read as a file."""
    source, checksum = env.source(manifest, scan.segment), Checksum()

    def take(block: Block, stored: memoryview) -> None:
        scan.add(block)
        checksum.update(stored)

    try:
        if not isinstance(source, ScansFile):
            return None
        await source.scan_file(take, pace)
    except Corrupt:
        # A copy repairs damaged padding, and reports damaged blocks.
        return None
    finally:
        await source.close()
    scan.finish()
    *offsets, at = accumulate((padded(header.size_bytes) for header in scan.headers), initial=0)
    return Described(tail=scan.tail(before, offsets, at), checksum=checksum)


async def _write(
    env: Environment, manifest: Manifest, segment: Segment, before: Register, ahead: ReadAhead
) -> None:
    key, objects = sealed_key(manifest, segment), env.objects_of(manifest, segment)
    is_long_lived = SHORT_LIVED not in manifest.attributes
    usual_bytes, loan = USUAL_SLOTS * REQUEST_BYTES, Loan()
    extra_bytes = loan.resize(max(0, upload_bytes(segment) - usual_bytes))

    async def write() -> None:
        nonlocal extra_bytes
        source = env.source(manifest, segment)
        if isinstance(source, ReadsAhead):
            source.ahead = ahead
        parts = Parts(source, manifest, segment, padding=is_padded(segment, objects, key))
        # Only the first try uploads extra parts in parallel, because this link may be slower than
        # the writer's.
        at_once_bytes, extra_bytes = usual_bytes + extra_bytes, 0
        async with closing(parts.joined(before)) as stream:
            hinted = WideStream(
                stream, at_once_bytes, is_long_lived, is_retried=True, is_read_back=True
            )
            await objects.write_stream(key, hinted)

    try:
        # The key determines the content, so writing it again is harmless.
        await with_retries(env.runtime, write, OutcomeUnknown, tries=WRITE_TRIES)
    finally:
        loan.resize(0)


class Blocks(Protocol):
    """Where the blocks of a segment are read from."""

    def blocks(self, seq: int) -> AsyncIterator[Block]:
        """Verified blocks, from the first one on."""

    async def close(self) -> None:
        """Release what is held."""


class Parts:
    """Streams the bytes of a sealed object from the segment's blocks. It can be used only once."""

    def __init__(
        self, source: Blocks, manifest: Manifest, segment: Segment, *, padding: bool
    ) -> None:
        self._source = source
        self._scan = ChainScan(
            manifest.log_id, segment, f"log {manifest.name!r} segment {segment.id}"
        )
        self._padding = padding

    async def joined(self, before: Register) -> AsyncIterator[Buffer]:
        """Yield the object in parts, joining small blocks."""
        pending: list[Buffer] = []
        size = 0
        async with closing(self._blocks_and_tail(before)) as parts:
            async for part in parts:
                pending.append(part)
                size += len(part)
                if size >= PART_BYTES:
                    yield pending[0] if len(pending) == 1 else b"".join(pending)
                    pending, size = [], 0
        yield b"".join(pending)

    async def _blocks_and_tail(self, before: Register) -> AsyncIterator[Buffer]:
        offsets: list[int] = []
        offset = 0
        try:
            async with closing(self._source.blocks(self._scan.segment.base_seq)) as blocks:
                async for block in blocks:
                    self._scan.add(block)
                    offsets.append(offset)
                    size = block.header.size_bytes
                    length = padded(size) if self._padding else size
                    yield block.buffer
                    if length > size:
                        yield bytes(length - size)
                    offset += length
                    if self._scan.is_complete:
                        break
        finally:
            await self._source.close()
        self._scan.finish()
        yield self._scan.tail(before, offsets, offset)
