"""Lets a backup finish the copy of a log that is deleted while the backup holds it [L33].

The deletion does not wait. It leaves the log's data and its last manifest in the object store, and
they are removed once nobody holds the log. A backup reads the manifest after it has placed its hold,
and a deletion looks for holds after it has marked the manifest, so one of them sees the other.
"""

import copy
import logging
from contextlib import suppress
from dataclasses import replace

from woodpecker.errors import AlreadyExists, NotFound, WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys, records
from woodpecker.log.metadata.catalog import Catalog
from woodpecker.log.rules.ids import Kind, State
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.upkeep.holds import is_held
from woodpecker.log.upkeep.sealing import write_sealed

_log = logging.getLogger("woodpecker.backup")


async def leave_for_holders(env: Environment, name: str, log_id: str) -> None:
    """Store the manifest of a log that is about to get its tombstone, if the log is held."""
    try:
        if not await is_held(env, log_id):
            return
        manifest = (await env.catalog.load(name)).manifest
        if manifest is None or manifest.is_tombstone or manifest.log_id != log_id:
            return
        # LogStore nodes drop their blocks as soon as they see the tombstone.
        if any(
            segment.kind is Kind.QUORUM and segment.sealed is None for segment in manifest.segments
        ):
            manifest = await _sealed(env, manifest)
        objects = env.adapters.objects(manifest.storages[0])
        with suppress(AlreadyExists):
            await objects.create(keys.last_manifest(log_id), records.encode_manifest(manifest))
    except WoodpeckerError as error:
        _log.warning("a backup that is running now may lack the deleted log %s: %s", name, error)


async def _sealed(env: Environment, manifest: Manifest) -> Manifest:
    segments = list(manifest.segments)
    for at, segment in enumerate(segments):
        if segment.state is State.CLOSED:
            sealed = (await write_sealed(env, manifest, segment)).sealed
            segments[at] = replace(segment, state=State.SEALED, sealed=sealed)
            manifest = replace(manifest, segments=tuple(segments))
    return manifest


def seeing_deleted(env: Environment) -> Environment:
    """Return an environment in which a holder can read its log, by its id, even after a deletion."""
    seeing = copy.copy(env)
    seeing.catalog = _HoldersCatalog(env)
    return seeing


class _HoldersCatalog(Catalog):
    def __init__(self, env: Environment) -> None:
        super().__init__(env.catalog.store, env.runtime, read_only=True)
        self._adapters = env.adapters

    async def look(self, name: str, *, log_id: str | None = None) -> tuple[Manifest, str | None]:
        try:
            return await super().look(name, log_id=log_id)
        except NotFound:
            seen = await self.load(name)
            if seen.manifest is None or (last := await self._last(seen.manifest, log_id)) is None:
                raise
            return replace(last, deleting=False), seen.version

    async def _last(self, found: Manifest, log_id: str | None) -> Manifest | None:
        if found.log_id == log_id and not found.is_tombstone:
            return found
        for grave in found.graves:
            if grave.log_id == log_id:
                key = keys.last_manifest(grave.log_id)
                with suppress(NotFound):
                    data, _ = await self._adapters.objects(grave.storages[0]).get(key)
                    return records.decode_manifest(data, where=key)
        return None
