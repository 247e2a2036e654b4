"""A LogStore node, which routes requests to its components and exposes them to its process.

It runs on one event loop, and only the disk uses threads. ``writing.py`` and ``reading.py`` serve
requests, the journal makes them durable, ``upkeep.py`` maintains the journal, and ``replay.py``
reads it back at startup.
"""

import asyncio
import contextlib
import json
import math
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from itertools import islice
from typing import Any

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.log.formats.journal import Kind
from woodpecker.log.formats.messages import (
    Advance,
    Append,
    Done,
    Fence,
    Find,
    GetObject,
    GetStatus,
    ListSegments,
    Object,
    Ping,
    Prove,
    Proven,
    Read,
    Repair,
    Request,
    Scrub,
    Status,
    Tell,
    Upload,
    Welcome,
)
from woodpecker.log.journal.answers import by_error
from woodpecker.log.journal.base import HeldSegment, Maintenance, Unsealed
from woodpecker.log.journal.buffers import Buffers
from woodpecker.log.journal.copies import Copy, HeldLog
from woodpecker.log.journal.disk import Disk
from woodpecker.log.journal.journal import LARGE_BYTES, Journal
from woodpecker.log.journal.reading import Reading
from woodpecker.log.journal.replay import Replayed, replay, store_identity
from woodpecker.log.journal.scrubbing import Scrubbing
from woodpecker.log.journal.settings import NodeSettings
from woodpecker.log.journal.tail_cache import TailCache
from woodpecker.log.journal.upkeep import JournalUpkeep
from woodpecker.log.journal.writing import Writing
from woodpecker.log.rpc.base import Responder
from woodpecker.log.rules.node_disk import SyncedRecord
from woodpecker.log.rules.segment_copy import Identity, new_floor
from woodpecker.observability.base import SILENT, Observer
from woodpecker.observability.names import Event

SPARE_BUFFER_BYTES = 32 << 20  # in addition to the write queue and the cache
CLOSE_S = 10.0

Serve = Callable[[Any, memoryview, Responder], None]

MAX_LOGS = 1000  # the most logs that the status lists individually
MAX_SEGMENTS = 10_000  # of one listing

Facts = dict[str, Any]


