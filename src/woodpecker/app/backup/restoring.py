"""Restores a backup as a new store."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from pathlib import Path

from woodpecker.app.backup.chunks import ChunkFrames
from woodpecker.app.backup.index import INDEX, LOGS, Backup, Meter, Told, read_index
from woodpecker.app.backup.place import BackupRepository
from woodpecker.app.backup.service import restore_service
from woodpecker.client.client import Client
from woodpecker.client.export import ExportReport
from woodpecker.client.import_file import PASSES, file_frames, import_frames
from woodpecker.client.log import Log
from woodpecker.core.backup_catalog import Finished
from woodpecker.errors import Corrupt, InvalidRequest, NotFound, WoodpeckerError
from woodpecker.host.file_names import file_for
from woodpecker.host.local_paths import local_path
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.metadata.restores import mark_restore
from woodpecker.streaming.metadata.store import StreamRecords


async def restore(
    client: Client, directory: Path, told: Told, *, meter: Meter | None = None
) -> Backup:
    """Restore the logs and channels of a backup into a store that has none.

    Raises:
        NotFound, Corrupt: the directory holds no complete backup.
        InvalidRequest: the store is in use. Other errors are those of ``client.import_log``.
        Corrupt: the log of a pchannel cannot be opened. Everything else is still restored.

    Cancellation: some logs may have been restored. Delete the store and start again.
    """

    async def load(name: str) -> ExportReport:
        with file_frames(paths[name], None if meter is None else meter.advance) as frames:
            return await import_frames(client.environment, name, frames)

    backup = read_index(local_path(directory, "this kind of backup") / INDEX)
    advice = f", or import single logs with `woodpecker import NAME {directory / LOGS}/NAME.wal`"
    await _refuse_used(client, advice)
    paths = {name: file_for(directory / LOGS, name, ".wal") for name in backup.logs}
    if meter is not None:
        # The import reports a file that cannot be read.
        with suppress(OSError):
            meter.expect(PASSES * sum(path.stat().st_size for path in paths.values()))
    await _restore(client, backup, load, told, str(directory))
    return backup


async def restore_from(
    client: Client,
    place: BackupRepository,
    chosen: Finished,
    told: Told,
    *,
    meter: Meter | None = None,
) -> None:
    """Like ``restore``, but from a place, to which it writes nothing.

    Raises: as ``restore``. Corrupt names a missing or damaged object.
    """

    async def load(name: str) -> ExportReport:
        frames = ChunkFrames(place, index.recipes[name], None if meter is None else meter.advance)
        async with aclosing(frames):
            return await import_frames(client.environment, name, frames)

    await _refuse_used(client, "")
    if meter is not None:
        meter.expect(PASSES * chosen.bytes)
    try:
        index = await place.index(chosen)
        await _restore(client, index.backup, load, told, f"backup {chosen.name} in {place.url}")
    except Corrupt as error:
        if chosen in (await place.newest()).catalog.finished:
            raise
        raise NotFound(
            f"a pruning has removed backup {chosen.name} from {place.url} during this restore: "
            "delete the new store, and restore another backup"
        ) from error


async def _refuse_used(client: Client, advice: str) -> None:
    env = client.environment
    if await client.list_logs() or await env.catalog.store.list(codec.ROOT, limit=1):
        raise InvalidRequest(
            f"{env.url} has logs or channels already: restore into a new store{advice}"
        )


async def _restore(
    client: Client,
    backup: Backup,
    load: Callable[[str], Awaitable[ExportReport]],
    told: Told,
    where: str,
) -> None:
    env, logs = client.environment, dict[str, Log]()
    await mark_restore(StreamRecords(env.catalog.store, env.runtime), is_finished=False)
    try:
        for name in backup.logs:
            told(name, await load(name))
            logs[name] = await client.open_log(name)
    except WoodpeckerError as error:
        error.args = (f"{error}; delete the new store before you try again",)
        raise
    await restore_service(client, backup, logs, where)
