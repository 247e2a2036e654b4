"""Creates, changes and commits to an Iceberg table through pyiceberg. Everything here blocks."""

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from typing import IO, Any

import msgspec
import pyarrow as pa
from pyiceberg import exceptions
from pyiceberg.catalog import Catalog
from pyiceberg.io import FileIO
from pyiceberg.manifest import DataFile
from pyiceberg.table import Table, TableProperties
from pyiceberg.table.snapshots import ancestors_of

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Conflict, InvalidRequest, WoodpeckerError
from woodpecker.tables.iceberg import Appended, expiry, orphans, partitioning
from woodpecker.tables.iceberg.catalogs import CatalogInput, SinkCatalog, find_catalog, translated
from woodpecker.tables.iceberg.commits import Append
from woodpecker.tables.iceberg.core import progress as rules
from woodpecker.tables.iceberg.core.progress import PROPERTY, RowId, SinkProgress
from woodpecker.tables.iceberg.fields import Origin, check_given, extended
from woodpecker.tables.iceberg.files import Files
from woodpecker.tables.iceberg.partitioning import Partitioner, Term
from woodpecker.tables.iceberg.ports import Batch, StartOver
from woodpecker.tables.iceberg.schema import (
    Layout,
    Renaming,
    add_columns,
    layout_of,
    new_schema,
    renamings,
)
from woodpecker.tables.iceberg.storage import (
    close_local,
    is_relative,
    sync_local,
    unbuffered,
    upload,
)

FORMAT_VERSION = 2
OLD_METADATA_FILES = 10
MANY_SNAPSHOTS = 2_000
# A REST catalog may send credentials with a table, which soon expire.
CREDENTIALS_MS = 60_000
SWEEP_EVERY_MS = 86_400_000

# These keep each commit from leaving one more manifest for queries to read, and a metadata file.
_NEW_PROPERTIES = {
    TableProperties.FORMAT_VERSION: str(FORMAT_VERSION),
    TableProperties.MANIFEST_MERGE_ENABLED: "true",
    TableProperties.METADATA_DELETE_AFTER_COMMIT_ENABLED: "true",
    TableProperties.METADATA_PREVIOUS_VERSIONS_MAX: str(OLD_METADATA_FILES),
}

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
    source: SinkProgress


