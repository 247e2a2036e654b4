"""Tells a store that was restored or moved from an empty successor, an old copy or a second one.

A backup *continues* the last backup of another store if its own store was restored from that one, or
had all of its entries when it took over. Later backups inherit this, because trims and deletions
soon make a comparison impossible. It only guides a restore, and never lets a pruning remove anything.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple, Protocol

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.environment import Environment
from woodpecker.log.formats import export_file as form
from woodpecker.log.formats import records
from woodpecker.log.rules.manifest import Manifest, Segment
from woodpecker.streaming.codec.records import RESTORE
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.tools.backup.core.catalog import Chunk, Finished, last_of_other_stores, number_of
from woodpecker.tools.backup.core.place_format import Frame
from woodpecker.tools.backup.index import Index


class Reader(Protocol):
    """Reads the records of the backups in a place."""

    async def index(self, backup: Finished) -> Index:
        """Read a backup's index."""

    async def recipe(self, chunk: Chunk) -> list[Frame]:
        """Read the recipe of a log."""


class Outline(NamedTuple):
    """A log in a backup, without its data."""

    tail: Manifest
    segments: list[Segment]


async def continued_by_new(
    env: Environment,
    place: Reader,
    recipes: Mapping[str, Chunk],
    others: Sequence[Finished],
    base: tuple[str, Index] | None,
) -> tuple[str, ...]:
    """Name those of the other stores' last backups that a new backup of ``env`` continues.

    Args:
        base: the name and the index of this store's last backup.
    """

    async def was_deleted(log: Manifest) -> bool:
        found = (await env.catalog.load(log.name)).manifest
        return found is not None and any(grave.log_id == log.log_id for grave in found.graves)

    names = set(base[1].continues or ()) if base else set()
    for other in reversed(others):
        if other.name in names:
            continue
        with suppress(Corrupt, InvalidRequest):
            index = await place.index(other)
            if base is not None and not _may_take_over(*base, other.name, index):
                continue
            mark = (await StreamRecords(env.catalog.store, env.runtime).load(RESTORE)).record
            is_restored = mark is not None and mark.backup == index.digest and not mark.lacks
            if is_restored or await _has_all(place, recipes, index, was_deleted):
                names.update((other.name, *(index.continues or ())))
    return tuple(backup.name for backup in others if backup.name in names)


def _may_take_over(base_name: str, base: Index, other_name: str, other: Index) -> bool:
    """Stores that are backed up in turn are rivals, unless they are one store with two paths."""
    if number_of(other_name) < number_of(base_name):
        return base.continues is None
    return base_name in (other.continues or ())


async def continues_all(place: Reader, chosen: Finished, finished: Sequence[Finished]) -> bool:
    """Return whether a backup continues all other stores in its place."""
    others = last_of_other_stores(finished, chosen.store)
    first = next(backup for backup in finished if backup.store == chosen.store)
    try:
        index = await place.index(chosen)
        if index.continues is not None:
            return all(backup.name in index.continues for backup in others)
        for other in others:
            is_earlier = number_of(other.name) < number_of(first.name)
            if not (is_earlier and await _has_all(place, index.recipes, await place.index(other))):
                return False
    except Corrupt:
        return False
    return True


async def _has_all(
    place: Reader,
    recipes: Mapping[str, Chunk],
    earlier: Index,
    was_deleted: Callable[[Manifest], Awaitable[bool]] | None = None,
) -> bool:
    for name, recipe in earlier.recipes.items():
        old = await outline_of(place, recipe)
        if name in recipes and _extends(await outline_of(place, recipes[name]), old):
            continue
        if was_deleted is None or not await was_deleted(old.tail):
            return False
    return True


async def outline_of(place: Reader, recipe: Chunk) -> Outline:
    """Read the outline of a log. Raises: Corrupt."""
    frames = await place.recipe(recipe)
    pages = (records.decode_page(f.payload) for f in frames if f.kind.encode() == form.SEGMENT)
    return Outline(
        records.decode_manifest(frames[-1].payload[form.DIGEST_BYTES :]),
        [part for page in pages for part in page if isinstance(part, Segment)],
    )


def _extends(new: Outline, old: Outline) -> bool:
    """A restore changes the id and the digests of a log, but keeps its segments and their times."""
    if new.tail.next_seq < old.tail.next_seq:
        return False
    if not old.segments or new.tail.anchor.first_segment > old.segments[-1].id:
        return new.tail.log_id == old.tail.log_id or not old.tail.next_seq
    last = old.segments[-1]
    return any(
        (segment.id, segment.opened_at_ms, segment.first_timestamp_us)
        == (last.id, last.opened_at_ms, last.first_timestamp_us)
        and segment.end is not None
        and segment.end.seq >= old.tail.next_seq
        for segment in new.segments
    )
