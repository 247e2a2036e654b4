"""Decides which fields of payloads get a column, and of which type. A type never changes later."""

from collections.abc import Callable, Iterator
from enum import Enum, auto
from itertools import chain
from typing import Any

import pyarrow as pa

from woodpecker.errors import InvalidRequest
from woodpecker.tables.arrow.inference import DECIMAL_DIGITS, Inference
from woodpecker.tables.arrow.schemas import as_schema
from woodpecker.tables.iceberg.core.names import OTHER_FIELDS, can_name, has_short_comment

JSON = pa.json_()
LARGE_INTEGER = pa.decimal128(DECIMAL_DIGITS, 0)
MAX_COLUMNS = 1_000
# An object with more fields probably has data as its keys, and must not use up the columns.
MAX_OBJECT_FIELDS = 200
# From this many fields on, the columns inside them count towards that limit too.
MANY_FIELDS = 16
# Several such objects still leave one in this many columns to the fields at the top.
TOP_ONE_IN = 5
# A full table may gain this many columns for the values that fit no other.
SPARE_COLUMNS = 100
MAX_DEPTH = 16

_Siblings = dict[str, pa.DataType]
_Adder = Callable[["pa.Field[Any]", int, _Siblings], "pa.DataType | None"]
_LABELS: dict[pa.DataType, str] = {
    pa.bool_(): "boolean",
    pa.int32(): "int",
    pa.int64(): "long",
    pa.float64(): "double",
    pa.string(): "string",
    pa.binary(): "binary",
    pa.date32(): "date",
    pa.timestamp("us"): "timestamp",
    pa.timestamp("us", "UTC"): "timestamptz",
}


class Origin(Enum):
    """Where the types of new columns come from."""

    INFERRED = auto()
    # A schema of Avro or of the user has them, so no object has data as its keys.
    DECLARED = auto()
    # They are for values that fit no other column.
    EXTRA = auto()


def discovered(known: pa.Schema, payloads: list[Any]) -> pa.Schema:
    """Infer the fields of decoded payloads that ``known`` lacks, at every depth.

    The values of known columns have no vote, so those that do not fit cannot hide a new field.
    """
    return as_schema(_discovered(pa.struct(known), payloads))


def _discovered(known: Any, values: list[Any]) -> Any:  # noqa: ANN401  any nested type
    if pa.types.is_struct(known):
        names, objects = set(known.names), objects_in(values)
        inference = Inference(by_majority=True)
        news = (obj for obj in objects if not names.issuperset(obj))
        inference.add([{name: obj[name] for name in obj if name not in names} for obj in news])
        inner = [
            field.with_type(_discovered(field.type, [obj.get(field.name) for obj in objects]))
            for field in known
            if pa.types.is_nested(field.type)
        ]
        return pa.struct([*inner, *inference.open_fields()])
    if not pa.types.is_nested(item := item_type(known)):
        return _with_item(known, pa.null())
    return _with_item(known, _discovered(item, items_in(values, known)))


def objects_in(values: list[Any]) -> list[dict[str, Any]]:
    """Return those decoded values that a struct or a map can hold."""
    return [value for value in values if type(value) is dict]


def items_in(values: list[Any], kind: pa.DataType) -> list[Any]:
    """Return the items of those decoded values that a list or a map of this type can hold."""
    if pa.types.is_map(kind):
        return list(chain.from_iterable(map(dict.values, objects_in(values))))
    return list(
        chain.from_iterable(element for element in values if type(element) in (list, tuple))
    )


def item_type(kind: Any) -> Any:  # noqa: ANN401  any list or map
    """Return the type of a list's items, or of a map's values."""
    return kind.item_type if pa.types.is_map(kind) else kind.field(0).type


def leaf_type(kind: pa.DataType) -> pa.DataType:
    """Return the type of what is inside any lists and maps."""
    while pa.types.is_list(kind) or pa.types.is_map(kind):
        kind = item_type(kind)
    return kind


def label_of(kind: pa.DataType) -> str:
    """Name the type of a column's single values, for the name of that column."""
    leaf = leaf_type(kind)
    if isinstance(leaf, pa.Decimal128Type):
        return f"decimal_{leaf.scale}"
    return _LABELS.get(leaf, "first")


def type_to_hold(value: object, shape: pa.DataType) -> pa.DataType | None:
    """Return ``shape`` with another type of single values that suits ``value``, if there is one."""
    values, kind = [value], shape
    while pa.types.is_list(kind) or pa.types.is_map(kind):
        values, kind = items_in(values, kind), item_type(kind)
    if pa.types.is_struct(kind) or not values:
        return None
    inference = Inference(by_majority=True)
    inference.add([{"": element} for element in values])
    leaf = _storable_value(inference.open_fields().field(0).type)
    return None if leaf is None or leaf == JSON else with_values(shape, lambda *_: leaf)


