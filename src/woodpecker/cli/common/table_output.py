"""Writes a table to a byte stream as a Parquet file or an Arrow IPC file."""

from __future__ import annotations

import io
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, BinaryIO

from woodpecker.arrow import require_pyarrow
from woodpecker.cli.common.exits import drop_stdout
from woodpecker.cli.common.formats import Output
from woodpecker.cli.common.table_flags import TableFlags
from woodpecker.errors import InvalidRequest

if TYPE_CHECKING:
    from woodpecker.arrow.stream import ArrowStream


def arguments_of(flags: TableFlags) -> dict[str, Any]:
    """Return the keyword arguments of ``to_arrow``. Raises: InvalidRequest."""
    require_pyarrow()
    return {
        "payload": str(flags.payload or "binary"),
        "schema": None if flags.schema is None else _fields_of(flags.schema),
        "errors": str(flags.errors or "raise"),
        "unknown_fields": str(flags.unknown_fields or "error"),
        "infer_rows": flags.infer_rows,
    }


def _fields_of(text: str) -> list[tuple[str, object]]:
    import pyarrow as pa

    fields: list[tuple[str, object]] = []
    for field in text.split(","):
        name, _, alias = field.rpartition(":")
        kind: Any = alias.strip()
        try:
            if not name:
                raise ValueError
            fields.append((name.strip(), pa.type_for_alias(kind)))
        except ValueError:
            raise InvalidRequest(
                f"--schema: {field!r} is not NAME:TYPE with a type such as string, int64, "
                "float64, bool or timestamp[ms]"
            ) from None
    return fields


class _Sink(io.RawIOBase):
    """Collects what a writer of pyarrow produces, and counts it, because a pipe cannot ``tell``."""

    def __init__(self) -> None:
        self._parts: list[bytes] = []
        self._size_bytes = 0

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:  # noqa: ANN401  any buffer
        self._parts.append(bytes(data))
        self._size_bytes += len(data)
        return len(data)

    def tell(self) -> int:
        return self._size_bytes

    def drain(self, out: BinaryIO) -> None:
        parts, self._parts = self._parts, []
        try:
            out.writelines(parts)
            out.flush()
        except BrokenPipeError:
            # For other formats a closed pipe is no error, but a part of this file is useless.
            drop_stdout()
            raise OSError("the output was closed before the file was complete") from None


async def write_table(
    stream: ArrowStream, output: Output, limit: int | None, out: BinaryIO
) -> None:
    """Write the file. After an error it lacks its footer, so no reader takes it for complete."""
    import pyarrow as pa
    import pyarrow.parquet as pq

    await stream.open()
    sink = _Sink()
    file = pa.PythonFile(sink, mode="w")
    writer: pq.ParquetWriter | pa.RecordBatchFileWriter
    if output is Output.PARQUET:
        writer = pq.ParquetWriter(file, stream.schema, compression="zstd")
    else:
        writer = pa.ipc.new_file(file, stream.schema)
    with writer:
        async with aclosing(stream.batches(limit)) as batches:
            async for batch in batches:
                writer.write_batch(batch)
                sink.drain(out)
    sink.drain(out)
