"""Reads and writes the hidden logs, in which the service keeps the replicas of its channels."""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from woodpecker.errors import AlreadyExists, Corrupt, InvalidRequest, NotFound
from woodpecker.log.cursor import cursors_of
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys, records
from woodpecker.log.integrity.notes import note_import
from woodpecker.log.metadata.cas import Swap, Write
from woodpecker.log.metadata.cursors import StoredCursor
from woodpecker.log.objects import LogObjects
from woodpecker.log.replicas.channel_snapshots import SnapshotLog
from woodpecker.log.replicas.guests import forget_guest, note_guest
from woodpecker.log.rules.commands import CreateLog
from woodpecker.log.rules.guests import Guest
from woodpecker.log.rules.manifest import Claim, Options
from woodpecker.log.upkeep import deletion, holds
from woodpecker.streaming.codec import replicas as codec
from woodpecker.streaming.core.replicas import copies, names
from woodpecker.streaming.core.replicas.records import (
    ListedSnapshot,
    ReplicaRecord,
    SnapshotFolder,
    SnapshotHead,
    entry_of,
)

CLAIM = Claim(number=0, holder="")
CACHED_HEAD_BYTES = 16 << 20

Decide = Callable[[ReplicaRecord | None], ReplicaRecord | None]


class SeenRecord(NamedTuple):
    """A record, or None, and the version and nonce of its cursor."""

    record: ReplicaRecord | None = None
    version: str | None = None
    nonce: str = ""


class _NewestHead(NamedTuple):
    replica_id: str
    number: int
    name: str

    def is_known_to(self, record: ReplicaRecord | None) -> bool:
        return bool(record and record.id == self.replica_id and record.next_number > self.number)


class HiddenLogs:
    """Finds, creates and deletes hidden logs. Every method can raise the errors of the store."""

    def __init__(self, env: Environment) -> None:
        self.env = env
        self._heads = _HeadCache()

    async def vcids(self) -> list[int]:
        """Return the vcids in the names of all hidden logs."""
        found = await self.env.catalog.names(names.LOG_PREFIX, damaged=True)
        return [vcid for vcid in map(names.vcid_of, found) if vcid is not None]

    async def find(self, vcid: int) -> HiddenLog | None:
        """Return a channel's hidden log, if it has one. A user's log may have its name."""
        try:
            manifest = await self.env.catalog.read(names.hidden_log(vcid))
        except NotFound:
            return None
        if manifest.claim is None:
            return None
        return HiddenLog(self.env, manifest.name, manifest.log_id, self._heads)

    async def create(self, vcid: int) -> HiddenLog:
        """Return a channel's hidden log, and create it if necessary."""
        env, name = self.env, names.hidden_log(vcid)
        command = CreateLog(
            name=name,
            log_id=env.runtime.token(),
            now_ms=env.runtime.now_us() // 1000,
            options=Options(mode=env.adapters.default_kind),
            attributes={},
            claim=CLAIM,
        )
        try:
            manifest = await env.catalog.change(name, command)
        except AlreadyExists:
            if (found := await self.find(vcid)) is not None:
                return found
        else:
            # It never gets a segment, whose note would tell a repair of its name.
            await note_import(env, manifest)
            return HiddenLog(env, name, manifest.log_id, self._heads)
        raise InvalidRequest(
            f"the service needs the name of log {name!r} for this channel's snapshots: export that "
            "log, import it under another name, and delete it"
        )

    async def users_log(self, name: str) -> SnapshotLog | None:
        """Return a user's log as the place of the snapshots of 0.6.0, if it is in this store."""
        try:
            manifest = await self.env.catalog.read(name)
        except NotFound, InvalidRequest:
            return None
        return None if manifest.claim else SnapshotLog(self.env, name, manifest.log_id)

    async def is_here(self, log: str, log_id: str) -> bool:
        """Whether a user's log is in the service's store. Raises: InvalidRequest: it is the service's."""
        try:
            manifest = await self.env.catalog.read(log, log_id=log_id)
        except NotFound:
            return False
        if manifest.claim is not None:
            raise InvalidRequest(f"log {log!r} is in use by a service: give another as snapshots=")
        return True