def _with_item(kind: pa.DataType, item: pa.DataType) -> pa.DataType:
    container: pa.DataType = pa.map_(pa.string(), item) if pa.types.is_map(kind) else pa.list_(item)
    return container


def with_values(kind: Any, change: Callable[[str, Any], Any], path: str | None = None) -> Any:  # noqa: ANN401  any Arrow type
    """Return a type in which ``change`` has replaced the type of each column of single values."""
    if pa.types.is_struct(kind):
        prefix = "" if path is None else f"{path}."
        return pa.struct(
            {field.name: with_values(field.type, change, prefix + field.name) for field in kind}
        )
    if pa.types.is_nested(kind):
        return _with_item(kind, with_values(item_type(kind), change, path))
    return change(path or "", kind)


def paths_of(fields: pa.Schema) -> frozenset[str]:
    """Return the path of each column of single values, such as ``items.price``."""
    return frozenset(".".join(filter(None, path)) for path, _ in _leaves(pa.struct(fields), ()))


def extended(known: pa.Schema, found: pa.Schema, origin: Origin) -> pa.Schema:
    """Return ``known`` with those new fields of ``found`` that have a type and find room."""
    room = MAX_COLUMNS - width(pa.struct(known))

    def add_extra(field: pa.Field[Any], depth: int, _siblings: _Siblings) -> pa.DataType | None:
        nonlocal room
        is_last_resort = depth == 1 and field.name == OTHER_FIELDS
        # A struct only leads to extra columns, and is new here if a user has just dropped it.
        if pa.types.is_struct(leaf_type(field.type)) or not has_short_comment(field.name):
            return None
        if room + SPARE_COLUMNS <= 0 and not is_last_resort:
            return None
        room -= width(field.type)
        kind: pa.DataType = field.type
        return kind

    def add(field: pa.Field[Any], depth: int, siblings: _Siblings) -> pa.DataType | None:
        nonlocal room
        inner_room = room - MAX_COLUMNS // TOP_ONE_IN if origin is Origin.INFERRED else room
        if room <= 0 or not can_name(field.name):
            return None
        if depth > 1 and (inner_room <= 0 or _is_full(siblings, origin)):
            return None
        kind = _storable(field.type, depth, origin)
        if kind is not None:
            kind = kind if width(kind) <= max(1, inner_room) else JSON
            room -= width(kind)
        return kind

    adder = add_extra if origin is Origin.EXTRA else add
    return as_schema(_merged(pa.struct(known), pa.struct(found), adder, 1))


def _is_full(fields: _Siblings, origin: Origin) -> bool:
    """Return whether an object may have data as its keys, and has enough columns for those."""
    if origin is not Origin.INFERRED:
        return False
    if not MANY_FIELDS <= len(fields) < MAX_OBJECT_FIELDS:
        return len(fields) >= MAX_OBJECT_FIELDS
    # The widest field may be such an object itself, which is not the fault of this one.
    widths = list(map(width, fields.values()))
    return sum(widths) - max(widths) >= MAX_OBJECT_FIELDS


def with_untyped(known: pa.Schema, found: pa.Schema) -> pa.Schema:
    """Add the fields that have only been null or empty, so that a null in them is no misfit."""

    def add(field: pa.Field[Any], depth: int, _siblings: _Siblings) -> pa.DataType | None:
        is_untyped = _storable(field.type, depth, Origin.INFERRED) is None
        return pa.null() if is_untyped and can_name(field.name) else None

    return as_schema(_merged(pa.struct(known), pa.struct(found), add, 1))


def width(kind: Any) -> int:  # noqa: ANN401  any Arrow type
    """Count the columns of single values that a type needs."""
    if pa.types.is_struct(kind):
        return sum(width(field.type) for field in kind)
    if pa.types.is_map(kind):
        return 1 + width(kind.item_type)
    return width(kind.value_type) if pa.types.is_list(kind) else 1


