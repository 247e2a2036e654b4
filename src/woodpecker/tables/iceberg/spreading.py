"""Keeps regular JSON on the fast path after its table has gained extra columns.

Arrow's parser knows only the fields themselves. It reads a field that has both a ``long`` and a
``double`` column as ``double``, and its whole numbers are then moved, as ``placing.py`` would do.
"""

from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from woodpecker.tables.arrow.rows import Column
from woodpecker.tables.iceberg.core.names import extra_name, parse_extra
from woodpecker.tables.iceberg.fields import label_of

_DOUBLE = label_of(pa.float64())


def without_extras(kind: Any, given: frozenset[str], prefix: str = "") -> Any:  # noqa: ANN401  any Arrow type
    """Return the type that the parser reads. The paths in ``given`` keep their types."""
    if pa.types.is_list(kind):
        return pa.list_(without_extras(kind.value_type, given, prefix))
    if not pa.types.is_struct(kind):
        return kind
    types = {field.name: field.type for field in kind}
    fields: dict[str, Any] = {}
    for name, inner in types.items():
        is_widened = inner == pa.int64() and types.get(extra_name(name, _DOUBLE)) == pa.float64()
        if is_widened and prefix + name not in given:
            fields[name] = pa.float64()
        elif parse_extra(name) is None:
            fields[name] = without_extras(inner, given, f"{prefix}{name}.")
    return pa.struct(fields)


def spread(parsed: dict[str, Any], fields: Any, count: int) -> list[Column]:  # noqa: ANN401  a schema or a struct
    """Return a column for each of ``fields``, given those that were parsed without the extras."""
    for field in fields:
        numbers = parsed.get(field.name)
        if field.type == pa.int64() and numbers is not None and numbers.type == pa.float64():
            is_whole, null = pc.equal(pc.floor(numbers), numbers), pa.scalar(None, pa.float64())
            parsed[field.name] = pc.if_else(is_whole, numbers, null)
            parsed[extra_name(field.name, _DOUBLE)] = pc.if_else(is_whole, null, numbers)
    return [
        _as_type(parsed[field.name], field.type)
        if field.name in parsed
        else pa.nulls(count, field.type)
        for field in fields
    ]


def _as_type(column: Any, kind: Any) -> Any:  # noqa: ANN401  any array and type
    if column.type == kind:
        return column
    if pa.types.is_struct(kind):
        inner = dict(zip(column.type.names, column.flatten(), strict=True))
        mask = column.is_null() if column.null_count else None
        children = spread(inner, kind, len(column))
        return pa.StructArray.from_arrays(children, fields=list(kind), mask=mask)
    if pa.types.is_list(kind):
        items = _as_type(column.values, kind.value_type)
        return pa.Array.from_buffers(
            kind, len(column), column.buffers()[:2], offset=column.offset, children=[items]
        )
    return column.cast(kind)
