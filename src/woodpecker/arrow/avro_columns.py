"""Finds the Arrow columns that hold the values of several Avro schemas without loss.

The versions of a schema and the branches of a union pose the same problem: a value has one of several
types. Both are therefore merged by the same rules.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeAlias

import pyarrow as pa

from woodpecker.arrow.misfits import Misfits, malformed
from woodpecker.arrow.rows import Column
from woodpecker.schemas.avro import DECLARED_PRECISION, RECORDS, AvroSchema, AvroType, to_text

# Each type comes with the schema that defines the names in it.
Choices: TypeAlias = Sequence[tuple[AvroSchema, AvroType]]

PAYLOAD = "payload"
DECIMAL128_DIGITS = 38
PRIMITIVE: dict[str, pa.DataType] = {
    "boolean": pa.bool_(),
    "int": pa.int32(),
    "long": pa.int64(),
    "float": pa.float32(),
    "double": pa.float64(),
    "string": pa.string(),
    "enum": pa.string(),
    "bytes": pa.binary(),
    "fixed": pa.binary(),
}
LOGICAL: dict[tuple[str, str], pa.DataType] = {
    ("int", "date"): pa.date32(),
    ("int", "time-millis"): pa.time32("ms"),
    ("long", "time-micros"): pa.time64("us"),
    ("long", "timestamp-millis"): pa.timestamp("ms", "UTC"),
    ("long", "timestamp-micros"): pa.timestamp("us", "UTC"),
    ("long", "timestamp-nanos"): pa.timestamp("ns", "UTC"),
    ("long", "local-timestamp-millis"): pa.timestamp("ms"),
    ("long", "local-timestamp-micros"): pa.timestamp("us"),
    ("long", "local-timestamp-nanos"): pa.timestamp("ns"),
}
# The first type of each row holds every value of the others exactly.
WIDENINGS: tuple[tuple[pa.DataType, ...], ...] = (
    (pa.int64(), pa.int32()),
    (pa.float64(), pa.float32(), pa.int32()),
    (pa.binary(), pa.string()),
    (pa.time64("us"), pa.time32("ms")),
    (pa.timestamp("us", "UTC"), pa.timestamp("ms", "UTC")),
    (pa.timestamp("us"), pa.timestamp("ms")),
)


@dataclass(frozen=True, slots=True)
class _Plan:
    """An Arrow type, and the conversion that values need before pyarrow accepts them, if any."""

    kind: pa.DataType
    convert: Callable[[Any], object] | None = None

    def fit(self, value: object) -> object:
        return value if value is None or self.convert is None else self.convert(value)


_TEXT = _Plan(pa.string(), to_text)


class AvroColumns:
    """Makes a column of each field of records, and the column ``payload`` of any other values."""

    def __init__(self, schemas: Sequence[AvroSchema]) -> None:
        plan = _merge([(schema, schema.root) for schema in schemas], frozenset())
        self.has_records = isinstance(plan.kind, pa.StructType)
        self._plan = plan if self.has_records else _struct({PAYLOAD: plan})
        assert isinstance(self._plan.kind, pa.StructType)
        self.fields: list[pa.Field[Any]] = list(self._plan.kind)

    def build(self, payloads: list[dict[str, Any] | None]) -> tuple[list[Column], Misfits]:
        """Return the columns, which are null in the rows whose payload is None."""
        rows = list(map(self._plan.fit, payloads))
        with suppress(pa.ArrowInvalid, OverflowError):
            return self._columns(rows), []
        # Avro's encoding lets a writer exceed the range of an int or the precision of a decimal.
        reasons = {}
        for number, row in enumerate(rows):
            try:
                self._columns([row])
            except (pa.ArrowInvalid, OverflowError) as error:
                rows[number] = None
                reasons[number] = (
                    f"a value breaks its own schema ({error}), but infer_rows='all' can read it"
                )
        return self._columns(rows), malformed(reasons)

    def _columns(self, rows: list[object]) -> list[Column]:
        structs: Any = pa.array(rows, self._plan.kind)
        return list(structs.flatten())


def _merge(choices: Choices, enclosing: frozenset[str]) -> _Plan:
    """Plan for a value of any of these types. ``enclosing`` names the records around it."""
    branches = [(schema, branch) for schema, kind in choices for branch in schema.branches(kind)]
    names = {branch["type"] for _, branch in branches}
    if names <= set(RECORDS):
        return _merge_records(branches, enclosing)
    if names == {"array"}:
        item = _merge([(schema, branch["items"]) for schema, branch in branches], enclosing)
        if item.convert is None:
            return _Plan(pa.list_(item.kind))
        return _Plan(pa.list_(item.kind), lambda items: list(map(item.fit, items)))
    if names == {"map"}:
        item = _merge([(schema, branch["values"]) for schema, branch in branches], enclosing)
        kind = pa.map_(pa.string(), item.kind)
        return _Plan(kind, lambda items: [(key, item.fit(one)) for key, one in items.items()])
    if names <= PRIMITIVE.keys():
        return _merge_scalars([branch for _, branch in branches])
    return _TEXT


def _merge_records(
    records: Sequence[tuple[AvroSchema, dict[str, Any]]], enclosing: frozenset[str]
) -> _Plan:
    names = {record["name"] for _, record in records}
    fields = defaultdict(list)
    for schema, record in records:
        for field in record["fields"]:
            fields[field["name"]].append((schema, field["type"]))
    # Arrow has no recursive types, and Parquet has no structs without fields.
    if names & enclosing or not fields:
        return _TEXT
    return _struct({name: _merge(choices, enclosing | names) for name, choices in fields.items()})


def _struct(plans: dict[str, _Plan]) -> _Plan:
    kind = pa.struct([(name, plan.kind) for name, plan in plans.items()])
    converted = [(name, plan) for name, plan in plans.items() if plan.convert is not None]
    if not converted:
        return _Plan(kind)
    return _Plan(
        kind, lambda row: row | {name: plan.fit(row.get(name)) for name, plan in converted}
    )


def _merge_scalars(scalars: Sequence[dict[str, Any]]) -> _Plan:
    if any(map(_is_decimal, scalars)):
        return _merge_decimals(scalars) if all(map(_is_decimal, scalars)) else _TEXT
    kinds = {
        LOGICAL.get((one["type"], str(one.get("logicalType"))), PRIMITIVE[one["type"]])
        for one in scalars
    }
    if len(kinds) == 1:
        return _Plan(kinds.pop())
    return next((_Plan(row[0]) for row in WIDENINGS if kinds <= set(row)), _TEXT)


def _is_decimal(scalar: dict[str, Any]) -> bool:
    return scalar.get("logicalType") == "decimal" and scalar["type"] in ("bytes", "fixed")


def _merge_decimals(decimals: Sequence[dict[str, Any]]) -> _Plan:
    scale = max(one.get("scale", 0) for one in decimals)
    digits = scale + max(one[DECLARED_PRECISION] - one.get("scale", 0) for one in decimals)
    # polars and DuckDB cannot read Arrow's 256-bit decimals.
    return _Plan(pa.decimal128(digits, scale)) if digits <= DECIMAL128_DIGITS else _TEXT
