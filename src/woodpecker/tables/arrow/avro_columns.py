"""Finds the Arrow columns that hold the values of several Avro schemas without loss.

The versions of a schema and the branches of a union pose the same problem: a value has one of several
types. Both are therefore merged by the same rules.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import pyarrow as pa

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.tables.arrow.misfits import Cause, Misfit, Misfits, wrong_value
from woodpecker.tables.arrow.rows import Column
from woodpecker.tables.arrow.schemas import as_schema
from woodpecker.tables.schemas.avro import AvroSchema, inner_types, to_text
from woodpecker.tables.schemas.avro_types import (
    NAME_TYPE,
    RECORDS,
    AvroType,
    OutOfRangeTime,
    logical_type,
)

# Each type comes with the schema that defines the names in it.
type Choices = Sequence[tuple[AvroSchema, AvroType]]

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
    ("fixed", NAME_TYPE): pa.string(),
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
_REFUSED = (pa.ArrowInvalid, pa.ArrowTypeError, OverflowError)


@dataclass(frozen=True, slots=True)
class _Plan:
    """An Arrow type, and the conversion that values need before pyarrow accepts them, if any."""

    kind: pa.DataType
    convert: Callable[[Any], object] | None = None

    def fit(self, value: object) -> object:
        return value if value is None or self.convert is None else self.convert(value)


_TEXT = _Plan(pa.string(), to_text)


class AvroColumns:
    """Makes a column of each field of records, and the column ``payload`` of any other values.

    Attributes:
        names_records: whether the values must include the name of the outermost record.
    """

    def __init__(self, schemas: Sequence[AvroSchema]) -> None:
        self.names_records = len({name for schema in schemas for name in schema.record_names}) > 1
        roots = [
            (schema, schema.named_root if self.names_records else schema.root) for schema in schemas
        ]
        plan = _merge(roots, frozenset(), _TEXT)
        self.has_records = isinstance(plan.kind, pa.StructType)
        self._plan = plan if self.has_records else _struct({PAYLOAD: plan})
        assert isinstance(self._plan.kind, pa.StructType)
        self.fields: list[pa.Field[Any]] = list(self._plan.kind)

    def build(self, payloads: list[dict[str, Any] | None]) -> tuple[list[Column], Misfits]:
        """Return the columns, which are null where a payload is None or a value does not fit."""
        rows: list[Any] = list(map(self._plan.fit, payloads))
        with suppress(*_REFUSED):
            structs: Any = pa.array(rows, self._plan.kind)
            return list(structs.flatten()), []
        columns = []
        misfits: Misfits = []
        for field in self.fields:
            values = [None if row is None else row.get(field.name) for row in rows]
            try:
                columns.append(pa.array(values, field.type))
            except _REFUSED:
                for row, value in enumerate(values):
                    found: list[Misfit] = []
                    values[row] = _fitting(value, field.type, field.name, found)
                    misfits += [(row, misfit) for misfit in found]
                columns.append(pa.array(values, field.type))
        return columns, misfits


def declared_fields(schemas: Sequence[AvroSchema]) -> pa.Schema:
    """Return the fields that a ``RegistryDecoder`` with ``names_records`` gives for these schemas.

    Values that have no common type are JSON, so that a table can tell them from strings.
    """
    roots = [
        (schema, _as_record(kind))
        for schema in schemas
        for kind in schema.branches(schema.named_root)
    ]
    kind = _merge(roots, frozenset(), _Plan(pa.json_())).kind
    return as_schema(kind) if isinstance(kind, pa.StructType) else pa.schema([])


def _as_record(kind: dict[str, Any]) -> dict[str, Any]:
    if kind["type"] in RECORDS:
        return kind
    return {"type": "record", "name": "", "fields": [{"name": PAYLOAD, "type": kind}]}


def _fitting(value: Any, kind: pa.DataType, path: str, misfits: list[Misfit]) -> object:  # noqa: ANN401  any decoded value
    """Return the value with null in place of each part that its type cannot hold."""
    if value is None:
        return None
    if isinstance(kind, pa.StructType):
        return {
            field.name: _fitting(value.get(field.name), field.type, f"{path}.{field.name}", misfits)
            for field in kind
        }
    if isinstance(kind, pa.MapType):
        return [(key, _fitting(item, kind.item_type, path, misfits)) for key, item in value]
    if isinstance(kind, pa.ListType):
        return [_fitting(item, kind.value_type, path, misfits) for item in value]
    reason = ""
    if not isinstance(value, OutOfRangeTime):
        with suppress(*_REFUSED):
            pa.scalar(value, kind)
            return value
        # Avro's encoding lets a writer exceed the range of an int or the precision of a decimal.
        reason = ". It breaks its own schema"
    reason = f"{wrong_value(path, value, kind).reason}{reason}, but infer_rows='all' can read it"
    misfits.append(Misfit(Cause.MALFORMED, reason))
    return None


def confusable_records(schemas: Sequence[AvroSchema]) -> frozenset[str]:
    """Return the names of the inner records that share a place in a table with another record."""
    found: set[str] = set()
    seen: set[frozenset[int]] = set()
    pending: list[Choices] = [[(schema, schema.root) for schema in schemas]]
    while pending:
        outer = [
            (owner, branch) for owner, kind in pending.pop() for branch in owner.branches(kind)
        ]
        # Recursive types lead to the same definitions again.
        if (key := frozenset(id(branch) for _, branch in outer if inner_types(branch))) in seen:
            continue
        seen.add(key)
        by_step = defaultdict(list)
        for schema, branch in outer:
            for step, kind in inner_types(branch).items():
                by_step[step].append((schema, kind))
        for choices in by_step.values():
            names = {record["name"] for schema, kind in choices for record in schema.records(kind)}
            if len(names) > 1:
                found |= names
            pending.append(choices)
    return frozenset(found)


def _merge(choices: Choices, enclosing: frozenset[str], text: _Plan) -> _Plan:
    """Plan for a value of any of these types, or return ``text`` if no column holds them all.

    ``enclosing`` names the records around the value.
    """
    branches = [(schema, branch) for schema, kind in choices for branch in schema.branches(kind)]
    names = {branch["type"] for _, branch in branches}
    if names <= set(RECORDS):
        return _merge_records(branches, enclosing, text)
    if names == {"array"}:
        item = _merge([(schema, branch["items"]) for schema, branch in branches], enclosing, text)
        if item.convert is None:
            return _Plan(pa.list_(item.kind))
        return _Plan(pa.list_(item.kind), lambda items: list(map(item.fit, items)))
    if names == {"map"}:
        item = _merge([(schema, branch["values"]) for schema, branch in branches], enclosing, text)
        kind = pa.map_(pa.string(), item.kind)
        return _Plan(
            kind, lambda items: [(key, item.fit(element)) for key, element in items.items()]
        )
    if names <= PRIMITIVE.keys():
        return _merge_scalars([branch for _, branch in branches], text)
    return text


def _merge_records(
    records: Sequence[tuple[AvroSchema, dict[str, Any]]], enclosing: frozenset[str], text: _Plan
) -> _Plan:
    names = {record["name"] for _, record in records}
    fields = defaultdict(list)
    for schema, record in records:
        for field in record["fields"]:
            fields[field["name"]].append((schema, field["type"]))
    # Arrow has no recursive types, and Parquet has no structs without fields.
    if names & enclosing or not fields:
        return text
    return _struct(
        {name: _merge(choices, enclosing | names, text) for name, choices in fields.items()}
    )


def _struct(plans: dict[str, _Plan]) -> _Plan:
    kind = pa.struct([(name, plan.kind) for name, plan in plans.items()])
    converted = [(name, plan) for name, plan in plans.items() if plan.convert is not None]
    if not converted:
        return _Plan(kind)
    return _Plan(
        kind, lambda row: row | {name: plan.fit(row.get(name)) for name, plan in converted}
    )


def _merge_scalars(scalars: Sequence[dict[str, Any]], text: _Plan) -> _Plan:
    if any(map(_is_decimal, scalars)):
        return _merge_decimals(scalars, text) if all(map(_is_decimal, scalars)) else text
    kinds = {
        LOGICAL.get((scalar["type"], logical_type(scalar)), PRIMITIVE[scalar["type"]])
        for scalar in scalars
    }
    if len(kinds) == 1:
        return _Plan(kinds.pop())
    return next((_Plan(row[0]) for row in WIDENINGS if kinds <= set(row)), text)


def _is_decimal(scalar: dict[str, Any]) -> bool:
    return logical_type(scalar) == "decimal"


def _merge_decimals(decimals: Sequence[dict[str, Any]], text: _Plan) -> _Plan:
    # A scale may be negative or exceed the precision, which Parquet does not allow.
    scale = max(0, *(decimal["scale"] for decimal in decimals))
    digits = scale + max(0, *(decimal["precision"] - decimal["scale"] for decimal in decimals))
    # polars and DuckDB cannot read Arrow's 256-bit decimals.
    return _Plan(pa.decimal128(digits, scale)) if digits <= DECIMAL128_DIGITS else text
