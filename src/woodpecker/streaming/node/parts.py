"""Stores and reads the objects of snapshots for replicas, in their channel's hidden log.

[C1167] A caller reaches only the objects of the replica that it names, in a channel that it may
read or manage. It can write only under the name of that replica's running save. No name says
anything about contents, so nobody can confirm or plant those of another snapshot.
"""

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, NamedTuple

from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import SharedQuestions
from woodpecker.base.runtime.tasks import mark_error_seen
from woodpecker.errors import AlreadyExists, NotFound
from woodpecker.log.cursor import cursors_of
from woodpecker.log.replicas.part_store import LogPartStore, Need, NoRoom
from woodpecker.log.rules.disk_space import snapshot_kind
from woodpecker.log.rules.ids import check_name
from woodpecker.log.rules.snapshot_parts import OBJECT_BYTES
from woodpecker.streaming.auth.authorizer import PRINCIPAL
from woodpecker.streaming.auth.read_rates import Reader
from woodpecker.streaming.codec.replicas import decode_replica
from woodpecker.streaming.core.access.grants import quotas_of
from woodpecker.streaming.core.access.quotas import QUOTA, Bucket, read_wait_ms
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.replicas import names, rules
from woodpecker.streaming.core.replicas.records import (
    MOST_OBJECTS,
    WHOLE,
    KeepPolicy,
    SaveLease,
    SnapshotFolder,
)
from woodpecker.streaming.node.leader import NodeContext
from woodpecker.streaming.requests import Channel
from woodpecker.streaming.requests.base import declaration_of
from woodpecker.streaming.requests.parts import GetPart, PartData, PartStored, PutPart

KNOWN_REPLICAS = 1_000
MOST_CONFIRMING = 64
LEASE_AGE_MS = 2_000.0  # what is written after a save has ended is garbage, so it may be this old
TURN_S = 1.0  # a read holds memory while it waits for its quota, so it gives up soon


class _Key(NamedTuple):
    vcid: int  # of partition 0
    replica: str
    partition: int


class _Known(NamedTuple):
    """What a replica's record said at some time."""

    prefix: str
    saving: SaveLease | None
    keep: KeepPolicy
    replaces_one: bool
    store: LogPartStore
    stores: dict[SnapshotFolder, LogPartStore | None]  # all that may be read, once they are opened
    read_ms: float


