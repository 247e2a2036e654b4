"""Creates, changes and commits to an Iceberg table through pyiceberg. Everything here blocks."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import IO, Any

import msgspec
import pyarrow as pa
from pyiceberg import exceptions
from pyiceberg.catalog import Catalog, MetastoreCatalog
from pyiceberg.io import FileIO
from pyiceberg.manifest import DataFile
from pyiceberg.table import CommitTableResponse, Table, TableProperties
from pyiceberg.table.snapshots import Snapshot, ancestors_of

from woodpecker.errors import Conflict, InvalidRequest, WoodpeckerError
from woodpecker.iceberg import Appended, partitioning
from woodpecker.iceberg.catalogs import CatalogInput, find_catalog, translated
from woodpecker.iceberg.core import progress as rules
from woodpecker.iceberg.core.progress import PROPERTY, Progress, RowId
from woodpecker.iceberg.fields import check_given, extended
from woodpecker.iceberg.files import Files
from woodpecker.iceberg.partitioning import Partitioner, Term
from woodpecker.iceberg.ports import Batch, StartOver
from woodpecker.iceberg.schema import Layout, add_columns, layout_of, new_schema
from woodpecker.iceberg.storage import is_local, is_relative, sync_local, unbuffered, upload
from woodpecker.lazy_dataclasses import dataclass
from woodpecker.runtime.runtime import Runtime

FORMAT_VERSION = 2
OLD_METADATA_FILES = 10
MANY_SNAPSHOTS = 2_000
# A REST catalog may send credentials with a table, which soon expire.
CREDENTIALS_MS = 60_000

_log = logging.getLogger("woodpecker.iceberg")


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """Describes the table that a sink needs.

    Attributes:
        own: the columns that every message has.
        given: the fields whose types the caller has chosen.
        terms: the partitioning, or None to accept any.
        source: the channel and the form of its payloads.
    """

    name: str
    catalog: CatalogInput
    own: pa.Schema
    given: pa.Schema
    terms: tuple[Term, ...] | None
    source: Progress


class _WithoutRetries:
    """Stands in for a catalog, so that pyiceberg does not see a conflict.

    It would repeat the commit on top of the newer snapshot, which may hold the same messages [C321].
    """

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog

    def __getattr__(self, name: str) -> object:
        return getattr(self._catalog, name)

    def commit_table(self, *arguments: Any, **options: Any) -> CommitTableResponse:  # noqa: ANN401  passed on
        try:
            response = self._catalog.commit_table(*arguments, **options)
        except (exceptions.CommitFailedException, exceptions.BadRequestError, ValueError) as error:
            # A commit to another branch breaks no requirement, but takes the sequence number.
            is_lost = isinstance(error, exceptions.CommitFailedException)
            if not is_lost and "sequence number" not in str(error):
                raise
            raise Conflict(f"other writers keep changing the table: {error}") from error
        sync_local([response.metadata_location], response.metadata.location)
        return response


class BlockingTable:
    """The blocking form of the port ``Table``, which documents the methods.

    Attributes:
        steps: rises while files are uploaded.
    """

    layout: Layout
    _catalog: Catalog
    _table: Table

    def __init__(self, wanted: Wanted, runtime: Runtime) -> None:
        self.steps = 0
        self.lowest: dict[str, int] = {}
        self._wanted = wanted
        self._runtime = runtime
        self._closing = ExitStack()
        self._has_new_table = self._has_new_namespace = self._was_refused = False
        self._has_warned = False
        self._io: FileIO | None = None
        self._io_ms = 0.0
        self._files: Files | None = None
        self._done: list[DataFile] = []
        self._unoffered: list[str] = []
        self._shape: tuple[object, ...] = ()
        self._unfilled: tuple[str, ...] = ()
        self._row_to_find: RowId | None = None

    def open(self, *, may_create: bool) -> Progress | None:
        wanted = self._wanted
        if isinstance(wanted.catalog, Catalog):
            self._catalog = wanted.catalog
        else:
            self._catalog = find_catalog(wanted.catalog)
            self._closing.callback(self._catalog.close)
        try:
            table = self._catalog.load_table(wanted.name)
        except (exceptions.NoSuchTableError, exceptions.NoSuchNamespaceError):
            if not may_create:
                raise exceptions.NoSuchTableError from None
            table = self._create()
        progress = self._use(table)
        check_given(wanted.given, self.layout.fields)
        terms = partitioning.terms_of(table.spec(), table.schema())
        if wanted.terms not in (None, terms):
            raise InvalidRequest(
                f"it is partitioned by {', '.join(map(str, terms)) or 'none'}: leave out "
                "partition_by, or change the table's partitioning with your query engine"
            )
        if progress is None and any(table.scan().plan_files()):
            raise InvalidRequest(
                "it has rows, but no positions that say which messages they are: "
                "name a new or an empty table"
            )
        return progress

    def _create(self) -> Table:
        wanted, catalog = self._wanted, self._catalog
        check_given(wanted.given, pa.schema([]))
        schema = new_schema(wanted.own, extended(pa.schema([]), wanted.given))
        terms = wanted.terms
        spec = partitioning.new_spec(partitioning.DEFAULT if terms is None else terms, schema)
        # This refuses a partitioning that cannot be written, before anything is created.
        Partitioner(spec, schema, layout_of(schema, wanted.own).stored)
        # For a REST catalog, the warehouse may be only a name.
        warehouse = isinstance(catalog, MetastoreCatalog) and catalog.properties.get("warehouse")
        if warehouse and is_relative(warehouse):
            raise InvalidRequest(
                f"it could be read only in this directory, because the catalog's warehouse is "
                f"{warehouse!r}: give an absolute path, such as file:///var/lib/lake"
            )
        namespace = Catalog.namespace_from(wanted.name)
        if not catalog.namespace_exists(namespace):
            with suppress(exceptions.NamespaceAlreadyExistsError):
                catalog.create_namespace(namespace)
                self._has_new_namespace = True
        try:
            table = catalog.create_table(
                wanted.name, schema, partition_spec=spec, properties=_new_properties(catalog)
            )
        except exceptions.TableAlreadyExistsError:
            return catalog.load_table(wanted.name)
        self._has_new_table = True
        return table

    def refresh(self) -> Progress | None:
        return self._use(self._catalog.load_table(self._wanted.name))

    def _use(self, table: Table) -> Progress | None:
        if table.format_version != FORMAT_VERSION:
            raise InvalidRequest(
                f"it has version {table.format_version} of Iceberg's format, and the sink writes "
                f"only version {FORMAT_VERSION}: name a new table"
            )
        progress = rules.stored_progress(_history(table), table.properties.get(PROPERTY))
        self._row_to_find = rules.row_to_find(_history(table), progress)
        if progress is not None:
            rules.check_source(progress, self._wanted.source)
        metadata = table.metadata
        shape = (metadata.table_uuid, metadata.default_spec_id, metadata.current_schema_id)
        if shape != self._shape:
            self._finish_files()
            # pyiceberg lists all files of a commit under the table's current partitioning.
            if self._done and shape[:2] != self._shape[:2]:
                raise StartOver
            # The values that were written to a column after it was dropped would be lost.
            if self._done and not self._table.schema().field_ids <= table.schema().field_ids:
                raise StartOver
            self._shape, self.layout = shape, layout_of(table.schema(), self._wanted.own)
            # This refuses a partitioning that cannot be written, even while there are no rows.
            Partitioner(table.spec(), table.schema(), self.layout.stored)
            lowest = partitioning.lowest_values(table.spec(), table.schema())
            names = self.layout.field_names
            self.lowest = {names[column]: lowest[column] for column in lowest if column in names}
            self._warn_of_unfilled()
        stand_in: Any = _WithoutRetries(self._catalog)
        self._table, table.catalog = table, stand_in
        self._io, self._io_ms = None, self._runtime.monotonic_ms()
        if len(metadata.snapshots) >= MANY_SNAPSHOTS and not self._has_warned:
            self._has_warned = True
            _log.warning(
                "table %s has %d snapshots, which make each commit slower: expire the old ones",
                self._wanted.name, len(metadata.snapshots),
            )  # fmt: skip
        return progress

    def _warn_of_unfilled(self) -> None:
        if self.layout.unfilled not in ((), self._unfilled):
            _log.warning(
                "table %s: the sink cannot fill columns of this type, so they stay null: %s",
                self._wanted.name, ", ".join(self.layout.unfilled),
            )  # fmt: skip
        self._unfilled = self.layout.unfilled

    def may_be_rolled_back(self) -> bool:
        if (row := self._row_to_find) is None:
            return False
        own, seq, index, time_us = f'"partition" = {row.partition}', row.seq, row.index, row.time_us
        # pyiceberg loads all matching rows despite a limit, so the row itself is tried first.
        filters = (
            f'{own} and "time" = {time_us} and seq = {seq} and "index" = {index}',
            f'{own} and "time" >= {time_us} and (seq > {seq} or (seq = {seq} and "index" > {index}))',
        )
        scans = (self._table.scan(one, ("partition",), limit=1) for one in filters)
        try:
            return not any(scan.to_arrow().num_rows for scan in scans)
        except (ValueError, NotImplementedError) as error:
            # pyiceberg reads neither equality deletes nor Avro files, which other tools may write.
            _log.warning("table %s: cannot look for its newest rows: %s", self._wanted.name, error)
            return True

    def add_fields(self, found: pa.Schema) -> None:
        self.refresh()
        table, fields = self._table, extended(self.layout.fields, found)
        if fields != self.layout.fields:
            taken = [field.name for spec in table.specs().values() for field in spec.fields]
            with table.update_schema() as update:
                add_columns(update, table.schema(), self._wanted.own, fields, taken)
            self.refresh()

    def write(self, batch: Batch) -> None:
        self._files = self._files or Files(
            self._table, self.layout, self._runtime.token, self._upload
        )
        self._files.write(batch)

    def _upload(self, source: IO[bytes], path: str) -> None:
        self._unoffered.append(path)
        if self._runtime.monotonic_ms() - self._io_ms >= CREDENTIALS_MS:
            self._io = unbuffered(self._catalog.load_table(self._wanted.name).io)
            self._io_ms = self._runtime.monotonic_ms()
        if self._io is None:
            self._io = unbuffered(self._table.io)
        for _ in upload(source, self._io.new_output(path)):
            self.steps += 1

    def finish(self) -> Appended:
        self._finish_files()
        return Appended(
            rows=sum(file.record_count for file in self._done),
            files=len(self._done),
            file_bytes=sum(file.file_size_in_bytes for file in self._done),
        )

    def _finish_files(self) -> None:
        if self._files is not None:
            self._done += self._files.finish()
            self._files = None

    def append(self, progress: Progress) -> None:
        # From here on, a snapshot may refer to the files, whatever the catalog answers [C324].
        self._unoffered = []
        try:
            self._commit(progress)
        except Exception as error:
            self._was_refused = not isinstance(error, Conflict)
            raise

    def _commit(self, progress: Progress) -> None:
        sequence = self._table.metadata.next_sequence_number()
        stored = {PROPERTY: rules.encode(msgspec.structs.replace(progress, sequence=sequence))}
        with self._table.transaction() as transaction:
            update = transaction.update_snapshot(stored)
            with update.merge_append() if self._can_merge() else update.fast_append() as snapshot:
                for file in self._done:
                    snapshot.append_data_file(file)
            transaction.set_properties(stored)
            self._sync_new_files(transaction.table_metadata.current_snapshot())

    def _can_merge(self) -> bool:
        # pyiceberg cannot rewrite the manifests of a partitioning whose column was dropped.
        columns = self._table.schema().field_ids
        specs = self._table.specs().values()
        return all(field.source_id in columns for spec in specs for field in spec.fields)

    def _sync_new_files(self, snapshot: Snapshot | None) -> None:
        location = self._table.location()
        if snapshot is not None and is_local(location):
            manifests = snapshot.manifests(self._table.io)
            paths = [
                *(file.file_path for file in self._done),
                *(
                    one.manifest_path
                    for one in manifests
                    if one.sequence_number == snapshot.sequence_number
                ),
                snapshot.manifest_list,
            ]
            sync_local(paths, location)

    def forget_files(self) -> None:
        self._done = []
        self._has_new_table = self._has_new_namespace = False

    def close(self) -> None:
        if self._files is not None:
            self._files.abandon()
        # What cannot be removed now does no harm, and must not hide the reason for closing.
        with suppress(WoodpeckerError), translated(self._wanted.name):
            for path in self._unoffered:
                with suppress(FileNotFoundError):
                    self._table.io.delete(path)
        with suppress(WoodpeckerError), translated(self._wanted.name), self._closing:
            self._undo_creation()

    def _undo_creation(self) -> None:
        """Remove a new table to which the sink was unable to commit, and its new namespace."""
        name = self._wanted.name
        if self._has_new_table and self._was_refused:
            if self._catalog.load_table(name).snapshots():
                return
            self._catalog.drop_table(name)
        namespace = Catalog.namespace_from(name)
        if self._has_new_namespace and not self._catalog.list_tables(namespace):
            self._catalog.drop_namespace(namespace)


def _history(table: Table) -> Iterator[tuple[int, str | None]]:
    for one in ancestors_of(table.current_snapshot(), table.metadata):
        yield one.sequence_number or 0, one.summary[PROPERTY] if one.summary else None


def _new_properties(catalog: Catalog) -> dict[str, str]:
    """Keep each commit from leaving one more manifest for queries to read, and a metadata file."""
    properties = {
        TableProperties.FORMAT_VERSION: str(FORMAT_VERSION),
        TableProperties.MANIFEST_MERGE_ENABLED: "true",
    }
    # A REST catalog would delete the file itself, and pyiceberg would then warn that it is missing.
    if isinstance(catalog, MetastoreCatalog):
        properties[TableProperties.METADATA_DELETE_AFTER_COMMIT_ENABLED] = "true"
        properties[TableProperties.METADATA_PREVIOUS_VERSIONS_MAX] = str(OLD_METADATA_FILES)
    return properties
