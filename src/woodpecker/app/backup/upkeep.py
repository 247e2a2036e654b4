"""Verifies and prunes the backups in a place."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from functools import partial

from woodpecker.app.backup.index import Meter
from woodpecker.app.backup.place import CHUNKS_AHEAD_BYTES, CHUNKS_AT_ONCE, PROBES, BackupRepository
from woodpecker.codec import backup_place as form
from woodpecker.core import backup_catalog as rules
from woodpecker.core.backup_catalog import Catalog, Chunk, Finished
from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.lazy_dataclasses import dataclass
from woodpecker.segments.prefetch import PrefetchLoad, closing, in_order
from woodpecker.storage.creating import ensure_object

# A process that was paused may write a deleted version again. It notices that as long as a listing
# shows one of the versions that are kept [C240].
KEPT_VERSIONS = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class Damage:
    """An object that is missing or damaged, and the backups that cannot be restored without it."""

    object: str
    problem: str
    backups: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Verified:
    """The backups that were checked, the number and size of their objects, and all damage."""

    backups: tuple[str, ...]
    objects: int
    bytes: int
    damage: tuple[Damage, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Pruned:
    """The backups that were removed, and the number and size of the deleted chunks."""

    removed: tuple[str, ...]
    objects: int
    bytes: int


async def verify(
    place: BackupRepository, name: str | None = None, meter: Meter | None = None
) -> Verified:
    """Read every object of one backup or of all. A shared object is read once. Nothing is written.

    Raises: NotFound: there is no such backup. Corrupt: the catalog is lost.
    """
    latest = await place.find(name)
    backups = [latest] if name else (await place.newest()).catalog.finished
    errors: dict[str, Corrupt] = {}
    users: dict[Chunk, int] = defaultdict(int)  # one bit for each of the backups

    def note(error: Corrupt) -> None:
        errors[error.where] = error

    for position, backup in enumerate(backups):
        async for chunk in _chunks_of(place, backup, note):
            users[chunk] |= 1 << position
    await _read_all(place, users, note, meter)
    # A pruning may have removed backups meanwhile, and their objects are then rightly missing.
    newest = await place.newest()
    damage = []
    for chunk, bits in users.items():
        if error := errors.get(place.where(chunk)):
            hit = [one for position, one in enumerate(backups) if bits >> position & 1]
            if names := tuple(one.name for one in hit if one in newest.catalog.finished):
                damage.append(Damage(object=error.where, problem=str(error), backups=names))
    if newest.damage is not None:
        damage.append(Damage(object=newest.damage.where, problem=str(newest.damage), backups=()))
    return Verified(
        backups=tuple(one.name for one in backups if one in newest.catalog.finished),
        objects=len(users),
        bytes=sum(chunk.size for chunk in users),
        damage=tuple(damage),
    )


async def mark_damage(place: BackupRepository, verified: Verified) -> None:
    """Make later backups copy again what is damaged, instead of sharing it."""
    for one in verified.damage:
        _, is_chunk, name = one.object.partition(f"{place.url}/{form.DATA}")
        if is_chunk:
            await ensure_object(place.objects, place.runtime, form.DAMAGED + name, b"")


async def _read_all(
    place: BackupRepository,
    chunks: Collection[Chunk],
    note: Callable[[Corrupt], None],
    meter: Meter | None,
) -> None:
    async def check(chunk: Chunk) -> int:
        try:
            await place.read(chunk)
        except Corrupt as error:
            note(error)
        return chunk.size

    if meter is not None:
        meter.expect(sum(chunk.size for chunk in chunks))
    loads = (PrefetchLoad(size_bytes=one.size, start=partial(check, one)) for one in chunks)
    sizes = in_order(place.runtime, loads, max_loads=CHUNKS_AT_ONCE, max_bytes=CHUNKS_AHEAD_BYTES)
    async with closing(sizes):
        async for size in sizes:
            if meter is not None:
                meter.advance(size)


async def prune(
    place: BackupRepository, *, keep: int | None = None, names: Sequence[str] = ()
) -> Pruned:
    """Remove backups, and delete all data that no backup needs, also that of killed runs [C242].

    Args:
        keep: remove all but the newest so many backups of each store.
        names: remove these backups.

    Raises:
        NotFound: one of ``names`` is not in the place. Nothing is removed.
        Corrupt: it is unknown what a remaining backup needs. No data is deleted.

    Cancellation: harms no remaining backup. The next pruning deletes the rest.
    """
    if keep is not None and keep < 1:
        raise InvalidRequest(f"keep={keep}: at least one backup must be kept")
    for name in names:
        await place.find(name)
    old = [] if keep is None else rules.beyond((await place.newest()).catalog, keep)
    removed = tuple(dict.fromkeys([*names, *old]))
    now_ms = place.runtime.now_us() // 1000
    catalog = await place.change(partial(rules.remove, names=removed, now_ms=now_ms))
    catalog, needed = await _needed(place, catalog)
    count = size_bytes = 0
    async for page in place.objects.list(form.DATA):
        garbage = [
            info
            for info in page
            if (found := form.parse_chunk_key(info.key))
            and rules.has_ended(catalog, found[0])
            and found[1] not in needed[found[0]]
        ]
        await place.objects.delete([info.key for info in garbage])
        count, size_bytes = count + len(garbage), size_bytes + sum(info.size for info in garbage)
    await _delete_leftovers(place, now_ms)
    return Pruned(removed=removed, objects=count, bytes=size_bytes)


async def _needed(
    place: BackupRepository, catalog: Catalog
) -> tuple[Catalog, defaultdict[str, set[int]]]:
    """Return this catalog or a later one, and the numbers of the chunks in use by their backup."""
    needed = defaultdict[str, set[int]](set)
    waiting = rules.in_use(catalog)
    while waiting:
        backup, errors = waiting.pop(), list[Corrupt]()
        async for chunk in _chunks_of(place, backup, errors.append):
            needed[chunk.backup].add(chunk.number)
        if not errors:
            continue
        catalog = await place.change(lambda same: same)
        if backup in rules.in_use(catalog):
            raise Corrupt(
                f"{errors[0]}, so it is unknown which data backup {backup.name} needs, and none was "
                "deleted. Remove that backup with `woodpecker backups delete`",
                where=errors[0].where,
            )
        # Another pruning has removed it. A backup that builds on it may have finished before that.
        waiting = rules.in_use(catalog)
    return catalog, needed


async def _chunks_of(
    place: BackupRepository, backup: Finished, note: Callable[[Corrupt], None]
) -> AsyncIterator[Chunk]:
    """Yield all chunks that a backup needs, except those that a damaged index or recipe hides."""

    async def load(recipe: Chunk) -> list[Chunk]:
        try:
            frames = await place.recipe(recipe)
        except Corrupt as error:
            note(error)
            frames = []
        return [recipe, *(chunk for frame in frames for chunk in frame.chunks)]

    yield backup.index
    try:
        recipes = (await place.index(backup)).recipes.values()
    except Corrupt as error:
        note(error)
        return
    loads = (PrefetchLoad(size_bytes=one.size, start=partial(load, one)) for one in recipes)
    loaded = in_order(place.runtime, loads, max_loads=CHUNKS_AT_ONCE, max_bytes=form.CHUNK_BYTES)
    async with closing(loaded):
        async for chunks in loaded:
            for chunk in chunks:
                yield chunk


async def _delete_leftovers(place: BackupRepository, now_ms: int) -> None:
    """Delete old versions of the catalog, marks of deleted chunks, and the probes of killed processes."""
    keys = [form.version_key(number) for number in (await place.versions())[:-KEPT_VERSIONS]]
    async for page in place.objects.list(form.DAMAGED):
        marked = {info.key: form.DATA + info.key.removeprefix(form.DAMAGED) for info in page}
        keys += [mark for mark, key in marked.items() if not await place.objects.head(key)]
    async for page in place.objects.list(PROBES):
        keys += [info.key for info in page if now_ms - info.modified_ms >= rules.LASTS_MS]
    await place.objects.delete(keys)
