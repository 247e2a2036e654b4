"""Turns messages into rows. A row in which a value is missing keeps its payload and the reason."""

import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from woodpecker.tables.arrow.avro_columns import declared_fields
from woodpecker.tables.arrow.builders import Options, PayloadBuilder
from woodpecker.tables.arrow.decoding import Decoded, Decoder, JsonDecoder
from woodpecker.tables.arrow.inference import Fields
from woodpecker.tables.arrow.json_columns import JsonParser
from woodpecker.tables.arrow.misfits import Cause, Misfits, malformed
from woodpecker.tables.arrow.notices import Notices
from woodpecker.tables.arrow.payloads import ERROR, Form, as_text, error_column
from woodpecker.tables.arrow.registry import DECODED_KEY, RegistryDecoder
from woodpecker.tables.arrow.rows import BATCH_CELLS, TIME, Column, Rows
from woodpecker.tables.arrow.scalars import json_text
from woodpecker.tables.arrow.schemas import as_schema
from woodpecker.tables.arrow.times import DAYS
from woodpecker.tables.iceberg import cells
from woodpecker.tables.iceberg.fields import (
    LARGE_INTEGER,
    Origin,
    discovered,
    extended,
    paths_of,
    width,
    with_untyped,
    with_values,
)
from woodpecker.tables.iceberg.placing import Placer
from woodpecker.tables.iceberg.ports import Batch, Table
from woodpecker.tables.iceberg.spreading import spread, without_extras
from woodpecker.tables.schemas.avro import AvroSchema

RAW_PAYLOAD = "raw_payload"
KAFKA_TIME = "kafka_time"
_TIMES_MS = range(DAYS.start * 86_400_000, DAYS.stop * 86_400_000)
_NEEDS_COLUMN = (Cause.UNKNOWN_FIELD, Cause.UNTYPED_FIELD)
_NO_FIELDS = pa.schema([])