class Node:
    """Implements ``rpc.base.Handler`` and ``logstore.base.Holder``. Made by ``open``.

    Attributes:
        identity: name and incarnations. boot: number of this start, durable.
        lost: why this start made the last incarnation past; "" if it did not.
        failure: set once the journal has failed: nothing is served any more.
    """

    def __init__(
        self,
        disk: Disk,
        runtime: Runtime,
        settings: NodeSettings,
        replayed: Replayed,
        observer: Observer,
    ) -> None:
        state = self._state = replayed.start.state
        self.identity: Identity = state.identity
        self.boot = state.boot
        self.lost = replayed.start.lost
        self.failure: Unavailable | None = None
        self.copies = replayed.copies
        self.cache = TailCache(settings.cache_bytes)
        self.buffers = Buffers(settings.cache_bytes + settings.queue_max_bytes + SPARE_BUFFER_BYTES)
        self.journal = Journal(
            disk, runtime, self.buffers, state,
            file_bytes=settings.file_bytes, files=replayed.files, next_file=replayed.next_file,
            next_record=replayed.next_record, on_rotate=self._rotated, on_failure=self._failed,
        )  # fmt: skip
        self.reading = Reading(
            self.copies, self.cache, replayed.files, self.identity, settings, runtime, observer
        )
        self.upkeep = JournalUpkeep(
            disk, self.journal, self.copies, self.reading, state, settings, runtime
        )
        self.writing = Writing(
            state, settings, runtime, self.copies, self.cache, self.buffers, self.journal,
            self.upkeep, self.reading, self._tell_keeper,
        )  # fmt: skip
        self._disk = disk
        self._runtime = runtime
        self._settings = settings
        self._observer = observer
        self._keeper: Maintenance | None = None
        self._stopped = asyncio.Event()
        self._scope = Scope(runtime)
        self.scrubbing = Scrubbing(self.upkeep, self._scope)
        self._serve: dict[type, Serve] = {
            Append: self.writing.append,
            Advance: self.writing.advance,
            Fence: self.writing.fence,
            Repair: self.writing.repair,
            Read: lambda request, _, responder: self.reading.read(request, responder),
            Find: lambda request, _, responder: self.reading.find(request, responder),
            Upload: self._upload,
            GetObject: self._get_object,
            Tell: self._tell,
            Prove: self._prove,
            Scrub: self._scrub,
            GetStatus: lambda _, __, responder: _reply_json(responder, self.status()),
            ListSegments: self._list_segments,
            Ping: lambda _, __, responder: responder.reply(Done()),
        }

    @classmethod
    async def open(
        cls,
        disk: Disk,
        runtime: Runtime,
        *,
        settings: NodeSettings,
        boot_seen: int | None = None,
        progress: SyncedRecord = ("", 0),
        observer: Observer = SILENT,
    ) -> Node:
        """Replay a disk's journal and return a node that is ready to serve and now owns the disk.

        If the call is cancelled, only the disk stays open.

        Args:
            boot_seen: the boot number in the node's session record, or None if it has none.
            progress: the journal's progress according to the same record.
        Raises:
            InvalidRequest: the disk belongs to another node or a newer version.
            Corrupt: its contents are invalid.
            Unavailable: it has failed, or has no space for a journal file.
        """
        try:
            replayed = await replay(
                disk, runtime, settings.node, boot_seen=boot_seen or 0, progress=progress
            )
        except OSError as error:
            raise _disk_failed(settings.node, error) from error
        node = cls(disk, runtime, settings, replayed, observer)
        try:
            await node.upkeep.begin()
        except BaseException as error:
            await node._close_files()
            if isinstance(error, OSError):
                raise _disk_failed(settings.node, error) from error
            raise
        node._scope.loop(node.upkeep.run, f"{node.identity.node}: journal upkeep")
        node._report(replayed.damage)
        return node

    def attach(self, keeper: Maintenance) -> None:
        """Start notifying ``keeper`` of logs that appear here and of segments that are fenced."""
        self._keeper = keeper

    async def wait_stopped(self) -> None:
        """Return when the node has failed or was closed."""
        await self._stopped.wait()

    async def close(self, *, clean: bool = True) -> None:
        """Stop serving, and close the journal and the disk.

        With ``clean``, sync the queued records and store where the journal ends, so that the next
        startup can detect a loss. Otherwise only release the resources, as after a failure.
        """
        was_sound = self.failure is None
        self.failure = self.failure or Unavailable(f"node {self.identity.node} stops")
        await self.reading.close(self.failure)
        await self._scope.close()
        if clean and was_sound:
            await self._note_end()
        await self._close_files()
        await self._disk.close()
        self._stopped.set()

    # --- Handler ---

    def welcome(self) -> Welcome:
        """Return this node's identity for the handshake."""
        settings = self._settings
        return Welcome(
            node=self.identity.node,
            incarnation=self.identity.incarnation,
            store_id=settings.store_id,
            storage_url=settings.storage_url,
            metadata_url=settings.metadata_url,
            zone=settings.zone,
            max_payload_bytes=settings.max_block_bytes,
        )

    def allocate(self, size_bytes: int) -> memoryview | None:
        """An aligned buffer for a large block, from which it is written to the disk."""
        if LARGE_BYTES <= size_bytes <= self._settings.max_block_bytes:
            return self.buffers.for_block(size_bytes)
        return None

    def handle(self, request: Request, payload: memoryview, responder: Responder) -> None:
        """Serve one request. An error from ``woodpecker.errors`` becomes a ``RefusedReply``."""
        try:
            if self.failure is not None:
                raise self.failure
            self._serve[type(request)](request, payload, responder)
        except WoodpeckerError as error:
            self.writing.refused += 1
            responder.reply(by_error(error))

    # --- Holder, for the keeper ---

    @property
    def pressure(self) -> int:
        """0 fine, 1 soft watermark, 2 hard watermark: blocks are refused."""
        return self.upkeep.pressure

    @property
    def synced(self) -> int:
        """The number of the first journal record that is not synced yet."""
        return self.journal.synced_record

    def held_logs(self) -> Sequence[tuple[str, str]]:
        """(log id, name) of each log with copies here; a fence without blocks counts as one."""
        return [(log.log_id, log.name) for log in self.copies.logs.values() if log.copies]

    def held_segments(self, log_id: str) -> Sequence[HeldSegment]:
        """Copies of one log, by segment id; empty if there are none."""
        log = self.copies.logs.get(log_id)
        now_ms = self.now_ms()
        return [
            HeldSegment(
                segment_id=segment_id,
                incarnation=copy.state.incarnation,
                size_bytes=copy.size_bytes,
                idle_ms=now_ms - copy.heard_ms,
                has_unconfirmed=copy.state.last > copy.state.lac,
                is_blank=copy.is_blank,
                most_age_ms=now_ms - copy.filled_ms,
            )
            for segment_id, copy in sorted(log.copies.items() if log is not None else ())
        ]

    def take_written(self) -> set[str]:
        """Return the names of the logs that have got a block since the last call."""
        written, self.copies.written = self.copies.written, {}
        return {log.name for log in written}

    def unsealed(self) -> Unsealed:
        """Running totals: cheap."""
        return Unsealed(
            segments=self.copies.unsealed_segments, size_bytes=self.copies.unsealed_bytes
        )

    async def set_floor(self, log_id: str, floor: int) -> None:
        """Forget the copies of segments below ``floor``, for ever (``segment_copy.new_floor``).

        Returns when the floor is synced; it holds from the call on. Raises: Unavailable: the node stops.
        """
        if self.failure is not None:
            raise self.failure
        if new_floor(self.copies.floor(log_id), floor) > self.copies.floor(log_id):
            self.journal.put(Kind.FLOOR, log_id=log_id, segment_id=floor)
            for copy in self.copies.raise_floor(self.copies.log(log_id), floor):
                self.cache.forget(copy)
            self.reading.floor_raised(log_id, floor)
            self.upkeep.wake()
        await self.journal.synced()

    def set_end(self, log_id: str, segment_id: int, end_block: int) -> None:
        """Record the block at which a manifest closed a segment.

        Idempotent. Raises: Unavailable.
        """
        if self.failure is not None:
            raise self.failure
        copy = self.copies.get(log_id, segment_id)
        if copy is not None and copy.state.end is None:
            self.writing.set_end(copy, end_block)

    def refuse_new(self, *, refuse: bool) -> None:
        """Whether to refuse blocks of segments without any block here."""
        self.writing.refuses_new = refuse

    # --- for people and metrics ---

    def status(self) -> Facts:
        """Return the node's status as plain values."""
        return status_of(self)

    def segments(self, log_id: str = "", segment_id: int = -1, limit: int = 1000) -> list[Facts]:
        """List the copies from the given one on, ordered by log id and segment."""
        return segments_of(self, log_id, segment_id, limit)

    def now_ms(self) -> float:
        """The monotonic clock of ``Copy.heard_ms``."""
        return self._runtime.monotonic_ms()

    # --- requests that others serve ---

    def _tell(self, request: Tell, _payload: memoryview, responder: Responder) -> None:
        if self._keeper is not None:
            self._keeper.tell(request.name)
        responder.reply(Done())

    def _upload(self, request: Upload, _payload: memoryview, responder: Responder) -> None:
        keeper, target = self._needed_keeper(), request.target

        async def work() -> None:
            await keeper.upload(request.name, target.log_id, target.segment_id, request.end)
            responder.reply(Done())

        self._scope.background(_answered(work(), responder), f"upload of {request.name}")

    def _get_object(self, request: GetObject, _payload: memoryview, responder: Responder) -> None:
        keeper = self._needed_keeper()

        async def work() -> None:
            size, data = await keeper.get_object(
                request.storage, request.key, request.start, request.length
            )
            responder.reply(Object(size=size), data)

        self._scope.background(_answered(work(), responder), f"read of {request.key}")

    def _prove(self, _request: Prove, _payload: memoryview, responder: Responder) -> None:
        keeper = self._needed_keeper()

        async def work() -> None:
            responder.reply(Proven(proof=await keeper.prove()))

        self._scope.background(_answered(work(), responder), "proof of the store")

    def _scrub(self, request: Scrub, _payload: memoryview, responder: Responder) -> None:
        if not request.token:
            raise InvalidRequest("a scrub needs a token")
        obstacle = self.scrubbing.obstacle(request.token, self._needed_keeper().release_all)
        responder.reply(Status(text=obstacle.encode()))

    def _list_segments(
        self, request: ListSegments, _payload: memoryview, responder: Responder
    ) -> None:
        if request.limit < 1:
            raise InvalidRequest(f"limit={request.limit}: ask for at least one segment")
        log_id, one_log = request.log_id, request.one_log
        copies = segments_of(self, log_id, request.segment_id, request.limit, one_log=one_log)
        floor = self.copies.floor(log_id) if one_log else 0
        responder.reply(Status(text=json.dumps(copies).encode(), floor=floor))

    def _needed_keeper(self) -> Maintenance:
        if self._keeper is None:
            raise Unavailable(f"node {self.identity.node} has no object store yet; try again")
        return self._keeper

    # --- internals ---

    def _tell_keeper(self, log: HeldLog) -> None:
        if self._keeper is not None:
            self._keeper.tell(log.name)

    def _rotated(self) -> None:
        self.upkeep.wake()

    def _failed(self, error: OSError) -> None:
        """Stop the node, because its journal cannot be written and nothing can be acknowledged."""
        self.failure = self.journal.failure or Unavailable(str(error))
        self.reading.stop(self.failure)
        self._observer.event(Event.NODE_STOPPED, node=self.identity.node, error=str(error))
        self._stopped.set()

    def _report(self, damage: Sequence[str]) -> None:
        if self.lost:
            self._observer.event(Event.NODE_LOST, node=self.identity.node, reason=self.lost)
        for what in damage:
            self._observer.event(Event.CORRUPT, log="", where=f"{self.identity.node}: {what}")

    async def _note_end(self) -> None:
        """Sync the queued records, and store the journal's end in the identity file."""
        with contextlib.suppress(TimeoutError, WoodpeckerError, OSError):
            async with asyncio.timeout(CLOSE_S):
                await self.journal.synced()
                await store_identity(self._disk, replace(self._state, closed=self.journal.end))

    async def _close_files(self) -> None:
        for file in self.journal.files.values():
            with contextlib.suppress(OSError):
                await file.close()


