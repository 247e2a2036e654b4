"""Lists the snapshots of channels' replicas again from their heads, after old or lost metadata [C1202]."""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from woodpecker.app.stored_replicas import OBJECTS_AT_ONCE, HiddenLogReader, Parts, with_heads
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, NotFound
from woodpecker.log.cursor import cursors_of
from woodpecker.log.environment import Environment
from woodpecker.log.formats.records import Cursor
from woodpecker.streaming.codec.replicas import decode_head, decode_replica, encode_replica
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.replicas import copies, names, rules
from woodpecker.streaming.core.replicas.fitting import Channels
from woodpecker.streaming.core.replicas.records import ReplicaRecord, SnapshotHead
from woodpecker.tools.repair.report import Findings

Key = tuple[str, int]  # a replica's name and partition


async def relist_channel(
    env: Environment, channels: Channels, topic: VchannelRecord, *, dry_run: bool
) -> Findings:
    """Repair the records of one channel's replicas. Raises: the errors of the store."""
    hidden = await HiddenLogReader.find(env, topic.vcid)
    if hidden is None:
        return Findings()
    return await _Relisting(env, channels, topic, hidden, dry_run=dry_run).run()


def _without_state(topic: VchannelRecord, key: Key) -> str:
    return f"the state of {copies.replica_text(topic.name, *key)}, which has no usable snapshot"


class _Relisting:
    """The repair of one hidden log. It leaves a record alone that a member changes meanwhile."""

    def __init__(
        self,
        env: Environment,
        channels: Channels,
        topic: VchannelRecord,
        hidden: HiddenLogReader,
        *,
        dry_run: bool,
    ) -> None:
        self._env = env
        self._channels = channels
        self._topic = topic
        self._hidden = hidden
        self._dry_run = dry_run
        self._parts = Parts(env.runtime, hidden.read)
        self._holders = channels.holders(topic.name)
        self._objects: list[str] = []
        self._newest: dict[str, tuple[int, str]] = {}
        self._findings = Findings()

    async def run(self) -> Findings:
        self._objects, heads = (
            await self._hidden.object_names(),
            defaultdict[Key, list[SnapshotHead]](list),
        )
        self._newest = copies.newest_heads(self._objects)
        wanted = list(filter(names.is_head, self._objects))
        for head in filter(None, await in_pool(self._head, wanted, OBJECTS_AT_ONCE)):
            heads[head.replica, head.partition].append(head)
        records = {}
        async for stored in cursors_of(self._env).all(self._hidden.manifest.log_id):
            if (record := _record_in(stored.cursor)) is not None:
                records[record.name, record.partition] = record
        for key in sorted({*heads, *records, *self._holders}):
            await self._repair(key, records.get(key), heads[key])
        return self._findings

    async def _head(self, name: str) -> SnapshotHead | None:
        with suppress(Corrupt):
            return decode_head(await self._hidden.read("", name), where=name)
        return None

    async def _repair(
        self, key: Key, record: ReplicaRecord | None, heads: Sequence[SnapshotHead]
    ) -> None:
        what = copies.replica_text(self._topic.name, *key)
        followed = self._channels.followed(self._topic.name, key[1])
        if record and not heads and key not in self._holders and None not in followed.partitions:
            # Its holds come before its first snapshot, and are deleted before its objects.
            if record.snapshots and await self._swap(key, record, None):
                self._findings.changes.append(f"{what} is deleted again")
            return
        newest = max(heads, key=lambda head: (head.saved_ms, head.number), default=None)
        is_current = record is not None and self._is_current(record, newest)
        if record is not None and is_current and await self._can_start(record):
            return
        own = [head for head in heads if newest and head.replica_id == newest.replica_id]
        usable = [head for head in own if await self._is_usable(head)]
        new = record or ReplicaRecord(name=key[0], partition=key[1], id=self._env.runtime.token())
        if newest is not None and (usable or not is_current):
            new = copies.relisted(record, newest, usable, self._hidden.manifest.log_id)
            new = replace(
                new,
                next_number=max(new.next_number, await self._highest(new) + 1),
                stored_bytes=rules.stored_bytes(new, {head.number: head for head in usable}),
            )
        if not usable and followed.is_trimmed:
            self._findings.unknown.append(_without_state(self._topic, key))
        if new != record and await self._swap(key, record, new):
            numbers = ", ".join(str(entry.number) for entry in new.snapshots)
            text = f"its snapshot{'s' * (len(usable) > 1)} {numbers}" if usable else "its record"
            self._findings.changes.append(f"{what} gets back {text}")

    def _is_current(self, record: ReplicaRecord, newest: SnapshotHead | None) -> bool:
        is_own = newest is None or newest.replica_id == record.id
        return is_own and not copies.is_old(record, self._newest)

    async def _can_start(self, record: ReplicaRecord) -> bool:
        followed = self._channels.followed(self._topic.name, record.partition)
        if record.is_deleting or not followed.is_trimmed:
            return True
        for head in (await with_heads(self._hidden.read, self._topic.name, record)).heads:
            if await self._is_usable(head):
                return True
        return False

    async def _is_usable(self, head: SnapshotHead) -> bool:
        followed = self._channels.followed(self._topic.name, head.partition)
        return followed.may_continue(head.positions) and not await self._parts.fault(head)

    async def _highest(self, record: ReplicaRecord) -> int:
        """Return the highest number of a save that has left an object within reach."""
        highest = copies.highest_number(names.own_prefix(record.id), self._objects)
        for folder in record.folders:
            with suppress(NotFound):
                if not folder.store:
                    found = await (await self._hidden.objects_of(folder.log)).list(folder.prefix)
                    number = copies.highest_number(folder.prefix, (obj.name for obj in found))
                    highest = max(highest, number)
        return highest

    async def _swap(self, key: Key, old: ReplicaRecord | None, new: ReplicaRecord | None) -> bool:
        cursors, name = cursors_of(self._env), names.cursor_name(*key)
        log_id = self._hidden.manifest.log_id
        found = (await cursors.load(log_id, name)).cursor
        if (is_same := _record_in(found) == old) and not self._dry_run:
            if new is None:
                return await cursors.delete(log_id, name, nonce=found.nonce if found else "")
            wanted = Cursor(position=0, data=encode_replica(new))
            stored = await cursors.change(
                log_id, name, lambda now: wanted if now == found else None
            )
            return stored.is_written
        return is_same


def _record_in(cursor: Cursor | None) -> ReplicaRecord | None:
    """A damaged record counts as a lost one."""
    with suppress(Corrupt):
        return None if cursor is None else decode_replica(cursor.data)
    return None
