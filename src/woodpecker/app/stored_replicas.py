"""Reads the records and snapshots of a channel's replicas from a store or a backup, without a member."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing
from functools import partial

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.prefetch import PrefetchLoad, closing, in_order
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, NotFound
from woodpecker.log.cursor import ordinary_cursors
from woodpecker.log.environment import Environment
from woodpecker.log.formats.block import Buffer
from woodpecker.log.formats.checksum import Checksum
from woodpecker.log.formats.records import digest_of
from woodpecker.log.metadata.cursors import StoredCursor
from woodpecker.log.objects import LogObjects
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.service_logs import is_hidden
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.codec.replicas import decode_head, decode_replica
from woodpecker.streaming.core.replicas import names
from woodpecker.streaming.core.replicas.copies import replica_text
from woodpecker.streaming.core.replicas.records import (
    ADOPTED,
    WHOLE,
    ReplicaRecord,
    SnapshotHead,
    SnapshotObject,
)

OBJECTS_AT_ONCE, OBJECTS_AHEAD_BYTES = 16, 64 << 20

Read = Callable[[str, str], Awaitable[Buffer]]
"""Returns an object, given its log ("" for the hidden one) and its full name. Raises: Corrupt."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredReplica:
    """A record with the heads that it lists, newest first, and what is wrong with the others."""

    channel: str
    record: ReplicaRecord
    heads: Sequence[SnapshotHead] = ()
    faults: Sequence[str] = ()

    @property
    def key(self) -> tuple[str, int]:
        """Its name and its partition, as in ``Channels.holders``."""
        return self.record.name, self.record.partition

    def __str__(self) -> str:
        return replica_text(self.channel, *self.key)


def how_to_remove(channel: str, replica: str, partition: int) -> str:
    """Return a sentence with the command that deletes all that a replica has left."""
    named = f"{channel} {replica}" + ("" if partition == WHOLE else f" --partition {partition}")
    return f"If the replica is no longer used, run `woodpecker replica delete {named} --force`"


def records_in(cursors: Iterable[StoredCursor]) -> list[ReplicaRecord]:
    """Return the records among the cursors of a hidden log. Raises: Corrupt, InvalidRequest."""
    return [
        decode_replica(stored.cursor.data, where=f"cursor {stored.name!r}")
        for stored in cursors
        if stored.cursor is not None and stored.name.startswith(names.CURSOR_PREFIX)
    ]


async def with_heads(read: Read, channel: str, record: ReplicaRecord) -> StoredReplica:
    """Read the heads that a record lists."""

    async def head_or_fault(name: str) -> SnapshotHead | str:
        try:
            return decode_head(await read("", name), where=f"object {name}")
        except StaleMetadata:
            raise
        except Corrupt as error:
            return str(error)

    wanted = [names.head_name(record.id, entry.number, entry.token) for entry in record.snapshots]
    found = await in_pool(head_or_fault, wanted, OBJECTS_AT_ONCE)
    return StoredReplica(
        channel=channel,
        record=record,
        heads=[head for head in found if isinstance(head, SnapshotHead)],
        faults=[
            damaged(entry.number, fault)
            for entry, fault in zip(record.snapshots, found, strict=True)
            if isinstance(fault, str)
        ],
    )


def damaged(number: int, reason: object) -> str:
    """Say what is wrong with a snapshot."""
    return f"snapshot {number} is damaged ({reason})"


def head_name_of(head: SnapshotHead) -> str:
    """Return the name of a head in its hidden log."""
    return names.head_name(head.replica_id, head.number, head.token)


class Parts:
    """Reads the parts of snapshots, and those that several share only once."""

    def __init__(self, runtime: Runtime, read: Read) -> None:
        self._runtime = runtime
        self._read = read
        self._intact: set[tuple[str, str]] = set()

    async def fault(self, head: SnapshotHead) -> str:
        """Say what is wrong with a snapshot's parts. Nothing is known of those in another store."""
        try:
            async with aclosing(self.unread(head)) as parts:
                async for _ in parts:
                    pass
        except StaleMetadata:
            raise
        except Corrupt as error:
            return damaged(head.number, error)
        return ""

    async def unread(self, head: SnapshotHead) -> AsyncGenerator[tuple[SnapshotObject, Buffer]]:
        """Yield the objects that no intact snapshot has yielded before. Raises: Corrupt."""
        folder, whole = head.folder, Checksum()
        if folder.store:
            return
        new = [x for x in head.objects if (folder.log, folder.prefix + x.name) not in self._intact]
        loads = (PrefetchLoad(size_bytes=x.size, start=partial(self._load, head, x)) for x in new)
        most = {"max_loads": OBJECTS_AT_ONCE, "max_bytes": OBJECTS_AHEAD_BYTES}
        async with closing(in_order(self._runtime, loads, **most)) as loaded:
            async for obj, data in loaded:
                if head.form == ADOPTED:
                    whole.update(data)
                yield obj, data
        # The parts of 0.6.0 have one digest together, and are never shared.
        if head.form == ADOPTED and new and whole.hex.encode() != head.root:
            raise Corrupt("its parts fail their checksum", where=folder.prefix)
        self._intact.update((folder.log, folder.prefix + obj.name) for obj in new)

    async def _load(self, head: SnapshotHead, obj: SnapshotObject) -> tuple[SnapshotObject, Buffer]:
        name = head.folder.prefix + obj.name
        data = await self._read(head.folder.log, name)
        if len(data) != obj.size or (obj.digest and digest_of(data) != obj.digest):
            raise Corrupt(f"object {name} fails its checksum", where=name)
        return obj, data


class HiddenLogReader:
    """A channel's hidden log in a store. Every method can raise the errors of that store."""

    def __init__(self, env: Environment, manifest: Manifest) -> None:
        self.manifest = manifest
        self.objects = LogObjects(env, manifest.name, manifest.log_id)
        self._env = env
        self._logs = {"": self.objects}

    @classmethod
    async def find(cls, env: Environment, vcid: int) -> HiddenLogReader | None:
        """Return the hidden log of the channel whose partition 0 has this vcid, if it has one."""
        try:
            manifest = await env.catalog.read(names.hidden_log(vcid))
        except NotFound:
            return None
        return cls(env, manifest) if is_hidden(manifest) else None

    async def records(self) -> list[ReplicaRecord]:
        """Read the records of all replicas."""
        return records_in(await ordinary_cursors(self._env, self.manifest.log_id))

    async def object_names(self) -> list[str]:
        """List the heads and parts."""
        return [obj.name for obj in await self.objects.list(names.OBJECT_PREFIX)]

    async def objects_of(self, log: str) -> LogObjects:
        """Return the objects of a user's log, or with "" its own. Raises: NotFound."""
        if log not in self._logs:
            self._logs[log] = LogObjects(self._env, log, (await self._env.catalog.read(log)).log_id)
        return self._logs[log]

    async def read(self, log: str, name: str) -> Buffer:
        """Is a ``Read``."""
        try:
            return await (await self.objects_of(log)).get(name)
        except NotFound as error:
            raise Corrupt(str(error), where=name) from error
