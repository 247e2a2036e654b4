"""Builds columns from decoded payloads. A value that does not fit costs only its own cell."""

from bisect import bisect_right
from collections.abc import Callable, Iterable
from itertools import accumulate, chain, repeat
from typing import Any, Protocol

import pyarrow as pa
import pyarrow.compute as pc

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.tables.arrow.inference import Fields
from woodpecker.tables.arrow.misfits import Cause, Misfit, Misfits, wrong_value
from woodpecker.tables.arrow.notices import Notices
from woodpecker.tables.arrow.rows import Column
from woodpecker.tables.arrow.scalars import ScalarBuilder
from woodpecker.tables.schemas.avro_types import RECORD_NAME

OTHER_FIELDS = "other_fields"
_NAME_OMITTED = "is left out. Add it to the schema as a string to tell the types of records apart"


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """Holds what all builders of a table share. ``is_given`` is false for an inferred schema.

    With ``may_omit_names``, the schema need not have the fields that hold the names of records.
    With ``is_exact``, a value that would become text or lose precision does not fit.
    ``is_strict`` takes the path and type of a column, and says whether that refuses values of other
    types, such as a string for a date.
    """

    notices: Notices
    is_given: bool
    ignore_unknown: bool
    may_omit_names: bool = False
    is_exact: bool = False
    is_strict: Callable[[str, pa.DataType], bool] | None = None


class _Builder(Protocol):
    def build(self, values: list[Any]) -> tuple[Column, Misfits]: ...


class PayloadBuilder:
    """Builds a column for each field of the payloads. Raises: InvalidRequest: an unsupported type."""

    def __init__(self, fields: Fields, options: Options) -> None:
        self._objects = _Objects(fields.schema, "", options)
        self._others = _builder(pa.string(), OTHER_FIELDS, options) if fields.has_others else None

    def build(self, payloads: list[dict[str, Any] | None]) -> tuple[list[Column], Misfits]:
        """Return the columns, which are null in the rows whose payload is None."""
        objects = [payload or {} for payload in payloads]
        columns, misfits = self._objects.build(objects)
        if self._others is None:
            misfits += self._objects.unknown_fields(objects)
        else:
            names = self._objects.names
            others = [{name: obj[name] for name in obj if name not in names} for obj in objects]
            column, found = self._others.build([extra or None for extra in others])
            columns.append(column)
            misfits += found
        # A tombstone need not have the required fields.
        return columns, [pair for pair in misfits if payloads[pair[0]] is not None]


def _builder(kind: pa.DataType, path: str, options: Options) -> _Builder:
    if isinstance(kind, pa.StructType):
        return _StructBuilder(kind, path, options)
    if isinstance(kind, pa.MapType):
        if kind.key_type == pa.string():
            return _MapBuilder(kind, path, options)
    elif isinstance(kind, pa.ListType):
        return _ListBuilder(kind, path, options)
    return scalar_builder(kind, path, options)


def scalar_builder(kind: pa.DataType, path: str, options: Options) -> ScalarBuilder:
    """Return the builder for a column of single values. Raises: InvalidRequest."""
    return ScalarBuilder(
        kind,
        path,
        options.notices,
        is_given=options.is_given,
        is_exact=options.is_exact,
        is_strict=options.is_strict is not None and options.is_strict(path, kind),
    )


class _Objects:
    """Builds the columns for the fields of payloads, or of the objects at one place in them."""

    def __init__(self, fields: Iterable[pa.Field[Any]], prefix: str, options: Options) -> None:
        self._fields = [
            (field, _builder(field.type, prefix + field.name, options)) for field in fields
        ]
        self._prefix = prefix
        self._options = options
        self.names = frozenset(field.name for field, _ in self._fields)

    def build(self, objects: list[dict[str, Any]]) -> tuple[list[Column], Misfits]:
        columns = []
        misfits: Misfits = []
        for field, builder in self._fields:
            values = list(map(dict.get, objects, repeat(field.name)))
            column, found = builder.build(values)
            columns.append(column)
            misfits += found
            if column.null_count and not field.nullable:
                reason = f"the required field {self._prefix + field.name!r} is missing or null"
                missing = Misfit(Cause.WRONG_TYPE, reason)
                misfits += [(row, missing) for row, value in enumerate(values) if value is None]
        return columns, misfits

    def unknown_fields(self, objects: list[dict[str, Any]]) -> Misfits:
        if self._options.ignore_unknown:
            return []
        names = set[str]().union(*objects) - self.names
        if self._options.may_omit_names and RECORD_NAME in names:
            names.remove(RECORD_NAME)
            self._options.notices.warn(self._prefix + RECORD_NAME, _NAME_OMITTED)
        unknown = {
            name: Misfit(
                Cause.UNKNOWN_FIELD, f"the field {self._prefix + name!r} is not in the schema"
            )
            for name in names
        }
        if not unknown:
            return []
        return [
            (row, unknown[name])
            for row, obj in enumerate(objects)
            for name in obj
            if name in unknown
        ]


