"""Writes a table to a byte stream as a Parquet file or an Arrow IPC file."""

import io
import os
import stat
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, BinaryIO

from woodpecker.cli.common.exits import drop_stdout
from woodpecker.cli.common.formats import Output
from woodpecker.cli.common.output import counted, warn
from woodpecker.cli.common.table_flags import TableFlags
from woodpecker.errors import InvalidRequest
from woodpecker.tables.arrow import require_pyarrow

if TYPE_CHECKING:
    from woodpecker.tables.arrow.stream import ArrowStream


def arguments_of(flags: TableFlags) -> dict[str, Any]:
    """Return the keyword arguments of ``to_arrow``. Raises: InvalidRequest."""
    require_pyarrow()
    count = flags.infer_rows
    return {
        "payload": str(flags.payload or "binary"),
        "schema": None if flags.schema is None else fields_of(flags.schema),
        "errors": str(flags.errors or "raise"),
        "unknown_fields": str(flags.unknown_fields or "error"),
        "infer_rows": count if count is None or count == "all" else int(count),
    }


def fields_of(text: str) -> object:
    """Parse the value of ``--schema``. Raises: InvalidRequest."""
    from woodpecker.tables.arrow.schemas import parse_fields

    try:
        return parse_fields(text)
    except ValueError as error:
        raise InvalidRequest(f"--schema: {error}") from None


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
    stream: ArrowStream,
    output: Output,
    limit: int | None,
    out: BinaryIO,
    *,
    skip_blank: bool = False,
) -> None:
    """Write the file. After an error it lacks its footer, so no reader takes it for complete."""
    if skip_blank:
        stream.skip_blank()
    await stream.open_for(limit)
    can_restart = _is_empty_file(out)
    try:
        await _write(stream, output, limit, out)
    except InvalidRequest as error:
        if not can_restart:
            raise
        wider = await stream.widened(error, limit)
        out.seek(0)
        out.truncate()
        await _write(wider, output, limit, out)


def _is_empty_file(out: BinaryIO) -> bool:
    try:
        status = os.fstat(out.fileno())
    except OSError:
        return False
    return stat.S_ISREG(status.st_mode) and not status.st_size


async def _write(stream: ArrowStream, output: Output, limit: int | None, out: BinaryIO) -> None:
    import pyarrow as pa
    import pyarrow.parquet as pq

    from woodpecker.tables.arrow.payloads import ERROR

    misfits = 0
    blanks: list[int] = []
    sink = _Sink()
    file = pa.PythonFile(sink, mode="w")
    writer: pq.ParquetWriter | pa.RecordBatchFileWriter
    if output is Output.PARQUET:
        writer = pq.ParquetWriter(file, stream.schema, compression="zstd")
    else:
        writer = pa.ipc.new_file(file, stream.schema)
    with writer:
        async with aclosing(stream.counted_batches(limit, blanks)) as batches:
            async for batch in batches:
                writer.write_batch(batch)
                sink.drain(out)
                if ERROR in batch.schema.names:
                    misfits += len(batch) - batch[ERROR].null_count
    sink.drain(out)
    if misfits:
        warn(f"{counted(misfits, 'row')} had values that did not fit: see the column {ERROR!r}")
    if count := sum(blanks):
        warn(
            f"{counted(count, 'blank payload')} gave only nulls: --skip-blank leaves such rows out"
        )
