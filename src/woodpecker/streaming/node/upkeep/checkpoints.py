"""Writes and loads checkpoints: a fold at an acknowledged seq, stored as an immutable log object.

- [C27] The object is durable and has been read back before the record refers to it. The record
  keeps the two newest checkpoints. Its seq only grows, so a replaced leader's checkpoint, which is
  correct but older, changes nothing.
- [C28] If no checkpoint is readable and the log does not begin at 0, the pchannel is corrupt. It is
  never opened with empty tables.
- [C59] The record also keeps a checkpoint that survives a lost buffer.
- [L33] No checkpoint is deleted while a backup holds the log.
"""

import logging
from collections.abc import AsyncIterator, Callable, Generator
from contextlib import aclosing
from dataclasses import replace

from woodpecker import Log
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import (
    Corrupt,
    NotFound,
    OutcomeUnknown,
    OutOfRange,
    WoodpeckerError,
)
from woodpecker.log.disk.direct_file import make_buffer
from woodpecker.log.objects import TRIES
from woodpecker.log.read.retry_budget import Patience
from woodpecker.log.read.written import OF_A_COMMAND, written_batches
from woodpecker.log.rules.staleness import StaleMetadata, stale_error
from woodpecker.streaming.codec.checkpoint import decoding, digest_of, encoding
from woodpecker.streaming.codec.records import CHECKPOINTS
from woodpecker.streaming.core.archive.freeing import reserve_checkpoints
from woodpecker.streaming.core.archive.rules import has_archive, needed_from
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import CheckpointRef, CheckpointsRecord
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.read.log_batch import pieces_of
from woodpecker.streaming.node.upkeep.offset_index import OffsetIndex, delete_unless_held

KEPT = 2
PREFIX = "checkpoints/"
# A larger checkpoint is transferred in parts, so that no request takes long.
PART_BYTES, PARTS_AT_ONCE = 4 << 20, 8
# A takeover waits for the download, so that uses all its requests even for a few megabytes.
LEAST_PART_BYTES = 1 << 20

_log = logging.getLogger("woodpecker.streaming")


@dataclass(slots=True, kw_only=True)
class ReplayProgress:
    """How many log entries the opening of a pchannel has replayed, and how many it must replay."""

    done: int = 0
    total: int = 0


async def in_steps[Done](runtime: Runtime, work: Generator[None, None, Done]) -> Done:
    """Run a generator and return its result, yielding to the event loop after each step."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            done: Done = end.value
            return done
        await runtime.sleep_ms(0)


async def load_checkpoint(records: StreamRecords, log: Log, runtime: Runtime) -> Fold:
    """Load the newest readable checkpoint, or return an empty fold if none was ever written.

    Raises:
        Corrupt: checkpoints exist, but none can be read.
        StaleMetadata: later checkpoints have replaced all those in the record.
        InvalidRequest: a newer version wrote the checkpoint.
        Unavailable: the store is unreachable.
    """
    # Try twice, because a newer checkpoint may have replaced those that the record listed.
    for _ in range(2):
        record = (await records.load(CHECKPOINTS.key(log.log_id))).record
        if record is None or not record.checkpoints:
            return Fold()
        for ref in record.checkpoints:
            try:
                return await read_checkpoint(log, ref, runtime)
            except StaleMetadata:
                raise
            except (Corrupt, NotFound) as error:
                _log.error("log %s: a checkpoint cannot be used: %s", log.name, error)
    await _check_record(records, log)
    raise Corrupt(f"log {log.name!r}: none of its checkpoints can be read", where=log.name)


async def _check_record(records: StreamRecords, log: Log) -> None:
    """Raise StaleMetadata if the record lists only checkpoints that were replaced [C453]."""
    key = CHECKPOINTS.key(log.log_id)
    seen = await records.load(key)
    there = {obj.name for obj in await log.objects.list(PREFIX)}
    named = {ref.object for ref in (seen.record or CheckpointsRecord()).checkpoints}
    are_replaced = named and named.isdisjoint(there) and max(there, default="") > max(named)
    if are_replaced and await records.load(key) == seen:
        raise stale_error(f"log {log.name!r} has later checkpoints than its record", where=log.name)


async def read_checkpoint(log: Log, ref: CheckpointRef, runtime: Runtime) -> Fold:
    """Load one checkpoint. Raises: Corrupt, NotFound, InvalidRequest, Unavailable."""
    return await in_steps(runtime, _decoding(await _read(log, ref), log, ref))


async def _read(log: Log, ref: CheckpointRef) -> memoryview:
    """Read a checkpoint's bytes and verify their digest. Raises: Corrupt, NotFound, Unavailable."""
    data = await _download(log, ref)
    if digest_of(data) != ref.digest:
        where = _where(log, ref)
        raise Corrupt(f"{where}: its bytes are not those that were written", where=where)
    return data


