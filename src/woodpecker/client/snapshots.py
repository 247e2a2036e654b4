"""Stores and fetches the snapshots of a replica, by the rules of ``core/snapshots.py``."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from tempfile import SpooledTemporaryFile

from woodpecker.client import holds, retention
from woodpecker.client.cursor import cursors_of
from woodpecker.client.environment import Environment
from woodpecker.client.objects import LogObjects
from woodpecker.client.snapshot_checks import ADVICE, PARTS_AT_ONCE, read_parts
from woodpecker.codec import records
from woodpecker.codec.checksum import Checksum
from woodpecker.core import snapshots
from woodpecker.core.ids import check_name
from woodpecker.core.manifest import Manifest
from woodpecker.core.service_logs import check_free
from woodpecker.core.snapshots import Kept, Snapshot
from woodpecker.core.staleness import StaleMetadata
from woodpecker.errors import Conflict, Corrupt, InvalidRequest, OutOfRange
from woodpecker.runtime.waves import together
from woodpecker.storage.base import Buffer

PART_BYTES = 8 << 20

_log = logging.getLogger("woodpecker.replica")


class SnapshotFile(SpooledTemporaryFile[bytes]):
    """A temporary file that stays in memory while it is small.

    The user's functions cannot close it, as a text wrapper would when it is dropped.
    """

    def __init__(self) -> None:
        super().__init__(max_size=PART_BYTES)

    def close(self) -> None:
        """Do nothing. ``discard`` closes the file."""

    def __exit__(self, *exc: object) -> None:
        """Do nothing. ``discard`` closes the file."""

    def discard(self) -> None:
        """Close and delete the file."""
        super().close()


async def upload(
    env: Environment, log: str, log_id: str, replica: str, seq: int, file: SnapshotFile
) -> Snapshot:
    """Store a file as the parts of a snapshot, a few at a time. Raises: InvalidRequest if it is empty."""
    objects = LogObjects(env, log, log_id)
    storage = await objects.current_storage()
    token, digest, parts = env.runtime.token(), Checksum(), 0

    async def put(numbered: tuple[int, bytes]) -> None:
        name = snapshots.part_name(replica, seq, token, numbered[0])
        await objects.put(name, numbered[1], storage=storage)

    file.seek(0)
    while wave := [data for _ in range(PARTS_AT_ONCE) if (data := file.read(PART_BYTES))]:
        for data in wave:
            digest.update(data)
        await together(put, list(enumerate(wave, parts)))
        parts += len(wave)
    if not parts:
        raise InvalidRequest(
            f"log {log!r}: save= wrote nothing to the file that it was given, so no "
            "snapshot was saved; it must write at least one byte, even for an empty state"
        )
    return Snapshot(seq=seq, token=token, parts=parts, digest=digest.hex)


class SnapshotStore:
    """The snapshots with one name in one log. Every method can raise the errors of the store."""

    def __init__(self, env: Environment, log: str, log_id: str, name: str) -> None:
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

    async def is_damaged(self, snapshot: Snapshot) -> bool:
        """Read a snapshot, and return whether a part is missing or wrong."""
        try:
            await self._read_parts(snapshot, lambda _: None)
        except StaleMetadata:
            raise
        except Corrupt:
            return True
        return False

    async def store(
        self, seq: int, file: SnapshotFile, keep: int, damaged: Snapshot | None
    ) -> None:
        """Upload a snapshot, and list it unless somebody has listed one as new meanwhile [C252]."""
        new = await upload(self._env, self._log, self._log_id, self._name, seq, file)
        new = replace(new, losses=self._losses or 0)
        losses = (await self._manifest()).losses

        def decide(found: records.Cursor | None) -> records.Cursor | None:
            stored = self._listed_in(found)
            valid = snapshots.still_valid(stored, losses)
            kept = snapshots.listed(valid, new, keep, damaged)
            if kept is None or not snapshots.still_valid((new,), losses):
                return None
            found = found or records.Cursor(position=0)
            position = snapshots.needed_from(kept, keep, found.position if valid == stored else 0)
            return replace(found, position=position, data=records.encode_snapshots(kept))

        await cursors_of(self._env).change(self._log_id, self._cursor, decide)

    async def clean_up(self) -> Kept:
        """Trim the log, delete the parts that nobody needs [C253], and return the list."""
        _, position, kept = await self._read()
        if not kept:
            return ()
        # A conflict means that others are trimming, and the next snapshot tries again.
        with suppress(Conflict):
            await retention.trim(
                self._env, self._log, self._log_id, before=min(position, kept[-1].seq)
            )
        names = [one.name for one in await self._objects.list(snapshots.prefix_of(self._name))]
        garbage = [name for name in names if snapshots.is_garbage(kept, self._name, name)]
        if garbage and not await holds.is_held(self._env, self._log_id):
            await self._objects.delete(*garbage)
        return kept

    # --- loading ---

    async def fetch(self, file: SnapshotFile, next_seq: int) -> int | None:
        """Download the newest intact snapshot that is ahead of ``next_seq``, and return its seq.

        Returns None if there is none, and the log still has all entries from ``next_seq`` on.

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
                if snapshot.seq > next_seq and snapshot.seq >= earliest:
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

    async def _download(self, snapshot: Snapshot, file: SnapshotFile) -> None:
        file.seek(0)
        file.truncate()
        await self._read_parts(snapshot, file.write)
        file.seek(0)

    async def _read_parts(self, snapshot: Snapshot, take: Callable[[Buffer], object]) -> None:
        await read_parts(self._objects, self._log, self._name, snapshot, take)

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
