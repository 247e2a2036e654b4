"""Deletes a log: takes it over, writes a tombstone, and then deletes its objects.

The takeover sets ``deleting``, so nobody else can open the log. The tombstone frees its name. End
marks stay for 30 more days to fence a writer that was paused, and a ``Grave`` in the manifest keeps
track of them. If the process is killed at any point, ``finish_deletions`` resumes the work.
It also removes the data that had to stay for a backup (``held_deletions.py``).
"""

import contextlib
import logging
from collections.abc import Sequence

from woodpecker.errors import (
    Conflict,
    Corrupt,
    Fenced,
    InvalidRequest,
    NotFound,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.cursor import cursors_of, ordinary_cursors
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys, notes
from woodpecker.log.integrity.notes import try_note
from woodpecker.log.metadata.serials import clear_serial
from woodpecker.log.replicas.guests import Owner, needing_channels
from woodpecker.log.rules.collect import BlockItem
from woodpecker.log.rules.commands import BuryLog, Ownership, RemoveGrave
from woodpecker.log.rules.manifest import Grave, Manifest
from woodpecker.log.rules.retention import clocks_agree
from woodpecker.log.rules.service_logs import check_free, is_hidden
from woodpecker.log.rules.staleness import is_reservation
from woodpecker.log.upkeep.collect import file_ref, file_store, item_of
from woodpecker.log.upkeep.held_deletions import leave_for_holders
from woodpecker.log.upkeep.holds import is_held
from woodpecker.log.upkeep.sealing import hand_over
from woodpecker.log.write.takeover import close_open_segment, raise_epoch
from woodpecker.observability.names import Counter, Event

TAKE_OVER_TRIES = 8
GRAVE_MS = 30 * 86_400_000
IMPORT_MS = 86_400_000  # an import that is unfinished after a day is considered dead

_log = logging.getLogger("woodpecker.background")


async def delete_log(
    env: Environment, name: str, *, force: bool = False, log_id: str | None = None
) -> None:
    """Delete a log permanently, including acknowledged entries. An open writer is fenced.

    If the call is cancelled, the log may be half deleted, so that nobody can open it. Repeat the
    call or run ``gc``.

    Args:
        force: skip fencing, and the checks for a service, snapshots and old metadata. A person
            must decide this, because a running writer may keep acknowledging entries, which are
            lost, until it next reads the metadata.
        log_id: delete the log only if it has this id.
    Raises:
        NotFound: there is no such log.
        Unavailable: the OPEN segment cannot be fenced from here. ``force`` skips that step.
        InvalidRequest: a service uses the log, or it has snapshots of channels.
        OutcomeUnknown: repeat the call.
        Also the errors of opening a writer.
    """
    manifest = (await env.catalog.load(name)).manifest
    if manifest is None or manifest.is_tombstone or log_id not in (None, manifest.log_id):
        raise NotFound(f"log {name!r} does not exist in {env.url}")
    if not force:
        check_free(manifest)
        await env.staleness.check_in_use(manifest)
        await _check_no_channel_needs(env, manifest)
    await _bury(env, manifest, force=force)
    env.observer.event(Event.DELETED, log=name)
    try:
        await _clean(env, name, manifest.log_id)
    except WoodpeckerError as error:
        # the log is deleted; only its objects still take up room
        _log.warning("log %s is deleted; its objects are removed later: %s", name, error)
        env.hub.work(name)


async def _check_no_channel_needs(env: Environment, manifest: Manifest) -> None:
    """Raise InvalidRequest if a log has snapshots of a channel's replica [C1073]."""
    if owners := await _guests_of(env, manifest):
        raise InvalidRequest(
            f"log {manifest.name!r} was not deleted, because it has the snapshots of {_named(owners)}, "
            "which are the only copy of what their channels have trimmed. To get a channel back with "
            "its older snapshots, run `woodpecker restore PLACE --channel NAME=NEW`. If a replica is "
            f"no longer used, {owners[0].removal}. To lose them all, force the deletion"
        )


async def snapshots_lost_with(env: Environment, name: str) -> str:
    """Say whose snapshots a user's forced deletion of a log would destroy, or return "".

    Raises: InvalidRequest: it is a hidden log, which goes only with its channel [C1200].
    """
    manifest = (await env.catalog.load(name)).manifest
    if manifest is None or manifest.is_tombstone:
        return ""
    if is_hidden(manifest) and not manifest.deleting:
        check_free(manifest)
    with contextlib.suppress(Corrupt):
        return _named(await _guests_of(env, manifest))
    return ""


async def _guests_of(env: Environment, manifest: Manifest) -> list[Owner]:
    cursors = () if manifest.deleting else await ordinary_cursors(env, manifest.log_id)
    data = ((stored.name, stored.cursor.data) for stored in cursors if stored.cursor)
    return await needing_channels(env, manifest.name, data)


def _named(owners: Sequence[Owner]) -> str:
    others = f" and of {len(owners) - 1:,} more" * (len(owners) > 1)
    return owners[0].name + others if owners else ""


async def finish_deletions(env: Environment, name: str) -> int:
    """Finish earlier deletions of logs with this name, and return the number of deleted objects.

    This completes an interrupted deletion, deletes the data that each grave refers to, and removes
    graves after 30 days.

    Raises: as ``delete_log``.
    """
    manifest = (await env.catalog.load(name)).manifest
    if manifest is None:
        return 0
    if manifest.deleting and not manifest.is_tombstone:
        if is_import(manifest, env.runtime.now_us() // 1000):
            return 0
        if is_reservation(manifest):
            await env.staleness.check_log(manifest)
        await _bury(env, manifest, force=False)
    seen = await env.catalog.load(name)
    graves = seen.manifest.graves if seen.manifest is not None else ()
    count = 0
    for grave in graves:
        count += await _empty_grave(env, name, grave)
    await _remove_tombstone(env, name)
    return count


async def drop_dead_files(env: Environment, manifest: Manifest) -> int:
    """Drop files in this machine's buffer directory that belong to deleted logs of this name."""
    count = 0
    for grave in manifest.graves:
        for storage in grave.storages:
            store = file_store(env, storage)
            has_files = store is not None and await store.held(grave.log_id)
            if has_files and not await is_held(env, grave.log_id):
                count += await _drop_files(env, grave.log_id, storage)
    return count


def is_import(manifest: Manifest, now_ms: int) -> bool:
    """Whether the name is reserved by an import that may still be running."""
    return is_reservation(manifest) and now_ms - manifest.created_at_ms < IMPORT_MS


async def _bury(env: Environment, manifest: Manifest, *, force: bool) -> None:
    """Take the log over, fence and close its segment, and write the tombstone.

    This also succeeds if a concurrent deletion writes the tombstone first.
    """
    name, log_id = manifest.name, manifest.log_id
    if manifest.deleting and env.has_rights and not force:
        # Old metadata may show a deletion that has since fenced the writer and removed the data.
        force = await env.adapters.objects("").head(notes.plain(log_id, notes.DELETED)) is not None
    for attempt in range(1, TAKE_OVER_TRIES + 1):
        try:
            taken, owner = await raise_epoch(env, name, log_id=log_id, to_delete=True)
            if not force:
                await _fence(env, taken, owner)
            await leave_for_holders(env, name, log_id)
            now_ms = env.runtime.now_us() // 1000
            await env.catalog.change(name, BuryLog(owner=owner, now_ms=now_ms, forced=force))
            await _tell_holders(env, taken)
        except Fenced, NotFound:
            now = (await env.catalog.load(name)).manifest
            is_buried = now is None or any(grave.log_id == log_id for grave in now.graves)
            if not is_buried and attempt < TAKE_OVER_TRIES:
                continue
            if not is_buried:
                raise
        break
    env.hub.moved(log_id)


async def _fence(env: Environment, manifest: Manifest, owner: Ownership) -> None:
    hint = "; force=True (--force) deletes the log without fencing its writer"
    try:
        await close_open_segment(env, manifest.name, manifest, owner)
    except Unavailable as error:
        raise Unavailable(f"{error}{hint}") from error
    except Corrupt as error:
        raise Corrupt(f"{error}{hint}", where=error.where) from error


async def _tell_holders(env: Environment, manifest: Manifest) -> None:
    """Tell the nodes that they can drop the log's unsealed segments.

    If this fails, they find out later.
    """
    for segment in manifest.segments:
        if segment.sealed is None:
            with contextlib.suppress(WoodpeckerError):
                await hand_over(env, manifest, segment)


async def _clean(env: Environment, name: str, log_id: str) -> None:
    manifest = (await env.catalog.load(name)).manifest
    for grave in manifest.graves if manifest is not None else ():
        if grave.log_id == log_id:
            await _empty_grave(env, name, grave)


async def _empty_grave(env: Environment, name: str, grave: Grave) -> int:
    """Delete a deleted log's remaining data, and after 30 days also its end marks and grave."""
    if await is_held(env, grave.log_id):
        return 0
    is_due = await _is_due(env, grave)
    if not is_due:
        await try_note(env, notes.plain(grave.log_id, notes.DELETED), None)
    await env.adapters.objects("").delete([notes.name_prefix(name) + grave.log_id])
    count = 0
    for storage in grave.storages:
        count += await _delete_objects(env, grave.log_id, storage, keep_fence=not is_due)
        count += await _drop_files(env, grave.log_id, storage)
    await cursors_of(env).purge(grave.log_id)
    await clear_serial(env.catalog.store, env.runtime, keys.OPTIONS + grave.log_id)
    await env.standby_calls.records.remove(grave.log_id)
    env.observer.count(Counter.GC_DELETED, count)
    if is_due and count == 0:  # a complete pass found nothing left
        await env.catalog.change(name, RemoveGrave(log_id=grave.log_id))
    return count


async def _delete_objects(env: Environment, log_id: str, storage: str, *, keep_fence: bool) -> int:
    objects = env.adapters.objects(storage)
    count = 0
    async for page in objects.list(keys.log_prefix(log_id)):
        doomed = []
        for info in page:
            item = item_of(info)
            is_mark = isinstance(item, BlockItem) and item.is_mark
            if not (keep_fence and (is_mark or info.key == notes.plain(log_id, notes.DELETED))):
                doomed.append(info.key)
        if keys.last_manifest(log_id) in doomed:
            # A backup whose hold has expired must notice that before it misses any of the objects.
            await objects.delete([keys.last_manifest(log_id)])
        if doomed:
            await objects.delete(doomed)
        count += len(doomed)
    return count


async def _drop_files(env: Environment, log_id: str, storage: str) -> int:
    """Delete all local files of a log.

    None has to stay, because writers are fenced through their memory mappings and not through file
    names.
    """
    store = file_store(env, storage)
    held = await store.held(log_id) if store is not None else ()
    for segment_id, token in held:
        assert store is not None
        await store.drop(file_ref(log_id, segment_id, token), keep_fence=False)
    return len(held)


async def _is_due(env: Environment, grave: Grave) -> bool:
    """Whether 30 days have passed, by our clock and the store's, which must agree."""
    own_ms = env.runtime.now_us() // 1000
    store_ms = await env.adapters.objects(grave.storages[0]).clock_ms()
    if store_ms is None or not clocks_agree(store_ms, own_ms):
        return False
    return min(own_ms, store_ms) - grave.deleted_at_ms >= GRAVE_MS


async def _remove_tombstone(env: Environment, name: str) -> None:
    """Remove the tombstone's record, if the store supports conditional deletes."""
    seen = await env.catalog.load(name)
    manifest = seen.manifest
    if manifest is None or not manifest.is_tombstone or manifest.graves or seen.version is None:
        return
    with contextlib.suppress(Conflict):  # the name was used again
        await env.catalog.store.remove(keys.manifest(name), expect=seen.version)
