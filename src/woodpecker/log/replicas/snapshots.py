"""Stores and fetches the snapshots of a replica, by the rules of ``log/rules/snapshots.py``."""

import logging
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from functools import partial
from os import SEEK_END

from woodpecker.errors import (
    AlreadyExists,
    Conflict,
    Corrupt,
    NotWritten,
    OutOfRange,
)
from woodpecker.log.cursor import cursors_of
from woodpecker.log.environment import Environment
from woodpecker.log.formats import records
from woodpecker.log.formats.checksum import Checksum
from woodpecker.log.objects import LogObjects
from woodpecker.log.replicas import snapshot_leftovers as leftovers
from woodpecker.log.replicas.local_files import SnapshotFile, wrote_nothing
from woodpecker.log.replicas.part_store import Need, check_room
from woodpecker.log.replicas.snapshot_checks import ADVICE, PARTS_AT_ONCE, read_parts
from woodpecker.log.replicas.window import Window, off_loop
from woodpecker.log.rules import snapshots
from woodpecker.log.rules.disk_space import Copy, snapshot_kind
from woodpecker.log.rules.ids import check_name
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.service_logs import check_free
from woodpecker.log.rules.snapshots import Kept, StoredSnapshot
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.storage.base import Buffer
from woodpecker.log.upkeep import holds, retention

PART_BYTES = 8 << 20
IDLE_ON_FULL_DISK_MS = 10_000  # a running upload to a local disk stores a part far more often

_log = logging.getLogger("woodpecker.replica")


