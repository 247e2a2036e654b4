"""Writes rows to the Parquet files of a table, with a bounded amount of memory.

pyiceberg's own ``append`` needs all rows of a commit in memory if the table is partitioned. Each
open upload would need a buffer too, so a file is built on the local disk and then copied. Only a few
partitions with many rows have an open file. The rows of the others are sorted by partition and
spilled to the local disk, so that each of them gets one file at the end.
"""

import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import chain
from typing import IO, Any

import pyarrow as pa
import pyarrow.parquet as pq
from pyiceberg.io import pyarrow as parquet
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat
from pyiceberg.partitioning import PartitionFieldValue, PartitionKey
from pyiceberg.table import Table, TableProperties
from pyiceberg.typedef import Record

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest
from woodpecker.tables.iceberg.partitioning import Partitioner
from woodpecker.tables.iceberg.ports import Batch
from woodpecker.tables.iceberg.schema import Layout

# Rows wait in memory until there are this many bytes, so that row groups are large.
BUFFER_BYTES = 32 << 20
MAX_OPEN_FILES = 8
MAX_DIRECTORY_CHARS = 200
# Even a batch of one row takes about this much memory for each column.
_ARRAY_BYTES = 256
_COUNTS = parquet.MetricsMode(parquet.MetricModeTypes.COUNTS)

_Key = tuple[Any, ...]


class _Spill:
    """Keeps rows on the local disk, by partition."""

    def __init__(self, schema: pa.Schema) -> None:
        self.pieces: dict[_Key, list[tuple[int, int]]] = {}
        self._schema = schema
        self._file: IO[bytes] | None = None

    def add(self, key: _Key, rows: pa.Table) -> None:
        with _on_local_disk():
            self._file = file = self._file or tempfile.TemporaryFile()  # noqa: SIM115  see close
            for batch in rows.combine_chunks().to_batches():
                data: Any = batch.serialize()
                self.pieces.setdefault(key, []).append((file.tell(), data.size))
                file.write(data)

    def take(self, key: _Key) -> Iterator[pa.RecordBatch]:
        """Yield the rows of a partition. After this, nothing may be added."""
        for at, size_bytes in self.pieces.pop(key, ()):
            assert self._file is not None
            with _on_local_disk():
                self._file.seek(at)
                data = pa.py_buffer(self._file.read(size_bytes))
            yield pa.ipc.read_record_batch(data, self._schema)

    def close(self) -> None:
        if self._file is not None:
            with suppress(OSError):
                self._file.close()


@dataclass(frozen=True, slots=True)
class _OpenFile:
    scratch: IO[bytes]
    writer: pq.ParquetWriter
    footers: list[pq.FileMetaData]