async def _answered(work: Coroutine[Any, Any, None], responder: Responder) -> None:
    try:
        await work
    except WoodpeckerError as error:
        responder.reply(by_error(error))


def _reply_json(responder: Responder, facts: object) -> None:
    responder.reply(Status(text=json.dumps(facts).encode()))


def _disk_failed(node: str, error: OSError) -> Unavailable:
    return Unavailable(
        f"node {node} cannot start: its disk failed ({error}); make room or replace the disk, then "
        "start it again"
    )


def status_of(node: Node) -> Facts:
    """Return a node's status, without its segments."""
    journal, upkeep, cache, reading, writing = (
        node.journal, node.upkeep, node.cache, node.reading, node.writing,
    )  # fmt: skip
    return {
        "node": node.identity.node,
        "incarnation": node.identity.incarnation,
        "past": sorted(node.identity.past),
        "boot": node.boot,
        "lost": node.lost,
        "failure": "" if node.failure is None else str(node.failure),
        "pressure": upkeep.pressure,
        "disk": {"used_bytes": upkeep.used_bytes, "room_bytes": upkeep.room_bytes},
        "unsealed": {
            "segments": node.copies.unsealed_segments,
            "bytes": node.copies.unsealed_bytes,
        },
        "copies": node.copies.count,
        "scrubs": node.scrubbing.count,
        "queue": {"records": journal.queued_records, "bytes": journal.queued_bytes},
        "sync": {"count": journal.syncs, **_percentiles(journal.latencies_ms)},
        "journal": {
            "files": len(journal.files),
            "bytes": sum(file.size_bytes for file in journal.files.values()),
            "live_bytes": sum(use.live_bytes for use in node.copies.uses.values()),
            "current": journal.current,
        },
        "cache": {
            "blocks": len(cache),
            "bytes": cache.size_bytes,
            "buffer_bytes": node.buffers.size_bytes,
        },
        "readers": {
            "waiting": reading.waiting,
            "blocks_from_memory": reading.from_memory,
            "blocks_from_disk": reading.from_disk,
        },
        "counts": {
            "appended": writing.appended,
            "repaired": writing.repaired,
            "fenced": writing.fenced,
            "refused": writing.refused,
        },
        "logs": len(node.copies.logs),
        "largest_logs": [_log_facts(log) for log in _largest(list(node.copies.logs.values()))],
    }


