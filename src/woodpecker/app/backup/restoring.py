"""Restores a backup as a new store."""

from __future__ import annotations

from pathlib import Path

from woodpecker.app.backup.index import (
    INDEX,
    LOGS,
    Told,
    read_index,
)
from woodpecker.app.backup.service import restore_service
from woodpecker.client.client import Client
from woodpecker.client.log import Log
from woodpecker.errors import InvalidRequest
from woodpecker.host.file_names import file_for
from woodpecker.streaming.codec import records as codec


async def restore(client: Client, directory: Path, told: Told) -> None:
    """Restore the logs and channels of a backup into a store that has none.

    Raises:
        NotFound, Corrupt: the directory holds no complete backup.
        InvalidRequest: the store is in use. Other errors are those of ``client.import_log``.
        Corrupt: the log of a pchannel cannot be opened. Everything else is still restored.

    Cancellation: some logs may have been restored. Delete the store and start again.
    """
    backup = read_index(directory / INDEX)
    env = client.environment
    if await client.list_logs() or await env.catalog.store.list(codec.ROOT, limit=1):
        raise InvalidRequest(
            f"{env.url} has logs or channels already: restore into a new store, or import single logs with "
            f"`woodpecker import NAME {directory / LOGS}/NAME.wal`"
        )
    logs: dict[str, Log] = {}
    for name in backup.logs:
        told(name, await client.import_log(name, str(file_for(directory / LOGS, name, ".wal"))))
        logs[name] = await client.open_log(name)
    await restore_service(client, backup, logs, str(directory))
