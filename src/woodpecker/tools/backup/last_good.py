"""Keeps a store's record of its last good backup in line with the backups and verdicts in a place."""

from collections.abc import Iterable
from collections.abc import Set as AbstractSet

from woodpecker.app.store.marker import store_id_in
from woodpecker.log.client import Client
from woodpecker.log.formats.records import LastBackup
from woodpecker.log.metadata.last_backup import withdraw_backup
from woodpecker.tools.backup.core.catalog import Finished, newest_usable
from woodpecker.tools.backup.place import BackupRepository


async def withdraw_unusable(
    client: Client,
    place: BackupRepository,
    names: AbstractSet[str],
    removed: Iterable[Finished] = (),
) -> bool:
    """Stop counting the named, marked and removed backups. Return False if none is this store's.

    Raises: the errors of the store and of the place.
    """
    env = client.environment
    store_id = await store_id_in(env.catalog.store)
    own = [
        backup for backup in (await place.newest()).catalog.finished if backup.store_id == store_id
    ]
    damaged = names | await place.damaged(own)
    started = {backup.started_ms for backup in own if backup.name in damaged}
    started.update(backup.started_ms for backup in removed if backup.store_id == store_id)
    if not started:
        return False
    good = newest_usable((backup for backup in own if backup.source == env.url), damaged)
    instead = LastBackup(started_ms=0 if good is None else good.started_ms)
    await withdraw_backup(env.catalog.store, env.runtime, started, instead)
    return True
