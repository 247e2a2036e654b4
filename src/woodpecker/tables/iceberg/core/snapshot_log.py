"""Decides how much of a table's snapshot log is true. Queries as of a past time look it up there.

An entry is valid until the next one. Where one is missing, such a query would get the rows of an
earlier time, so Iceberg's specification drops all entries before it as well.
"""

from collections.abc import Collection, Mapping, Sequence

from woodpecker.tables.iceberg.core.upkeep import IcebergSnapshot, LogEntry, ancestors


def first_to_keep(
    log: Sequence[LogEntry],
    snapshots: Mapping[int, IcebergSnapshot],
    last_sequence: int,
    expiring: Collection[int] = (),
) -> int:
    """Return the index from which the log has no gap, once ``expiring`` are gone [C329]."""
    for at in reversed(range(len(log))):
        entry = log[at]
        if entry.snapshot in expiring or entry.snapshot not in snapshots:
            return at + 1
        if at + 1 < len(log) and _may_have_gap(entry, log[at + 1], snapshots, last_sequence):
            return at + 1
    return 0


def _may_have_gap(
    before: LogEntry, after: LogEntry, snapshots: Mapping[int, IcebergSnapshot], last_sequence: int
) -> bool:
    """Find what pyiceberg's own expiry leaves behind, which release e1953cc0 relied on."""
    # Each snapshot takes one sequence number, so those that are missing have expired.
    if len(snapshots) >= last_sequence:
        return False
    old, new = snapshots[before.snapshot], snapshots[after.snapshot]
    is_descendant = before.snapshot in ancestors(snapshots, new.parent)
    if is_descendant and after.time_ms == new.time_ms:
        return False
    if not is_descendant and new.sequence >= old.sequence:
        return True
    # The table was rolled back or forward. Any snapshot made until then may have been current.
    later = (
        snapshot.sequence for snapshot in snapshots.values() if snapshot.time_ms > after.time_ms
    )
    between = range(old.sequence, min(later, default=last_sequence + 1))
    return sum(snapshot.sequence in between for snapshot in snapshots.values()) < len(between)
