"""Writes rows to the Parquet files of a table, with a bounded amount of memory.

pyiceberg's own ``append`` needs all rows of a commit in memory if the table is partitioned. Each
open upload would need a buffer too, so a file is built on the local disk and then copied.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import field, replace
from typing import IO, Any

import pyarrow as pa
import pyarrow.parquet as pq
from pyiceberg.io import pyarrow as parquet
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat
from pyiceberg.partitioning import PartitionFieldValue, PartitionKey
from pyiceberg.table import Table, TableProperties
from pyiceberg.typedef import Record

from woodpecker.errors import InvalidRequest
from woodpecker.iceberg.partitioning import Partitioner
from woodpecker.iceberg.ports import Batch
from woodpecker.iceberg.schema import Layout
from woodpecker.lazy_dataclasses import dataclass

# Rows wait in memory until there are this many bytes, so that row groups are large.
BUFFER_BYTES = 32 << 20
MAX_OPEN_FILES = 100
MAX_DIRECTORY_CHARS = 200
# Even a batch of one row takes about this much memory for each column.
_ARRAY_BYTES = 256
_COUNTS = parquet.MetricsMode(parquet.MetricModeTypes.COUNTS)

_Key = tuple[Any, ...]


@dataclass(slots=True)
class _Buffer:
    batches: list[pa.RecordBatch] = field(default_factory=list)
    size_bytes: int = 0


@dataclass(frozen=True, slots=True)
class _OpenFile:
    scratch: IO[bytes]
    writer: pq.ParquetWriter
    footers: list[pq.FileMetaData]


class Files:
    """Writes files for one schema and one partitioning. Its methods block.

    Args:
        upload: copies a finished file to a path in the table's storage.
    """

    def __init__(
        self,
        table: Table,
        layout: Layout,
        token: Callable[[], str],
        upload: Callable[[IO[bytes], str], None],
    ) -> None:
        self._upload = upload
        self._metadata = table.metadata
        self._locations = table.location_provider()
        self._layout = layout
        self._token = token
        self._partitioner = Partitioner(table.spec(), table.schema(), layout.stored)
        self._target_bytes = int(
            table.properties.get(
                TableProperties.WRITE_TARGET_FILE_SIZE_BYTES,
                TableProperties.WRITE_TARGET_FILE_SIZE_BYTES_DEFAULT,
            )
        )
        self._buffers: dict[_Key, _Buffer] = {}
        self._buffered_bytes = 0
        # The file that was written to last comes last.
        self._open: dict[_Key, _OpenFile] = {}
        self._done: list[DataFile] = []

    def write(self, batch: Batch) -> None:
        """Add rows to the files of their partitions."""
        for key, rows in self._partitioner.split(self._layout.arrange(batch)):
            buffer = self._buffers.setdefault(key, _Buffer())
            size_bytes = rows.get_total_buffer_size() + _ARRAY_BYTES * rows.num_columns
            buffer.batches.append(rows)
            buffer.size_bytes += size_bytes
            self._buffered_bytes += size_bytes
            while self._buffered_bytes > BUFFER_BYTES:
                self._flush(max(self._buffers, key=lambda one: self._buffers[one].size_bytes))

    def finish(self) -> list[DataFile]:
        """Write the remaining rows, close all files, and describe them."""
        # Open files come first, so that none is closed to make room before it has all its rows.
        for key in dict.fromkeys([*self._open, *self._buffers]):
            if key in self._buffers:
                self._flush(key)
            if key in self._open:
                self._close(key)
        return self._done

    def abandon(self) -> None:
        """Close the open files, whatever state they are in."""
        while self._open:
            _, file = self._open.popitem()
            for close in (file.writer.close, file.scratch.close):
                with suppress(OSError, pa.ArrowException):
                    close()

    def _flush(self, key: _Key) -> None:
        buffer = self._buffers.pop(key)
        self._buffered_bytes -= buffer.size_bytes
        rows = pa.Table.from_batches(buffer.batches)
        if key not in self._open and len(self._open) >= MAX_OPEN_FILES:
            self._close(next(iter(self._open)))
        with _on_local_disk():
            file = self._open.pop(key) if key in self._open else self._begin()
            self._open[key] = file
            file.writer.write_table(rows)
        if file.scratch.tell() >= self._target_bytes:
            self._close(key)

    def _begin(self) -> _OpenFile:
        footers: list[pq.FileMetaData] = []
        properties = self._metadata.properties
        codec = properties.get(TableProperties.PARQUET_COMPRESSION, "zstd").lower()
        level = properties.get(TableProperties.PARQUET_COMPRESSION_LEVEL)
        options: dict[str, Any] = {
            "compression": "none" if codec == "uncompressed" else codec,
            "compression_level": None if level is None else int(level),
            "store_decimal_as_integer": True,
            "store_schema": False,
            "metadata_collector": footers,
        }
        # The file has no name, so a sink that is killed leaves nothing behind.
        scratch: Any = tempfile.TemporaryFile()  # noqa: SIM115  _close or abandon closes it
        return _OpenFile(
            scratch, pq.ParquetWriter(scratch, self._layout.stored, **options), footers
        )

    def _new_path(self, key: _Key) -> str:
        spec, schema = self._metadata.spec(), self._metadata.schema()
        values = [PartitionFieldValue(*pair) for pair in zip(spec.fields, key, strict=True)]
        directory: PartitionKey | None = PartitionKey(values, spec, schema)
        # Readers take a file's partition from the manifest, so its path need not name it.
        try:
            if not 0 < len(spec.partition_to_path(Record(*key), schema)) <= MAX_DIRECTORY_CHARS:
                directory = None
        except (OverflowError, ValueError):
            directory = None
        return self._locations.new_data_location(f"{self._token()}.parquet", directory)

    def _close(self, key: _Key) -> None:
        file, path = self._open[key], self._new_path(key)
        with _on_local_disk():
            file.writer.close()
            size_bytes = file.scratch.tell()
            file.scratch.seek(0)
        self._upload(file.scratch, path)
        self._open.pop(key).scratch.close()
        data_file = DataFile.from_args(
            content=DataFileContent.DATA,
            file_path=path,
            file_format=FileFormat.PARQUET,
            partition=Record(*key),
            file_size_in_bytes=size_bytes,
            **self._statistics(file.footers[0]),
        )
        data_file.spec_id = self._metadata.default_spec_id
        self._done.append(data_file)

    def _statistics(self, footer: pq.FileMetaData) -> dict[str, Any]:
        schema = self._metadata.schema()
        ids = parquet.parquet_path_to_id_mapping(schema)
        plan = parquet.compute_statistics_plan(schema, self._metadata.properties)

        def collect(without_bounds: set[int]) -> dict[str, Any]:
            for column in without_bounds:
                if plan[column].mode.type is not parquet.MetricModeTypes.NONE:
                    plan[column] = replace(plan[column], mode=_COUNTS)
            found = parquet.data_file_statistics_from_parquet_metadata(footer, plan, ids)
            return found.to_serialized_dict()

        try:
            return collect({ids[path] for path in _columns_without_bounds(footer)})
        except (OverflowError, ValueError):
            # pyiceberg cannot express every bound, such as a time after the year 9999.
            return collect(set(plan))


@contextmanager
def _on_local_disk() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise InvalidRequest(
            f"its next file cannot be built on the local disk ({error}): make room in the "
            "temporary directory, name another in TMPDIR, or lower commit_bytes"
        ) from error


def _columns_without_bounds(footer: pq.FileMetaData) -> set[str]:
    """Find the columns for which a row group has values but no bounds, as happens with long ones.

    pyiceberg would take the bounds of the other row groups for those of the whole file, and queries
    would then skip rows that match.
    """
    groups = map(footer.row_group, range(footer.num_row_groups))
    chunks: list[Any] = [group.column(at) for group in groups for at in range(footer.num_columns)]
    return {
        chunk.path_in_schema
        for chunk in chunks
        if chunk.statistics is None
        or (chunk.statistics.num_values and not chunk.statistics.has_min_max)
    }
