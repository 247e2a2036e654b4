"""Reads the snapshots of channels' replicas that 0.6.0 stored in a plain log, and fences their lists."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt, InvalidRequest, NotFound
from woodpecker.log.cursor import cursors_of, ordinary_cursors
from woodpecker.log.environment import Environment
from woodpecker.log.formats import records
from woodpecker.log.metadata.cursors import StoredCursor
from woodpecker.log.objects import LogObjects
from woodpecker.log.replicas.guests import note_guest
from woodpecker.log.replicas.snapshot_checks import ADVICE, SnapshotId, older_listings, read_parts
from woodpecker.log.rules import channel_snapshots, snapshots
from woodpecker.log.rules.channel_snapshots import Head, Listing, Owner
from woodpecker.log.rules.guests import Guest
from woodpecker.log.rules.service_logs import check_free
from woodpecker.log.rules.snapshots import Kept, StoredSnapshot
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.upkeep import holds


@dataclass(frozen=True, slots=True, kw_only=True)
class ChannelSnapshotId(SnapshotId):
    """A snapshot of a channel's replica, whose ``seq`` is the snapshot's number."""

    channel: str

    def __str__(self) -> str:
        return f"snapshot {self.seq} of replica {self.replica!r} of channel {self.channel!r}"


def _id_of(owner: Owner, snapshot: StoredSnapshot) -> ChannelSnapshotId:
    return ChannelSnapshotId(replica=owner.replica, seq=snapshot.seq, channel=owner.channel)


def listings_in(cursors: Iterable[StoredCursor], *, fenced: bool = False) -> list[Listing]:
    """Return the lists that some of a log's cursors hold, and on request the ``fenced`` ones too."""
    named = ((x.name, x.cursor.data) for x in cursors if x.cursor is not None)
    return older_listings(named, fenced=fenced)


