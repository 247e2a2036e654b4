"""Infers a schema from JSON payloads.

Arrow's own inference gives up at the first conflict and takes some strings for times. This one
keeps the first type that it sees, so that the payload that disagrees is reported with its position.
"""

from __future__ import annotations

from codecs import BOM_UTF8
from collections.abc import Iterable
from typing import Any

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


class Inference:
    """Collects the shape of payloads: a scalar's class, a dict of shapes, or a list of one shape."""

    def __init__(self) -> None:
        self._shape: dict[str, Any] = {}
        self._fields = 0

    def add(self, payloads: Iterable[bytes | None]) -> None:
        """Widen the schema for these payloads. Raises: InvalidRequest: there are too many fields."""
        for payload in payloads:
            try:
                value = msgspec.json.decode((payload or b"").removeprefix(BOM_UTF8))
            except (msgspec.DecodeError, ValueError, RecursionError):
                # Reading reports this payload.
                continue
            self._widen(self._shape, value, 0)

    def schema(self) -> pa.Schema:
        """Return the fields in the order in which they first appeared."""
        return pa.schema([(name, _type_of(shape)) for name, shape in self._shape.items()])

    def _widen(self, shape: object, value: object, depth: int) -> object:
        if value is None or depth > MAX_DEPTH:
            return shape
        if shape is None:
            shape = {} if type(value) is dict else [None] if type(value) is list else type(value)
        if isinstance(shape, dict) and isinstance(value, dict):
            for name, item in value.items():
                if name not in shape:
                    self._count_field()
                elif shape[name] is type(item):
                    continue
                shape[name] = self._widen(shape.get(name), item, depth + 1)
        elif isinstance(shape, list) and isinstance(value, list):
            for item in value:
                shape[0] = self._widen(shape[0], item, depth + 1)
        return float if shape is int and type(value) is float else shape

    def _count_field(self) -> None:
        self._fields += 1
        if self._fields > MAX_FIELDS:
            raise InvalidRequest(
                f"the payloads have more than {MAX_FIELDS} different fields: give a schema with "
                "those that you need and unknown_fields='ignore', or use payload='text'"
            )


def _type_of(shape: object) -> pa.DataType:
    if isinstance(shape, dict):
        # Parquet and DuckDB have no struct without fields.
        fields = shape or {"_": None}
        return pa.struct([(name, _type_of(inner)) for name, inner in fields.items()])
    if isinstance(shape, list):
        return pa.list_(_type_of(shape[0]))
    return _SCALARS[shape] if isinstance(shape, type) else pa.string()
