"""Deletes the parts that a failed or killed save of a snapshot has left [C1071]."""

import asyncio
import logging
from collections.abc import Iterable, Sequence

from woodpecker.errors import AlreadyExists, WoodpeckerError
from woodpecker.log.cursor import cursors_of
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys
from woodpecker.log.objects import LogObjects
from woodpecker.log.rules import snapshots
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.storage.base import ObjectInfo
from woodpecker.log.upkeep import holds

IDLE_MS = 10 * 60_000  # an upload that has stored nothing for this long is given up
PATIENCE_S = 10.0

_log = logging.getLogger("woodpecker.replica")


async def discard(env: Environment, log: str, log_id: str, names: Sequence[str]) -> None:
    """Delete the objects of the caller's own snapshot, which will never be listed. Raises: nothing."""
    try:
        async with asyncio.timeout(PATIENCE_S):
            if names and not await holds.is_held(env, log_id):
                await LogObjects(env, log, log_id).delete(*names)
    except (WoodpeckerError, TimeoutError) as error:
        _log.info("log %r keeps the parts of an unfinished snapshot for now: %r", log, error)


async def remove_abandoned(
    env: Environment, manifest: Manifest, prefix: str, idle_ms: float = IDLE_MS
) -> int:
    """Like ``remove_listed``, for the objects with a prefix in all of a log's storages."""
    active, root = 0, keys.objects_prefix(manifest.log_id)
    for storage, url in enumerate(manifest.storages):
        found = [
            info async for page in env.adapters.objects(url).list(root + prefix) for info in page
        ]
        active += await remove_listed(env, manifest, storage, found, idle_ms)
    return active


async def remove_listed(
    env: Environment,
    manifest: Manifest,
    storage: int,
    found: Iterable[ObjectInfo],
    idle_ms: float = IDLE_MS,
) -> int:
    """Fence the idle uploads among some objects of a storage, and delete their parts.

    Returns:
        The number of uploads that it has left because they are not idle yet.
    """
    objects, root = (
        LogObjects(env, manifest.name, manifest.log_id),
        keys.objects_prefix(manifest.log_id),
    )
    infos = {info.key.removeprefix(root): info for info in found}
    uploads, active = snapshots.unfinished({name: info.size for name, info in infos.items()}), 0
    # By its own clock, a machine that is ahead would fence every running upload.
    now_ms = await env.adapters.objects(manifest.storages[storage]).clock_ms() if uploads else None
    for upload in uploads:
        if now_ms is None or now_ms - max(infos[x].modified_ms for x in upload.parts) < idle_ms:
            active += 1
        elif await _may_delete(env, manifest.log_id, upload):
            try:
                await objects.put(upload.first_part, snapshots.FENCE, storage=storage)
            except AlreadyExists:
                continue  # its saver has finished after all
            await objects.delete(*upload.parts)
    return active


async def _may_delete(env: Environment, log_id: str, upload: snapshots.Upload) -> bool:
    # A listed snapshot that has lost its first part is damaged, and an operator may still repair it.
    listing = (await cursors_of(env).load(log_id, snapshots.CURSOR_PREFIX + upload.replica)).cursor
    is_listed = listing is not None and upload.token.encode() in listing.data
    return not is_listed and not await holds.is_held(env, log_id)