class HiddenLog:
    """One channel's hidden log. Every method can raise the errors of the store."""

    def __init__(self, env: Environment, name: str, log_id: str, heads: _HeadCache) -> None:
        self.env = env
        self.name = name
        self.log_id = log_id
        self._objects = LogObjects(env, name, log_id)
        self._cursors = cursors_of(env)
        self._heads = heads
        self._newest: dict[tuple[str, int], _NewestHead] = {}  # by name and partition

    async def delete(self) -> None:
        """Delete the log. Its objects stay until no backup holds it."""
        with suppress(NotFound):
            await deletion.delete_log(self.env, self.name, force=True, log_id=self.log_id)

    async def is_held(self) -> bool:
        """Whether a backup or an export holds the log."""
        return await holds.is_held(self.env, self.log_id)

    # --- records ---

    async def records(self) -> list[SeenRecord]:
        """Read the records of all replicas."""
        found = self._cursors.all(self.log_id)
        return [self._seen(one) async for one in found if one.name.startswith(names.CURSOR_PREFIX)]

    async def first_records(self) -> list[SeenRecord]:
        """Read the records, and note the heads by which old ones are refused from now on [C1202]."""
        heads = [obj.name for obj in await self._objects.list(names.OBJECT_PREFIX)]
        found, newest = await self.records(), copies.newest_heads(heads)
        for record in (seen.record for seen in found):
            if record is not None and (own := newest.pop(record.id, None)):
                self._newest[record.name, record.partition] = _NewestHead(record.id, *own)
        for replica_id, (number, name) in newest.items():
            with suppress(NotFound, Corrupt):
                head = codec.decode_head(await self._objects.get(name))
                key = head.replica, head.partition
                self._newest.setdefault(key, _NewestHead(replica_id, number, name))
        return found

    async def load(self, replica: str, partition: int) -> SeenRecord:
        """Read one record. Raises: StaleMetadata."""
        name, newest = names.cursor_name(replica, partition), self._newest.get((replica, partition))
        seen = self._seen(await self._cursors.load(self.log_id, name))
        if newest is not None and not newest.is_known_to(seen.record):
            try:
                await self._objects.read(newest.name, start=0, length=1)
            except NotFound:  # its replica was deleted
                if self._newest.get((replica, partition)) is newest:
                    del self._newest[replica, partition]
            else:
                raise copies.too_old(f"replica {replica!r}")
        return seen

    async def change(
        self, replica: str, partition: int, decide: Decide, seen: SeenRecord
    ) -> SeenRecord:
        """Store what ``decide`` makes of a record, which was ``seen`` last.

        After a conflict or a lost reply, ``decide`` gets the new record, so it must be idempotent.
        """
        runtime, name = self.env.runtime, names.cursor_name(replica, partition)
        if (newest := self._newest.get((replica, partition))) and not newest.is_known_to(
            seen.record
        ):
            seen = await self.load(replica, partition)

        async def read() -> tuple[SeenRecord, str | None]:
            found = await self.load(replica, partition)
            return found, found.version

        def write_over(found: SeenRecord) -> Write[SeenRecord] | None:
            if (wanted := decide(found.record)) is None or wanted == found.record:
                return None
            cursor = records.Cursor(
                position=0,
                nonce=runtime.token(),
                data=codec.encode_replica(wanted),
                updated_at_ms=runtime.now_us() // 1000,
            )
            return Write(SeenRecord(wanted, None, cursor.nonce), records.encode_cursor(cursor))

        swap = Swap(
            store=self.env.catalog.store,
            runtime=runtime,
            key=keys.cursor(self.log_id, name),
            read=read,
            decide=write_over,
            what=f"the record of replica {replica!r}",
            seen=(seen, seen.version),
        )
        stored, version = await swap.run()
        return stored._replace(version=version)

    async def remove(self, seen: SeenRecord) -> None:
        """Remove a record, unless it has been replaced."""
        assert seen.record is not None
        name = names.cursor_name(seen.record.name, seen.record.partition)
        await self._cursors.delete(self.log_id, name, nonce=seen.nonce)

    def _seen(self, stored: StoredCursor) -> SeenRecord:
        if stored.cursor is None:
            return SeenRecord(None, stored.version)
        where = f"log {self.name!r}, cursor {stored.name!r}"
        record = codec.decode_replica(stored.cursor.data, where=where)
        return SeenRecord(record, stored.version, stored.cursor.nonce)

    # --- heads ---

    async def head(
        self, replica_id: str, snapshot: ListedSnapshot, *, afresh: bool = False
    ) -> SnapshotHead:
        """Return a snapshot's head. Only one that is read ``afresh`` is sure to have its root.

        Raises: Corrupt: it is missing or damaged.
        """
        name = names.head_name(replica_id, snapshot.number, snapshot.token)
        if not afresh and (known := self._heads.get(self.log_id, name)) is not None:
            return known
        self._heads.drop(self.log_id, name)
        where = f"log {self.name!r}: object {name}"
        try:
            data = await self._objects.read(name, start=0, length=codec.MAX_HEAD_BYTES)
        except NotFound as error:
            await self.env.catalog.read(self.name, log_id=self.log_id)
            raise Corrupt(f"its head is missing ({where})", where=where) from error
        head = codec.decode_head(data, where=where)
        if (head.number, head.token) != (snapshot.number, snapshot.token):
            raise Corrupt(f"{where} is the head of another snapshot", where=where)
        self._heads.put(self.log_id, name, head, len(data))
        return head

    async def put_head(self, head: SnapshotHead) -> SnapshotHead:
        """Store a head, and return it or the one that an earlier attempt has stored."""
        name, data = (
            names.head_name(head.replica_id, head.number, head.token),
            codec.encode_head(head),
        )
        try:
            await self._objects.put(name, data)
        except AlreadyExists:
            return await self.head(head.replica_id, entry_of(head), afresh=True)
        self._heads.put(self.log_id, name, head, len(data))
        self._newest[head.replica, head.partition] = _NewestHead(head.replica_id, head.number, name)
        return head

    # --- folders in this store ---

    async def sizes(self, folder: SnapshotFolder) -> dict[str, int]:
        """Return the size of each object of a folder by its full name."""
        found = await self._log_of(folder)
        objects = await found[1].list(folder.prefix) if found else ()
        return {obj.name: obj.size for obj in objects}

    async def copy_parts(self, source: SnapshotFolder, head: SnapshotHead) -> None:
        """Copy those objects of a snapshot from a user's log that its own folder still lacks."""
        stored, found = await self.sizes(head.folder), await self._log_of(source)
        if found is None:
            raise NotFound(f"log {source.log!r} has just been deleted")
        for obj in head.objects:
            if (name := head.folder.prefix + obj.name) not in stored:
                await self._objects.put(name, await found[1].get(source.prefix + obj.name))

    async def delete_unless_held(self, folder: SnapshotFolder, doomed: Sequence[str]) -> bool:
        """Delete objects by their full names, or return False if a backup holds their log [L33]."""
        if doomed and (found := await self._log_of(folder)):
            if await holds.is_held(self.env, found[0]):
                return False
            await found[1].delete(*doomed)
        return True

    async def note_guest(self, guest: Guest) -> None:
        """Tell a user's log which snapshots a replica has in it [C1073]."""
        with suppress(NotFound):
            await note_guest(self.env, await self.env.catalog.read(guest.log), guest)

    async def forget_guest(self, guest: Guest) -> None:
        """Tell a user's log that a replica has nothing in it any more."""
        with suppress(NotFound):
            log_id = (await self.env.catalog.read(guest.log)).log_id
            await forget_guest(self.env, log_id, guest.prefix)

    async def _log_of(self, folder: SnapshotFolder) -> tuple[str, LogObjects] | None:
        assert not folder.store
        if not folder.log:
            return self.log_id, self._objects
        try:
            log_id = (await self.env.catalog.read(folder.log)).log_id
        except NotFound:
            return None
        return log_id, LogObjects(self.env, folder.log, log_id)


class _HeadCache:
    """The heads that were used last, up to a total size. Their roots would crowd out the rest."""

    def __init__(self) -> None:
        self._heads: OrderedDict[tuple[str, str], tuple[SnapshotHead, int]] = OrderedDict()
        self._bytes = 0

    def get(self, log_id: str, name: str) -> SnapshotHead | None:
        if (log_id, name) not in self._heads:
            return None
        self._heads.move_to_end((log_id, name))
        return self._heads[log_id, name][0]

    def put(self, log_id: str, name: str, head: SnapshotHead, size_bytes: int) -> None:
        self.drop(log_id, name)
        size_bytes -= len(head.root) * 4 // 3  # it is stored in Base64
        self._heads[log_id, name] = replace(head, root=b""), size_bytes
        self._bytes += size_bytes
        while self._bytes > CACHED_HEAD_BYTES:
            self.drop(*next(iter(self._heads)))

    def drop(self, log_id: str, name: str) -> None:
        if found := self._heads.pop((log_id, name), None):
            self._bytes -= found[1]
