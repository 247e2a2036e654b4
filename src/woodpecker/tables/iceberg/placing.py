"""Finds another column for each value that does not fit the column of its field.

A number, or a value of Avro, goes into a second column of its own type. Anything else goes into a
column of JSON text beside the field's. The fields that have no column share one in their object.
"""

from collections.abc import Callable
from dataclasses import field
from functools import partial
from typing import Any, Protocol

import pyarrow as pa

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.tables.arrow.builders import Options, scalar_builder
from woodpecker.tables.arrow.misfits import Misfit, wrong_value
from woodpecker.tables.arrow.scalars import REFUSED, json_text
from woodpecker.tables.arrow.schemas import as_schema
from woodpecker.tables.iceberg.core.names import AS_JSON, OTHER_FIELDS, extra_name, parse_extra
from woodpecker.tables.iceberg.fields import JSON, item_type, label_of, leaf_type, type_to_hold
from woodpecker.tables.schemas.avro_types import OutOfRangeTime

MOST_TYPED_EXTRAS = 4


@dataclass(slots=True)
class _Row:
    is_declared: bool
    misfits: list[Misfit] = field(default_factory=list)


class _Unfit(Exception):
    """A column cannot take a value. Without ``explain``, nothing is wrong but a lack of columns."""

    def __init__(self, value: object, explain: Callable[[], Misfit] | None = None) -> None:
        self.value = value
        self.explain = explain


class _Column(Protocol):
    def place(self, value: Any, row: _Row) -> object:  # noqa: ANN401  any decoded value
        """Return the value as the builders need it. Raises: _Unfit."""

    def wanted(self) -> pa.DataType | None:
        """Return the columns that were missing inside this one since the last call."""


class Placer:
    """Rewrites payloads for the fields of one table.

    Args:
        given: the paths whose types the user has chosen. Their values get no second type.
    """

    def __init__(self, fields: pa.Schema, options: Options, given: frozenset[str]) -> None:
        self._root = _Object(pa.struct(fields), "", options, given)

    def place(self, payload: dict[str, Any], *, is_declared: bool) -> tuple[Any, list[Misfit]]:
        """Return the payload with such values under the names of their columns, and its errors.

        With ``is_declared``, a schema vouches for the types, so a change of type is no error.
        """
        row = _Row(is_declared)
        try:
            return self._root.place(payload, row), row.misfits
        except _Unfit:
            return payload, []

    def wanted(self) -> pa.Schema | None:
        """Return the missing columns, if any. Add them, and then place the payloads again.

        Each column is asked for only once. After that, values take the next best one.
        """
        kind = self._root.wanted()
        return None if kind is None else as_schema(kind)


def _column(kind: pa.DataType, path: str, options: Options, given: frozenset[str]) -> _Column:
    if pa.types.is_struct(kind):
        return _Object(kind, f"{path}.", options, given)
    if pa.types.is_nested(kind):
        return _Items(kind, path, _column(item_type(kind), path, options, given))
    return _Scalar(kind, path, options)


class _Scalar:
    def __init__(self, kind: pa.DataType, path: str, options: Options) -> None:
        self._builder = scalar_builder(kind, path, options)

    def place(self, value: object, _row: _Row) -> object:
        try:
            self._builder.convert(value)
        except REFUSED as error:
            raise _Unfit(value, partial(self._builder.misfit, value, error)) from None
        return value

    def wanted(self) -> None:
        return None


class _Items:
    def __init__(self, kind: pa.DataType, path: str, item: _Column) -> None:
        self._kind = kind
        self._path = path
        self._item = item
        self._is_map = pa.types.is_map(kind)

    def place(self, value: Any, row: _Row) -> object:  # noqa: ANN401  any decoded value
        if type(value) not in ((dict,) if self._is_map else (list, tuple)):
            raise _Unfit(value, partial(wrong_value, self._path, value, self._kind))
        items = value.values() if self._is_map else value
        placed = [None if element is None else self._item.place(element, row) for element in items]
        return dict(zip(value, placed, strict=True)) if self._is_map else placed

    def wanted(self) -> pa.DataType | None:
        if (item := self._item.wanted()) is None:
            return None
        kind: pa.DataType = pa.map_(pa.string(), item) if self._is_map else pa.list_(item)
        return kind