def segments_of(
    node: Node, log_id: str, segment_id: int, limit: int, *, one_log: bool = False
) -> list[Facts]:
    """List the copies from the given one on, ordered by log id and segment."""
    among = node.copies.logs.keys() & {log_id} if one_log else node.copies.logs
    logs = sorted(name for name in among if name >= log_id)
    copies = (
        copy
        for name in logs
        for number, copy in sorted(node.copies.logs[name].copies.items())
        if name > log_id or number >= segment_id
    )
    now_ms = node.now_ms()
    return [_copy_facts(copy, now_ms) for copy in islice(copies, min(limit, MAX_SEGMENTS))]


def _largest(logs: Sequence[HeldLog]) -> Sequence[HeldLog]:
    held = [log for log in logs if log.copies]
    if len(held) <= MAX_LOGS:
        return held
    return sorted(held, key=_size, reverse=True)[:MAX_LOGS]


def _size(log: HeldLog) -> int:
    return sum(copy.size_bytes for copy in log.copies.values())


def _log_facts(log: HeldLog) -> Facts:
    newest = log.copies[max(log.copies)]
    state = newest.state
    return {
        "log": log.name,
        "log_id": log.log_id,
        "floor": log.floor,
        "segments": len(log.copies),
        "fenced": sum(copy.state.fence is not None for copy in log.copies.values()),
        "unsealed_bytes": _size(log),
        "newest": {
            "segment_id": newest.segment_id,
            "last": state.last,
            "synced": state.synced,
            "lac": state.lac,
        },
    }


def _copy_facts(copy: Copy, now_ms: float) -> Facts:
    state, fence = copy.state, copy.state.fence
    return {
        "log": copy.log.name,
        "log_id": copy.log.log_id,
        "segment_id": copy.segment_id,
        "epoch": state.epoch,
        "incarnation": state.incarnation,
        "last": state.last,
        "synced": state.synced,
        "lac": state.lac,
        "end": state.end,
        "end_seq": None if state.queued is None else state.queued.end_seq,
        "size_bytes": copy.size_bytes,
        "fence": None
        if fence is None
        else {"epoch": fence.epoch, "token": fence.token, "reason": fence.reason},
        "is_unsure": state.is_unsure,
        "idle_ms": round(now_ms - copy.heard_ms),
    }


def _percentiles(values: Sequence[float]) -> Facts:
    """Return the percentiles of recent syncs in milliseconds. They are None without any sync."""
    ordered = sorted(values)
    if not ordered:
        return dict.fromkeys(("p50_ms", "p99_ms", "max_ms"))

    def at(share: float) -> float:
        return round(ordered[min(len(ordered) - 1, math.ceil(share * len(ordered)) - 1)], 3)

    return {"p50_ms": at(0.5), "p99_ms": at(0.99), "max_ms": at(1.0)}
