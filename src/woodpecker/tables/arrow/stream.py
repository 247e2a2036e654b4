"""What ``to_arrow`` returns in the asyncio API."""

import asyncio
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Generator, Iterator
from concurrent import futures
from contextlib import aclosing, suppress
from copy import copy
from dataclasses import replace
from typing import Any, Self

import pyarrow as pa

from woodpecker.errors import Closed, InvalidRequest
from woodpecker.tables.arrow.aliases import Aliases
from woodpecker.tables.arrow.blanks import WithoutBlanks, count_blank
from woodpecker.tables.arrow.inference import Fields
from woodpecker.tables.arrow.notices import Notices, UnusedFields
from woodpecker.tables.arrow.payloads import Converter, Form, SampleTooSmallError
from woodpecker.tables.arrow.registry import RegistryDecoder
from woodpecker.tables.arrow.rows import BATCH_CELLS, BATCH_ROWS, Source
from woodpecker.tables.arrow.sampling import infer
from woodpecker.tables.arrow.schemas import schema_of

# A consumer gives up on an event loop that has not taken up its request within 30 seconds.
POLL_S = 0.5
STUCK_POLLS = 60
ADVICE = (
    "run the consumer with `await asyncio.to_thread(...)`, give it the table from "
    "`await stream.read_all()`, or use woodpecker.blocking"
)


