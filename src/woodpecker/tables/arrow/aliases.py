"""Gives a second name to each nested field that differs from an earlier one only in case.

DuckDB renames such columns, and such fields of a Parquet file. But in a struct that it gets from
Arrow, both names select the first field. Renaming the second field would break the programs that
select it with polars or pyarrow, so it is repeated under the name that DuckDB would give it.
"""

from itertools import count
from typing import Any

import pyarrow as pa

from woodpecker.tables.arrow.notices import Notices
from woodpecker.tables.arrow.rows import Column


class Aliases:
    """Adds the second names to the batches of one table. They share their fields' memory.

    A schema that ``is_given`` by the caller stays as it is, and only causes a warning.
    """

    def __init__(self, schema: pa.Schema, notices: Notices, *, is_given: bool = False) -> None:
        self._is_given = is_given
        self._notices = notices
        self.schema = pa.schema(self._field(field, field.name) for field in schema)

    def add_to(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Return the batch with ``schema``."""
        if batch.schema == self.schema:
            return batch
        columns = list(map(_column, batch.columns, self.schema.types, strict=False))
        return pa.RecordBatch.from_arrays(columns, schema=self.schema)

    def _field(self, field: pa.Field[Any], path: str) -> pa.Field[Any]:
        kind = field.type
        if isinstance(kind, pa.MapType):
            maps: Any = pa.map_
            items = self._field(kind.item_field, path)
            return field.with_type(maps(kind.key_field, items, kind.keys_sorted))
        if isinstance(kind, pa.ListType):
            return field.with_type(pa.list_(self._field(kind.value_field, path)))
        if not isinstance(kind, pa.StructType):
            return field
        inner = [self._field(child, f"{path}.{child.name}") for child in kind]
        for alias, (at, first) in _aliases(kind).items():
            advice = f"Select it as {f'{path}.{alias}'!r} there"
            self._notices.warn(
                f"{path}.{inner[at].name}",
                f"differs from {f'{path}.{first}'!r} only in case, so in DuckDB both names select "
                f"that field. {'Without a schema, it gets a second name' if self._is_given else advice}",
            )
            if not self._is_given:
                inner.append(inner[at].with_name(alias))
        return field.with_type(pa.struct(inner))


def _aliases(kind: pa.StructType) -> dict[str, tuple[int, str]]:
    """Return by alias the index of its field, and the name of the field that hides it."""
    taken = {field.name.lower() for field in kind}
    firsts: dict[str, str] = {}
    aliases = {}
    for at, field in enumerate(kind):
        if (first := firsts.setdefault(field.name.lower(), field.name)) != field.name:
            names = (f"{field.name}_{number}" for number in count(1))
            alias = next(name for name in names if name.lower() not in taken)
            taken.add(alias.lower())
            aliases[alias] = at, first
    return aliases


def _column(column: Any, kind: Any) -> Column:  # noqa: ANN401  any nested array and its type
    if column.type == kind:
        return column  # type: ignore[no-any-return]  # it is an array of any kind
    if isinstance(column, pa.StructArray):
        inner = [_column(column.field(at), kind[at].type) for at in range(column.type.num_fields)]
        inner += [inner[at] for at, _ in _aliases(column.type).values()]
        return pa.StructArray.from_arrays(inner, fields=list(kind), mask=column.is_null())
    # A map is stored like a list of structs.
    items = _column(column.values, kind.field(0).type)
    buffers = column.buffers()[:2]
    return pa.Array.from_buffers(kind, len(column), buffers, offset=column.offset, children=[items])