class _Object:
    def __init__(self, kind: Any, prefix: str, options: Options, given: frozenset[str]) -> None:  # noqa: ANN401  a struct
        self._kind = kind
        self._prefix = prefix
        self._options = options
        self._given = given
        self._types: dict[str, pa.DataType] = {child.name: child.type for child in kind}
        self._columns: dict[str, _Column] = {}
        self._typed_extras: dict[str, dict[str, _Column]] = {}
        for name, inner in self._types.items():
            if (extra := parse_extra(name)) is None:
                self._columns[name] = self._new_column(name, inner)
            elif inner != JSON:
                self._typed_extras.setdefault(extra[0], {})[name] = self._new_column(name, inner)
        self._wanted: dict[str, pa.DataType] = {}
        self._asked: set[str] = set()

    def place(self, value: Any, row: _Row) -> object:  # noqa: ANN401  any decoded value
        if type(value) is not dict:
            raise _Unfit(value, partial(wrong_value, self._prefix[:-1], value, self._kind))
        placed: dict[str, object] = {}
        others: dict[str, object] = {}
        for name, item in value.items():
            if item is None:
                continue
            if name not in self._columns:
                (others if _has_json({name: item}) else placed)[name] = item
                continue
            try:
                placed[name] = self._columns[name].place(item, row)
            except _Unfit as unfit:
                if (column := self._other_column(name, item, unfit, row)) is None:
                    others[name] = item
                else:
                    placed[column] = item
        if others:
            if not self._has(OTHER_FIELDS, JSON):
                raise _Unfit(value)
            placed[OTHER_FIELDS] = others
        return placed

    def wanted(self) -> pa.StructType | None:
        inner = {name: column.wanted() for name, column in self._columns.items()}
        found = {name: kind for name, kind in inner.items() if kind is not None} | self._wanted
        self._asked.update(self._wanted)
        self._wanted = {}
        return pa.struct(found.items()) if found else None

    def _new_column(self, name: str, kind: pa.DataType) -> _Column:
        return _column(kind, self._prefix + name, self._options, self._given)

    def _other_column(self, name: str, value: object, unfit: _Unfit, row: _Row) -> str | None:
        is_given = self._prefix + name in self._given
        if not is_given and (typed := self._typed_column(name, value, row)) is not None:
            return typed
        if not _has_json(value):
            # The builder says what is wrong with it.
            return name
        is_valid = row.is_declared and not is_given and not isinstance(unfit.value, OutOfRangeTime)
        if unfit.explain is not None and not is_valid:
            row.misfits.append(unfit.explain())
        as_json = extra_name(name, AS_JSON)
        return as_json if self._has(as_json, JSON) else None

    def _typed_column(self, name: str, value: object, row: _Row) -> str | None:
        known = self._typed_extras.get(name, {})
        for extra, column in known.items():
            if _fits(column, value):
                return extra
        own = self._types[name]
        if len(known) >= MOST_TYPED_EXTRAS or not (row.is_declared or _is_numeric(own)):
            return None
        # Inferring a type is slow, and text is what most often stands in the place of a number.
        kind = type_to_hold(value, own) if row.is_declared or type(value) is not str else None
        if kind is None or not (row.is_declared or _is_numeric(kind)):
            return None
        extra = extra_name(name, label_of(kind))
        is_new = extra not in self._types and _fits(self._new_column(extra, kind), value)
        return extra if is_new and self._has(extra, kind) else None

    def _has(self, name: str, kind: pa.DataType) -> bool:
        """Return whether a column exists, or will be asked for."""
        if name in self._types or name in self._asked:
            return self._types.get(name) == kind
        self._wanted[name] = kind
        return True


def _fits(column: _Column, value: object) -> bool:
    try:
        column.place(value, _Row(is_declared=False))
    except _Unfit:
        return False
    return True


def _has_json(value: object) -> bool:
    try:
        json_text(value)
    except REFUSED:
        return False
    return True


def _is_numeric(kind: pa.DataType) -> bool:
    leaf = leaf_type(kind)
    return pa.types.is_integer(leaf) or pa.types.is_floating(leaf) or pa.types.is_decimal(leaf)