class ArrowStream:
    """A range of a log or a channel as Arrow record batches, as returned by ``to_arrow``.

    The end of the range and the schema are fixed when the stream is first awaited or read. You can
    read it many times, and it holds no resources between reads.

    Read it with ``async for`` or ``read_all``. You can also pass it to an Arrow consumer, such as
    polars or DuckDB, but you must call that consumer outside the event loop's thread. Reading can
    raise the errors of ``BatchReader`` for a log, and those of ``Consumption`` for a channel.
    """

    def __init__(self, source: Source, form: Form) -> None:
        self._source = source
        self._form = form
        self._given = None if form.schema is None else Fields(schema_of(form.schema))
        self._decoder = form.decoder()
        # Finding the schema needs only the payloads, so it does not pay for decoding keys.
        self._payload_source = source
        if isinstance(self._decoder, RegistryDecoder):
            self._source = self._decoder.with_keys(source)
        self._notices = Notices(source)
        self._converter: Converter | None = None
        self._aliases: Aliases | None = None
        self._opening = asyncio.Lock()
        self._loop = _running_loop()

    def __repr__(self) -> str:
        return f"<ArrowStream of {self._source}>"

    def __await__(self) -> Generator[Any, None, Self]:
        return self.open().__await__()

    async def open(self) -> Self:
        """Determine the end of the range and the schema, unless that has already been done.

        Awaiting the stream does the same.

        Raises:
            InvalidRequest: The given ``schema`` has a type that is not supported.
        """
        await self.open_for(None)
        return self

    def skip_blank(self) -> None:
        """Internal: leave out blank payloads. Call this before the stream is opened."""
        self._source = WithoutBlanks(self._source)
        self._payload_source = WithoutBlanks(self._payload_source)

    async def open_for(self, limit: int | None) -> None:
        """Internal: open the stream for a caller that never reads more than ``limit`` rows."""
        self._loop = asyncio.get_running_loop()
        async with self._opening:
            if self._converter is None:
                await self._source.pin()
                await self._choose_schema(self._form, limit)

    async def widened(self, error: InvalidRequest, limit: int | None = None) -> ArrowStream:
        """Internal: return this range with a schema that avoids ``error``, or raise that again."""
        if not isinstance(error.__cause__, SampleTooSmallError):
            raise error
        # This stream keeps its schema, because a consumer may have planned a query with it.
        wider = copy(self)
        await wider._choose_schema(replace(self._form, infer_rows="all"), limit)  # noqa: SLF001  a copy of self
        return wider

    async def _choose_schema(self, form: Form, limit: int | None) -> None:
        fields = self._given
        if (
            fields is None
            and form.infer_rows is None
            and isinstance(self._decoder, RegistryDecoder)
        ):
            fields = await self._decoder.declared_fields(self._payload_source, limit)
        if fields is None and form.has_fields:
            fields = await infer(self._payload_source, form, self._decoder, limit)
        decoder = self._decoder
        if fields is not None and isinstance(decoder, RegistryDecoder):
            decoder = decoder.for_fields(fields)
        self._converter = Converter(self._source, form, fields, decoder, self._notices)
        self._aliases = Aliases(
            self._converter.schema, self._notices, is_given=self._given is not None
        )

    @property
    def schema(self) -> pa.Schema:
        """The columns of every batch.

        Raises:
            InvalidRequest: The stream has not been awaited yet.
        """
        if self._aliases is None:
            raise InvalidRequest("the schema is not known yet: await the stream first")
        return self._aliases.schema

    async def batches(self, limit: int | None = None) -> AsyncGenerator[pa.RecordBatch]:
        """Read the range from its start, one partition after the other, up to ``limit`` rows.

        Raises:
            InvalidRequest: A payload does not fit the schema. The error names its position.
        """
        async with aclosing(self.counted_batches(limit, None)) as batches:
            async for batch in batches:
                yield batch

    async def counted_batches(
        self, limit: int | None, blanks: list[int] | None
    ) -> AsyncGenerator[pa.RecordBatch]:
        """Internal: also append to ``blanks`` how many blank payloads became rows of nulls."""
        await self.open()
        assert self._converter is not None
        assert self._aliases is not None
        batch_rows = min(BATCH_ROWS, BATCH_CELLS // _width(pa.struct(self.schema)))
        unused = UnusedFields()
        for partition in range(self._source.partitions):
            if limit is not None and limit <= 0:
                break
            async with aclosing(self._source.read(partition, batch_rows)) as found:
                async for rows in found:
                    wanted = rows if limit is None else rows.head(limit)
                    batch = await self._converter.convert(wanted)
                    if blanks is not None and self._form.has_fields:
                        blanks.append(count_blank(wanted))
                    if self._given is not None:
                        unused.add(
                            self._given.schema.names, batch.columns[rows.fixed.num_columns :]
                        )
                    yield self._aliases.add_to(batch)
                    if limit is not None and (limit := limit - len(rows)) <= 0:
                        break
        unused.report(self._notices)

    def __aiter__(self) -> AsyncIterator[pa.RecordBatch]:
        return self.batches()

    async def read_all(self) -> pa.Table:
        """Read the whole range into memory. The errors are those of ``batches``.

        If a payload does not fit a schema that was inferred with the default arguments, the range
        is read again as with ``infer_rows="all"``. The result's columns then differ from ``schema``.
        """
        try:
            return pa.Table.from_batches([batch async for batch in self.batches()], self.schema)
        except InvalidRequest as error:
            wider = await self.widened(error)
        return await wider.read_all()

    def __arrow_c_schema__(self) -> object:
        self._call(self.open)
        return self.schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        self._call(self.open)
        return self.export(self._pull(), requested_schema)

    def export(self, batches: Iterator[pa.RecordBatch], requested_schema: object) -> object:
        """Internal: return the PyCapsule of an Arrow C stream that pulls from ``batches``."""
        reader: Any = pa.RecordBatchReader.from_batches(self.schema, batches)
        return reader.__arrow_c_stream__(requested_schema)

    def _pull(self) -> Iterator[pa.RecordBatch]:
        # If the consumer drops this generator, asyncio closes the inner one in its own loop.
        batches = self.batches()

        async def step() -> pa.RecordBatch | None:
            return await anext(batches, None)

        while (batch := self._call(step)) is not None:
            yield batch

    def _call[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run ``work`` in the event loop, and wait for it in a consumer's thread."""
        loop = self._loop
        if loop is None or not loop.is_running():
            raise Closed(f"the event loop of this stream is not running: {ADVICE}")
        if loop is _running_loop():
            raise InvalidRequest(
                f"this Arrow consumer would block the event loop that it waits for: {ADVICE}"
            )
        started = threading.Event()
        loop.call_soon_threadsafe(started.set)
        future = asyncio.run_coroutine_threadsafe(work(), loop)
        try:
            polls = 0
            while not futures.wait([future], POLL_S).done:
                polls += 1
                # The loop's thread may be waiting for the consumer whose worker thread this is.
                if not loop.is_running() or (polls >= STUCK_POLLS and not started.is_set()):
                    raise Closed(f"the event loop of this stream is stopped or blocked: {ADVICE}")
            return future.result()
        except futures.CancelledError:
            raise Closed("the event loop ended while this stream was being read") from None
        finally:
            with suppress(RuntimeError):
                future.cancel()


def _width(kind: pa.DataType) -> int:
    if isinstance(kind, pa.StructType):
        return 1 + sum(_width(field.type) for field in kind)
    return 1


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None
