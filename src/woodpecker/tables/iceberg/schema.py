"""Maps the fields of payloads to the columns of an Iceberg schema, and back.

A column whose name or type does not tell its field says so in its comment. The schema is therefore
all that a sink needs, and one commit of the catalog changes it.
"""

from collections.abc import Iterable, Iterator
from itertools import count
from typing import Any

import pyarrow as pa
from pyiceberg import types
from pyiceberg.io.pyarrow import PYARROW_PARQUET_FIELD_ID_KEY
from pyiceberg.schema import Schema
from pyiceberg.table.update.schema import UpdateSchema

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest
from woodpecker.tables.arrow.rows import TIME, Column
from woodpecker.tables.iceberg.core.names import (
    column_name,
    comment_for,
    is_partial,
    partial_comment,
    source_of,
    split_fields,
)
from woodpecker.tables.iceberg.fields import JSON, item_type, label_of, leaf_type
from woodpecker.tables.iceberg.ports import Batch

_VALUES: dict[pa.DataType, types.PrimitiveType] = {
    pa.bool_(): types.BooleanType(),
    pa.int32(): types.IntegerType(),
    pa.int64(): types.LongType(),
    pa.float64(): types.DoubleType(),
    pa.string(): types.StringType(),
    pa.binary(): types.BinaryType(),
    pa.date32(): types.DateType(),
    pa.timestamp("us"): types.TimestampType(),
    TIME: types.TimestamptzType(),
}
_ARROW_TYPES = {kind: arrow for arrow, kind in _VALUES.items()}
# Engines add columns of these names to every Iceberg table.
_METADATA_COLUMNS = (
    "_file", "_pos", "_deleted", "_spec_id", "_partition", "_row_id",
    "_last_updated_sequence_number", "_change_type", "_change_ordinal", "_commit_snapshot_id",
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Layout:
    """Says how rows are stored in the files of one schema.

    Attributes:
        own: the columns that every message has.
        fields: the fields of payloads that have a column, under their names in the payloads.
        stored: both, in that order, under the names and with the ids of their columns.
        unfilled: the columns that stay null, because no payload converts to their type.
    """

    own: pa.Schema
    fields: pa.Schema
    stored: pa.Schema
    unfilled: tuple[str, ...]

    @property
    def field_names(self) -> dict[str, str]:
        """The name of each field in the payloads, by the name of its column."""
        return dict(zip(self.stored.names[len(self.own) :], self.fields.names, strict=True))

    def arrange(self, batch: Batch) -> pa.RecordBatch:
        """Return the rows as they are stored."""
        fields = _children(batch.fields, pa.struct(self.fields))
        columns = zip(
            [*batch.own.columns, *fields], [*self.own, *self.fields], self.stored, strict=True
        )
        arranged = [_arranged(column, source.type, to.type) for column, source, to in columns]
        return pa.RecordBatch.from_arrays(arranged, schema=self.stored)


def layout_of(schema: Schema, own: pa.Schema) -> Layout:
    """Read a table's schema. Raises: InvalidRequest: the sink cannot write to it."""
    _refuse_required(schema)
    unfilled: list[str] = []
    by_name = {column.name: column for column in schema.fields}
    stored = []
    for wanted in own:
        column = by_name.get(wanted.name)
        found = None if column is None else _read(column, unfilled)
        if found is None or found[0] != wanted.type:
            has = "no such column" if column is None else f"the type {column.field_type}"
            raise InvalidRequest(
                f"the sink needs the column {wanted.name!r} of type "
                f"{_iceberg_type(wanted.type, count(1))}, but the table has {has}: "
                "if the column was changed, undo that, or else name a new table"
            )
        stored.append(found[1])
    others = [column for column in schema.fields if column.name not in _reserved(own)]
    fields, stored_fields = _read_all(others, unfilled)
    return Layout(own, pa.schema(fields), pa.schema(stored + stored_fields), tuple(unfilled))


def new_schema(own: pa.Schema, fields: pa.Schema) -> Schema:
    """Return the schema of a new table."""
    ids = count(1)
    columns = [_new_column(field, field.name, ids) for field in own]
    return Schema(*columns, *_new_columns(fields, own.names, ids, _reserved(own)))


def add_columns(
    update: UpdateSchema, schema: Schema, own: pa.Schema, wanted: pa.Schema, taken: Iterable[str]
) -> None:
    """Add a column for each field of ``wanted`` that has none. No column gets a ``taken`` name."""
    _add_to(update, (), schema.as_struct(), pa.struct(wanted), list(taken), _reserved(own))


@dataclass(frozen=True, slots=True)
class Renaming:
    """The new name and comment of the column at ``path``."""

    path: tuple[str, ...]
    name: str
    comment: str


def renamings(
    schema: Schema, own: pa.Schema, wanted: pa.Schema, taken: Iterable[str]
) -> list[Renaming]:
    """Name each column after its type if ``wanted`` has others for its field's valid values [C1050].

    Iceberg cannot change ``long`` to ``double``. Under the field's name, the column would give
    ``sum(total)`` a wrong result, whereas a missing column fails the query.
    """
    return list(_renamings((), schema.as_struct(), pa.struct(wanted), list(taken), _reserved(own)))


def _reserved(own: pa.Schema) -> tuple[str, ...]:
    return (*own.names, *_METADATA_COLUMNS)


def _refuse_required(schema: Schema) -> None:
    for field_id in sorted(schema.field_ids):
        name = schema.find_column_name(field_id) or ""
        parent = schema.find_field(name.rpartition(".")[0]) if name.endswith(".key") else None
        is_map_key = parent is not None and isinstance(parent.field_type, types.MapType)
        if schema.find_field(field_id).required and not is_map_key:
            raise InvalidRequest(
                f"its column {name!r} is required, but any message may lack a value: "
                "make the column optional, or name a new table"
            )


# --- from Iceberg to Arrow ---


def _read_all(
    columns: Iterable[types.NestedField], unfilled: list[str]
) -> tuple[list[pa.Field[Any]], list[pa.Field[Any]]]:
    fields: dict[str, pa.DataType] = {}
    stored = []
    for column in columns:
        name, _ = source_of(column.name, column.doc)
        if name not in fields and (found := _read(column, unfilled)) is not None:
            fields[name] = found[0]
            stored.append(found[1])
        else:
            unfilled.append(column.name)
    return [pa.field(name, kind) for name, kind in fields.items()], stored


def _read(
    column: types.NestedField, unfilled: list[str], *, is_json: bool = False
) -> tuple[pa.DataType, pa.Field[Any]] | None:
    """Return the type in which a column's values are built, and the field that stores them."""
    kind = column.field_type
    is_json = is_json or source_of(column.name, column.doc)[1]
    source: Any
    stored: Any
    if isinstance(kind, types.StructType):
        fields, stored_fields = _read_all(kind.fields, unfilled)
        source, stored = pa.struct(fields) if fields else None, pa.struct(stored_fields)
    elif isinstance(kind, types.ListType):
        item = _read(kind.element_field, unfilled, is_json=is_json)
        source, stored = (pa.list_(item[0]), pa.list_(item[1])) if item else (None, None)
    elif isinstance(kind, types.MapType):
        item = _read(kind.value_field, unfilled, is_json=is_json)
        if item is None or kind.key_type != types.StringType():
            return None
        key = _with_id(kind.key_field, pa.string())
        source, stored = pa.map_(pa.string(), item[0]), pa.map_(key, item[1])
    elif isinstance(kind, types.DecimalType):
        source = stored = pa.decimal128(kind.precision, kind.scale)
    else:
        stored = _ARROW_TYPES.get(kind) if isinstance(kind, types.PrimitiveType) else None
        source = JSON if is_json and stored == pa.string() else stored
    return None if source is None else (source, _with_id(column, stored))


def _with_id(column: types.NestedField, kind: pa.DataType) -> pa.Field[Any]:
    metadata = {PYARROW_PARQUET_FIELD_ID_KEY: str(column.field_id)}
    return pa.field(column.name, kind, nullable=not column.required, metadata=metadata)


def _children(structs: Any, source: pa.StructType) -> list[Column]:  # noqa: ANN401  a struct array
    found = dict(zip(structs.type.names, structs.flatten(), strict=True))
    return [found[field.name] for field in source]


def _arranged(column: Any, source: Any, stored: Any) -> Column:  # noqa: ANN401  any array and types
    """Give an array the names and ids of ``stored``, and drop the fields that have no column."""
    arranged: Column = column.storage if source == JSON else column
    if pa.types.is_struct(source):
        inner = zip(_children(column, source), source, stored, strict=True)
        children = [_arranged(child, field.type, to.type) for child, field, to in inner]
        mask = column.is_null() if column.null_count else None
        arranged = pa.StructArray.from_arrays(children, fields=list(stored), mask=mask)
    elif pa.types.is_nested(source):
        items = _arranged(column.values, source.field(0).type, stored.field(0).type)
        arranged = pa.Array.from_buffers(
            stored, len(column), column.buffers()[:2], offset=column.offset, children=[items]
        )
    return arranged


# --- from Arrow to Iceberg ---


def _add_to(
    update: UpdateSchema,
    path: tuple[str, ...],
    kind: types.IcebergType,
    wanted: Any,  # noqa: ANN401  any Arrow type
    taken: list[str],
    reserved: tuple[str, ...] = (),
) -> None:
    if isinstance(kind, types.ListType):
        _add_to(update, (*path, "element"), kind.element_type, wanted.value_type, ["element"])
    elif isinstance(kind, types.MapType):
        _add_to(update, (*path, "value"), kind.value_type, wanted.item_type, ["value"])
    elif isinstance(kind, types.StructType):
        columns = _by_field(kind, reserved)
        for field in wanted:
            if (known := columns.get(field.name)) is not None:
                _add_to(update, (*path, known.name), known.field_type, field.type, [])
        new = [field for field in wanted if field.name not in columns]
        taken = [*taken, *(column.name for column in kind.fields)]
        # An old query for a renamed column must not find another field under that name.
        given_up = (name for name, column in columns.items() if is_partial(column.doc))
        taken += [column_name(name, (), reserved) for name in given_up]
        for column in _new_columns(new, taken, count(1), reserved):
            update.add_column((*path, column.name), column.field_type, column.doc)


def _by_field(kind: types.StructType, reserved: tuple[str, ...]) -> dict[str, types.NestedField]:
    columns: dict[str, types.NestedField] = {}
    for column in kind.fields:
        if column.name not in reserved and _read(column, []) is not None:
            columns.setdefault(source_of(column.name, column.doc)[0], column)
    return columns


def _renamings(
    path: tuple[str, ...],
    kind: types.IcebergType,
    wanted: Any,  # noqa: ANN401  any Arrow type
    taken: list[str],
    reserved: tuple[str, ...] = (),
) -> Iterator[Renaming]:
    if isinstance(kind, types.ListType):
        yield from _renamings((*path, "element"), kind.element_type, item_type(wanted), [])
    elif isinstance(kind, types.MapType):
        yield from _renamings((*path, "value"), kind.value_type, item_type(wanted), [])
    elif isinstance(kind, types.StructType):
        columns, split = _by_field(kind, reserved), split_fields(wanted.names)
        taken = [*taken, *(column.name for column in kind.fields)]
        for field in wanted:
            if (column := columns.get(field.name)) is None:
                continue
            at = (*path, column.name)
            yield from _renamings(at, column.field_type, field.type, [])
            if field.name in split and (
                not is_partial(column.doc) or column.name == column_name(field.name, (), reserved)
            ):
                others = [name for name in taken if name != column.name]
                taken.append(column_name(f"{field.name}_{label_of(field.type)}", others, reserved))
                yield Renaming(at, taken[-1], partial_comment(field.name, column.doc))


def _new_columns(
    fields: Iterable[pa.Field[Any]],
    taken: Iterable[str],
    ids: Iterator[int],
    reserved: tuple[str, ...] = (),
) -> list[types.NestedField]:
    names, columns = list(taken), []
    for field in fields:
        names.append(column_name(field.name, names, reserved))
        columns.append(_new_column(field, names[-1], ids))
    return columns


def _new_column(field: pa.Field[Any], name: str, ids: Iterator[int]) -> types.NestedField:
    comment = comment_for(field.name, name, is_json=leaf_type(field.type) == JSON)
    kind = _iceberg_type(field.type, ids)
    return types.NestedField(next(ids), name, kind, required=False, doc=comment)


def _iceberg_type(kind: Any, ids: Iterator[int], taken: Iterable[str] = ()) -> types.IcebergType:  # noqa: ANN401  any Arrow type
    if pa.types.is_struct(kind):
        return types.StructType(*_new_columns(kind, taken, ids))
    # Iceberg's paths may leave out "element" and "value", so a field of that name is ambiguous.
    if pa.types.is_map(kind):
        value = _iceberg_type(kind.item_type, ids, ["value"])
        return types.MapType(next(ids), types.StringType(), next(ids), value, value_required=False)
    if pa.types.is_list(kind):
        element = _iceberg_type(kind.value_type, ids, ["element"])
        return types.ListType(next(ids), element, element_required=False)
    if pa.types.is_decimal(kind):
        return types.DecimalType(kind.precision, kind.scale)
    return types.StringType() if kind == JSON else _VALUES[kind]
