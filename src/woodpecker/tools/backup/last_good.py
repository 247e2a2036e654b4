"""Keeps a store's record of its last good backup in line with the backups and verdicts in a place."""

from __future__ import annotations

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
    own = [one for one in (await place.newest()).catalog.finished if one.store_id == store_id]
    damaged = names | await place.damaged(own)
    started = {one.started_ms for one in own if one.name in damaged}
    started.update(one.started_ms for one in removed if one.store_id == store_id)
    if not started:
        return False
    good = newest_usable((one for one in own if one.source == env.url), damaged)
    instead = LastBackup(started_ms=0 if good is None else good.started_ms)
    await withdraw_backup(env.catalog.store, env.runtime, started, instead)
    return True
