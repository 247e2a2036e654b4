"""Decides which snapshots expire and which manifests are merged, so that commits stay cheap."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from woodpecker.errors import InvalidRequest

MAX_AGE = "history.expire.max-snapshot-age-ms"
MIN_COUNT = "history.expire.min-snapshots-to-keep"
MAIN = "main"
HOUR_MS = 3_600_000
# This is Iceberg's own default.
DEFAULT_AGE_MS = 120 * HOUR_MS
# Unless the table sets an age, it keeps no more snapshots than this that are over an hour old.
# Younger ones may be in use by a query or a compaction.
MOST_SNAPSHOTS = 1_000
# An expiry is a commit of its own, so it waits until one in this many snapshots is due.
DUE_ONE_IN = 20
FULL_MANIFEST_FILES = 2_000


class IcebergSnapshot(NamedTuple):
    """What an expiry needs to know of a snapshot."""

    parent: int | None
    time_ms: int
    is_of_sink: bool = False
    sequence: int = 0


class LogEntry(NamedTuple):
    """Says when a snapshot became the table's current one."""

    snapshot: int
    time_ms: int


class Ref(NamedTuple):
    """A branch or a tag. A branch may have limits of its own."""

    snapshot: int
    is_branch: bool = True
    max_age_ms: int | None = None
    min_count: int | None = None


def number_in(properties: Mapping[str, str], name: str) -> int | None:
    """Return a table's property, if it is set. Raises: InvalidRequest."""
    if (text := properties.get(name)) is None:
        return None
    if not (text.isascii() and text.isdigit() and len(text) < 20):
        raise InvalidRequest(f"its property {name} is {text!r}: set it to a whole number")
    return int(text)


def may_delete(properties: Mapping[str, str]) -> bool:
    """Return False if the table may share its files with another."""
    return properties.get("gc.enabled", "true").lower() == "true"


def expired(
    snapshots: Mapping[int, IcebergSnapshot],
    refs: Mapping[str, Ref],
    properties: Mapping[str, str],
    now_ms: int,
    log: Sequence[LogEntry] = (),
) -> list[int]:
    """Return the ids of the snapshots that nothing needs, oldest first [C329].

    A snapshot's age counts from its replacement, because a reader may have opened it until then.

    Raises: InvalidRequest: a property is invalid.
    """
    if not may_delete(properties):
        return []
    max_age_ms, min_count = number_in(properties, MAX_AGE), number_in(properties, MIN_COUNT)
    age_ms = DEFAULT_AGE_MS if max_age_ms is None else max_age_ms
    used_ms = _last_used(snapshots, log)
    kept, in_branches = {ref.snapshot for ref in refs.values()}, set[int]()
    for name, ref in refs.items():
        history = list(ancestors(snapshots, ref.snapshot)) if ref.is_branch else []
        in_branches.update(history)
        least = ref.min_count or min_count or 1
        if name == MAIN:
            # Without a snapshot of the sink, a rollback could not be told from a deletion [C326].
            own = (
                at for at, snapshot_id in enumerate(history, 1) if snapshots[snapshot_id].is_of_sink
            )
            least = max(least, next(own, 1))
        is_capped = name == MAIN and max_age_ms is None and ref.max_age_ms is None
        for at, snapshot_id in enumerate(history):
            limit_ms = HOUR_MS if is_capped and at >= MOST_SNAPSHOTS else ref.max_age_ms or age_ms
            if at < least or used_ms[snapshot_id] >= now_ms - limit_ms:
                kept.add(snapshot_id)
    # The others were rolled back, or are staged and may still be published.
    others = snapshots.keys() - in_branches
    kept.update(snapshot_id for snapshot_id in others if used_ms[snapshot_id] >= now_ms - age_ms)
    return sorted(
        snapshots.keys() - kept,
        key=lambda snapshot_id: (snapshots[snapshot_id].time_ms, snapshot_id),
    )


def _last_used(snapshots: Mapping[int, IcebergSnapshot], log: Sequence[LogEntry]) -> dict[int, int]:
    """Return when each snapshot was last replaced by a commit or a rollback, or else was made."""
    used_ms = {number: snapshot.time_ms for number, snapshot in snapshots.items()}
    replaced = [(snapshot.parent, snapshot.time_ms) for snapshot in snapshots.values()]
    replaced += [(before.snapshot, after.time_ms) for before, after in pairwise(log)]
    for number, time_ms in replaced:
        if number in used_ms:
            used_ms[number] = max(used_ms[number], time_ms)
    return used_ms


def ancestors(snapshots: Mapping[int, IcebergSnapshot], newest: int | None) -> Iterator[int]:
    """Yield a snapshot and its ancestors, up to the first that has expired."""
    snapshot_id = newest
    # The count ends a history that damage has made a circle.
    for _ in snapshots:
        if snapshot_id is None or snapshot_id not in snapshots:
            return
        yield snapshot_id
        snapshot_id = snapshots[snapshot_id].parent


def is_expiry_due(expired_count: int, count: int) -> bool:
    """Return whether enough of a table's snapshots have expired to remove them now."""
    return expired_count > 0 and expired_count * DUE_ONE_IN >= count


def to_merge(manifests: Sequence[tuple[int, int]], min_count: int, full_bytes: int) -> list[int]:
    """Return the numbers of the manifests that the next commit joins into one.

    A full manifest is never rewritten, so the work does not grow with the table.

    Args:
        manifests: the number of files and the size of each.
    """
    chosen, total = [], 0.0
    for at, (files, size_bytes) in enumerate(manifests):
        if (part := max(files / FULL_MANIFEST_FILES, size_bytes / max(1, full_bytes))) < 1:
            chosen.append(at)
            if (total := total + part) >= 1:
                return chosen
    return chosen if len(chosen) >= max(2, min_count) else []
