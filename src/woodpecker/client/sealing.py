"""Sealing: a CLOSED segment is rewritten once as one immutable object.

Segments are sealed in order. Any number of workers may seal the same segment, each may be killed at
any point: what they write at the key is the same, byte for byte.

[L11] The manifest names an object only after all of it was read back, and blocks are deleted only after a
manifest read shows the segment SEALED or trimmed. (The end of a grace period proves no second copy.)

[L12] The key of a sealed object contains its end, so one that was uploaded for another end is never adopted.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from itertools import accumulate
from typing import Protocol

from woodpecker.client.chain import ChainScan
from woodpecker.client.checkpoints import last_closed, register_before, scan_blocks
from woodpecker.client.environment import Environment
from woodpecker.client.sealed_objects import SealedCheck, check_sealed
from woodpecker.codec import keys
from woodpecker.codec.block import Block, Buffer
from woodpecker.core.commands import SealSegment
from woodpecker.core.file_rules import padded
from woodpecker.core.ids import State
from woodpecker.core.manifest import Manifest, Sealed, Segment
from woodpecker.core.register import Register
from woodpecker.core.rolling import has_grown
from woodpecker.core.space import SHORT_LIVED, may_stay_unsealed
from woodpecker.core.transitions import apply
from woodpecker.core.window import REQUEST_BYTES, USUAL_SLOTS, upload_bytes
from woodpecker.errors import Conflict, Corrupt, NotFound, OutcomeUnknown
from woodpecker.host.memory import Loan
from woodpecker.observability.names import Counter, Event, Histogram, Span
from woodpecker.runtime.pace import Pace
from woodpecker.runtime.retry import with_retries
from woodpecker.segments.base import SegmentRef
from woodpecker.segments.prefetch import closing
from woodpecker.segments.read_ahead import ReadAhead, ReadsAhead
from woodpecker.segments.sealed import is_padded
from woodpecker.storage.base import ObjectStore, WideStream

PART_BYTES = 4 << 20
WRITE_TRIES = 5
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
    """Seal all CLOSED segments of a log, oldest first; returns how many this call sealed.

    Args:
        settle_ms: leave those closed less than this ago to the process that closed them; by a clock
            that is further away from ours than that, it says nothing.
        leave_ms: likewise, leave them to the nodes that hold them, where there are any to be asked.
            Unless it is 0, segments that will probably be trimmed soon are left unsealed too.
        once: only those that one change of the manifest seals.
    Raises: NotFound: the log is gone. Unavailable, OutcomeUnknown: again later. Corrupt: damage.
    Cancellation: nothing is lost; the next call goes on.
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
        together = _small_ones(env, manifest, segment, max(settle_ms, leave_ms))
        try:
            with env.observer.span(Span.SEAL, log=name, segment=segment.id):
                await seal_segments(env, manifest, together)
        except (NotFound, Conflict) as error:
            if _needs(await env.catalog.read(name, log_id=log_id)) != _needs(manifest):
                continue  # somebody else sealed it, or trimmed it or what is before it, meanwhile
            where = f"log {name!r} segment {segment.id}"
            raise Corrupt(
                f"{where} cannot be sealed, data that the manifest refers to is missing: {error}",
                where=where,
            ) from error
        count += len(together)
        if once:
            return count


def _small_ones(
    env: Environment, manifest: Manifest, first: Segment, age_ms: int
) -> tuple[Segment, ...]:
    """``first`` and those behind it that are sealed by the same change of the manifest."""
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
    """What sealing the next segment reads: itself, and where the register before it is found."""
    first_unsealed = first_to_seal(manifest)
    return first_unsealed, manifest.anchor, manifest.pages, manifest.register_key


def first_to_seal(manifest: Manifest) -> Segment | None:
    """The oldest CLOSED segment, unless all of it is trimmed: then it will be dropped as it is."""
    for segment in manifest.segments:
        if segment.end is not None and segment.sealed is None:
            return segment if segment.end.seq > manifest.trim_point else None
    return None


