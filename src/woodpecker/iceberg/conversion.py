"""Turns messages into rows. A row in which a value is missing keeps its payload and the reason."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from woodpecker.arrow.avro_columns import declared_fields
from woodpecker.arrow.builders import Options, PayloadBuilder
from woodpecker.arrow.decoding import Decoded, JsonDecoder
from woodpecker.arrow.inference import Fields, Inference
from woodpecker.arrow.json_columns import JsonParser
from woodpecker.arrow.misfits import Cause, Misfits, malformed
from woodpecker.arrow.notices import Notices
from woodpecker.arrow.payloads import ERROR, Form, as_text, error_column
from woodpecker.arrow.registry import DECODED_KEY, RegistryDecoder
from woodpecker.arrow.rows import BATCH_CELLS, TIME, Column, Rows
from woodpecker.arrow.times import DAYS
from woodpecker.iceberg.fields import extended, width, with_untyped
from woodpecker.iceberg.ports import Batch, Table
from woodpecker.schemas.avro import AvroSchema

RAW_PAYLOAD = "raw_payload"
KAFKA_TIME = "kafka_time"
_END_OF_TIME_MS = DAYS.stop * 86_400_000
_NEEDS_COLUMN = (Cause.UNKNOWN_FIELD, Cause.UNTYPED_FIELD)
_NO_FIELDS = pa.schema([])


def own_columns(fixed: pa.Schema, form: Form) -> pa.Schema:
    """Return the columns that do not depend on what the payloads hold."""
    # Iceberg has no timestamps in milliseconds.
    own = [field.with_type(TIME) if field.name == KAFKA_TIME else field for field in fixed]
    if form.has_fields:
        # A table of JSON has this column too, so that it can continue with a registry.
        own.append(DECODED_KEY)
    else:
        own.append(pa.field("payload", pa.string() if form.payload == "text" else pa.binary()))
    return pa.schema([*own, pa.field(ERROR, pa.string()), pa.field(RAW_PAYLOAD, pa.binary())])


class Conversion:
    """Builds the rows for one table, and adds columns to it when payloads have new fields."""

    def __init__(
        self,
        form: Form,
        own: pa.Schema,
        table: Table,
        add_fields: Callable[[pa.Schema], Awaitable[None]],
    ) -> None:
        self._form = form
        self._own = own
        self._table = table
        self._add_fields = add_fields
        self._decoder = form.decoder(names_records=True)
        self._options = Options(
            notices=Notices("iceberg"), is_given=False, ignore_unknown=False, is_exact=True
        )
        self._declared: set[AvroSchema] = set()
        self._found = self._fields = _NO_FIELDS
        self._builder = PayloadBuilder(Fields(_NO_FIELDS), self._options)
        self._parser: JsonParser | None = None

    async def batches(self, rows: Rows) -> AsyncGenerator[Batch, None]:
        """Yield one row for each message. Raises: Unavailable: of the registry or the catalog."""
        if not self._form.has_fields:
            is_text = self._form.payload == "text"
            columns, misfits = as_text(rows.payloads) if is_text else ([rows.payloads], [])
            yield self._batch(rows, columns, [], misfits)
            return
        if isinstance(self._decoder, RegistryDecoder):
            rows = await self._decoder.with_decoded_keys(rows)
        else:
            no_keys = pa.nulls(len(rows), DECODED_KEY.type)
            rows = Rows(rows.fixed.append_column(DECODED_KEY, no_keys), rows.payloads)
        self._follow_table()
        while rows:
            part = rows.head(self._most_rows())
            if self._parser is not None and (parsed := self._parser.parse(part.payloads)):
                yield self._batch(part, [], parsed, [])
            else:
                decoded = await self._decode(part.payloads.to_pylist())
                columns, misfits = await self._build(decoded)
                part = part.head(len(columns[0])) if columns else part
                unread = [one for one in malformed(decoded.reasons) if one[0] < len(part)]
                yield self._batch(part, [], columns, unread + misfits)
            rows = Rows(rows.fixed.slice(len(part)), rows.payloads.slice(len(part)))

    def forget_failures(self) -> None:
        """Ask the registry again for the schemas that it lacked, which may have arrived since."""
        if isinstance(self._decoder, RegistryDecoder):
            self._decoder.forget_failures()

    def _most_rows(self) -> int:
        return BATCH_CELLS // (len(self._own) + width(pa.struct(self._fields)))

    async def _decode(self, payloads: list[bytes | None]) -> Decoded:
        decoded = await self._decoder.decode(payloads)
        if isinstance(self._decoder, RegistryDecoder):
            schemas = self._decoder.avro_schemas(payloads)
            if not self._declared.issuperset(schemas):
                # Avro's schema tells a field's type better than its values do.
                await self._grow(declared_fields(schemas))
                self._declared.update(schemas)
        return decoded

    async def _build(self, decoded: Decoded) -> tuple[list[Column], Misfits]:
        """Build the columns for all values, or for fewer if the table has just become wider."""
        columns, misfits = self._builder.build(decoded.values[: self._most_rows()])
        if not any(misfit.cause in _NEEDS_COLUMN for _, misfit in misfits):
            return columns, misfits
        inference = Inference(by_majority=True)
        inference.add(decoded.values)
        before, self._found = self._fields, inference.open_fields()
        await self._grow(self._found)
        if self._fields == before:
            return columns, misfits
        return self._builder.build(decoded.values[: self._most_rows()])

    async def _grow(self, found: pa.Schema) -> None:
        if extended(self._table.fields, found) != self._table.fields:
            await self._add_fields(found)
        self._follow_table()

    def _follow_table(self) -> None:
        fields = with_untyped(self._table.fields, self._found)
        if fields != self._fields:
            self._fields = fields
            self._builder = PayloadBuilder(Fields(fields), self._options)
            is_json = isinstance(self._decoder, JsonDecoder)
            self._parser = JsonParser(fields, "error") if is_json else None

    def _batch(
        self, rows: Rows, payload: list[Column], fields: list[Column], misfits: Misfits
    ) -> Batch:
        count = len(rows)
        fixed = rows.fixed.columns
        at = rows.fixed.schema.get_field_index(KAFKA_TIME)
        fixed[at], too_late = _kafka_times(fixed[at])
        errors: Any = pa.nulls(count, pa.string())
        raw: Any = pa.nulls(count, pa.binary())
        if misfits or too_late:
            errors = error_column(count, too_late + misfits)
            raw = pc.if_else(errors.is_valid(), rows.payloads, raw)
        own = pa.RecordBatch.from_arrays([*fixed, *payload, errors, raw], schema=self._own)
        no_nulls: list[Any] = [None]
        kind = pa.struct(self._fields)
        structs: Any = pa.Array.from_buffers(kind, count, no_nulls, children=fields)
        return Batch(own, structs, count - errors.null_count)


def _kafka_times(times: Column) -> tuple[Column, Misfits]:
    """Convert to microseconds. Some producers send another unit, which gives no valid time."""
    counts: Any = times.cast(pa.int64())
    is_late: Any = pc.greater_equal(counts, pa.scalar(_END_OF_TIME_MS))
    if not is_late.true_count:
        return times.cast(TIME), []
    reasons = {
        row: f"its Kafka timestamp {count} is after the year 9999"
        for row, count in enumerate(counts.to_pylist())
        if count is not None and count >= _END_OF_TIME_MS
    }
    kept: Any = pc.if_else(is_late, pa.scalar(None, times.type), times)
    return kept.cast(TIME), malformed(reasons)
