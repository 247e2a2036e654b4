"""Infers a schema from JSON payloads.

Arrow's own inference gives up at the first conflict and takes some strings for times. This one
chooses the type that most values of a field have, so that only the odd payloads do not fit.
"""

from __future__ import annotations

from codecs import BOM_UTF8
from collections import Counter
from collections.abc import Iterable

import msgspec
import pyarrow as pa

from woodpecker.errors import InvalidRequest

MAX_FIELDS = 2_000
# Arrow's C interface refuses types that are nested more than 64 levels deep.
MAX_DEPTH = 32

_SCALARS: dict[type, pa.DataType] = {
    bool: pa.bool_(),
    int: pa.int64(),
    float: pa.float64(),
    str: pa.string(),
}


class _Shape:
    """Describes the values that were found at one place in the payloads."""

    __slots__ = ("counts", "fields", "item")

    def __init__(self) -> None:
        self.counts: dict[type, int] = {}
        self.fields: dict[str, _Shape] = {}
        self.item: _Shape | None = None


class Inference:
    """Counts the types of the values in each field."""

    def __init__(self) -> None:
        self._shape = _Shape()
        self._fields = 0

    def add(self, payloads: Iterable[bytes | None]) -> None:
        """Count the values of these payloads. Raises: InvalidRequest: there are too many fields."""
        for payload in payloads:
            try:
                value = msgspec.json.decode((payload or b"").removeprefix(BOM_UTF8))
            except (msgspec.DecodeError, ValueError, RecursionError):
                # Reading reports this payload.
                continue
            if type(value) is dict:
                self._count(self._shape, value, 0)

    def schema(self) -> pa.Schema:
        """Return the fields in the order in which they first appeared."""
        return pa.schema([(name, _type_of(shape)) for name, shape in self._shape.fields.items()])

    def _count(self, shape: _Shape, value: object, depth: int) -> None:
        if value is None or depth > MAX_DEPTH:
            return
        kind = type(value)
        shape.counts[kind] = shape.counts.get(kind, 0) + 1
        if type(value) is dict:
            for name, item in value.items():
                if name not in shape.fields:
                    self._count_field()
                    shape.fields[name] = _Shape()
                self._count(shape.fields[name], item, depth + 1)
        elif type(value) is list:
            shape.item = shape.item or _Shape()
            for item in value:
                self._count(shape.item, item, depth + 1)

    def _count_field(self) -> None:
        self._fields += 1
        if self._fields > MAX_FIELDS:
            raise InvalidRequest(
                f"the payloads have more than {MAX_FIELDS} different fields: give a schema with "
                "those that you need and unknown_fields='ignore', or use payload='text'"
            )


def _type_of(shape: _Shape | None) -> pa.DataType:
    if shape is None or not shape.counts:
        return pa.string()
    votes = Counter[type]()
    for kind, count in shape.counts.items():
        votes[float if kind is int and float in shape.counts else kind] += count
    # In a tie, the type that came first wins.
    kind = max(votes, key=votes.__getitem__)
    if kind is dict:
        # Parquet and DuckDB have no struct without fields.
        fields = shape.fields or {"_": _Shape()}
        return pa.struct([(name, _type_of(inner)) for name, inner in fields.items()])
    return pa.list_(_type_of(shape.item)) if kind is list else _SCALARS[kind]
