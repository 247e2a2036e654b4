"""Reads a log as Arrow columns, which are built from the buffers of its blocks."""

from array import array
from collections.abc import AsyncGenerator
from itertools import repeat

import pyarrow as pa
import pyarrow.compute as pc

from woodpecker.log.environment import Environment
from woodpecker.log.formats.columns import Headers
from woodpecker.log.read import reader
from woodpecker.log.read.batch import Batch
from woodpecker.log.read.reader_start import resolve_range
from woodpecker.log.rules.reading import Earliest, absolute, parse_end, parse_start
from woodpecker.tables.arrow import rows as columns
from woodpecker.tables.arrow.rows import BATCH_BYTES, HEADERS, TIME, Rows


class LogSource:
    """The ``Source`` of a table for a range of a log."""

    fixed = pa.schema([("seq", pa.int64()), ("time", TIME), ("headers", HEADERS)])
    partitions = 1

    def __init__(
        self, env: Environment, name: str, log_id: str, start: reader.Start, end: reader.End | None
    ) -> None:
        self._env = env
        self._name = name
        self._log_id = log_id
        now_us = env.runtime.now_us()
        start, end = absolute(start, now_us), absolute(end, now_us)
        self._start, self._end = parse_start(start), parse_end(end)
        self._first: int | str = "earliest"
        self._end_seq = 0

    def __str__(self) -> str:
        return f"log {self._name!r}"

    async def pin(self) -> None:
        """Turn both ends into seqs. Only "earliest" still moves, when the log is trimmed."""
        log = self._env, self._name, self._log_id
        found = await resolve_range(*log, start=self._start, end=self._end, follow=False)
        assert found.end_seq is not None
        self._end_seq = found.end_seq
        if found.end_us is not None:
            self._end_seq = min(found.end_seq, await reader.seq_at(*log, found.end_us))
        if not isinstance(self._start, Earliest):
            self._first = found.start

    async def read(self, partition: int, batch_rows: int) -> AsyncGenerator[Rows]:
        """Yield the entries of the range."""
        gathered = _Gathered()
        async with reader.read_batches(
            self._env, self._name, self._log_id, start=self._first, end=self._end_seq
        ) as batches:
            async for batch in batches:
                gathered.add(batch)
                if len(gathered.times) >= batch_rows or gathered.size_bytes >= BATCH_BYTES:
                    rows, gathered = gathered.rows(), _Gathered()
                    yield rows
                    # Blocks that were read ahead arrive without a turn of the event loop.
                    await self._env.runtime.sleep_ms(0)
        if gathered.times:
            yield gathered.rows()

    def describe(self, rows: Rows, row: int) -> str:
        """Name the seq of a row."""
        return f"seq {rows.fixed['seq'][row].as_py()} of {self}"


class _Gathered:
    """Joins consecutive batches, because a block may hold as little as one entry."""

    def __init__(self) -> None:
        self.times = array("Q")
        self.size_bytes = 0
        self._end_seq = 0
        # The leading zero makes the running sum of the lengths Arrow's offsets.
        self._lengths = array("I", [0])
        self._data: list[memoryview] = []
        self._headers: list[Headers] = []

    def add(self, batch: Batch) -> None:
        if batch.has_headers:
            headers = batch.headers
            self._headers += repeat((), len(self.times) - len(self._headers))
            self._headers += headers
            self.size_bytes += columns.headers_bytes(headers)
        lengths, data = batch.joined()
        self.times.extend(batch.timestamps_us)
        self._lengths.extend(lengths)
        self._data.append(data)
        self._end_seq = batch.end_seq
        self.size_bytes += len(data)

    def rows(self) -> Rows:
        count = len(self.times)
        offsets = pc.cumulative_sum_checked(columns.numbers(pa.int32(), self._lengths))
        data = b"".join(self._data)
        fixed = [
            pa.arange(self._end_seq - count, self._end_seq),
            columns.numbers(TIME, self.times),
            columns.headers_column(count, self._headers),
        ]
        return Rows(
            pa.RecordBatch.from_arrays(fixed, schema=LogSource.fixed),
            columns.from_buffers(pa.binary(), count, offsets.buffers()[1], data),
        )
