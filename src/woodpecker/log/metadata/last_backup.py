"""The record of a store's last good backup. Backups do not copy it."""

from collections.abc import Container

from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Conflict, Corrupt, OutcomeUnknown
from woodpecker.log.formats import keys
from woodpecker.log.formats.records import LastBackup, decode_last_backup, encode_last_backup
from woodpecker.log.metadata.base import MetadataStore, Record

TRIES = 5


async def load_last_backup(store: MetadataStore) -> LastBackup | None:
    """Return None if no backup is recorded. Raises: Unavailable."""
    return _decoded(await store.get(keys.LAST_BACKUP))


async def note_backup(store: MetadataStore, runtime: Runtime, backup: LastBackup) -> None:
    """Record a backup that has just succeeded. Raises: the errors of ``MetadataStore.put``."""

    async def put() -> None:
        record = await store.get(keys.LAST_BACKUP)
        known = _decoded(record)
        # A record from the future is that of a wrong clock, and must not hide later backups.
        if known and backup.started_ms <= known.started_ms <= runtime.now_us() // 1000:
            return
        value = encode_last_backup(backup)
        await store.put(keys.LAST_BACKUP, value, expect=None if record is None else record.version)

    await with_retries(runtime, put, Conflict, OutcomeUnknown, tries=TRIES)


async def withdraw_backup(
    store: MetadataStore, runtime: Runtime, unusable_ms: Container[int], instead: LastBackup
) -> None:
    """Replace the record if it is that of an unusable backup. Raises: as ``note_backup``."""

    async def put() -> None:
        record = await store.get(keys.LAST_BACKUP)
        if record and (known := _decoded(record)) and known.started_ms in unusable_ms:
            await store.put(keys.LAST_BACKUP, encode_last_backup(instead), expect=record.version)

    await with_retries(runtime, put, Conflict, OutcomeUnknown, tries=TRIES)


def _decoded(record: Record | None) -> LastBackup | None:
    if record is None:
        return None
    try:
        return decode_last_backup(record.value, where=record.key)
    except Corrupt:
        return None  # The next backup replaces it.
