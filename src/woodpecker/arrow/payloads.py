"""Turns payloads into the columns that the caller asked for, and reports those that do not fit."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias, get_args

import pyarrow as pa

from woodpecker.arrow import OnError, OnUnknownField, PayloadForm
from woodpecker.arrow.json_columns import JsonParser, is_malformed
from woodpecker.arrow.rows import Column, Rows, Source
from woodpecker.errors import InvalidRequest

SchemaInput: TypeAlias = "pa.Schema | Mapping[str, Any] | Iterable[tuple[str, Any]]"

INFER_ROWS = 10_000
ERROR = "error"


@dataclass(frozen=True, slots=True, kw_only=True)
class Form:
    """Holds the arguments of ``to_arrow`` that concern payloads. Raises: InvalidRequest."""

    payload: PayloadForm
    schema: SchemaInput | None
    errors: OnError
    unknown_fields: OnUnknownField
    infer_rows: int | None

    def __post_init__(self) -> None:
        for name, choices in (
            ("payload", get_args(PayloadForm)),
            ("errors", get_args(OnError)),
            ("unknown_fields", get_args(OnUnknownField)),
        ):
            if (value := getattr(self, name)) not in choices:
                raise InvalidRequest(f"{name}={value!r}: use {' or '.join(map(repr, choices))}")
        for name, is_given in (
            ("a schema", self.schema is not None),
            ("unknown_fields='ignore'", self.unknown_fields == "ignore"),
            ("infer_rows", self.infer_rows is not None),
        ):
            if is_given and self.payload != "json":
                raise InvalidRequest(f"{name} needs payload='json'")
        if self.errors == "null" and self.payload == "binary":
            raise InvalidRequest("errors='null' needs payload='text' or payload='json'")
        if self.infer_rows is not None:
            if self.schema is not None:
                raise InvalidRequest("give either a schema or infer_rows")
            if type(self.infer_rows) is not int or self.infer_rows < 1:
                raise InvalidRequest(f"infer_rows must be 1 or more, not {self.infer_rows!r}")

    def given_schema(self) -> pa.Schema | None:
        """Return the caller's schema, if there is one. Raises: InvalidRequest."""
        fields: Any = self.schema
        try:
            return None if fields is None else pa.schema(fields)
        except (TypeError, ValueError) as error:
            raise InvalidRequest(
                f"schema: give a pyarrow.Schema or a dict such as {{'total': 'float64'}} ({error})"
            ) from None


class Converter:
    """Builds the record batches of one table. ``fields`` is the schema of JSON payloads."""

    def __init__(self, source: Source, form: Form, fields: pa.Schema | None) -> None:
        self._source = source
        self._form = form
        self._parser = None if fields is None else JsonParser(fields, form.unknown_fields)
        own: list[pa.Field[Any]]
        if self._parser is not None:
            own = _renamed(self._parser.fields, [*source.fixed.names, ERROR])
        else:
            own = [pa.field("payload", pa.string() if form.payload == "text" else pa.binary())]
        if form.errors == "null":
            own.append(pa.field(ERROR, pa.string()))
        self.schema = pa.schema([*source.fixed, *own])

    def convert(self, rows: Rows) -> pa.RecordBatch:
        """Return one row for each of ``rows``. Raises: InvalidRequest: a payload does not fit."""
        stop = self._form.errors == "raise"
        if self._parser is not None:
            columns, reasons = self._parser.parse(rows.payloads, stop=stop)
        elif self._form.payload == "text":
            columns, reasons = _as_text(rows.payloads)
        else:
            columns, reasons = [rows.payloads], {}
        if not stop:
            errors = list(map(reasons.get, range(len(rows))))
            columns.append(pa.array(errors, pa.string()))
        elif reasons:
            row = min(reasons)
            advice = self._advice(rows.payloads[row].as_py(), reasons[row])
            raise InvalidRequest(
                f"the payload at {self._source.describe(rows, row)} does not fit: "
                f"{reasons[row].rstrip('. ')}. {advice}"
            )
        return pa.RecordBatch.from_arrays([*rows.fixed.columns, *columns], schema=self.schema)

    def _advice(self, payload: bytes, reason: str) -> str:
        form = self._form
        advice = "Use errors='null' to get nulls and an error column instead"
        if form.payload == "json" and form.schema is None and not is_malformed(payload, reason):
            count = form.infer_rows or INFER_ROWS
            return (
                f"The schema was inferred from up to {count} payloads at the start. "
                f"{advice}, or give a schema, or raise infer_rows"
            )
        return advice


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


def _as_text(payloads: Column) -> tuple[list[Column], dict[int, str]]:
    try:
        return [payloads.cast(pa.string())], {}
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
    return [pa.array(texts, pa.string())], reasons