class _NestedBuilder:
    """Builds a column from the values that are containers of the right kind, and then adds nulls."""

    containers: tuple[type, ...] = (dict,)

    def __init__(self, kind: pa.DataType, path: str) -> None:
        self._kind: Any = kind
        self._path = path

    def build(self, values: list[Any]) -> tuple[Column, Misfits]:
        containers = self.containers
        if set(map(type, values)).issubset(containers):
            return self._build(values)
        rows: list[int] = []
        indexes: list[int | None] = [None] * len(values)
        misfits: Misfits = []
        for row, value in enumerate(values):
            if type(value) in containers:
                indexes[row] = len(rows)
                rows.append(row)
            elif value is not None:
                misfits.append((row, wrong_value(self._path, value, self._kind)))
        column, found = self._build([values[row] for row in rows])
        misfits += [(rows[at], misfit) for at, misfit in found]
        return column.take(pa.array(indexes, pa.int32())), misfits

    def _build(self, values: list[Any]) -> tuple[Column, Misfits]:
        raise NotImplementedError


class _StructBuilder(_NestedBuilder):
    def __init__(self, kind: pa.StructType, path: str, options: Options) -> None:
        super().__init__(kind, path)
        self._objects = _Objects(kind, f"{path}.", options)

    def _build(self, values: list[Any]) -> tuple[Column, Misfits]:
        columns, misfits = self._objects.build(values)
        no_nulls: list[Any] = [None]
        column = pa.Array.from_buffers(self._kind, len(values), no_nulls, children=columns)
        for field, inner in zip(self._kind, columns, strict=True):
            if inner.null_count and not field.nullable:
                column = pc.if_else(inner.is_valid(), column, pa.scalar(None, self._kind))
        return column, misfits + self._objects.unknown_fields(values)


class _ListBuilder(_NestedBuilder):
    containers = (list, tuple)

    def __init__(self, kind: pa.ListType[Any], path: str, options: Options) -> None:
        super().__init__(kind, path)
        self._items = _builder(kind.value_type, path, options)

    def _build(self, values: list[Any]) -> tuple[Column, Misfits]:
        offsets, items, misfits = _flattened(values, self._items)
        return pa.ListArray.from_arrays(offsets, items, type=self._kind), misfits


class _MapBuilder(_NestedBuilder):
    def __init__(self, kind: pa.MapType[Any, Any], path: str, options: Options) -> None:
        super().__init__(kind, path)
        self._items = _builder(kind.item_type, path, options)
        self._options = options

    def _build(self, values: list[Any]) -> tuple[Column, Misfits]:
        if self._options.may_omit_names and any(RECORD_NAME in obj for obj in values):
            self._options.notices.warn(f"{self._path}.{RECORD_NAME}", _NAME_OMITTED)
            values = [{key: obj[key] for key in obj if key != RECORD_NAME} for obj in values]
        offsets, items, misfits = _flattened(list(map(dict.values, values)), self._items)
        keys = pa.array(list(chain.from_iterable(values)), pa.string())
        maps: Any = pa.MapArray
        return maps.from_arrays(offsets, keys, items, type=self._kind), misfits


def _flattened(groups: list[Any], builder: _Builder) -> tuple[Any, Column, Misfits]:
    """Return the offsets of the groups, a column of all their items, and the misfits by group."""
    offsets = list(accumulate(map(len, groups), initial=0))
    items, found = builder.build(list(chain.from_iterable(groups)))
    misfits = [(bisect_right(offsets, at) - 1, misfit) for at, misfit in found]
    return pa.array(offsets, pa.int32()), items, misfits
