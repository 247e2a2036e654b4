"""Expires snapshots by the rules of ``core/upkeep.py``, and deletes the files that only they had.

Everything here blocks.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any

from pyiceberg.exceptions import CommitFailedException
from pyiceberg.manifest import ManifestFile
from pyiceberg.table import Table
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.refs import SnapshotRefType
from pyiceberg.table.snapshots import Operation, Snapshot
from pyiceberg.table.update import RemoveSnapshotsUpdate, _apply_table_update

from woodpecker.tables.iceberg import orphans
from woodpecker.tables.iceberg.commits import updates
from woodpecker.tables.iceberg.core import snapshot_log, upkeep
from woodpecker.tables.iceberg.core.progress import PROPERTY
from woodpecker.tables.iceberg.orphans import Step

# The time that pyiceberg needs grows with the square of this number.
MOST_AT_ONCE = 10_000


def _snapshots_of(metadata: TableMetadata) -> dict[int, upkeep.IcebergSnapshot]:
    return {
        snapshot.snapshot_id: upkeep.IcebergSnapshot(
            snapshot.parent_snapshot_id,
            snapshot.timestamp_ms,
            bool(snapshot.summary and snapshot.summary[PROPERTY]),
            snapshot.sequence_number or 0,
        )
        for snapshot in metadata.snapshots
    }


def _log_of(metadata: TableMetadata) -> list[upkeep.LogEntry]:
    return [
        upkeep.LogEntry(logged.snapshot_id, logged.timestamp_ms) for logged in metadata.snapshot_log
    ]


def expired_in(metadata: TableMetadata, now_ms: int) -> list[int]:
    """Return the ids of the snapshots that have expired. Raises: InvalidRequest."""
    refs = {
        name: upkeep.Ref(
            ref.snapshot_id,
            ref.snapshot_ref_type == SnapshotRefType.BRANCH,
            ref.max_snapshot_age_ms,
            ref.min_snapshots_to_keep,
        )
        for name, ref in metadata.refs.items()
    }
    return upkeep.expired(
        _snapshots_of(metadata), refs, metadata.properties, now_ms, _log_of(metadata)
    )


def expire(table: Table, load: Callable[[], Table], now_ms: int, token: str, step: Step) -> None:
    """Expire only if enough snapshots are due. Raises: Conflict: try after the next commit."""
    due = expired_in(table.metadata, now_ms)
    if not upkeep.is_expiry_due(len(due), len(table.snapshots())):
        if has_gap_in_log(table):
            repair_log(load())
        return
    ids = set(due[:MOST_AT_ONCE])
    paths = sorted(orphans.own_files(table, _files_only_in(table, ids, step)))
    # That may have taken long, and someone may have tagged one of the snapshots meanwhile.
    newest = load()
    if not ids.issubset(expired_in(newest.metadata, now_ms)):
        return
    intent = orphans.write_intent(newest, newest.io, token, paths)
    _remove(newest, ids)
    # A snapshot that is new since the search may use the files. Then they wait for the sweep.
    known = {snapshot.snapshot_id for snapshot in table.snapshots()} - ids
    if all(snapshot.snapshot_id in known for snapshot in newest.snapshots()):
        orphans.delete(newest.io, [*paths, intent], step)


def has_gap_in_log(table: Table) -> bool:
    """Return whether ``repair_log`` is needed. A REST catalog keeps the snapshot log itself."""
    return _is_in_metastore(table) and _first_to_keep(table.metadata, ()) > 0


def repair_log(table: Table) -> None:
    """Drop the part of the snapshot log that would mislead a query. Raises: Conflict."""
    _remove(table, ())


def _remove(table: Table, ids: Iterable[int]) -> None:
    kind: Any = _Removal if _is_in_metastore(table) else RemoveSnapshotsUpdate
    change = kind(snapshot_ids=sorted(ids))
    table._do_commit((change,), _requirements(table))  # noqa: SLF001  it takes requirements


def _is_in_metastore(table: Table) -> bool:
    return getattr(table.catalog, "is_metastore", False)


def _first_to_keep(metadata: TableMetadata, ids: Iterable[int]) -> int:
    return snapshot_log.first_to_keep(
        _log_of(metadata), _snapshots_of(metadata), metadata.next_sequence_number() - 1, set(ids)
    )


class _Removal(RemoveSnapshotsUpdate):
    """Also cuts the snapshot log, in which pyiceberg's own update leaves gaps."""


