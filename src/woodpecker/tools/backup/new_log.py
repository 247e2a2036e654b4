"""Writes the log of restored topics, which no leader knows yet.

``streaming/core/backup/adoption.py`` has the rules.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial

from woodpecker.base.runtime.prefetch import closing
from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import (
    Corrupt,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.continuation import create_continuation
from woodpecker.log.environment import Environment
from woodpecker.log.formats.block import Buffer
from woodpecker.log.formats.checksum import Checksum
from woodpecker.log.formats.records import digest_of
from woodpecker.log.handle import Log
from woodpecker.log.integrity.large_objects import digest_of_parts, in_parts
from woodpecker.log.objects import LogObject, check_headroom
from woodpecker.log.rules.ids import Kind
from woodpecker.log.upkeep.holds import PATIENCE_S
from woodpecker.streaming.codec.records import RESTORED_LOGS
from woodpecker.streaming.codec.slices import Entry, SliceWriter
from woodpecker.streaming.coordinator.replicas.hidden_log import HiddenLogs
from woodpecker.streaming.core.archive.records import ArchiveObject, Slice
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.backup import adoption
from woodpecker.streaming.core.backup.adoption import RestoredLog, Stage
from woodpecker.streaming.core.channels.modes import MOST_PINNED, restored_names
from woodpecker.streaming.core.splits.layout import log_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.archive.store import NewObject
from woodpecker.streaming.node.splitting import delete_unused_log
from woodpecker.streaming.settings import StreamSettings
from woodpecker.tools.backup.extracting import SliceReader

SETTINGS = StreamSettings()
FIRST_LOG_TRIES = 12
UPLOAD_TRIES = 4
LOGS_AT_ONCE = 16


@asynccontextmanager
async def new_log(env: Environment, wanted: RestoredLog, mode: str, seq: int) -> AsyncIterator[Log]:
    """Create a log that begins at ``seq``. If the block fails, it is deleted unless it was adopted."""
    records = StreamRecords(env.catalog.store, env.runtime)
    name = await _reserve(env, records, wanted, mode)
    try:
        # A service that has just started for the first time is still creating its logs.
        read = partial(env.catalog.read, log_of("p0"))
        like = await with_retries(env.runtime, read, NotFound, tries=FIRST_LOG_TRIES)
        if mode:
            like = replace(like, options=replace(like.options, mode=Kind(mode)))
        yield await create_continuation(env, log_of(name), like, seq, log_id=wanted.log_id)
    except BaseException:
        # If this fails too, the next restore does it.
        with suppress(WoodpeckerError, TimeoutError):
            async with asyncio.timeout(PATIENCE_S):
                await _abandon(env, records, name, wanted)
        raise


async def _reserve(env: Environment, records: StreamRecords, wanted: RestoredLog, mode: str) -> str:
    """Remove what killed restores have left, and take the first free name."""
    known = {name: log.record for name, log in (await records.all(RESTORED_LOGS)).items()}
    for name, log in known.items():
        is_dead = adoption.is_superseded(log, wanted.channel, wanted.started_ms)
        if is_dead or log.stage is Stage.ABANDONED:
            known[name] = await _abandon(env, records, name, log)
    for name in restored_names(mode):
        cleared = known.get(name)
        if cleared is not None and cleared.stage is not Stage.ABANDONED:
            continue
        manifest = (await env.catalog.load(log_of(name))).manifest
        if manifest is None or manifest.is_tombstone:
            take = partial(adoption.reserved, cleared=cleared, new=wanted)
            if (await records.change(RESTORED_LOGS.key(name), take)).record == wanted:
                return name
    raise InvalidRequest(
        f"a store can have {MOST_PINNED} logs for restored channels of one mode: "
        "restore the whole backup into a new store, and mirror the channel from there"
    )


async def _abandon(
    env: Environment, records: StreamRecords, name: str, attempt: RestoredLog
) -> RestoredLog:
    """Delete the logs of an attempt unless the service has adopted it [C245]."""
    stored = await records.change(
        RESTORED_LOGS.key(name),
        lambda found: adoption.decided(found or attempt, attempt.vcid, Stage.ABANDONED),
    )
    if not adoption.is_at(stored.record, attempt.vcid, Stage.ADOPTED):
        with suppress(NotFound):
            await delete_unused_log(env, records, log_of(name), attempt.log_id)

        async def delete_snapshots(vcid: int) -> None:
            if (hidden := await HiddenLogs(env).find(vcid)) is not None:
                await hidden.delete()

        await in_pool(delete_snapshots, attempt.vcids, LOGS_AT_ONCE)
    return stored.record


async def stored_digest(runtime: Runtime, log: Log, obj: LogObject) -> str:
    """Read an object of a log part by part, and return its digest."""

    async def read(start: int, length: int) -> Buffer:
        return await log.objects.read(obj.name, start=start, length=length, storage=obj.storage)

    return await digest_of_parts(in_parts(runtime, read, obj.size))


class ArchiveWriter:
    """Packs slices into the objects of a new log. Each partition's must come in their order.

    Attributes:
        slices: by vcid, as they lie in the new objects.
        objects: those that are written, by token.
    """

    def __init__(self, env: Environment, log: Log, tick: int) -> None:
        self.slices = defaultdict[int, list[Slice]](list)
        self.objects: dict[int, ArchiveObject] = {}
        self._runtime = env.runtime
        self._log = log
        self._tick = tick
        self._object = self._new_object()
        self._writers: dict[int, SliceWriter] = {}
        self._unfinished_bytes = 0

    async def add_slice(self, vcid: int, slice_: Slice, data: Buffer) -> None:
        """Add a slice unchanged."""
        self.slices[vcid].append(self._object.add_copy(vcid, slice_, data))
        if self._object.size_bytes >= SETTINGS.archive_object_bytes:
            await self.flush()

    async def add_large(self, vcid: int, reader: SliceReader) -> None:
        """Copy a slice unchanged into an object of its own, and read it back [C52]."""
        objects, size_bytes = self._log.objects, reader.of.size_bytes
        storage = await objects.current_storage()
        await check_headroom(objects, storage, size_bytes)
        moved = self._new_object().add_copy(vcid, reader.of, b"")
        stored = ArchiveObject(moved.token, self._tick, storage, size_bytes)

        async def summed(checksum: Checksum) -> AsyncIterator[Buffer]:
            async with closing(reader.parts(self._runtime)) as parts:
                async for part in parts:
                    checksum.update(part)
                    yield part

        async def write() -> str:
            async with closing(summed(checksum := Checksum())) as parts:
                await objects.put_stream(name_of(stored), parts, storage=storage)
            return checksum.hex

        digest = await with_retries(
            self._runtime, write, OutcomeUnknown, Unavailable, tries=UPLOAD_TRIES
        )
        await self._read_back(stored, digest)
        self.slices[vcid].append(moved)

    async def add_entry(self, vcid: int, entry: Entry, slice_bytes: int) -> None:
        """Add an entry to a new slice, which is finished at this size."""
        if vcid not in self._writers:
            self._writers[vcid] = SliceWriter(
                vcid, SETTINGS.archive_block_bytes, has_end_index=True
            )
        writer = self._writers[vcid]
        before = writer.size_bytes
        writer.add(entry)
        self._unfinished_bytes += writer.size_bytes - before
        if writer.size_bytes >= slice_bytes:
            self._finish(vcid)
        if self._object.size_bytes + self._unfinished_bytes >= SETTINGS.archive_object_bytes:
            await self.flush()

    async def flush(self) -> None:
        """Write all that was added, and read it back [C52]. Raises: the errors of the store."""
        for vcid in list(self._writers):
            self._finish(vcid)
        new, self._object, objects = self._object, self._new_object(), self._log.objects
        if not new.parts:
            return
        data, storage = b"".join(new.parts), await objects.current_storage()
        new.parts.clear()
        await check_headroom(objects, storage, len(data))
        stored = ArchiveObject(new.token, self._tick, storage, len(data))
        await objects.put(name_of(stored), data, storage=storage)
        await self._read_back(stored, digest_of(data))

    async def _read_back(self, stored: ArchiveObject, digest: str) -> None:
        written = LogObject(name=name_of(stored), size=stored.size_bytes, storage=stored.storage)
        if await stored_digest(self._runtime, self._log, written) != digest:
            where = f"log {self._log.name!r} object {name_of(stored)}"
            raise Corrupt(f"{where}: its bytes are not those that were written", where=where)
        self.objects[stored.token] = stored

    def _finish(self, vcid: int) -> None:
        writer = self._writers.pop(vcid)
        self._unfinished_bytes -= writer.size_bytes
        self.slices[vcid].append(self._object.add(writer))

    def _new_object(self) -> NewObject:
        return NewObject(int(self._runtime.token()[:16], 16) >> 1)
