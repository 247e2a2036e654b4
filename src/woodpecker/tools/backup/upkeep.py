"""Verifies and prunes the backups in a place."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.prefetch import PrefetchLoad, closing, in_order
from woodpecker.errors import Corrupt, InvalidRequest, NotFound, WoodpeckerError
from woodpecker.log.storage.creating import ensure_object
from woodpecker.tools.backup.core import catalog as rules
from woodpecker.tools.backup.core import place_format as form
from woodpecker.tools.backup.core.catalog import Catalog, Chunk, Finished
from woodpecker.tools.backup.index import Meter
from woodpecker.tools.backup.place import (
    CHUNKS_AHEAD_BYTES,
    CHUNKS_AT_ONCE,
    PROBES,
    UNREADABLE,
    BackupRepository,
    Needs,
)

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
    """The backups that were checked, the number and size of their objects, and all damage.

    Attributes:
        incomplete: those of the backups that have lacked something from the start.
        recovered: the keys of marks whose objects have now been read without an error.
    """

    backups: tuple[str, ...]
    objects: int
    bytes: int
    damage: tuple[Damage, ...]
    incomplete: tuple[str, ...]
    recovered: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Pruned:
    """The backups that were removed, and the number and size of the deleted chunks.

    ``damage`` was found in backups that would have replaced older ones, which were kept instead.
    """

    removed: tuple[str, ...]
    objects: int
    bytes: int
    damage: tuple[Damage, ...] = ()


async def verify(
    place: BackupRepository, name: str | None = None, meter: Meter | None = None
) -> Verified:
    """Read every object of one backup or of all. A shared object is read once. Nothing is written.

    Raises: NotFound: there is no such backup.
    """
    backups = [await place.find(name)] if name else (await place.newest()).catalog.finished
    if not backups:
        raise NotFound(f"{place.url} holds no finished backup")
    users: dict[Chunk, int] = defaultdict(int)  # one bit for each of the backups
    errors: dict[Chunk, WoodpeckerError] = {}
    for position, backup in enumerate(backups):
        needs = await place.needs_of(backup)
        errors |= needs.errors
        for chunk in needs.chunks:
            users[chunk] |= 1 << position
    errors |= await _read_all(place, sorted(users), meter)
    # A pruning may have removed backups meanwhile, and their objects are then rightly missing.
    newest = await place.newest()
    damage = []
    for chunk, error in sorted(errors.items()):
        hit = [
            finished for position, finished in enumerate(backups) if users[chunk] >> position & 1
        ]
        if names := tuple(finished.name for finished in hit if finished in newest.catalog.finished):
            damage.append(Damage(object=place.where(chunk), problem=str(error), backups=names))
    if newest.damage is not None:
        damage.append(Damage(object=newest.damage.where, problem=str(newest.damage), backups=()))
    listed, marks = (
        [finished for finished in backups if finished in newest.catalog.finished],
        await place.marks(),
    )
    return Verified(
        backups=tuple(finished.name for finished in listed),
        objects=len(users),
        bytes=sum(chunk.size for chunk in users),
        damage=tuple(damage),
        incomplete=tuple(finished.name for finished in listed if finished.is_incomplete),
        recovered=tuple(
            form.mark_key(needed)
            for needed in users
            if needed[:2] in marks and needed not in errors
        ),
    )


async def mark_damage(place: BackupRepository, verified: Verified) -> None:
    """Store what a verification has found, for the verdicts and so that no backup shares damage."""
    await _mark(place, verified.damage)
    await place.objects.delete(verified.recovered)
    if any(not damaged.backups for damaged in verified.damage):
        await place.change(lambda same: same)


async def _mark(place: BackupRepository, damage: Iterable[Damage]) -> None:
    for damaged in damage:
        _, is_chunk, name = damaged.object.partition(f"{place.url}/{form.DATA}")
        if is_chunk:
            await ensure_object(place.objects, place.runtime, form.DAMAGED + name, b"")


async def _read_all(
    place: BackupRepository, chunks: Collection[Chunk], meter: Meter | None = None
) -> dict[Chunk, WoodpeckerError]:
    """Read chunks, and return the error for each that cannot be read."""
    errors: dict[Chunk, WoodpeckerError] = {}

    async def check(chunk: Chunk) -> int:
        try:
            await place.check(chunk)
        except UNREADABLE as error:
            errors[chunk] = error
            if not isinstance(error, Corrupt):
                # An outage of the whole place ends the work here.
                await place.versions()
        return chunk.size

    if meter is not None:
        meter.expect(sum(chunk.size for chunk in chunks))
    loads = (PrefetchLoad(size_bytes=chunk.size, start=partial(check, chunk)) for chunk in chunks)
    sizes = in_order(place.runtime, loads, max_loads=CHUNKS_AT_ONCE, max_bytes=CHUNKS_AHEAD_BYTES)
    async with closing(sizes):
        async for size in sizes:
            if meter is not None:
                meter.advance(size)
    return errors


async def prune(
    place: BackupRepository,
    *,
    keep: int | None = None,
    beside: Finished | None = None,
    names: Sequence[str] = (),
) -> Pruned:
    """Remove backups, and delete all data that no backup needs, also that of killed runs [C242].

    Args:
        keep: remove all but the newest so many good backups of each store [C243].
        beside: ``keep`` applies only to the store of this backup.
        names: remove these backups, which need not be finished.

    Raises:
        NotFound: one of ``names`` is not in the place. Nothing is removed.
        Corrupt: it is unknown what a remaining backup needs. No data is deleted.

    Cancellation: harms no remaining backup. The next pruning deletes the rest.
    """
    if keep is not None and keep < 1:
        raise InvalidRequest(f"keep={keep}: at least one backup must be kept")
    catalog = (await place.newest()).catalog
    for name in names:
        if not rules.is_running(catalog, name):
            await place.find(name)
    old, damage = ([], []) if keep is None else await _replaced(place, keep, beside, names)
    removed = tuple(dict.fromkeys([*names, *old]))
    now_ms = place.runtime.now_us() // 1000
    catalog = await place.change(partial(rules.remove, names=removed, now_ms=now_ms))
    try:
        catalog, needed = await _needed(place, catalog)
    except Corrupt as error:
        await _mark(place, [*damage, Damage(object=error.where, problem=str(error), backups=())])
        if removed:
            error.args = (f"{error}. These backups were removed: {', '.join(removed)}",)
        raise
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
    # On a full disk, there may be room for the marks only now.
    await _mark(place, damage)
    await _delete_leftovers(place, catalog, needed, now_ms)
    return Pruned(removed=removed, objects=count, bytes=size_bytes, damage=tuple(damage))


async def _replaced(
    place: BackupRepository, keep: int, beside: Finished | None, leaving: Collection[str]
) -> tuple[list[str], list[Damage]]:
    """Name the backups that newer ones replace, and return the damage found in those [C243]."""
    finished = (await place.newest()).catalog.finished
    counted = (other for other in finished if beside is None or other.store == beside.store)
    catalog = Catalog(finished=tuple(other for other in counted if other.name not in leaving))
    damaged = await place.damaged(catalog.finished)
    if not rules.beyond(catalog, keep, damaged):
        return [], []
    needs, shared = dict[Finished, Needs](), dict[Chunk, Chunk]()
    for backup in catalog.finished:
        # Backups have most chunks in common, and a large log has hundreds of thousands.
        found = await place.needs_of(backup)
        chunks = {shared.setdefault(chunk, chunk) for chunk in found.chunks}
        needs[backup] = Needs(chunks=chunks, errors=found.errors)
    errors = {chunk: error for needed in needs.values() for chunk, error in needed.errors.items()}
    read: set[Chunk] = set()
    while True:
        damaged.update(
            listed.name for listed in needs if not needs[listed].chunks.isdisjoint(errors)
        )
        removed, unread = rules.beyond(catalog, keep, damaged), set[Chunk]()
        for old, kept in removed.items():
            if rules.verdict_of(old, damaged).rank:
                unread |= needs[kept].chunks - needs[old].chunks - read
        if not unread:
            break
        errors |= await _read_all(place, sorted(unread))
        read |= unread
    # Another pruning may have removed backups meanwhile, and rightly deleted their objects.
    staying = (needs.keys() - removed.keys()) & set((await place.newest()).catalog.finished)
    damage = [
        Damage(object=place.where(chunk), problem=str(error), backups=names)
        for chunk, error in sorted(errors.items())
        if (names := tuple(sorted(other.name for other in staying if chunk in needs[other].chunks)))
    ]
    return [gone.name for gone in removed], damage


async def _needed(
    place: BackupRepository, catalog: Catalog
) -> tuple[Catalog, defaultdict[str, set[int]]]:
    """Return this catalog or a later one, and the numbers of the chunks in use by their backup."""
    needed = defaultdict[str, set[int]](set)
    waiting = rules.in_use(catalog)
    while waiting:
        needs = await place.needs_of(backup := waiting.pop())
        errors = list(needs.errors.values())
        for chunk in needs.chunks:
            needed[chunk.backup].add(chunk.number)
        if not errors:
            continue
        catalog = await place.change(lambda same: same)
        if backup in rules.in_use(catalog):
            if not isinstance(errors[0], Corrupt):
                raise errors[0]
            raise Corrupt(
                f"{errors[0]}, so it is unknown which data backup {backup.name} needs, and no space "
                "was freed. Remove that backup with `woodpecker backups delete`",
                where=errors[0].where,
            )
        # Another pruning has removed it. A backup that builds on it may have finished before that.
        waiting = rules.in_use(catalog)
    return catalog, needed


async def _delete_leftovers(
    place: BackupRepository, catalog: Catalog, needed: Mapping[str, set[int]], now_ms: int
) -> None:
    """Delete old versions of the catalog, marks of unneeded chunks, and the probes of killed processes."""
    keys = [form.version_key(number) for number in (await place.versions())[:-KEPT_VERSIONS]]
    keys += [
        form.mark_key(Chunk(name, number, 0, ""))
        for name, number in await place.marks()
        if rules.has_ended(catalog, name) and number not in needed[name]
    ]
    async for page in place.objects.list(PROBES):
        keys += [info.key for info in page if now_ms - info.modified_ms >= rules.LASTS_MS]
    await place.objects.delete(keys)