class Files:
    """Writes files for one schema and one partitioning. Its methods block.

    Args:
        upload: copies a finished file to a path in the table's storage.
        announce: is told such paths before they are used.
        share_bytes: says how much memory the other sinks of the process leave to this one.
    """

    def __init__(
        self,
        table: Table,
        layout: Layout,
        token: Callable[[], str],
        upload: Callable[[IO[bytes], str], None],
        announce: Callable[[Sequence[str]], None],
        share_bytes: Callable[[], int],
    ) -> None:
        self._upload = upload
        self._announce = announce
        self._share_bytes = share_bytes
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
        self._ids = parquet.parquet_path_to_id_mapping(table.schema())
        self._plan = parquet.compute_statistics_plan(table.schema(), table.properties)
        self._buffer: list[pa.RecordBatch] = []
        self._buffered_bytes = 0
        self._spill = _Spill(layout.stored)
        self._open: dict[_Key, _OpenFile] = {}
        self._paths: dict[_Key, str] = {}
        self._done: list[DataFile] = []

    def write(self, batch: Batch) -> None:
        """Add rows to the files of their partitions."""
        arranged = self._layout.arrange(batch)
        self._buffer.append(arranged)
        self._buffered_bytes += arranged.get_total_buffer_size() + _overhead_bytes(arranged)
        if self._buffered_bytes > min(BUFFER_BYTES, self._share_bytes()):
            # A partition gets an open file only if its rows make a large row group.
            least_bytes = BUFFER_BYTES // MAX_OPEN_FILES
            # An open file takes memory too, which many sinks cannot all have.
            may_open = self._share_bytes() >= BUFFER_BYTES
            for key, rows in self._split():
                has_room = key in self._open or len(self._open) < MAX_OPEN_FILES
                if has_room and may_open and rows.nbytes >= least_bytes:
                    self._write(key, rows)
                else:
                    self._spill.add(key, rows)

    def finish(self) -> list[DataFile]:
        """Write the remaining rows, close all files, and describe them."""
        last = dict(self._split())
        if keys := list(dict.fromkeys([*self._open, *self._spill.pieces, *last])):
            self._choose_paths(keys)
        for key in keys:
            newest = last.pop(key).to_batches() if key in last else []
            group, size_bytes = [], 0
            for batch in chain(self._spill.take(key), newest):
                group.append(batch)
                size_bytes += batch.nbytes + _overhead_bytes(batch)
                if size_bytes >= BUFFER_BYTES // 2:
                    self._write(key, pa.Table.from_batches(group))
                    group, size_bytes = [], 0
            if group:
                self._write(key, pa.Table.from_batches(group))
            if key in self._open:
                self._close(key)
        self._spill.close()
        return self._done

    def abandon(self) -> None:
        """Close the open files, whatever state they are in."""
        self._spill.close()
        while self._open:
            _, file = self._open.popitem()
            for close in (file.writer.close, file.scratch.close):
                with suppress(OSError, pa.ArrowException):
                    close()

    def _split(self) -> Iterator[tuple[_Key, pa.Table]]:
        """Empty the buffer. Its batches are freed as soon as the partitioner has copied them."""
        batches, self._buffer, self._buffered_bytes = self._buffer, [], 0
        return self._partitioner.split(pa.Table.from_batches(batches)) if batches else iter(())

    def _write(self, key: _Key, rows: pa.Table) -> None:
        with _on_local_disk():
            if key not in self._open:
                self._open[key] = self._begin()
            self._open[key].writer.write_table(rows)
        if self._open[key].scratch.tell() >= self._target_bytes:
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

    def _path_for(self, key: _Key) -> str:
        if key not in self._paths:
            self._choose_paths([key])
        return self._paths.pop(key)

    def _choose_paths(self, keys: Sequence[_Key]) -> None:
        self._paths = {key: self._new_path(key) for key in keys} | self._paths
        self._announce([self._paths[key] for key in keys])

    def _new_path(self, key: _Key) -> str:
        spec, schema = self._metadata.spec(), self._metadata.schema()
        values = [PartitionFieldValue(*pair) for pair in zip(spec.fields, key, strict=True)]
        directory: PartitionKey | None = PartitionKey(values, spec, schema)
        # Readers take a file's partition from the manifest, so its path need not name it.
        try:
            if not 0 < len(spec.partition_to_path(Record(*key), schema)) <= MAX_DIRECTORY_CHARS:
                directory = None
        except OverflowError, ValueError:
            directory = None
        return self._locations.new_data_location(f"{self._token()}.parquet", directory)

    def _close(self, key: _Key) -> None:
        file, path = self._open[key], self._path_for(key)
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
        ids, plan = self._ids, dict(self._plan)

        def collect(without_bounds: set[int]) -> dict[str, Any]:
            for column in without_bounds:
                if plan[column].mode.type is not parquet.MetricModeTypes.NONE:
                    plan[column] = replace(plan[column], mode=_COUNTS)
            found = parquet.data_file_statistics_from_parquet_metadata(footer, plan, ids)
            return found.to_serialized_dict()

        try:
            return collect({ids[path] for path in _columns_without_bounds(footer)})
        except OverflowError, ValueError:
            # pyiceberg cannot express every bound, such as a time after the year 9999.
            return collect(set(plan))


def _overhead_bytes(batch: pa.RecordBatch) -> int:
    return _ARRAY_BYTES * batch.num_columns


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