class SnapshotLog:
    """A log that stores such snapshots. Every method can raise the errors of the store."""

    def __init__(self, env: Environment, name: str, log_id: str) -> None:
        self.env = env
        self.name = name
        self._log_id = log_id
        self._objects = LogObjects(env, name, log_id)

    async def listings(self) -> list[Listing]:
        """Read the lists of all replicas."""
        return listings_in(await ordinary_cursors(self.env, self._log_id))

    async def all_listings(self) -> dict[Listing, bool]:
        """Read the lists including the fenced ones, each with whether it is fenced."""
        cursors = await ordinary_cursors(self.env, self._log_id)
        unfenced = set(listings_in(cursors))
        return {found: found not in unfenced for found in listings_in(cursors, fenced=True)}

    async def fence(self, listing: Listing) -> None:
        """Keep 0.6.0 from using a list any more [C1150], and protect its objects as a guest's."""
        owner = listing.owner
        if listing.kept:
            prefix = snapshots.prefix_of(owner.name)
            guest = Guest(
                replica=owner.replica,
                channel=owner.channel,
                log=self.name,
                prefix=prefix,
                is_whole=owner.is_whole,
            )
            manifest = await self.env.catalog.read(self.name, log_id=self._log_id)
            await note_guest(self.env, manifest, guest)

        def decide(found: records.Cursor | None) -> records.Cursor | None:
            if found is None or (now := records.decode_any_listing(found.data)).owner != owner:
                return None
            data = records.encode_fenced_listing(now)
            return None if data == found.data else replace(found, data=data)

        await cursors_of(self.env).change(self._log_id, _cursor_of(owner), decide)

    async def sizes(self, owner: Owner) -> dict[str, int]:
        """Return the size of each of a replica's objects by its name."""
        found = await self._objects.list(snapshots.prefix_of(owner.name))
        return {obj.name: obj.size for obj in found}

    async def kept(self, owner: Owner) -> Kept:
        """Read one list. Raises: InvalidRequest if it is that of an earlier channel of this name."""
        check_free(await self.env.catalog.read(self.name, log_id=self._log_id))
        stored = await cursors_of(self.env).load(self._log_id, _cursor_of(owner))
        return self._kept_in(stored.cursor, owner)

    async def head(self, owner: Owner, snapshot: StoredSnapshot) -> Head:
        """Read where a snapshot stands. Raises: Corrupt."""
        head = await self._read_head(channel_snapshots.head_name(owner.name, snapshot))
        if (head.owner, head.snapshot) != (owner, snapshot):
            where = f"log {self.name!r}: snapshot {snapshot.seq} of {owner}"
            raise Corrupt(f"{where} has the positions of another snapshot", where=where)
        return head

    async def head_if_intact(self, owner: Owner, snapshot: StoredSnapshot) -> Head | None:
        """Like ``head``, but return None for damage."""
        with _unless_damaged():
            return await self.head(owner, snapshot)
        return None

    async def is_intact(self, head: Head) -> bool:
        """Read a snapshot's parts, and return whether none is missing or wrong."""
        with _unless_damaged():
            name, named = head.owner.name, _id_of(head.owner, head.snapshot)
            await read_parts(
                self.env.runtime, self._objects, self.name, name, head.snapshot, len, named=named
            )
            return True
        return False

    async def stored_heads(self) -> list[Head]:
        """Read the intact heads of all snapshots, listed or not."""
        heads = []
        for obj in await self._objects.list(snapshots.OBJECT_PREFIX):
            if obj.name.endswith(channel_snapshots.HEAD):
                with _unless_damaged():
                    heads.append(await self._read_head(obj.name))
        return heads

    async def verify(self) -> tuple[list[SnapshotId], list[SnapshotId]]:
        """Read all listed snapshots, and return the intact and the damaged ones.

        Raises: Corrupt: all snapshots of a replica are damaged.
        """
        intact, damaged = list[SnapshotId](), list[SnapshotId]()
        for listing in await self.listings():
            owner, bad = listing.owner, []
            for snapshot in listing.kept:
                head = await self.head_if_intact(owner, snapshot)
                if head is not None and await self.is_intact(head):
                    intact.append(_id_of(owner, snapshot))
                else:
                    bad.append(snapshot)
            # Objects are also missing if a saver has replaced their snapshot meanwhile.
            kept = await self.kept(owner) if bad else ()
            damaged += [_id_of(owner, snapshot) for snapshot in bad if snapshot in kept]
            if kept and all(snapshot in bad for snapshot in kept):
                where = f"log {self.name!r}: the snapshots of {owner}"
                raise Corrupt(f"{where} are all damaged: {ADVICE}", where=where)
        return intact, damaged

    async def _read_head(self, name: str) -> Head:
        where = f"log {self.name!r}: object {name}"
        try:
            data = await self._objects.get(name)
        except NotFound as error:
            await self.env.catalog.read(self.name, log_id=self._log_id)
            raise Corrupt(f"{where} is missing", where=where) from error
        return records.decode_snapshot_head(data, where=where)

    async def swap(self, owner: Owner, before: Kept, after: Kept) -> bool:
        """Repair a list unless somebody else has changed it, and return whether it is as wanted."""
        # The snapshots need none of this log's entries.
        position = (await self.env.catalog.read(self.name, log_id=self._log_id)).next_seq
        data = records.encode_listing(Listing(owner=owner, kept=after))

        def decide(found: records.Cursor | None) -> records.Cursor | None:
            if self._kept_in(found, owner) != before:
                return None
            return replace(found or records.Cursor(position=0), position=position, data=data)

        stored = await cursors_of(self.env).change(self._log_id, _cursor_of(owner), decide)
        return stored.cursor is not None and stored.cursor.data == data

    async def is_held(self) -> bool:
        """Whether a backup or an export holds the log."""
        return await holds.is_held(self.env, self._log_id)

    def _kept_in(self, cursor: records.Cursor | None, owner: Owner) -> Kept:
        if cursor is None:
            return ()
        name = _cursor_of(owner)
        found = records.decode_listing(cursor.data, where=f"log {self.name!r}, cursor {name!r}")
        if found.kept and found.owner != owner:
            raise InvalidRequest(
                f"log {self.name!r}: the snapshots of {owner} are those of another channel with that "
                "name, which was deleted or is in another store: give the replica another name, or "
                f"delete them with `woodpecker cursor delete {self.name} {name} --force`"
            )
        return found.kept


@contextmanager
def _unless_damaged() -> Iterator[None]:
    try:
        yield
    except StaleMetadata:
        raise
    except Corrupt:
        return


def _cursor_of(owner: Owner) -> str:
    return snapshots.CURSOR_PREFIX + owner.name
