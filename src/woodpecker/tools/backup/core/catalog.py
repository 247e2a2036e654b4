"""The rules for a place that holds several backups, which share unchanged data.

The catalog says which backups are running and which are finished. It changes in single steps that
everybody sees in the same order [C240]. Each function that returns a catalog is such a step, and
repeating it changes nothing.

[C241] A backup enters the catalog before it writes anything. It uses only its own objects and those
of its base, which was finished at that moment. It finishes when all of them are stored, and only if
the catalog still lists it as running.
[C242] A pruning first removes backups from the catalog. It then deletes an object only if, in a
catalog that it has read, the backup that wrote the object has ended, and neither a finished backup
nor the base of a running one uses it. No later backup can come to use such an object.
[C243] A backup is removed for its age only if enough newer ones of its store have a verdict that is
at least as good. Before that, the pruning reads all that the oldest of them does not share with it.
So if the removed backup could have been restored, that one can.
"""

from collections import Counter
from collections.abc import Container, Iterable
from dataclasses import replace
from enum import StrEnum
from typing import NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass

RENEW_MS = 10 * 60_000
# A wrong clock can make a pruning give up a live backup. That backup then fails, and harms nothing.
LASTS_MS = 60 * 60_000


class Chunk(NamedTuple):
    """One object of a place: the backup that wrote it, its number there, its size and XXH3-128."""

    backup: str
    number: int
    size: int
    digest: str