async def _download(log: Log, ref: CheckpointRef) -> memoryview:
    part_bytes = min(PART_BYTES, max(ref.size // PARTS_AT_ONCE + 1, LEAST_PART_BYTES))
    if ref.size <= part_bytes:
        return memoryview(await log.objects.get(ref.object))
    data = memoryview(make_buffer(ref.size))[: ref.size]
    sizes = []

    async def read_part(at: int) -> None:
        part = await log.objects.read(ref.object, start=at, length=min(part_bytes, ref.size - at))
        data[at : at + len(part)] = part
        sizes.append(len(part))

    await in_pool(read_part, range(0, ref.size, part_bytes), PARTS_AT_ONCE)
    return data[: sum(sizes)]


async def _upload(log: Log, runtime: Runtime, name: str, data: bytes) -> None:
    async def parts() -> AsyncIterator[memoryview]:
        for at in range(0, len(data), PART_BYTES):
            yield memoryview(data)[at : at + PART_BYTES]

    if len(data) <= PART_BYTES:
        await log.objects.put(name, data)
    else:
        await with_retries(
            runtime, lambda: log.objects.put_stream(name, parts()), OutcomeUnknown, tries=TRIES
        )


def _decoding(data: memoryview, log: Log, ref: CheckpointRef) -> Generator[None, None, Fold]:
    where = _where(log, ref)
    fold = yield from decoding(data, where=where)
    if fold.next_seq != ref.seq:
        raise Corrupt(f"{where} is of seq {fold.next_seq}, not {ref.seq}", where=where)
    return fold


def _where(log: Log, ref: CheckpointRef) -> str:
    return f"log {log.name!r} checkpoint {ref.object}"


async def fold_rest(
    log: Log,
    fold: Fold,
    end: int,
    progress: ReplayProgress,
    index: OffsetIndex | None = None,
    *,
    patience: Patience = OF_A_COMMAND,
) -> None:
    """Fold and index the log from the checkpoint up to ``end``, using only the batch metadata.

    Raises:
        Corrupt: the batches do not continue the checkpoint, or the log was trimmed past it [C28].
        InvalidRequest: a newer version wrote the log.
        Unavailable: the patience has run out.
    """
    begin = fold.next_seq
    progress.total = end - begin
    if begin == end:
        return
    try:
        async with aclosing(written_batches(log, begin, end, patience)) as batches:
            async for batch in batches:
                for piece in pieces_of(batch, log.name):
                    fold.apply(piece.meta)
                    if index is not None:
                        index.add([piece.meta], piece.size_bytes)
                progress.done = fold.next_seq - begin
    except OutOfRange as error:
        raise Corrupt(
            f"log {log.name!r} was trimmed up to seq {error.earliest}, its newest checkpoint is of seq "
            f"{begin}: the batches between are lost",
            where=log.name,
        ) from error
    if fold.next_seq != end:
        raise Corrupt(
            f"log {log.name!r} ends at seq {end}, its batches at {fold.next_seq}", where=log.name
        )


def name_of(seq: int, token: str) -> str:
    """Return the object name for a checkpoint. ``token`` must never have been used before."""
    return f"{PREFIX}{seq:020d}-{token}"


def seq_of(name: str) -> int:
    """Return the seq in the name of a checkpoint, or -1 if it has none."""
    digits = name.removeprefix(PREFIX).partition("-")[0]
    return int(digits) if digits.isdecimal() else -1


async def sweep_checkpoints(log: Log, record: CheckpointsRecord) -> bool:
    """Delete leftover checkpoints, which a hold kept or whose leader died before recording them.

    Only objects below the oldest recorded checkpoint are deleted. A leader that is still writing
    one there cannot record it, because its seq is too low.

    Returns: False if this must be called again, because of a hold or too few checkpoints.
    Raises: Unavailable and other errors of the store.
    """
    if len(record.checkpoints) < KEPT:
        return False
    named = {ref.object for ref in record.refs}
    bound = name_of(record.checkpoints[-1].seq, "")
    found = [obj.name for obj in await log.objects.list(PREFIX)]
    return await delete_unless_held(log, [n for n in found if n < bound and n not in named])


async def _unreadable(records: StreamRecords, log: Log) -> str:
    """Return the object name of the newest checkpoint if it is unreadable, or an empty string.

    Such a checkpoint must not be kept as the older of the two, which is the fallback [C23].
    """
    record = (await records.load(CHECKPOINTS.key(log.log_id))).record
    if record is None or not record.checkpoints:
        return ""
    try:
        await _read(log, record.checkpoints[0])
    except StaleMetadata:
        raise
    except Corrupt, NotFound:
        return record.checkpoints[0].object
    return ""


def ref_of(fold: Fold, name: str, data: bytes | memoryview) -> CheckpointRef:
    """Build the reference to the object ``name``, whose bytes ``data`` encode ``fold``."""
    return CheckpointRef(
        seq=fold.next_seq,
        low=fold.low,
        object=name,
        digest=digest_of(data),
        size=len(data),
        term=fold.term,
        copied=needed_from(fold) if has_archive(fold) else 0,
    )


async def examine(log: Log, name: str, runtime: Runtime) -> CheckpointRef | None:
    """Build the reference to a checkpoint that no record lists, or return None if it is damaged."""
    data = memoryview(await log.objects.get(name))
    try:
        fold = await in_steps(runtime, decoding(data))
    except Corrupt:
        return None
    return ref_of(fold, name, data)


async def put_checkpoint(log: Log, runtime: Runtime, fold: Fold, name: str) -> CheckpointRef:
    """Write the object and read it back [C27]. Raises: the errors of ``write_checkpoint``."""
    data = await in_steps(runtime, encoding(fold))
    ref = ref_of(fold, name, data)
    await _upload(log, runtime, name, data)
    # What is read back takes its place in memory.
    del data
    await _read(log, ref)
    return ref


async def put_first_checkpoint(
    records: StreamRecords, log: Log, runtime: Runtime, fold: Fold, token: str
) -> CheckpointRef:
    """Give a new log, which begins where ``fold`` ends, the checkpoint from which it is opened."""
    ref = await put_checkpoint(log, runtime, fold, name_of(fold.next_seq, token))
    record = CheckpointsRecord(checkpoints=(ref,), has_archive=True)
    await records.change(CHECKPOINTS.key(log.log_id), lambda found: found or record)
    return ref


async def mark_archive(records: StreamRecords, log: Log) -> None:
    """Tell backup programs that a log may have slices [C61]. Raises: Unavailable."""
    await records.change(
        CHECKPOINTS.key(log.log_id),
        lambda found: replace(found or CheckpointsRecord(), has_archive=True),
    )


async def write_checkpoint(
    records: StreamRecords,
    log: Log,
    runtime: Runtime,
    fold: Fold,
    name: str,
    *,
    is_first: bool,
    safe: int,
    on_leftovers: Callable[[], None],
) -> CheckpointsRecord:
    """Make ``fold`` the newest checkpoint. The fold must not change during the call.

    Args:
        name: an object name that has never been used.
        is_first: this is the leader's first checkpoint, so the newest checkpoint of its predecessor
            is verified again.
        safe: the end of the safe part of the log.
        on_leftovers: called if old checkpoints remain for ``sweep_checkpoints`` to delete.

    Raises:
        Unavailable, OutcomeUnknown: try again later.
        Corrupt: the object could not be read back.
    """
    ref = await put_checkpoint(log, runtime, fold, name)
    bad = await _unreadable(records, log) if is_first else ""
    dropped: tuple[CheckpointRef, ...] = ()

    def decide(found: CheckpointsRecord | None) -> CheckpointsRecord:
        nonlocal dropped
        found = found or CheckpointsRecord()
        kept = found.refs
        if any(other.object == name for other in kept):
            return found
        if kept and kept[0].seq >= ref.seq:
            # A newer leader has already recorded a checkpoint.
            dropped = (ref,)
            return found
        # Sort an unreadable checkpoint last, so that it is the first to be dropped.
        kept = tuple(sorted(kept, key=lambda other: other.object == bad))
        newest, others = (ref, *kept[: KEPT - 1]), kept[KEPT - 1 :]
        readable = [other for other in others if other.object != bad]
        reserve = reserve_checkpoints(newest, readable, safe)
        dropped = tuple(other for other in others if other not in reserve)
        return replace(found, checkpoints=newest, reserve=reserve)

    written = await records.change(CHECKPOINTS.key(log.log_id), decide)
    try:
        if not await delete_unless_held(log, [other.object for other in dropped]):
            on_leftovers()
    except WoodpeckerError as error:
        on_leftovers()
        _log.warning("log %s: old checkpoints cannot be deleted yet: %s", log.name, error)
    return written.record