class Parts:
    """Answers ``PutPart`` and ``GetPart``. Their transport reserves the memory."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._known: dict[_Key, _Known] = {}
        self._shared_read = SharedQuestions(context.runtime, self._read)
        self._confirming = Scope(context.runtime)
        self._written: dict[str, Bucket] = {}  # by the names of a quota

    async def answer(self, request: PutPart | GetPart) -> PartStored | PartData:
        """Raises: Refused, and the errors of the store."""
        return await (self._put(request) if isinstance(request, PutPart) else self._get(request))

    async def close(self) -> None:
        """Stop the background work."""
        await self._confirming.close()

    async def _confirm_later(self, confirm: Coroutine[Any, Any, None]) -> None:
        """Spare the client a round trip. It learns of a deleted channel when it lists its snapshot."""
        task = self._confirming.task(confirm, "confirm a part")
        task.add_done_callback(mark_error_seen)
        if len(self._confirming) > MOST_CONFIRMING:
            await task

    async def _put(self, request: PutPart) -> PartStored:
        channel, key = await self._authorize(request)
        if not 0 < (size_bytes := len(request.data)) <= OBJECT_BYTES:
            raise _refused(ErrorCode.INVALID, f"a part must have 1 to {OBJECT_BYTES} bytes")
        known, now_ms = self._known.get(key), self._context.runtime.monotonic_ms()
        if known is None or now_ms > known.read_ms + LEASE_AGE_MS or not _may_write(known, request):
            known = await self._shared_read(key)
        if not _may_write(known, request):
            text = "this save has ended, or the part is not one of its own: begin a new save"
            raise _refused(ErrorCode.CONDITION, text)
        self._charge_write(channel, size_bytes)
        whole_bytes = max(request.whole_bytes, size_bytes)
        need = Need(min(max(request.left_bytes, size_bytes), whole_bytes), whole_bytes)
        topic = self._context.catalog.copy.channels.get(channel.topic, channel)
        frees = rules.frees_messages(known.keep, topic.attributes, topic.retention_age_s)
        known.store.kind = snapshot_kind(frees_messages=frees, replaces_one=known.replaces_one)
        try:
            await known.store.put(request.part, request.data, need)
        except NoRoom as error:
            return PartStored(no_room=str(error))
        except AlreadyExists:
            raise _refused(ErrorCode.EXISTS, "this part exists with other contents") from None
        return PartStored()

    async def _get(self, request: GetPart) -> PartData:
        channel, key = await self._authorize(request)
        if not (0 <= request.start < 1 << 40 and 0 < request.length <= OBJECT_BYTES):
            raise _refused(ErrorCode.INVALID, f"a read must have 1 to {OBJECT_BYTES} bytes")
        check_name(request.part, "part")
        folder, known = SnapshotFolder(prefix=request.prefix, log=request.log), self._known.get(key)
        if known is None or folder not in known.stores:
            known = await self._shared_read(key)
        if folder not in known.stores:
            raise _no_replica(key)
        await self._charge_read(channel, request.length)
        store = known.stores[folder] = known.stores[folder] or await self._store_of(folder)
        data = await store.get(request.part, request.start, request.length) if store else None
        if data is None and folder not in (await self._shared_read(key)).stores:
            raise _no_replica(key)
        return PartData(is_missing=True) if data is None else PartData(data=memoryview(data))

    async def _store_of(self, folder: SnapshotFolder) -> LogPartStore | None:
        """Return a folder in a user's log, or None if that log is gone."""
        env = self._context.client.environment
        try:
            manifest = await env.catalog.read(folder.log)
        except NotFound:
            return None
        return LogPartStore(env, manifest.name, manifest.log_id, folder.prefix, manifest=manifest)

    async def _authorize(self, request: PutPart | GetPart) -> tuple[Channel, _Key]:
        catalog, first, ref = self._context.catalog, None, request.replica
        channel = await catalog.find(ref.channel, lambda known: ref.vcid in (0, known.vcid))
        for action in declaration_of(request).actions:
            self._context.authorizer.check(action, ref.channel, channel.topic if channel else "")
        if channel is not None and ref.vcid in (0, channel.vcid):
            is_current = catalog.has(channel.vcid, channel.name)
            first = (
                await catalog.find(channel.topic, lambda _: is_current)
                if channel.topic
                else channel
            )
        if channel is None or first is None:
            raise _refused(ErrorCode.GONE, f"channel {ref.channel!r} was deleted")
        if ref.is_whole and channel.topic:
            raise _refused(ErrorCode.INVALID, f"{ref.channel!r} is only a partition of a channel")
        number = int(channel.name.rpartition(":")[2]) if channel.topic else 0
        replica = check_name(ref.name, "replica")
        return channel, _Key(first.vcid, replica, WHOLE if ref.is_whole else number)

    async def _read(self, key: _Key) -> _Known:
        env, began_ms = self._context.client.environment, self._context.runtime.monotonic_ms()
        self._known.pop(key, None)
        try:
            manifest = await env.catalog.read(names.hidden_log(key.vcid))
        except NotFound:
            raise _no_replica(key) from None
        name = names.cursor_name(key.replica, key.partition)
        cursor = (await cursors_of(env).load(manifest.log_id, name)).cursor
        if manifest.claim is None or cursor is None:
            raise _no_replica(key)
        record = decode_replica(cursor.data, where=f"log {manifest.name!r}, cursor {name!r}")
        prefix = names.own_prefix(record.id)
        if len(self._known) >= KNOWN_REPLICAS:
            del self._known[next(iter(self._known))]
        store = LogPartStore(
            env,
            manifest.name,
            manifest.log_id,
            prefix,
            manifest=manifest,
            confirm=self._confirm_later,
        )
        stores = dict.fromkeys(record.folders) | {SnapshotFolder(prefix=prefix): store}
        replaces_one = rules.replaces_one(record, record.keep, 0, env.runtime.now_us())
        known = _Known(prefix, record.saving, record.keep, replaces_one, store, stores, began_ms)
        self._known[key] = known
        return known

    async def _charge_read(self, channel: Channel, size_bytes: int) -> None:
        """Take a turn among the channel's consumers."""
        if not (rates := self._context.quotas.reads.by_name(channel.name, channel.topic)):
            return
        turn = asyncio.Event()
        reader = Reader(turn.set, program=("snapshots", PRINCIPAL.get().host))
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(TURN_S):
                    while not reader.room(rates):
                        await turn.wait()
                        turn.clear()
                    reader.charge(rates, size_bytes)
                    return
        finally:
            reader.close()
        raise _over_quota(max(rate.wait_ms for rate in rates) - round(TURN_S * 500))

    def _charge_write(self, channel: Channel, size_bytes: int) -> None:
        """Hold saves to the rate of a quota, without taking any of it from the producers."""
        access, now_ms = self._context.authorizer.rules, self._context.runtime.monotonic_ms()
        if access is None:
            return
        self._written = {
            name: debt for name, debt in self._written.items() if name in access.quotas
        }
        found = quotas_of(access, channel.name, channel.topic)
        rates = {name: quota.bytes_s for name, quota in found if quota.bytes_s}
        for name, rate in rates.items():
            if wait_ms := read_wait_ms(self._written.setdefault(name, Bucket()), rate, now_ms):
                raise _over_quota(wait_ms)
        for name, rate in rates.items():
            self._written[name] = self._written[name].with_written(size_bytes, rate, now_ms)


def _may_write(known: _Known, request: PutPart) -> bool:
    save = known.saving
    if save is None or save.folder.log or request.prefix != known.prefix:
        return False
    counter = request.part.removeprefix(names.save_prefix(save.number, save.token))
    is_own = counter != request.part and names.is_part(known.prefix + request.part)
    return is_own and request.part == names.part_name(
        save.number, save.token, int(counter) % MOST_OBJECTS
    )


def _refused(kind: ErrorCode, text: str) -> Refused:
    return Refused(Refusal(kind=kind, message=text))


def _no_replica(key: _Key) -> Refused:
    return _refused(ErrorCode.NOT_FOUND, f"replica {key.replica!r} was deleted")


def _over_quota(wait_ms: int) -> Refused:
    text = "the rate of this channel's quota is used up"
    return Refused(
        Refusal(kind=ErrorCode.LATER, message=text, reason=QUOTA, after_ms=max(wait_ms, 1))
    )