class BlockingTable:
    """The blocking form of the port ``Table``, which documents the methods.

    Attributes:
        steps: rises while files are uploaded, searched or deleted.
    """

    layout: Layout
    _catalog: SinkCatalog
    _table: Table

    def __init__(self, wanted: Wanted, runtime: Runtime, share_bytes: Callable[[], int]) -> None:
        self.steps = 0
        self.lowest: dict[str, int] = {}
        self._wanted = wanted
        self._runtime = runtime
        self._share_bytes = share_bytes
        self._closing = ExitStack()
        self._has_new_table = self._has_new_namespace = self._was_refused = False
        self._has_warned = False
        self._io: FileIO | None = None
        self._io_ms = 0.0
        self._files: Files | None = None
        self._done: list[DataFile] = []
        self._unoffered: list[str] = []
        # These name the data files of the next commit, the first of them since ``_noted_ms``.
        self._intents: list[str] = []
        self._noted_ms = self._sweep_ms = 0
        self._is_offered = False
        self._shape: tuple[object, ...] = ()
        self._unfilled: tuple[str, ...] = ()
        self._row_to_find: RowId | None = None

    def open(self, *, may_create: bool) -> SinkProgress | None:
        wanted = self._wanted
        if isinstance(wanted.catalog, Catalog):
            self._catalog = SinkCatalog(wanted.catalog)
        else:
            self._catalog = SinkCatalog(find_catalog(wanted.catalog))
            self._closing.callback(self._catalog.close)
        try:
            table = self._load()
        except exceptions.NoSuchTableError, exceptions.NoSuchNamespaceError:
            if not may_create:
                raise exceptions.NoSuchTableError from None
            table = self._create()
        has_gap = table.format_version == FORMAT_VERSION and expiry.has_gap_in_log(table)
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
        if has_gap:
            self._repair_log()
        return progress

    def _repair_log(self) -> None:
        """Do not wait for the upkeep after a commit, which a quiet topic may never make."""
        try:
            with translated(self._wanted.name):
                expiry.repair_log(self._load())
        except WoodpeckerError as error:
            _log.warning("%s. Until its next commit, a query of a past time may be wrong", error)

    def _create(self) -> Table:
        wanted, catalog = self._wanted, self._catalog
        check_given(wanted.given, pa.schema([]))
        schema = new_schema(wanted.own, extended(pa.schema([]), wanted.given, Origin.DECLARED))
        terms = wanted.terms
        spec = partitioning.new_spec(partitioning.DEFAULT if terms is None else terms, schema)
        # This refuses a partitioning that cannot be written, before anything is created.
        Partitioner(spec, schema, layout_of(schema, wanted.own).stored)
        # For a REST catalog, the warehouse may be only a name.
        warehouse = catalog.is_metastore and catalog.properties.get("warehouse")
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
            table: Table = catalog.create_table(
                wanted.name, schema, partition_spec=spec, properties=dict(_NEW_PROPERTIES)
            )
        except exceptions.TableAlreadyExistsError:
            return self._load()
        self._has_new_table = True
        close_local(table.location())
        return table

    def refresh(self) -> SinkProgress | None:
        return self._use(self._load())

    def _load(self) -> Table:
        stand_in: Any = self._catalog
        table: Table = stand_in.load_table(self._wanted.name)
        table.catalog = stand_in
        return table

    def _use(self, table: Table) -> SinkProgress | None:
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
        self._table = table
        _forget_history(table)
        self._io, self._io_ms = None, self._runtime.monotonic_ms()
        if len(metadata.snapshots) >= MANY_SNAPSHOTS and not self._has_warned:
            self._has_warned = True
            _log.warning(
                "table %s has %d snapshots, which make each commit slower. If they stay, lower its "
                "property history.expire.max-snapshot-age-ms, or commit less often",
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
        scans = (self._table.scan(row_filter, ("partition",), limit=1) for row_filter in filters)
        try:
            return not any(scan.to_arrow().num_rows for scan in scans)
        except (ValueError, NotImplementedError) as error:
            # pyiceberg reads neither equality deletes nor Avro files, which other tools may write.
            _log.warning("table %s: cannot look for its newest rows: %s", self._wanted.name, error)
            return True

    def add_fields(self, found: pa.Schema, origin: Origin) -> None:
        self.refresh()
        table, fields = self._table, extended(self.layout.fields, found, origin)
        if fields != self.layout.fields:
            before = set(table.schema().column_names)
            with table.update_schema() as update:
                add_columns(update, table.schema(), self._wanted.own, fields, _spec_names(table))
            self.refresh()
            if origin is Origin.EXTRA:
                _log.info(
                    "table %s: values that fit no other column now go into %s",
                    self._wanted.name, ", ".join(sorted({*table.schema().column_names} - before)),
                )  # fmt: skip
        self._rename_split_columns()

    def _renamings(self) -> list[Renaming]:
        table = self._table
        return renamings(table.schema(), self._wanted.own, self.layout.fields, _spec_names(table))

    def _rename_split_columns(self) -> None:
        table = self._table
        if not (found := self._renamings()):
            return
        with table.update_schema() as update:
            for renaming in found:
                update.update_column(renaming.path, doc=renaming.comment)
                update.rename_column(renaming.path, renaming.name)
        self.refresh()
        for renaming in found:
            _log.warning(
                "table %s: the column %s is now called %s, because some valid values of its field "
                "are in other columns. Change your queries to read all of them",
                self._wanted.name, ".".join(renaming.path), renaming.name,
            )  # fmt: skip

    def write(self, batch: Batch) -> None:
        self._files = self._files or Files(
            self._table,
            self.layout,
            self._runtime.token,
            self._upload,
            self._announce,
            self._share_bytes,
        )
        self._files.write(batch)

    def _storage(self) -> FileIO:
        if self._runtime.monotonic_ms() - self._io_ms >= CREDENTIALS_MS:
            self._io = unbuffered(self._load().io)
            self._io_ms = self._runtime.monotonic_ms()
        self._io = self._io or unbuffered(self._table.io)
        return self._io

    def _announce(self, paths: Sequence[str]) -> None:
        self._noted_ms = self._noted_ms if self._intents else self._now_ms()
        token = self._runtime.token()
        self._intents.append(orphans.write_intent(self._table, self._storage(), token, paths))

    def _upload(self, source: IO[bytes], path: str) -> None:
        self._unoffered.append(path)
        for _ in upload(source, self._storage().new_output(path)):
            self._step()

    def _step(self) -> None:
        self.steps += 1

    def _now_ms(self) -> int:
        return self._runtime.now_us() // 1000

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

    def append(self, progress: SinkProgress) -> None:
        if self._intents and self._now_ms() - self._noted_ms > orphans.COMMIT_WITHIN_MS:
            raise StartOver("the files of its next commit are so old that they may be swept")
        if self._done and self._renamings():
            raise StartOver("another sink has added a column, and not renamed the one beside it")
        # From here on, a snapshot may refer to the files, whatever the catalog answers [C324].
        self._unoffered, self._is_offered = [], True
        try:
            self._commit(progress)
        except Exception as error:
            self._was_refused = not isinstance(error, Conflict)
            raise

    def _commit(self, progress: SinkProgress) -> None:
        table, token = self._table, self._runtime.token()
        progress = msgspec.structs.replace(progress, sequence=table.metadata.next_sequence_number())
        append = Append(table, self._done, token)
        intent = orphans.write_intent(table, table.io, token, append.paths)
        written = append.write()
        sync_local([*(file.file_path for file in self._done), *written], table.location())
        in_summary = rules.encode(rules.for_summary(progress))
        append.commit({PROPERTY: in_summary}, {PROPERTY: rules.encode(progress)})
        # The intent of a try that has failed stays for the sweep.
        self._intents.append(intent)

    def forget_files(self) -> None:
        intents, self._intents, self._done, self._is_offered = self._intents, [], [], False
        self._has_new_table = self._has_new_namespace = False
        # The sweep deletes an intent that stays, and warns if it cannot.
        with suppress(WoodpeckerError), translated(self._wanted.name):
            orphans.delete(self._table.io, intents, self._step)

    def tidy(self) -> None:
        table, now_ms = self._table, self._now_ms()
        try:
            with suppress(Conflict):
                expiry.expire(table, self._load, now_ms, self._runtime.token(), self._step)
        finally:
            _forget_history(table)
        if now_ms >= self._sweep_ms:
            self._sweep_ms = now_ms + SWEEP_EVERY_MS
            orphans.sweep(table, self._load, now_ms, self._step)

    def close(self) -> None:
        if self._files is not None:
            self._files.abandon()
        # What cannot be removed now does no harm, and must not hide the reason for closing.
        with suppress(WoodpeckerError), translated(self._wanted.name):
            if self._intents:
                intents = [] if self._is_offered else self._intents
                orphans.delete(self._table.io, [*self._unoffered, *intents], self._step)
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


def _spec_names(table: Table) -> list[str]:
    return [field.name for spec in table.specs().values() for field in spec.fields]


def _history(table: Table) -> Iterator[tuple[int, str | None]]:
    for snapshot in ancestors_of(table.current_snapshot(), table.metadata):
        yield (
            snapshot.sequence_number or 0,
            snapshot.summary[PROPERTY] if snapshot.summary else None,
        )


def _forget_history(table: Table) -> None:
    """Keep only the current snapshot in memory, because a process may hold many tables."""
    current = [snapshot for snapshot in [table.current_snapshot()] if snapshot is not None]
    table.metadata = table.metadata.model_copy(update={"snapshots": current, "snapshot_log": []})