@_apply_table_update.register(_Removal)
def _apply_removal(update: _Removal, metadata: TableMetadata, context: object) -> TableMetadata:
    log = metadata.snapshot_log[_first_to_keep(metadata, update.snapshot_ids) :]
    remove = _apply_table_update.dispatch(RemoveSnapshotsUpdate)
    return remove(update, metadata.model_copy(update={"snapshot_log": log}), context)


class _Unchanged:
    """A requirement for the catalogs that pyiceberg checks itself. REST has none for a new tag."""

    def __init__(self, metadata: TableMetadata) -> None:
        self._before = self._of(metadata)

    def validate(self, metadata: TableMetadata | None) -> None:
        if metadata is None or self._of(metadata) != self._before:
            raise CommitFailedException("its branches, tags or snapshots have changed")

    @staticmethod
    def _of(metadata: TableMetadata) -> object:
        return dict(metadata.refs), len(metadata.snapshots)


def _requirements(table: Table) -> tuple[Any, ...]:
    metadata = table.metadata
    refs = (
        updates.AssertRefSnapshotId(ref=name, snapshot_id=ref.snapshot_id)
        for name, ref in metadata.refs.items()
    )
    own = [_Unchanged(metadata)] if _is_in_metastore(table) else []
    return (updates.AssertTableUUID(uuid=metadata.table_uuid), *refs, *own)


def _files_only_in(table: Table, ids: set[int], step: Step) -> set[str]:
    """Find the files that no other snapshot has. While all commits append, this reads few."""
    metadata, io = table.metadata, table.io
    kept = [other for other in metadata.snapshots if other.snapshot_id not in ids]
    kept_lists = {other.manifest_list for other in kept}
    gone = [other for other in metadata.snapshots if other.manifest_list not in kept_lists]
    in_use = {file.manifest_path for file in _manifests(table, _ends_of(metadata, kept), step)}
    # An append has all the data files of its parent.
    continued = {
        other.parent_snapshot_id
        for other in metadata.snapshots
        if other.summary and other.summary.operation == Operation.APPEND
    }
    found = {other.manifest_list for other in gone}
    found |= {file.statistics_path for file in metadata.statistics if file.snapshot_id in ids}
    found -= {file.statistics_path for file in metadata.statistics if file.snapshot_id not in ids}
    to_open: dict[str, ManifestFile] = {}
    for snapshot in gone:
        # Another tool's expiry may have deleted the file.
        with suppress(FileNotFoundError):
            for manifest in _manifests(table, [snapshot], step):
                if manifest.manifest_path not in in_use:
                    found.add(manifest.manifest_path)
                    if snapshot.snapshot_id not in continued:
                        to_open[manifest.manifest_path] = manifest
    for manifest in to_open.values():
        with suppress(FileNotFoundError):
            entries = manifest.fetch_manifest_entry(io, discard_deleted=True)
            found.update(entry.data_file.file_path for entry in entries)
        step()
    if to_open:
        found.difference_update(orphans.files_of(kept, io, step))
    return found


def _ends_of(metadata: TableMetadata, kept: list[Snapshot]) -> list[Snapshot]:
    """Return where each run of kept snapshots begins, and those that have a name.

    A snapshot takes its old manifests from its parent, so the others have none that these lack.
    """
    ids = {snapshot.snapshot_id for snapshot in kept}
    named = {ref.snapshot_id for ref in metadata.refs.values()}
    return [
        snapshot
        for snapshot in kept
        if snapshot.parent_snapshot_id not in ids or snapshot.snapshot_id in named
    ]


def _manifests(table: Table, snapshots: Sequence[Snapshot], step: Step) -> Iterable[ManifestFile]:
    for snapshot in snapshots:
        yield from snapshot.manifests(table.io)
        step()
