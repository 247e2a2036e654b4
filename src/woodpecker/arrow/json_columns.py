"""Parses JSON payloads into columns, with exactly one row for each payload."""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from collections import deque
from collections.abc import Iterator
from typing import Any

import msgspec
import pyarrow as pa
from pyarrow import json as arrow_json

from woodpecker.arrow import OnUnknownField
from woodpecker.arrow.rows import Column
from woodpecker.errors import InvalidRequest

REASON_CHARS = 300
# Arrow counts the rows of the text that it was given, which would mislead.
_NOISE = re.compile(r"^JSON parse error: | in row \d+\.?$")


class _AnyObject(msgspec.Struct, gc=False):
    """Decoding to this checks that a text is one JSON object, and builds none of its values."""


_check = msgspec.json.Decoder(_AnyObject).decode
_NOT_AN_OBJECT = (msgspec.DecodeError, ValueError, RecursionError)


class JsonParser:
    """Parses many payloads with one call of Arrow's parser.

    That parser reads a stream of values and does not know where a payload ends. An empty payload or
    one with two values would shift the rows, so each is first checked to be exactly one object.
    """

    def __init__(self, schema: pa.Schema, unknown_fields: OnUnknownField) -> None:
        """Raises: InvalidRequest: JSON cannot be parsed into one of the schema's types."""
        self._options = arrow_json.ParseOptions(
            explicit_schema=schema, unexpected_field_behavior=unknown_fields
        )
        # Tombstones and errors are null even in the fields that a payload must have.
        self.fields = [field.with_nullable(True) for field in schema]  # noqa: FBT003  pyarrow's API
        if len(set(schema.names)) < len(schema):
            raise InvalidRequest("the schema has two fields of the same name")
        try:
            _read([b"{}"], arrow_json.ParseOptions(explicit_schema=pa.schema(self.fields)))
        except pa.ArrowException as error:
            raise InvalidRequest(f"JSON cannot be parsed with this schema: {error}") from None

    def parse(self, payloads: Column, *, stop: bool) -> tuple[list[Column], dict[int, str]]:
        """Return the columns, and by row the reasons why payloads do not fit.

        With ``stop``, the first such payload ends the work, and no columns are returned.
        """
        texts: list[Any] = payloads.to_pylist()
        rows, reasons = _screen(texts, has_nulls=payloads.null_count > 0)
        tables, kept = [], list[int]()
        for part, outcome in self._attempts(texts, rows):
            if isinstance(outcome, str):
                reasons[part[0]] = outcome
                if stop:
                    break
            else:
                tables.append(outcome)
                kept += part
        if (stop and reasons) or not self.fields:
            return [], reasons
        if not tables:
            return [pa.nulls(len(texts), field.type) for field in self.fields], reasons
        columns = [_whole(column) for column in pa.concat_tables(tables).columns]
        if len(kept) < len(texts):
            found = {row: at for at, row in enumerate(kept)}
            indexes = pa.array(list(map(found.get, range(len(texts)))), pa.int32())
            columns = [column.take(indexes) for column in columns]
        return columns, reasons

    def _attempts(
        self, texts: list[bytes], rows: list[int]
    ) -> Iterator[tuple[list[int], pa.Table | str]]:
        """Yield runs of rows with their table, and single rows with their error, in order."""
        if not rows:
            return
        try:
            table = _read([texts[row] for row in rows], self._options)
        except pa.ArrowInvalid as error:
            if len(rows) == 1:
                yield rows, self._reason(texts[rows[0]], error)
                return
        else:
            assert table.num_rows == len(rows) or not self.fields
            yield rows, table
            return
        step = -(-len(rows) // 8)
        for first in range(0, len(rows), step):
            yield from self._attempts(texts, rows[first : first + step])

    def _reason(self, text: bytes, error: Exception) -> str:
        reason = _NOISE.sub("", str(error))
        if "unexpected field" in reason:
            try:
                name = _unknown_field(msgspec.json.decode(text), pa.struct(self.fields))
            except _NOT_AN_OBJECT:
                name = None
            if name is not None:
                reason = f"the field {name!r} is not in the schema"
        return reason[:REASON_CHARS]


def is_malformed(payload: bytes, reason: str) -> bool:
    """Return whether a payload that does not fit for ``reason`` would fit no other schema either."""
    try:
        value = msgspec.json.decode(payload.removeprefix(BOM_UTF8))
    except _NOT_AN_OBJECT:
        return True
    return not isinstance(value, dict) or "was specified twice" in reason


def _whole(column: pa.ChunkedArray[Any]) -> Column:
    chunks: list[Any] = column.chunks
    whole: Column = chunks[0] if len(chunks) == 1 else pa.concat_arrays(chunks)
    return whole


def _read(texts: list[bytes], options: arrow_json.ParseOptions) -> pa.Table:
    data = b"\n".join([*texts, b""])
    # Arrow cuts blocks at newlines, which may be inside a payload, so there must be only one block.
    one_block = arrow_json.ReadOptions(use_threads=False, block_size=len(data) + 1)
    file: Any = pa.BufferReader(data)
    table = arrow_json.read_json(file, one_block, options)
    # Older versions of the parser let invalid UTF-8 through.
    table.validate(full=True)
    return table


def _screen(texts: list[Any], *, has_nulls: bool) -> tuple[list[int], dict[int, str]]:
    """Return the rows that are one JSON object, and the reasons for the others but tombstones.

    Byte order marks are removed from ``texts``.
    """
    if not has_nulls:
        try:
            deque(map(_check, texts), maxlen=0)
            return list(range(len(texts))), {}
        except _NOT_AN_OBJECT:
            pass
    rows, reasons = [], {}
    for row, text in enumerate(texts):
        if text is None:
            continue
        texts[row] = text.removeprefix(BOM_UTF8)
        try:
            _check(texts[row])
            rows.append(row)
        except _NOT_AN_OBJECT as error:
            reasons[row] = f"it is not one JSON object: {error}" if text else "it is empty"
    return rows, reasons


def _unknown_field(value: object, kind: pa.DataType) -> str | None:
    """Return the path of the first field of ``value`` that ``kind`` lacks."""
    if isinstance(value, list) and isinstance(kind, pa.ListType):
        return next(filter(None, (_unknown_field(item, kind.value_type) for item in value)), None)
    if isinstance(value, dict) and isinstance(kind, pa.StructType):
        for name, item in value.items():
            if kind.get_field_index(name) < 0:
                return str(name)
            if inner := _unknown_field(item, kind.field(name).type):
                return f"{name}.{inner}"
    return None