async def upload(
    env: Environment, log: str, log_id: str, replica: str, seq: int, file: SnapshotFile, kind: Copy
) -> StoredSnapshot:
    """Store a file as the parts of a snapshot, or else delete those that were stored [C1071].

    Raises:
        InvalidRequest: it is empty.
        NotWritten: a local disk has no room for it.
        Conflict: it stood still for so long that another process has deleted its parts.
    """
    if not (size_bytes := file.seek(0, SEEK_END)):
        raise wrote_nothing("save")
    manifest = await env.catalog.read(log, log_id=log_id)
    await _make_room(env, manifest, replica, size_bytes, kind)
    objects, token, digest = LogObjects(env, log, log_id), env.runtime.token(), Checksum()
    parts, begun, left_bytes = -(-size_bytes // PART_BYTES), list[str](), size_bytes

    def read(part: int) -> bytes:
        file.seek(part * PART_BYTES)
        digest.update(data := file.read(PART_BYTES))
        return data

    async def put(part: int, data: bytes) -> None:
        nonlocal left_bytes
        if part:
            # Others write to the same disk meanwhile.
            await check_room(env, manifest, Need(left_bytes, size_bytes), kind)
        begun.append(name := snapshots.part_name(replica, seq, token, part))
        await objects.put(name, data, storage=manifest.storage)
        left_bytes -= len(data)

    try:
        first = await off_loop(partial(read, 0), size_bytes)
        async with Window(env.runtime, PARTS_AT_ONCE) as window:
            for part in range(1, parts):
                data = await off_loop(partial(read, part), size_bytes)
                await window.start(partial(put, part, data))
        await put(0, first)
    except BaseException as error:
        await leftovers.discard(env, log, log_id, begun)
        if isinstance(error, AlreadyExists):
            raise Conflict(
                f"log {log!r}: the upload of a snapshot stood still for so long that its parts "
                "were deleted; try again"
            ) from error
        raise
    return StoredSnapshot(seq=seq, token=token, parts=parts, digest=digest.hex)


async def _make_room(
    env: Environment, manifest: Manifest, replica: str, size_bytes: int, kind: Copy
) -> None:
    """Delete what killed savers have left. Raises: NotWritten: the snapshot does not fit."""
    # A small one saves the request. Once it is listed, earlier leftovers become garbage [C253].
    if size_bytes > PART_BYTES:
        await leftovers.remove_abandoned(env, manifest, snapshots.prefix_of(replica))
    try:
        await check_room(env, manifest, Need(size_bytes, size_bytes), kind)
    except NotWritten:
        every = snapshots.OBJECT_PREFIX
        remove = partial(leftovers.remove_abandoned, env, manifest, every, IDLE_ON_FULL_DISK_MS)
        if await remove():
            await env.runtime.sleep_ms(IDLE_ON_FULL_DISK_MS)
            await remove()
        await check_room(env, manifest, Need(size_bytes, size_bytes), kind)


class SnapshotStore:
    """The snapshots with one name in one log. Every method can raise the errors of the store."""

    def __init__(
        self, env: Environment, log: str, log_id: str, name: str, *, trims: bool = False
    ) -> None:
        self._trims = trims
        self._env = env
        self._log = log
        self._log_id = log_id
        self._name = check_name(name, "replica")
        self._cursor = check_name(snapshots.CURSOR_PREFIX + name, "cursor")
        self._objects = LogObjects(env, log, log_id)
        self._losses: int | None = None  # how many the log had when the replica started

    async def kept(self) -> Kept:
        """Read the list of snapshots."""
        return (await self._read())[2]

    # --- saving ---

    async def register(self) -> None:
        """Create the cursor if it is missing, so that the log keeps its entries until a snapshot."""
        check_free(await self._manifest())
        empty = records.Cursor(position=0, data=records.encode_snapshots(()))
        await cursors_of(self._env).change(
            self._log_id, self._cursor, lambda found: empty if found is None else None
        )

    async def is_damaged(self, snapshot: StoredSnapshot) -> bool:
        """Read a snapshot, and return whether a part is missing or wrong."""
        try:
            await self._read_parts(snapshot, lambda _: None)
        except StaleMetadata:
            raise
        except Corrupt:
            return True
        return False

    async def store(
        self, seq: int, file: SnapshotFile, keep: int, damaged: StoredSnapshot | None
    ) -> None:
        """Upload a snapshot, and list it unless somebody has listed one as new meanwhile [C252]."""
        kind = snapshot_kind(frees_messages=self._trims)
        new = await upload(self._env, self._log, self._log_id, self._name, seq, file, kind)
        new = replace(new, losses=self._losses or 0)
        parts = snapshots.part_names(self._name, new)
        discard = partial(leftovers.discard, self._env, self._log, self._log_id, parts)
        try:
            losses = (await self._manifest()).losses
        except BaseException:
            await discard()
            raise

        def decide(found: records.Cursor | None) -> records.Cursor | None:
            stored = self._listed_in(found)
            valid = snapshots.still_valid(stored, losses)
            kept = snapshots.listed(valid, new, keep, damaged)
            if kept is None or not snapshots.still_valid((new,), losses):
                return None
            found = found or records.Cursor(position=0)
            position = snapshots.needed_from(kept, keep, found.position if valid == stored else 0)
            return replace(found, position=position, data=records.encode_snapshots(kept))

        # If this fails, the snapshot may still be listed.
        after = await cursors_of(self._env).change(self._log_id, self._cursor, decide)
        if new not in self._listed_in(after.cursor):
            await discard()

    async def clean_up(self) -> Kept:
        """Trim the log if that was asked for, delete the parts that nobody needs [C253], and return the list."""
        _, position, kept = await self._read()
        if not kept:
            return ()
        # A conflict means that others are trimming, and the next snapshot tries again.
        with suppress(Conflict):
            if self._trims:
                before = min(position, kept[-1].seq)
                await retention.trim(self._env, self._log, self._log_id, before=before)
        names = [obj.name for obj in await self._objects.list(snapshots.prefix_of(self._name))]
        garbage = [name for name in names if snapshots.is_garbage(kept, self._name, name)]
        if garbage and not await holds.is_held(self._env, self._log_id):
            await self._objects.delete(*garbage)
        return kept

    # --- loading ---

    async def fetch(
        self, file: SnapshotFile, next_seq: int, refused: Collection[int] = ()
    ) -> int | None:
        """Download the newest intact snapshot that is ahead of ``next_seq``, and return its seq.

        Returns None if there is none, and the log still has all entries from ``next_seq`` on.

        Args:
            refused: the seqs of the snapshots that ``load`` has failed on.
        Raises: Corrupt, OutOfRange: neither a snapshot nor the log has the state.
        """
        tried: Kept | None = None
        damage: Corrupt | None = None
        while True:
            earliest, _, kept = await self._read()
            # Parts are missing without any damage if a saver has replaced their snapshot meanwhile.
            if tried == kept:
                break
            tried, damage = kept, None
            for snapshot in kept:
                if snapshot.seq >= max(next_seq + 1, earliest) and snapshot.seq not in refused:
                    try:
                        await self._download(snapshot, file)
                    except StaleMetadata:
                        raise
                    except Corrupt as error:
                        damage = damage or error
                    else:
                        self._warn_of(damage)
                        return snapshot.seq
            if damage is None:
                break
        if earliest > next_seq:
            raise self._lost(next_seq, earliest, damage)
        self._warn_of(damage)
        return None

    async def _download(self, snapshot: StoredSnapshot, file: SnapshotFile) -> None:
        file.seek(0)
        file.truncate()
        await self._read_parts(snapshot, file.write)
        file.seek(0)

    async def _read_parts(self, snapshot: StoredSnapshot, take: Callable[[Buffer], object]) -> None:
        await read_parts(self._env.runtime, self._objects, self._log, self._name, snapshot, take)

    def _warn_of(self, damage: Corrupt | None) -> None:
        if damage is not None:
            _log.warning("%s; the replica starts from an earlier state instead", damage)

    def _lost(self, next_seq: int, earliest: int, damage: Corrupt | None) -> Corrupt | OutOfRange:
        if damage is not None:
            text = f"{damage}, and the entries before seq {earliest} were trimmed: {ADVICE}"
            return Corrupt(text, where=damage.where)
        return OutOfRange(
            f"log {self._log!r}: seqs {next_seq} to {earliest - 1} were trimmed, and no snapshot "
            f"of replica {self._name!r} covers them: check the replica's name, {ADVICE}",
            earliest=earliest,
        )

    async def _read(self) -> tuple[int, int, Kept]:
        """Return the log's trim point, the cursor's position and the valid snapshots."""
        # In this order, no saver has trimmed further than the list allows.
        manifest = await self._manifest()
        cursor = (await cursors_of(self._env).load(self._log_id, self._cursor)).cursor
        if self._losses is None:
            self._losses = len(manifest.losses)
        kept = snapshots.still_valid(self._listed_in(cursor), manifest.losses)
        return manifest.trim_point, 0 if cursor is None else cursor.position, kept

    async def _manifest(self) -> Manifest:
        return await self._env.catalog.read(self._log, log_id=self._log_id)

    def _listed_in(self, cursor: records.Cursor | None) -> Kept:
        where = f"log {self._log!r}, cursor {self._cursor!r}"
        return () if cursor is None else records.decode_snapshots(cursor.data, where=where)
