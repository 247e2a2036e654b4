"""Chooses the backup in a place from which single logs and channels are restored."""

from collections.abc import Sequence
from contextlib import suppress

from woodpecker.errors import InvalidRequest, NotFound, WoodpeckerError
from woodpecker.log.formats.export_file import DIGEST_BYTES
from woodpecker.log.formats.records import decode_manifest
from woodpecker.tools.backup.core.catalog import Finished, number_of
from woodpecker.tools.backup.extracting import active_channels
from woodpecker.tools.backup.parts import Parts, check_parts
from woodpecker.tools.backup.place import BackupRepository
from woodpecker.tools.backup.sources import Source, open_backup


async def backup_with(
    place: BackupRepository, name: str | None, parts: Parts
) -> tuple[Finished, Source]:
    """Choose the backup.

    Raises:
        NotFound: it lacks a part. The error names the last backup that has them all.
        InvalidRequest: no name was given, and the place has several stores, or older backups have
            other parts of these names.
    """
    chosen = await place.find(name)
    source, finished = await open_backup(place, chosen), (await place.newest()).catalog.finished
    related = [backup for backup in reversed(finished) if backup.store == chosen.store]
    try:
        parts = check_parts(source, parts)
    except NotFound as error:
        for other in related:
            with suppress(WoodpeckerError):
                check_parts(await open_backup(place, other), parts)
                error.args = (f"{error}. The newest backup with it is --name {other.name}",)
                break
        raise
    if name is None:
        older = [backup for backup in related if number_of(backup.name) < number_of(chosen.name)]
        if namesakes := await _namesakes(place, source, older, parts):
            raise InvalidRequest(
                f"{'; '.join(namesakes)}. Choose one, or the newest with --name {chosen.name}"
            )
    return chosen, source


async def _namesakes(
    place: BackupRepository, source: Source, older: Sequence[Finished], parts: Parts
) -> list[str]:
    """Name, for each part, the last backup that has an earlier log or channel of its name."""
    wanted, texts = await _identities(place, source, parts), []
    for other in older:
        if not wanted:
            break
        with suppress(WoodpeckerError):
            found = await _identities(place, await open_backup(place, other), parts)
            for (kind, name), identity in found.items():
                if wanted.get((kind, name), identity) != identity:
                    del wanted[kind, name]
                    texts.append(
                        f"{kind} {name!r} has been created again or restored, and the last backup "
                        f"of the earlier {kind} is --name {other.name}"
                    )
    return texts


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
            tail = (await place.recipe(recipes[name]))[-1]
            found["log", name] = decode_manifest(tail.payload[DIGEST_BYTES:]).log_id
    return found