def check_given(given: pa.Schema, known: pa.Schema) -> None:
    """Raise InvalidRequest unless each field of a caller's schema can get the type that it has."""
    wanted = dict(_leaves(pa.struct(given), ()))
    stored = dict(_leaves(pa.struct(extended(known, given, Origin.DECLARED)), ()))
    for path, kind in wanted.items():
        name = ".".join(filter(None, path))
        widened = _storable_value(kind)
        if (
            widened is None
            or pa.types.is_temporal(kind) != pa.types.is_temporal(widened)
            or (pa.types.is_decimal(kind) and widened == JSON)
        ):
            raise InvalidRequest(
                f"the schema gives the field {name!r} the type {kind}, which Iceberg or Spark "
                "lacks: use string, a timestamp in microseconds, or a decimal of up to 38 digits"
            )
        if path not in stored:
            raise InvalidRequest(
                f"the table has the field {name!r} in another shape than the schema, or has no "
                "room for it: change the schema, or use another table"
            )
        if stored[path] not in (kind, widened):
            raise InvalidRequest(
                f"the field {name!r} has the type {stored[path]} in the table, and {kind} in the "
                "schema: change the schema, rename the column, or use another table"
            )


def _leaves(kind: Any, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], pa.DataType]]:  # noqa: ANN401  any Arrow type
    if pa.types.is_struct(kind) and (len(kind) or not path):
        for field in kind:
            yield from _leaves(field.type, (*path, field.name))
    elif pa.types.is_map(kind) and kind.key_type == pa.string():
        yield from _leaves(kind.item_type, (*path, "", ""))
    elif pa.types.is_list(kind):
        yield from _leaves(kind.value_type, (*path, ""))
    else:
        yield path, kind


def _merged(known: Any, found: Any, add: _Adder, depth: int) -> Any:  # noqa: ANN401  any Arrow type
    """Return ``known`` with what ``add`` makes of each field that only ``found`` has."""
    if pa.types.is_struct(known) and pa.types.is_struct(found):
        fields = {field.name: field.type for field in known}
        for field in found:
            if field.name in fields:
                fields[field.name] = _merged(fields[field.name], field.type, add, depth + 1)
            elif (kind := add(field, depth, fields)) is not None:
                fields[field.name] = kind
        return pa.struct(fields)
    if pa.types.is_map(known) and pa.types.is_map(found):
        return pa.map_(pa.string(), _merged(known.item_type, found.item_type, add, depth + 1))
    if pa.types.is_list(known) and pa.types.is_list(found):
        return pa.list_(_merged(known.value_type, found.value_type, add, depth + 1))
    return known


def _storable(kind: Any, depth: int, origin: Origin) -> pa.DataType | None:  # noqa: ANN401  any Arrow type
    """Return the type of a new column, or None while the values have not shown theirs."""
    if not pa.types.is_nested(kind):
        return _storable_value(kind)
    if depth >= MAX_DEPTH:
        return JSON
    if pa.types.is_struct(kind):
        has_data_as_keys = origin is Origin.INFERRED and len(kind) > MAX_OBJECT_FIELDS
        if has_data_as_keys or not all(can_name(field.name) for field in kind):
            return JSON
        fields: _Siblings = {}
        for field in kind:
            if _is_full(fields, origin):
                break
            if (inner := _storable(field.type, depth + 1, origin)) is not None:
                fields[field.name] = inner
        return pa.struct(fields.items()) if fields else None
    item = _storable(item_type(kind), depth + 1, origin)
    return None if item is None else _with_item(kind, item)


def _storable_value(kind: Any) -> pa.DataType | None:  # noqa: ANN401  any Arrow type
    """Choose the widest type of each kind, so that Avro's promotions need no change of a column."""
    if kind == pa.uint64():
        return LARGE_INTEGER
    if pa.types.is_timestamp(kind):
        # Nanoseconds need version 3 of Iceberg's format, so their count is stored.
        return pa.int64() if kind.unit == "ns" else pa.timestamp("us", "UTC" if kind.tz else None)
    if pa.types.is_decimal(kind):
        fits = 0 <= kind.scale <= kind.precision <= DECIMAL_DIGITS
        return pa.decimal128(DECIMAL_DIGITS, kind.scale) if fits else JSON
    choices: list[tuple[bool, pa.DataType]] = [
        (pa.types.is_integer(kind), pa.int64()),
        (pa.types.is_floating(kind), pa.float64()),
        (pa.types.is_date(kind), pa.date32()),
        (kind in (pa.bool_(), JSON), kind),
        (kind in (pa.binary(), pa.large_binary(), pa.binary_view()), pa.binary()),
        (kind in (pa.string(), pa.large_string(), pa.string_view()), pa.string()),
        # Spark cannot open a table that has a time of day, and Iceberg has no durations.
        (pa.types.is_time(kind) or pa.types.is_duration(kind), pa.string()),
    ]
    return next((stored for applies, stored in choices if applies), None)
