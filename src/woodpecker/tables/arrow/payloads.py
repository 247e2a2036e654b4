"""Turns payloads into the columns that the caller asked for, and reports those that do not fit."""

from typing import Any, get_args

import pyarrow as pa

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest
from woodpecker.tables.arrow import DecodeFunction, InferRows, OnError, OnUnknownField, PayloadForm
from woodpecker.tables.arrow.avro_columns import AvroColumns
from woodpecker.tables.arrow.builders import OTHER_FIELDS, Options, PayloadBuilder
from woodpecker.tables.arrow.decoding import Decoder, FunctionDecoder, JsonDecoder
from woodpecker.tables.arrow.inference import Fields
from woodpecker.tables.arrow.json_columns import JsonParser
from woodpecker.tables.arrow.misfits import Cause, Misfit, Misfits, malformed
from woodpecker.tables.arrow.notices import Notices
from woodpecker.tables.arrow.registry import RegistryDecoder
from woodpecker.tables.arrow.rows import DECODED_ROWS, Column, Rows, Source
from woodpecker.tables.arrow.schemas import SchemaInput
from woodpecker.tables.schemas.registry import SchemaRegistry

INFER_ROWS = 10_000
ERROR = "error"
REASON_CHARS = 300


class SampleTooSmallError(Exception):
    """The cause of an ``InvalidRequest`` that inferring from the whole range would avoid."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Form:
    """Holds the arguments of ``to_arrow`` that concern payloads. Raises: InvalidRequest."""

    payload: PayloadForm
    schema: SchemaInput | None
    errors: OnError
    unknown_fields: OnUnknownField
    infer_rows: InferRows | None
    decode: DecodeFunction | None
    schema_registry: SchemaRegistry | str | None = None
    # The channel's name, with which a registry finds the context of its schemas.
    topic: str | None = None

    def __post_init__(self) -> None:
        if str(self.payload) == "avro":
            raise InvalidRequest("for Avro, give schema_registry=URL instead of payload='avro'")
        for name, choices in (
            ("payload", get_args(PayloadForm)),
            ("errors", get_args(OnError)),
            ("unknown_fields", get_args(OnUnknownField)),
        ):
            if (value := getattr(self, name)) not in choices:
                raise InvalidRequest(f"{name}={value!r}: use {' or '.join(map(repr, choices))}")
        self._check_decoding()
        for name, is_given in (
            ("a schema", self.schema is not None),
            ("unknown_fields='ignore'", self.unknown_fields == "ignore"),
            ("infer_rows", self.infer_rows is not None),
        ):
            if is_given and not self.has_fields:
                raise InvalidRequest(f"{name} needs payload='json'")
        if self.errors == "null" and self.payload == "binary" and not self.has_fields:
            raise InvalidRequest("errors='null' needs payload='text' or payload='json'")
        if self.infer_rows is not None:
            if self.schema is not None:
                raise InvalidRequest("give either a schema or infer_rows")
            count = self.infer_rows
            if count != "all" and (type(count) is not int or count < 1):
                raise InvalidRequest(f"infer_rows must be 1 or more, or 'all', not {count!r}")

    def _check_decoding(self) -> None:
        if self.decode is not None and not callable(self.decode):
            raise InvalidRequest(f"decode={self.decode!r}: give a function from bytes to a dict")
        if self.decode is not None and self.payload == "text":
            raise InvalidRequest("give either decode or payload='text'")
        if self.schema_registry is not None and (self.decode or self.payload == "text"):
            raise InvalidRequest("a schema registry cannot be used with decode or payload='text'")

    @property
    def has_fields(self) -> bool:
        """Whether each field of the payloads gets a column."""
        return self.payload == "json" or self.decode is not None or self.schema_registry is not None

    @property
    def has_fixed_fields(self) -> bool:
        """Whether the caller has chosen the fields, or the payloads that they come from."""
        return self.schema is not None or self.infer_rows is not None

    @property
    def may_infer_from_all(self) -> bool:
        """Whether the caller has left it to the table what to do if its sample is too small."""
        return not self.has_fixed_fields and self.errors == "raise"

    def decoder(self, *, names_records: bool = False) -> Decoder:
        """Return the decoder for payloads that have fields. A table asks for it once."""
        if self.schema_registry is not None:
            return RegistryDecoder(self.schema_registry, self.topic, names_records=names_records)
        return JsonDecoder() if self.decode is None else FunctionDecoder(self.decode)


class Converter:
    """Builds the record batches of one table. ``fields`` is None if the payload is one column."""

    def __init__(
        self, source: Source, form: Form, fields: Fields | None, decoder: Decoder, notices: Notices
    ) -> None:
        self._source = source
        self._form = form
        self._decoder = decoder
        self._has_conflicts = fields is not None and fields.has_conflicts
        self._builder: PayloadBuilder | AvroColumns | None = None
        self._parser: JsonParser | None = None
        own: list[pa.Field[Any]]
        if fields is None:
            own = [pa.field("payload", pa.string() if form.payload == "text" else pa.binary())]
        else:
            options = Options(
                notices=notices,
                is_given=form.schema is not None,
                ignore_unknown=form.unknown_fields == "ignore",
                may_omit_names=isinstance(decoder, RegistryDecoder) and form.has_fixed_fields,
            )
            declared = decoder.columns if isinstance(decoder, RegistryDecoder) else None
            self._builder = declared or PayloadBuilder(fields, options)
            if isinstance(decoder, JsonDecoder) and not fields.has_others:
                self._parser = JsonParser(
                    fields.schema, form.unknown_fields, is_given=options.is_given
                )
            own = _columns_of(fields, [*source.fixed.names, ERROR])
            notices.check_names(own)
        if form.errors == "null":
            own.append(pa.field(ERROR, pa.string()))
        self.schema = pa.schema([*source.fixed, *own])

    async def convert(self, rows: Rows) -> pa.RecordBatch:
        """Return one row for each of ``rows``. Raises: InvalidRequest: a payload does not fit."""
        if self._builder is not None:
            columns, misfits = await self._as_fields(rows.payloads, self._builder)
        elif self._form.payload == "text":
            columns, misfits = as_text(rows.payloads)
        else:
            columns, misfits = [rows.payloads], []
        if self._form.errors == "null":
            columns.append(error_column(len(rows), misfits))
        elif misfits:
            row, misfit = min(misfits, key=lambda pair: pair[0])
            is_hopeless = self._has_conflicts or misfit.cause is Cause.MALFORMED
            is_avoidable = self._form.may_infer_from_all and not is_hopeless
            raise InvalidRequest(
                f"the payload at {self._source.describe(rows, row)} does not fit: "
                f"{misfit.reason[:REASON_CHARS].rstrip('. ')}. {self._advice(misfit)}"
            ) from (SampleTooSmallError() if is_avoidable else None)
        return pa.RecordBatch.from_arrays([*rows.fixed.columns, *columns], schema=self.schema)

    async def _as_fields(
        self, payloads: pa.Array[pa.BinaryScalar], builder: PayloadBuilder | AvroColumns
    ) -> tuple[list[Column], Misfits]:
        if self._parser is not None and (columns := self._parser.parse(payloads)) is not None:
            return columns, []
        parts = []
        misfits: Misfits = []
        for first in range(0, len(payloads), DECODED_ROWS):
            decoded = await self._decoder.decode(payloads.slice(first, DECODED_ROWS).to_pylist())
            columns, found = builder.build(decoded.values)
            parts.append(columns)
            misfits += [(first + row, misfit) for row, misfit in malformed(decoded.reasons) + found]
            if misfits and self._form.errors == "raise":
                return [], misfits
        return [pa.concat_arrays(chunks) for chunks in zip(*parts, strict=True)], misfits

    def _advice(self, misfit: Misfit) -> str:
        """List the remedies, beginning with the one that loses nothing."""
        form = self._form
        lossy = "errors='null' to get null and an error column instead"
        if misfit.cause is Cause.MALFORMED:
            return f"Use {lossy}"
        if misfit.cause is Cause.UNKNOWN_FIELD:
            lossy = "unknown_fields='ignore' to leave out such fields"
        if form.schema is not None or form.infer_rows == "all" or self._has_conflicts:
            return f"Give a schema that can hold it, or use {lossy}"
        return (
            f"The schema was inferred from up to {form.infer_rows or INFER_ROWS} payloads at the "
            f"start. Use infer_rows='all', a schema that can hold it, or {lossy}"
        )


def error_column(count: int, misfits: Misfits) -> Column:
    """Return the reasons of each of ``count`` rows as one text, or null."""
    errors: list[str | None] = [None] * count
    for row, misfit in misfits:
        earlier = errors[row]
        errors[row] = (f"{earlier}; {misfit.reason}" if earlier else misfit.reason)[:REASON_CHARS]
    return pa.array(errors, pa.string())


def _columns_of(fields: Fields, reserved: list[str]) -> list[pa.Field[Any]]:
    # Tombstones and errors are null even in the fields that a payload must have.
    own = [field.with_nullable(True) for field in fields.schema]  # noqa: FBT003  pyarrow's API
    if fields.has_others:
        return [*_renamed(own, [*reserved, OTHER_FIELDS]), pa.field(OTHER_FIELDS, pa.string())]
    return _renamed(own, reserved)


def _renamed(fields: list[pa.Field[Any]], reserved: list[str]) -> list[pa.Field[Any]]:
    """Prefix the fields that have the name of a fixed column. SQL ignores case, so this does too."""
    taken = {*reserved, *(field.name.lower() for field in fields)}
    renamed = []
    for field in fields:
        name = field.name
        if name.lower() in reserved:
            while name.lower() in taken:
                name = f"payload_{name}"
            taken.add(name.lower())
        renamed.append(field.with_name(name))
    return renamed


def as_text(payloads: pa.Array[pa.BinaryScalar]) -> tuple[list[Column], Misfits]:
    """Return one column of the payloads as strings, and those that are not UTF-8."""
    try:
        return [payloads.cast(pa.string())], []
    except pa.ArrowInvalid:
        pass
    texts: list[str | None] = []
    reasons = {}
    for row, payload in enumerate(payloads.to_pylist()):
        try:
            texts.append(None if payload is None else payload.decode())
        except UnicodeDecodeError as error:
            texts.append(None)
            reasons[row] = f"it is not UTF-8: {error.reason} at byte {error.start}"
    return [pa.array(texts, pa.string())], malformed(reasons)
