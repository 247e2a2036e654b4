"""Reads the snapshots of all replicas of a log, to describe, verify or trim that log."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import cycle

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.prefetch import PrefetchLoad
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Corrupt, InvalidRequest, NotFound, Unavailable, WoodpeckerError
from woodpecker.log.cursor import Cursor, list_cursors
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys, records
from woodpecker.log.objects import LogObjects
from woodpecker.log.replicas.guests import guest_in
from woodpecker.log.replicas.reading import read_in_order
from woodpecker.log.replicas.window import WINDOW_BYTES
from woodpecker.log.rules import snapshots
from woodpecker.log.rules.channel_snapshots import Listing
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.snapshots import Kept, StoredSnapshot
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.storage.base import Buffer, ObjectInfo

PARTS_AT_ONCE = 8
REPLACED_TRIES = 8
# Describing and trimming a log wait this long for a bucket that does not answer.
SILENCE_S = 5.0
PROBE_MS = 1_000.0
ADVICE = "save a snapshot from a replica that is still running, or restore a backup"


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotId:
    """A snapshot in the result of ``Log.trim`` or ``Log.verify``.

    Attributes:
        replica: The ``name`` of the replicas that share it.
        seq: It holds the state after all entries below this seq.
    """

    replica: str
    seq: int

    def __str__(self) -> str:
        return f"the snapshot of replica {self.replica!r} at seq {self.seq}"


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotInfo:
    """A snapshot in the result of ``Log.describe``.

    Attributes:
        replica, seq: The same as in ``SnapshotId``.
        state: ``"stored"``, ``"incomplete"`` if a part is missing, ``"useless"`` if entries after
            it were trimmed, or ``"unknown"`` if the store cannot be listed. Only ``Log.verify``
            checks its contents.
        bytes: Its size, or None if none of it was found.
        stored_at_ms: When it was saved, restored or copied here, in milliseconds since 1970.
        channel: The channel that the replica follows, or None if it follows this log. For a channel,
            ``seq`` is the snapshot's number, and ``state`` is ``"listed"`` unless 0.6.0 saved it.
    """

    replica: str
    seq: int
    state: str
    bytes: int | None
    stored_at_ms: int | None
    channel: str | None = None


async def read_parts(
    runtime: Runtime,
    objects: LogObjects,
    log: str,
    replica: str,
    snapshot: StoredSnapshot,
    take: Callable[[Buffer], object],
    *,
    named: SnapshotId | None = None,
) -> None:
    """Pass a snapshot's parts to ``take``. Raises: Corrupt: one is missing or wrong."""
    loads = (
        PrefetchLoad(size_bytes=WINDOW_BYTES // PARTS_AT_ONCE, start=partial(objects.get, name))
        for name in snapshots.part_names(replica, snapshot)
    )
    where = f"log {log!r}: {named or SnapshotId(replica=replica, seq=snapshot.seq)}"
    try:
        digest = await read_in_order(runtime, loads, take)
    except NotFound as error:
        raise Corrupt(f"{where} lacks a part", where=where) from error
    if digest != snapshot.digest:
        raise Corrupt(f"{where} fails its checksum", where=where)


async def describe_snapshots(
    env: Environment, manifest: Manifest, cursors: Sequence[Cursor]
) -> tuple[SnapshotInfo, ...]:
    """Return the snapshots by replica, newest first. A log without any costs no request."""
    listed, older = _listed(manifest, cursors), older_listings((x.name, x.data) for x in cursors)
    has_parts = any(listed.values()) or any(listing.kept for listing in older)
    stored = await _stored_parts(env, manifest) if has_parts else None

    def info(replica: str, snapshot: StoredSnapshot) -> SnapshotInfo:
        parts = (
            [stored[name] for name in snapshots.part_names(replica, snapshot) if name in stored]
            if stored
            else []
        )
        if replica in listed and snapshot.seq < manifest.trim_point:
            state = "useless"
        elif stored is None:
            state = "unknown"
        else:
            state = "stored" if len(parts) == snapshot.parts else "incomplete"
        return SnapshotInfo(
            replica=replica,
            seq=snapshot.seq,
            state=state,
            bytes=sum(part.size for part in parts) if parts else None,
            stored_at_ms=max((part.modified_ms for part in parts), default=None),
        )

    found = [info(replica, snapshot) for replica, kept in listed.items() for snapshot in kept]
    found += [
        replace(info(x.owner.name, snapshot), replica=x.owner.replica, channel=x.owner.channel)
        for x in older
        for snapshot in x.kept
    ]
    return (*found, *_of_guests(cursors))


def _of_guests(cursors: Iterable[Cursor]) -> list[SnapshotInfo]:
    found = filter(None, (guest_in(cursor.name, cursor.data) for cursor in cursors))
    return [
        SnapshotInfo(
            replica=guest.replica,
            seq=snapshot.number,
            state="listed",
            bytes=snapshot.size_bytes,
            stored_at_ms=snapshot.saved_ms,
            channel=guest.channel,
        )
        for guest in sorted(found, key=lambda guest: (guest.channel, guest.replica))
        for snapshot in guest.snapshots
    ]


def older_listings(cursors: Iterable[tuple[str, bytes]], *, fenced: bool = False) -> list[Listing]:
    """Return the lists of channels' snapshots that 0.6.0 wrote, given the data of a log's cursors."""
    found, decode = [], records.decode_any_listing if fenced else records.decode_listing
    for name, data in cursors:
        if name.startswith(snapshots.CURSOR_PREFIX):
            # Other data belongs to the log's own replicas, or to a newer version.
            with suppress(Corrupt, InvalidRequest):
                found.append(decode(data))
    return found


async def _stored_parts(env: Environment, manifest: Manifest) -> dict[str, ObjectInfo] | None:
    root = keys.objects_prefix(manifest.log_id)
    # A log can be described during an outage of its bucket, and without access to it.
    with suppress(TimeoutError, Unavailable, InvalidRequest, NotFound):
        async with asyncio.timeout(SILENCE_S):
            return {
                info.key.removeprefix(root): info
                for storage in manifest.storages
                async for page in env.adapters.objects(storage).list(root + snapshots.OBJECT_PREFIX)
                for info in page
            }
    return None


class TrimCheck:
    """Finds out what one trim means for the snapshots of a log.

    A trim needs only the metadata, so it goes on if their contents are out of reach.

    Attributes:
        obstacle: why some could not be read, or "". No others are tried after that.
    """

    def __init__(self, env: Environment, manifest: Manifest, trim_point: int) -> None:
        self.obstacle = ""
        self._env = env
        self._manifest = manifest
        self._trim_point = trim_point

    async def harm(self) -> tuple[tuple[SnapshotId, ...], tuple[str, ...]]:
        """Return the snapshots that the trim makes useless, and the replicas that then cannot start.

        Raises: Corrupt: a cursor is damaged. Unavailable.
        """
        useless, stranded, before = list[SnapshotId](), list[str](), self._manifest.trim_point
        for replica, kept in (await _list(self._env, self._manifest)).items():
            left = snapshots.usable(kept, self._trim_point)
            lost = [snapshot for snapshot in snapshots.usable(kept, before) if snapshot not in left]
            useless += [SnapshotId(replica=replica, seq=snapshot.seq) for snapshot in lost]
            loses_a_start = bool(lost) or before == 0
            if not left or (loses_a_start and await self._are_all_damaged(replica, left)):
                stranded.append(replica)
        return tuple(useless), tuple(stranded)

    async def _are_all_damaged(self, replica: str, left: Kept) -> bool:
        for snapshot in left:
            if not await self._is_damaged(replica, snapshot):
                return False
        # Their parts are also missing if a saver has replaced them meanwhile.
        with suppress(Unavailable, InvalidRequest):
            return (await _list(self._env, self._manifest)).get(replica, ())[:1] == left[:1]
        return False

    async def damaged(self) -> tuple[SnapshotId, ...]:
        """Read the snapshots that the trim leaves, and return the damaged ones."""
        with suppress(Unavailable, InvalidRequest):
            found = [
                (replica, snapshot)
                for replica, kept in (await _list(self._env, self._manifest)).items()
                for snapshot in snapshots.usable(kept, self._trim_point)
                if await self._is_damaged(replica, snapshot)
            ]
            # Their parts are also missing if a saver has replaced them meanwhile.
            listed = await _list(self._env, self._manifest) if found else {}
            return tuple(
                SnapshotId(replica=replica, seq=snapshot.seq)
                for replica, snapshot in found
                if snapshot in listed.get(replica, ())
            )
        return ()

    async def _is_damaged(self, replica: str, snapshot: StoredSnapshot) -> bool:
        if self.obstacle:
            return False
        try:
            async with asyncio.timeout(SILENCE_S) as limit:
                work = self._extend_while_answered(limit, snapshots.part_names(replica, snapshot))
                async with Scope(self._env.runtime) as scope:
                    scope.background(work, "probe a snapshot")
                    return not await _is_intact(self._env, self._manifest, replica, snapshot)
        except TimeoutError:
            self.obstacle = f"the bucket has not answered for {SILENCE_S:.0f} s"
        except (Unavailable, InvalidRequest) as error:
            self.obstacle = str(error)
        return False

    async def _extend_while_answered(self, limit: asyncio.Timeout, parts: Sequence[str]) -> None:
        """Give a large snapshot all the time that it needs, while small requests get an answer."""
        objects = LogObjects(self._env, self._manifest.name, self._manifest.log_id)
        for part in cycle(parts):
            await self._env.runtime.sleep_ms(PROBE_MS)
            with suppress(WoodpeckerError):
                with suppress(NotFound):
                    await objects.read(part, start=0, length=1)
                if not limit.expired():
                    limit.reschedule(asyncio.get_running_loop().time() + SILENCE_S)


async def verify_snapshots(
    env: Environment, name: str, log_id: str
) -> tuple[tuple[SnapshotId, ...], tuple[SnapshotId, ...]]:
    """Read the snapshots that a replica could load, and return the intact and the damaged ones.

    Raises: Corrupt: a replica cannot start. Unavailable, NotFound.
    """
    checked: dict[StoredSnapshot, bool] = {}
    for _ in range(REPLACED_TRIES):
        # In this order, no saver has trimmed further than the lists allow.
        manifest = await env.catalog.read(name, log_id=log_id)
        listed = {
            replica: snapshots.usable(kept, manifest.trim_point)
            for replica, kept in (await _list(env, manifest)).items()
        }
        new = [
            (replica, snapshot)
            for replica, kept in listed.items()
            for snapshot in kept
            if snapshot not in checked
        ]
        for replica, snapshot in new:
            checked[snapshot] = await _is_intact(env, manifest, replica, snapshot)
        # Damage counts only if its snapshot is listed afterwards, since a saver deletes the others.
        if all(checked[snapshot] for _, snapshot in new):
            return _verdict(manifest, listed, checked)
    raise Unavailable(
        f"log {name!r}: its snapshots are replaced faster than they can be verified; try again"
    )


def _verdict(
    manifest: Manifest, listed: dict[str, Kept], is_intact: dict[StoredSnapshot, bool]
) -> tuple[tuple[SnapshotId, ...], tuple[SnapshotId, ...]]:
    intact, damaged, stranded = list[SnapshotId](), list[SnapshotId](), list[str]()
    for replica, kept in listed.items():
        for snapshot in kept:
            (intact if is_intact[snapshot] else damaged).append(
                SnapshotId(replica=replica, seq=snapshot.seq)
            )
        if not snapshots.can_start(tuple(filter(is_intact.get, kept)), manifest.trim_point):
            stranded.append(replica)
    if stranded:
        facts = [f"{snapshot_id} is damaged" for snapshot_id in damaged]
        facts += [why_stranded(owner, manifest.trim_point) for owner in stranded]
        cursor = snapshots.CURSOR_PREFIX + stranded[0]
        raise Corrupt(
            f"log {manifest.name!r}: {'; '.join(facts)}: {ADVICE}. If the replica is no longer "
            f"used, run `woodpecker cursor delete {manifest.name} {cursor} --force`",
            where=f"log {manifest.name!r}: the snapshots of replica {stranded[0]!r}",
        )
    return tuple(intact), tuple(damaged)


def why_stranded(replica: str, trim_point: int) -> str:
    """Return the clause that explains why a replica cannot start."""
    return (
        f"replica {replica!r} cannot start, because no intact snapshot covers the trimmed entries "
        f"before seq {trim_point}"
    )


async def _is_intact(
    env: Environment, manifest: Manifest, replica: str, snapshot: StoredSnapshot
) -> bool:
    objects = LogObjects(env, manifest.name, manifest.log_id)
    try:
        await read_parts(env.runtime, objects, manifest.name, replica, snapshot, lambda _: None)
    except StaleMetadata:
        raise
    except Corrupt:
        return False
    return True


async def _list(env: Environment, manifest: Manifest) -> dict[str, Kept]:
    return _listed(manifest, await list_cursors(env, manifest.name, manifest.log_id))


def _listed(manifest: Manifest, cursors: Iterable[Cursor]) -> dict[str, Kept]:
    found = {}
    for cursor in cursors:
        if (replica := cursor.name.removeprefix(snapshots.CURSOR_PREFIX)) != cursor.name:
            # Other data belongs to an ordinary cursor, or to a newer version.
            with suppress(Corrupt, InvalidRequest):
                found[replica] = snapshots.still_valid(
                    records.decode_snapshots(cursor.data), manifest.losses
                )
    return found