def _is_younger(env: Environment, segment: Segment, age_ms: int) -> bool:
    return abs(env.runtime.now_us() // 1000 - segment.closed_at_ms) < age_ms


async def hand_over(env: Environment, manifest: Manifest, segment: Segment) -> bool:
    """Ask those that hold a CLOSED segment to seal it; False: there is nobody but the caller."""
    ref = SegmentRef(log_id=manifest.log_id, segment=segment, name=manifest.name)
    return await env.store_of(manifest, segment).hand_over(ref)


async def seal_segments(env: Environment, manifest: Manifest, segments: Sequence[Segment]) -> None:
    """Seal CLOSED segments that follow one another and the SEALED ones, and drop their blocks.

    Raises: Conflict, NotFound: read the manifest again. Others as ``seal_log``.
    """
    started_ms = env.runtime.monotonic_ms()
    others = sum(kept.state is State.CLOSED for kept in manifest.segments) - len(segments)
    commands: list[SealSegment] = []
    planned = manifest
    for segment in segments:
        is_hurried = others > 0 or has_grown(manifest.options, segment)
        check = await write_sealed(env, planned, segment, is_hurried=is_hurried)
        assert segment.end is not None
        command = SealSegment(
            log_id=manifest.log_id, segment_id=segment.id, end=segment.end, sealed=check.sealed
        )
        after = apply(planned, command)
        assert isinstance(after, Manifest), after
        planned = after
        commands.append(command)
    await env.catalog.change(manifest.name, replace(commands[0], then=tuple(commands[1:])))
    env.hub.moved(manifest.log_id)
    shown = await env.catalog.read(manifest.name, log_id=manifest.log_id)
    unsealed = {kept.id for kept in shown.segments if kept.state is not State.SEALED}
    for segment in segments:
        if segment.id not in unsealed:
            ref = SegmentRef(log_id=manifest.log_id, segment=segment, name=manifest.name)
            await env.store_of(manifest, segment).drop(ref, keep_fence=True)
    _tell(env, manifest, commands, env.runtime.monotonic_ms() - started_ms)


def _tell(
    env: Environment, manifest: Manifest, commands: Sequence[SealSegment], took_ms: float
) -> None:
    for command in commands:
        env.observer.count(Counter.SEALED)
        env.observer.observe(Histogram.SEAL, took_ms / len(commands))
        env.observer.event(
            Event.SEGMENT_SEALED,
            log=manifest.name,
            segment=command.segment_id,
            bytes=command.sealed.size,
        )


async def write_sealed(
    env: Environment, manifest: Manifest, segment: Segment, *, is_hurried: bool = True
) -> SealedCheck:
    """Make sure that the sealed object lies at its key; returns what was read back.

    The key may be taken: by an earlier try, or by another worker. It is adopted if it is sound.

    Args:
        is_hurried: somebody waits for it; else it rests in between.
    """
    pace, ahead = Pace(env.runtime, is_hurried=is_hurried), ReadAhead(env.runtime)
    key = sealed_key(manifest, segment)
    objects = env.objects_of(manifest, segment)
    before = await register_before(env, manifest, segment)

    async def check() -> SealedCheck:
        return await check_sealed(objects, key, manifest.log_id, segment, pace=pace, ahead=ahead)

    if await objects.head(key) is not None:
        try:
            return _trusted(manifest, await check(), before)
        except Corrupt:
            pass  # incomplete or damaged, and the blocks are still there: written anew below
    if not await _seal_in_place(env, manifest, segment, objects, before, pace):
        await _write(env, manifest, segment, before, ahead)
    return _trusted(manifest, await check(), before)


def sealed_key(manifest: Manifest, segment: Segment) -> str:
    """The one key at which this closed segment is sealed."""
    assert segment.end is not None
    return keys.sealed(manifest.log_id, segment.id, segment.end.seq, segment.end.digest)


async def written_ahead(env: Environment, manifest: Manifest, segment: Segment) -> Segment | None:
    """A CLOSED segment as it will be once SEALED, if its object is there already; None: it is not.

    A take-over has it written where too few nodes can hold the blocks : it may be
    all there is before anybody has sealed the segment.
    Raises: Unavailable.
    """
    key = sealed_key(manifest, segment)
    found = await env.objects_of(manifest, segment).head(key)
    if found is None:
        return None
    sealed = Sealed(key=key, size=found.size, checksum="")  # readers check blocks and index
    return replace(segment, state=State.SEALED, sealed=sealed)


def _trusted(manifest: Manifest, check: SealedCheck, before: Register) -> SealedCheck:
    """The register must be the fold of the blocks and, at the end of the log, the checkpoint."""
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
) -> bool:
    key = sealed_key(manifest, segment)
    if not is_padded(segment, objects, key):
        return False
    scan = await scan_blocks(env, manifest, segment, pace)
    sizes = [padded(header.size_bytes) for header in scan.headers]
    *offsets, at = accumulate(sizes, initial=0)
    ref = SegmentRef(log_id=manifest.log_id, segment=segment, name=manifest.name)
    store = env.store_of(manifest, segment)
    return await store.seal_in_place(ref, scan.tail(before, offsets, at), at, objects, key)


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
        # Only the first try is wide, because this link may be slower than the writer's.
        at_once_bytes, extra_bytes = usual_bytes + extra_bytes, 0
        async with closing(parts.joined(before)) as stream:
            await objects.write_stream(key, WideStream(stream, at_once_bytes, is_long_lived))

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
    """The bytes of a sealed object, block by block from where its blocks are now. Used once."""

    def __init__(
        self, source: Blocks, manifest: Manifest, segment: Segment, *, padding: bool
    ) -> None:
        self._source = source
        self._scan = ChainScan(
            manifest.log_id, segment, f"log {manifest.name!r} segment {segment.id}"
        )
        self._padding = padding

    async def joined(self, before: Register) -> AsyncIterator[Buffer]:
        """Parts of a useful size; small blocks are joined."""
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
