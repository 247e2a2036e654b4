"""Writes the manifests of a commit, and describes it to the catalog. Everything here blocks.

pyiceberg's own transaction copies the table's metadata a dozen times, repeats a commit that has lost
a race, and every hundred commits rewrites up to 8 MiB of manifests.
"""

from collections.abc import Sequence
from typing import Any

from pyiceberg import manifest as manifests
from pyiceberg.manifest import DataFile, ManifestEntry, ManifestFile, ManifestWriter
from pyiceberg.table import Table, TableProperties
from pyiceberg.table import snapshots as _snapshots
from pyiceberg.table import update as _updates
from pyiceberg.table.refs import MAIN_BRANCH, SnapshotRefType
from pyiceberg.table.snapshots import (
    Operation,
    SnapshotSummaryCollector,
    Summary,
    update_snapshot_summaries,
)

from woodpecker.tables.iceberg.core.upkeep import number_in, to_merge

# mypy knows the fields of pyiceberg's models only by their names in JSON.
snapshots: Any = _snapshots
updates: Any = _updates


class Append:
    """One try to add files on top of the snapshot that ``table`` has.

    Attributes:
        paths: the files that ``write`` may create.
    """

    def __init__(self, table: Table, files: Sequence[DataFile], token: str) -> None:
        self._table = table
        self._metadata = metadata = table.metadata
        self._files = files
        self._parent = metadata.current_snapshot()
        self._id = metadata.new_snapshot_id()
        self._codec: Any = metadata.properties.get(
            TableProperties.WRITE_AVRO_COMPRESSION, TableProperties.WRITE_AVRO_COMPRESSION_DEFAULT
        )
        names = f"{token}-m0.avro", f"{token}-m1.avro", f"snap-{self._id}-0-{token}.avro"
        self.paths = list(map(table.location_provider().new_metadata_location, names))

    def write(self) -> list[str]:
        """Write the new manifests and their list, and return their paths."""
        added_path, merged_path, list_path = self.paths
        listed = self._parent.manifests(self._table.io) if self._parent else []
        old = [
            manifest
            for manifest in listed
            if manifest.has_added_files() or manifest.has_existing_files()
        ]
        small = self._small(old)
        new = [self._added(added_path)] if self._files else []
        new += [self._merged(small, merged_path)] if small else []
        replaced = {manifest.manifest_path for manifest in small}
        with manifests.write_manifest_list(
            format_version=self._metadata.format_version,
            output_file=self._table.io.new_output(list_path),
            snapshot_id=self._id,
            parent_snapshot_id=self._parent.snapshot_id if self._parent else None,
            sequence_number=self._metadata.next_sequence_number(),
            avro_compression=self._codec,
        ) as writer:
            writer.add_manifests(
                [*new, *(manifest for manifest in old if manifest.manifest_path not in replaced)]
            )
        return [*(manifest.manifest_path for manifest in new), list_path]

    def commit(self, in_summary: dict[str, str], properties: dict[str, str]) -> None:
        """Make the snapshot current, unless the table has a newer one than its parent [C321]."""
        metadata, parent_id = self._metadata, self._parent.snapshot_id if self._parent else None
        snapshot = snapshots.Snapshot(
            snapshot_id=self._id,
            parent_snapshot_id=parent_id,
            manifest_list=self.paths[-1],
            sequence_number=metadata.next_sequence_number(),
            summary=self._summary(in_summary),
            schema_id=metadata.current_schema_id,
        )
        # The branch keeps the limits that a user has given it.
        main = metadata.refs.get(MAIN_BRANCH)
        names = "max_ref_age_ms", "max_snapshot_age_ms", "min_snapshots_to_keep"
        limits: dict[str, Any] = {name: getattr(main, name, None) for name in names}
        changes = (
            updates.AddSnapshotUpdate(snapshot=snapshot),
            updates.SetSnapshotRefUpdate(
                snapshot_id=self._id, ref_name=MAIN_BRANCH, type=SnapshotRefType.BRANCH, **limits
            ),
            updates.SetPropertiesUpdate(updates=properties),
        )
        requirements = (
            updates.AssertRefSnapshotId(snapshot_id=parent_id, ref=MAIN_BRANCH),
            updates.AssertTableUUID(uuid=metadata.table_uuid),
        )
        self._table._do_commit(changes, requirements)  # noqa: SLF001  the only way without retries

    def _small(self, old: list[ManifestFile]) -> list[ManifestFile]:
        properties = self._metadata.properties
        if properties.get(TableProperties.MANIFEST_MERGE_ENABLED, "true").lower() != "true":
            return []
        # Those of an older partitioning no longer grow, and may name a column that was dropped.
        own = [
            manifest
            for manifest in old
            if manifest.content == manifests.ManifestContent.DATA
            and manifest.partition_spec_id == self._metadata.default_spec_id
        ]
        sizes = [
            (
                (manifest.added_files_count or 0) + (manifest.existing_files_count or 0),
                manifest.manifest_length,
            )
            for manifest in own
        ]
        chosen = to_merge(
            sizes,
            number_in(properties, TableProperties.MANIFEST_MIN_MERGE_COUNT)
            or TableProperties.MANIFEST_MIN_MERGE_COUNT_DEFAULT,
            number_in(properties, TableProperties.MANIFEST_TARGET_SIZE_BYTES)
            or TableProperties.MANIFEST_TARGET_SIZE_BYTES_DEFAULT,
        )
        return [own[at] for at in chosen]

    def _writer(self, path: str) -> ManifestWriter:
        return manifests.write_manifest(
            format_version=self._metadata.format_version,
            spec=self._metadata.spec(),
            schema=self._metadata.schema(),
            output_file=self._table.io.new_output(path),
            snapshot_id=self._id,
            avro_compression=self._codec,
        )

    def _added(self, path: str) -> ManifestFile:
        status = manifests.ManifestEntryStatus.ADDED
        with self._writer(path) as writer:
            for file in self._files:
                writer.add(
                    ManifestEntry.from_args(status=status, snapshot_id=self._id, data_file=file)
                )
        return writer.to_manifest_file()

    def _merged(self, small: list[ManifestFile], path: str) -> ManifestFile:
        with self._writer(path) as writer:
            for manifest in small:
                for entry in manifest.fetch_manifest_entry(self._table.io, discard_deleted=True):
                    writer.existing(entry)
        return writer.to_manifest_file()

    def _summary(self, own: dict[str, str]) -> Summary:
        metadata = self._metadata
        limit = number_in(metadata.properties, TableProperties.WRITE_PARTITION_SUMMARY_LIMIT)
        counts = SnapshotSummaryCollector(partition_summary_limit=limit or 0)
        schema, spec = metadata.schema(), metadata.spec()
        for file in self._files:
            counts.add_file(data_file=file, partition_spec=spec, schema=schema)
        summary = Summary(operation=Operation.APPEND, **counts.build(), **own)
        return update_snapshot_summaries(summary, self._parent.summary if self._parent else None)