_log = logging.getLogger("woodpecker.iceberg")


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
        decoder: Decoder,
        own: pa.Schema,
        given: pa.Schema,
        table: Table,
        add_fields: Callable[[pa.Schema, Origin], Awaitable[None]],
    ) -> None:
        self._form = form
        self._own = own
        self._given = paths_of(given)
        self._table = table
        self._add_fields = add_fields
        self._decoder = decoder
        self._options = Options(
            notices=Notices("iceberg"),
            is_given=False,
            ignore_unknown=False,
            is_exact=True,
            is_strict=self._is_strict,
        )
        self._declared: set[AvroSchema] = set()
        self._found = self._fields = _NO_FIELDS
        self._builder = PayloadBuilder(Fields(_NO_FIELDS), self._options)
        self._parser: JsonParser | None = None
        self._parsed_names: list[str] = []
        self._placer: Placer | None = None
        self._widest_item = 0
        self._has_warned = False

    async def batches(self, rows: Rows) -> AsyncGenerator[Batch]:
        """Yield one row for each message. Raises: Unavailable: of the registry or the catalog."""
        self._follow_table()
        if not self._form.has_fields:
            is_text = self._form.payload == "text"
            columns, misfits = as_text(rows.payloads) if is_text else ([rows.payloads], [])
            # A user may have added columns to the table.
            nulls: list[Any] = [pa.nulls(len(rows), field.type) for field in self._fields]  # type: ignore[call-overload]  # the stubs lack the general case
            yield self._batch(rows, columns, nulls, misfits)
            return
        if isinstance(self._decoder, RegistryDecoder):
            rows = await self._decoder.with_decoded_keys(rows)
        else:
            no_keys = pa.nulls(len(rows), DECODED_KEY.type)
            rows = Rows(rows.fixed.append_column(DECODED_KEY, no_keys), rows.payloads)
        while rows:
            part = rows.head(self._most_rows())
            if parsed := self._parse(part.payloads):
                part = part.head(len(parsed[0]))
                yield self._batch(part, [], parsed, [])
            else:
                batch = await self._one_by_one(part)
                part = part.head(len(batch.own))
                yield batch
            rows = Rows(rows.fixed.slice(len(part)), rows.payloads.slice(len(part)))

    async def _one_by_one(self, rows: Rows) -> Batch:
        """Decode and convert the first of these rows, or all."""
        payloads = rows.payloads.to_pylist()
        decoded = await self._decode(payloads)
        try:
            columns, misfits = await self._build(decoded, payloads)
        except UnicodeEncodeError:
            columns, misfits = await self._build(_only_unicode(decoded), payloads)
        rows = rows.head(len(columns[0])) if columns else rows
        misfits = _unread(decoded, len(rows)) + misfits
        return self._batch(rows, [], columns, misfits, self._doubtful(payloads[: len(rows)]))

    def _doubtful(self, payloads: list[bytes | None]) -> set[int]:
        """Return the rows that keep their payload although they have no error."""
        decoder = self._decoder
        rows = decoder.ambiguous_rows(payloads) if isinstance(decoder, RegistryDecoder) else []
        if rows and not self._has_warned:
            self._has_warned = True
            _log.warning(
                "channel %r: a decimal is read without a length, as Confluent's serializers write "
                "it. Where its first byte could be a length, raw_payload keeps the payload",
                self._form.topic,
            )
        return set(rows)

    def _most_rows(self) -> int:
        return max(1, BATCH_CELLS // (len(self._own) + width(pa.struct(self._fields))))

    def _is_strict(self, path: str, kind: pa.DataType) -> bool:
        """Return false if the user has chosen this column's type, and so expects conversions."""
        # Of the types that convert, JSON alone leads to only one, so a user has chosen the others.
        is_chosen = isinstance(self._decoder, JsonDecoder) and kind != LARGE_INTEGER
        return not (is_chosen or path in self._given)

    def _parsed_type(self, path: str, kind: pa.DataType) -> pa.DataType:
        # Arrow's parser would accept strings for a decimal.
        return pa.uint64() if kind == LARGE_INTEGER and self._is_strict(path, kind) else kind

    def _parse(self, payloads: Column) -> list[Column] | None:
        """Build the columns for the first payloads at once, if all of those are regular JSON."""
        if self._parser is None or not (count := cells.parsable(payloads, self._widest_item)):
            return None
        columns: Any = self._parser.parse(payloads.slice(0, count))
        if columns is None:
            return None
        return spread(dict(zip(self._parsed_names, columns, strict=True)), self._fields, count)

    async def _decode(self, payloads: list[bytes | None]) -> Decoded:
        decoded = await self._decoder.decode(payloads)
        if isinstance(self._decoder, RegistryDecoder):
            schemas = self._decoder.avro_schemas(payloads)
            if not self._declared.issuperset(schemas):
                # Avro's schema tells a field's type better than its values do, unless it is
                # hundreds of levels deep.
                with suppress(RecursionError):
                    await self._grow(declared_fields(schemas), Origin.DECLARED)
                self._declared.update(schemas)
        return decoded

    async def _build(
        self, decoded: Decoded, payloads: list[bytes | None]
    ) -> tuple[list[Column], Misfits]:
        """Build the columns for all values, or for fewer if the table has just become wider."""
        # Adding columns reloads the table, which may show that a user has removed others.
        while True:
            values, too_large = cells.buildable(decoded.values[: self._most_rows()], self._fields)
            columns, misfits = self._builder.build(values)
            if not misfits:
                return columns, too_large
            if any(misfit.cause in _NEEDS_COLUMN for _, misfit in misfits):
                before, self._found = self._fields, discovered(self._table.fields, decoded.values)
                await self._grow(self._found, Origin.INFERRED)
                if self._fields != before:
                    continue
            self._placer = self._placer or Placer(self._table.fields, self._options, self._given)
            moved: Misfits = []
            for row in dict.fromkeys(row for row, _ in misfits):
                is_avro = self._is_avro(payloads[row])
                values[row], found = self._placer.place(values[row], is_declared=is_avro)
                moved += [(row, misfit) for misfit in found]
            if (wanted := self._placer.wanted()) is None:
                columns, misfits = self._builder.build(values)
                return columns, too_large + moved + misfits
            await self._grow(wanted, Origin.EXTRA)

    def _is_avro(self, payload: bytes | None) -> bool:
        decoder = self._decoder
        return isinstance(decoder, RegistryDecoder) and decoder.avro_schema(payload) is not None

    async def _grow(self, found: pa.Schema, origin: Origin) -> None:
        if extended(self._table.fields, found, origin) != self._table.fields:
            await self._add_fields(found, origin)
        self._follow_table()

    def _follow_table(self) -> None:
        fields = with_untyped(self._table.fields, self._found)
        if fields != self._fields:
            self._fields = fields
            self._builder = PayloadBuilder(Fields(fields), self._options)
            self._placer = None
            # A user may have dropped a column, which must come back with its declared type.
            self._declared.clear()
            if isinstance(self._decoder, JsonDecoder):
                plain = without_extras(pa.struct(fields), self._given)
                parsed = with_values(plain, self._parsed_type)
                self._parsed_names = parsed.names
                self._parser = JsonParser(as_schema(parsed), "error", is_exact=True)
                self._widest_item = cells.widest_item(pa.struct(fields))

    def _batch(
        self,
        rows: Rows,
        payload: list[Column],
        fields: list[Column],
        misfits: Misfits,
        doubtful: Collection[int] = (),
    ) -> Batch:
        count = len(rows)
        fixed = rows.fixed.columns
        at = rows.fixed.schema.get_field_index(KAFKA_TIME)
        fixed[at], bad_times = _kafka_times(fixed[at])
        for name, lowest in self._table.lowest.items():
            at = self._fields.get_field_index(name)
            fields[at], too_low = _from_lowest(name, fields[at], lowest)
            misfits = misfits + too_low
        errors: Any = pa.nulls(count, pa.string())
        raw: Any = pa.nulls(count, pa.binary())
        if misfits or bad_times:
            errors = error_column(count, bad_times + misfits)
            raw = pc.if_else(errors.is_valid(), rows.payloads, raw)
        if doubtful:
            raw = pc.if_else(
                pa.array([row in doubtful for row in range(count)]), rows.payloads, raw
            )
        own = pa.RecordBatch.from_arrays([*fixed, *payload, errors, raw], schema=self._own)
        no_nulls: list[Any] = [None]
        kind = pa.struct(self._fields)
        structs: Any = pa.Array.from_buffers(kind, count, no_nulls, children=fields)
        return Batch(own, structs, count - errors.null_count)


def _only_unicode(decoded: Decoded) -> Decoded:
    """Give up on the payloads with lone surrogates, which a function may return even in names."""
    for row, value in enumerate(decoded.values):
        try:
            json_text(value)
        except (ValueError, RecursionError) as error:
            decoded.values[row] = None
            decoded.reasons[row] = f"its decoded value cannot be stored: {error}"
    return decoded


def _unread(decoded: Decoded, count: int) -> Misfits:
    """Return why some of the first payloads were not decoded. A function's error may quote them."""
    reasons = ((row, reason) for row, reason in decoded.reasons.items() if row < count)
    return malformed(
        {row: text.encode(errors="backslashreplace").decode() for row, text in reasons}
    )


def _from_lowest(
    name: str, values: pa.Array[pa.Int64Scalar], lowest: int
) -> tuple[Column, Misfits]:
    """Remove the integers that are too low for the table's partitioning."""
    is_low: Any = pc.less(values, pa.scalar(lowest, values.type))
    if not is_low.true_count:
        return values, []
    reasons = {
        row: f"the field {name!r} is {value}, but a value below {lowest} has no partition"
        for row, value in enumerate(values.to_pylist())
        if value is not None and value < lowest
    }
    kept: Any = pc.if_else(is_low, pa.scalar(None, values.type), values)
    return kept, malformed(reasons)


def _kafka_times(times: Column) -> tuple[Column, Misfits]:
    """Convert to microseconds. Some producers send another unit, which gives no valid time."""
    counts: Any = times.cast(pa.int64())
    is_bad: Any = pc.or_(
        pc.less(counts, pa.scalar(_TIMES_MS.start)), pc.greater(counts, pa.scalar(_TIMES_MS[-1]))
    )
    if not is_bad.true_count:
        return times.cast(TIME), []
    reasons = {
        row: f"its Kafka timestamp {count} is outside the years 1 to 9999"
        for row, count in enumerate(counts.to_pylist())
        if count is not None and count not in _TIMES_MS
    }
    kept: Any = pc.if_else(is_bad, pa.scalar(None, times.type), times)
    return kept.cast(TIME), malformed(reasons)