class BackupVerdict(StrEnum):
    """Whether a backup can stand in for its store."""

    GOOD = "good"
    # Versions up to 0.2.0 did not check archives and snapshots, or notice what they had missed.
    UNCHECKED = "unchecked"
    INCOMPLETE = "incomplete"  # it has lacked something from the start, or is not one moment
    DAMAGED = "damaged"  # the place has lost something of it

    @property
    def rank(self) -> int:
        """Higher for a better verdict, and 0 if the backup is known to lack something."""
        return {BackupVerdict.GOOD: 2, BackupVerdict.UNCHECKED: 1}.get(self, 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Finished:
    """A backup whose objects were all stored.

    Attributes:
        store_id, source: the id and URL of the store that was copied.
        bytes: its size, including what it shares with other backups.
        sent_bytes: what it has added to the place.
        caveat: why it is not one moment of the service. It is empty if the backup is.
        history: the first backup after the store has last lost what an earlier one had, or "".
        lacks: what is missing from it, or was damaged in the store.
        is_checked: whether its data was checked against the store's own checksums.
    """

    name: str
    store_id: str
    source: str
    started_ms: int
    finished_ms: int
    logs: int
    bytes: int
    sent_bytes: int
    caveat: str
    index: Chunk
    history: str = ""
    lacks: tuple[str, ...] = ()
    is_checked: bool = False

    @property
    def store(self) -> tuple[str, str, str]:
        """Tells its store from all others. A copy of a store has the same id."""
        return self.store_id, self.source, self.history

    @property
    def is_incomplete(self) -> bool:
        """Whether it lacks something or is not one moment, which ``lacks`` omitted up to 0.6.0."""
        return bool(self.lacks or self.caveat)


@dataclass(frozen=True, slots=True, kw_only=True)
class Running:
    """A backup that has begun. ``token`` lets its process recognize it."""

    name: str
    token: str
    renewed_ms: int
    base: Finished | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Catalog:
    """The backups of a place. ``finished`` is in the order in which they began."""

    next_number: int = 1
    running: tuple[Running, ...] = ()
    finished: tuple[Finished, ...] = ()


def number_of(name: str) -> int:
    """Return the number with which a backup's name ends. No two backups of a place share it."""
    return int(name.rpartition("-")[2])


def verdict_of(backup: Finished, damaged: Container[str]) -> BackupVerdict:
    """Judge a backup, given the names of those that need an object that is known to be damaged."""
    if backup.name in damaged:
        return BackupVerdict.DAMAGED
    if backup.is_incomplete:
        return BackupVerdict.INCOMPLETE
    return BackupVerdict.GOOD if backup.is_checked else BackupVerdict.UNCHECKED


def newest_usable(backups: Iterable[Finished], damaged: Container[str]) -> Finished | None:
    """Return the last of these backups that is not known to lack anything."""
    return next(
        (backup for backup in reversed([*backups]) if verdict_of(backup, damaged).rank), None
    )


def by_store(backups: Iterable[Finished]) -> dict[tuple[str, str, str], list[Finished]]:
    """Group backups by their store, and keep their order."""
    stores: dict[tuple[str, str, str], list[Finished]] = {}
    for backup in backups:
        stores.setdefault(backup.store, []).append(backup)
    return stores


def begin(
    catalog: Catalog, *, token: str, label: str, store_id: str, source: str, now_ms: int
) -> Catalog:
    """Add a running backup, whose base is the newest finished one of the same store [C241]."""
    if any(run.token == token for run in catalog.running):
        return catalog
    bases = [
        backup
        for backup in catalog.finished
        if (backup.store_id, backup.source) == (store_id, source)
    ]
    new = Running(
        name=f"{label}-{catalog.next_number}",
        token=token,
        renewed_ms=now_ms,
        base=bases[-1] if bases else None,
    )
    return replace(catalog, next_number=catalog.next_number + 1, running=(*catalog.running, new))


def renew(catalog: Catalog, name: str, now_ms: int) -> Catalog:
    """Note that a backup is still running. One that was given up stays so."""
    running = (
        replace(run, renewed_ms=now_ms) if run.name == name else run for run in catalog.running
    )
    return replace(catalog, running=tuple(running))


def finish(catalog: Catalog, backup: Finished) -> Catalog:
    """List a backup as finished, unless it was given up [C241]."""
    if not is_running(catalog, backup.name):
        return catalog
    finished = sorted((*catalog.finished, backup), key=lambda other: number_of(other.name))
    return replace(give_up(catalog, backup.name), finished=tuple(finished))


def give_up(catalog: Catalog, name: str) -> Catalog:
    """End a running backup without a result."""
    return replace(catalog, running=tuple(run for run in catalog.running if run.name != name))


def remove(catalog: Catalog, names: Container[str], now_ms: int) -> Catalog:
    """Remove these backups, and give up the running ones without a recent heartbeat.

    One from the far future is that of a wrong clock, and would never grow old.
    """
    alive = (run for run in catalog.running if abs(now_ms - run.renewed_ms) < LASTS_MS)
    return replace(
        catalog,
        running=tuple(run for run in alive if run.name not in names),
        finished=tuple(backup for backup in catalog.finished if backup.name not in names),
    )


def beyond(catalog: Catalog, keep: int, damaged: Container[str]) -> dict[Finished, Finished]:
    """Return the backups to remove, oldest first, each with the one that replaces it [C243].

    Stores count separately, so that backups of a new, empty store never displace a lost store's.
    """
    counts = Counter[tuple[object, int]]()
    oldest_kept: dict[tuple[object, int], Finished] = {}
    removed = {}
    for backup in reversed(catalog.finished):
        rank = verdict_of(backup, damaged).rank
        if counts[backup.store, rank] >= keep:
            removed[backup] = oldest_kept[backup.store, rank]
            continue
        for covered in range(rank + 1):
            counts[backup.store, covered] += 1
            oldest_kept[backup.store, covered] = backup
    return dict(reversed(removed.items()))


def is_running(catalog: Catalog, name: str) -> bool:
    """Whether the backup has begun, and has neither finished nor been given up."""
    return any(run.name == name for run in catalog.running)


def in_use(catalog: Catalog) -> list[Finished]:
    """Return the backups whose objects must stay: the finished ones and the bases [C242]."""
    bases = [run.base for run in catalog.running if run.base is not None]
    return list(dict.fromkeys([*catalog.finished, *bases]))


def has_ended(catalog: Catalog, name: str) -> bool:
    """Whether the objects that this backup wrote may be deleted unless they are in use [C242]."""
    return number_of(name) < catalog.next_number and not is_running(catalog, name)
