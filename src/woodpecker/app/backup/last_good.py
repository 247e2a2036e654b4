"""Keeps a store's record of its last good backup in line with the verdicts in a place."""

from __future__ import annotations

from collections.abc import Set as AbstractSet

from woodpecker.app.backup.place import BackupRepository
from woodpecker.app.store.marker import store_id_in
from woodpecker.client.client import Client
from woodpecker.codec.records import LastBackup
from woodpecker.core.backup_catalog import newest_usable
from woodpecker.metadata.last_backup import withdraw_backup


async def withdraw_damaged(
    client: Client, place: BackupRepository, names: AbstractSet[str]
) -> bool:
    """Stop counting these backups and the marked ones, and return False if none is this store's.

    Raises: the errors of the store and of the place.
    """
    env = client.environment
    store_id = await store_id_in(env.catalog.store)
    own = [one for one in (await place.newest()).catalog.finished if one.store_id == store_id]
    damaged = names | await place.damaged(own)
    if damaged.isdisjoint(one.name for one in own):
        return False
    good = newest_usable((one for one in own if one.source == env.url), damaged)
    instead = LastBackup(started_ms=0 if good is None else good.started_ms)
    started = {one.started_ms for one in own if one.name in damaged}
    await withdraw_backup(env.catalog.store, env.runtime, started, instead)
    return True
