"""Chooses the backup in a place from which single logs and channels are restored."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress

from woodpecker.app.backup.extracting import active_channels
from woodpecker.app.backup.parts import Parts, check_parts
from woodpecker.app.backup.place import BackupRepository
from woodpecker.app.backup.sources import Source, open_backup
from woodpecker.app.backup.succession import outline_of
from woodpecker.app.store.marker import store_id_in
from woodpecker.client.client import Client
from woodpecker.core.backup_catalog import Finished, number_of
from woodpecker.errors import NotFound, WoodpeckerError

_log = logging.getLogger("woodpecker.backup")


async def backup_with(
    place: BackupRepository, name: str | None, client: Client, parts: Parts
) -> tuple[Finished, Source]:
    """Choose the backup, and warn if older ones have other logs or channels of these names.

    Raises: NotFound: it lacks a part. The error names the last backup that has them all.
    """
    env, finished = client.environment, (await place.newest()).catalog.finished
    here = await store_id_in(env.catalog.store), env.url
    own = [one for one in finished if (one.store_id, one.source) == here]
    is_own = name is None and len({one.store for one in own}) == 1
    chosen = await (place.newest_usable(own) if is_own else place.find(name))
    source = await open_backup(place, chosen)
    continued = (one.store for one in finished if one.name in (source.index.continues or ()))
    stores = {chosen.store, *continued}
    related = [one for one in reversed(finished) if one.store in stores]
    try:
        check_parts(source, parts)
    except NotFound as error:
        for other in related:
            with suppress(WoodpeckerError):
                check_parts(await open_backup(place, other), parts)
                error.args = (f"{error}. The newest backup with it is --name {other.name}",)
                break
        raise
    if name is None:
        older = [one for one in related if number_of(one.name) < number_of(chosen.name)]
        await _warn_of_namesakes(place, source, older, parts)
    return chosen, source


async def _warn_of_namesakes(
    place: BackupRepository, source: Source, older: Sequence[Finished], parts: Parts
) -> None:
    wanted = await _identities(place, source, parts)
    for other in older:
        if not wanted:
            return
        with suppress(WoodpeckerError):
            found = await _identities(place, await open_backup(place, other), parts)
            for (kind, name), identity in found.items():
                if wanted.get((kind, name), identity) != identity:
                    del wanted[kind, name]
                    _log.warning(
                        "%s %r has been created again or restored, and older backups have another "
                        "%s of this name. To get that one, use --name %s, the last of them",
                        kind, name, kind, other.name,
                    )  # fmt: skip


async def _identities(
    place: BackupRepository, source: Source, parts: Parts
) -> dict[tuple[str, str], int | str]:
    """Return the vcid or log id of each part that a backup has, by its kind and name."""
    channels, recipes = active_channels(source), source.index.recipes
    found: dict[tuple[str, str], int | str] = {
        ("channel", name): channels[name].vcid
        for name in parts.channels.values()
        if name in channels
    }
    for name in sorted(recipes.keys() & parts.logs.values()):
        # The restore reports a damaged recipe if it needs it.
        with suppress(WoodpeckerError):
            found["log", name] = (await outline_of(place, recipes[name])).tail.log_id
    return found
