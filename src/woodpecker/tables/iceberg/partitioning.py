"""Reads a table's partitioning as Spark's SQL writes it, and sorts rows into its partitions."""

import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg import transforms, types
from pyiceberg.partitioning import (
    PARTITION_FIELD_ID_START,
    PartitionField,
    PartitionSpec,
    partition_record_value,
)
from pyiceberg.schema import Schema

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest
from woodpecker.tables.iceberg.core.names import column_name

_HOUR_US = 3_600_000_000
_TERM = re.compile(
    r"\s*(?:(?P<unit>year|month|day|hour)s?\s*\(\s*(?P<time>\w+)\s*\)"
    r"|(?P<sized>bucket|truncate)\s*\(\s*(?P<size>[1-9][0-9]{0,8})\s*,\s*(?P<value>\w+)\s*\)"
    r"|(?P<column>\w+))\s*",
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class Term:
    """One level of a partitioning. ``transform`` is written as in Iceberg's metadata."""

    transform: str
    column: str

    def __str__(self) -> str:
        name, _, size = self.transform.removesuffix("]").partition("[")
        if name == "identity":
            return self.column
        return f"{name}({size}, {self.column})" if size else f"{name}({self.column})"


DEFAULT = (Term("day", "time"),)


def parse_terms(text: str) -> tuple[Term, ...]:
    """Parse a text such as ``day(time), bucket(16, key)``. Raises: InvalidRequest."""
    if text.strip().lower() == "none":
        return ()
    terms = []
    for part in re.split(r",(?![^(]*\))", text):
        found = _TERM.fullmatch(part)
        if found is None:
            raise InvalidRequest(
                f"cannot partition by {part.strip()!r}: give none, or a list such as "
                "'day(time), bucket(16, key)' of columns and of year, month, day, hour, bucket "
                "and truncate"
            )
        if found["unit"]:
            terms.append(Term(found["unit"].lower(), found["time"]))
        elif found["sized"]:
            terms.append(Term(f"{found['sized'].lower()}[{found['size']}]", found["value"]))
        else:
            terms.append(Term("identity", found["column"]))
    if len({term.column for term in terms}) < len(terms):
        raise InvalidRequest(f"cannot partition by {text!r}: name each column only once")
    return tuple(terms)


def terms_of(spec: PartitionSpec, schema: Schema) -> tuple[Term, ...]:
    """Return the partitioning that a table has."""
    return tuple(
        Term(str(field.transform), schema.find_column_name(field.source_id) or field.name)
        for field in spec.fields
    )


def new_spec(terms: tuple[Term, ...], schema: Schema) -> PartitionSpec:
    """Return the partitioning of a new table. Raises: InvalidRequest."""
    columns = {column.name: column for column in schema.fields}
    fields: list[PartitionField] = []
    for number, term in enumerate(terms, PARTITION_FIELD_ID_START):
        if term.column not in columns:
            raise InvalidRequest(
                f"cannot partition by {term}: the columns are {', '.join(columns)}. "
                "To partition by a field of the payloads, give its type in the schema"
            )
        name = term.column
        if term.transform != "identity":
            taken = [*columns, *(field.name for field in fields)]
            name = column_name(f"{name}_{term.transform.partition('[')[0]}", taken)
        fields.append(
            PartitionField(
                source_id=columns[term.column].field_id,
                field_id=number,
                transform=transforms.parse_transform(term.transform),
                name=name,
            )
        )
    return PartitionSpec(*fields)


def lowest_values(spec: PartitionSpec, schema: Schema) -> dict[str, int]:
    """Return the lowest value that has a partition, for each truncated column of integers.

    Truncating rounds down, so a lower one overflows into the highest partition. Queries for low
    values would skip its row.
    """
    lowest: dict[str, int] = {}
    for field, term in zip(spec.fields, terms_of(spec, schema), strict=True):
        if isinstance(field.transform, transforms.TruncateTransform):
            kind = schema.find_type(field.source_id)
            if isinstance(kind, types.IntegerType | types.LongType):
                own = kind.min + -kind.min % field.transform.width
                lowest[term.column] = max(own, lowest.get(term.column, own))
    return lowest


class Partitioner:
    """Sorts rows by a table's partitioning. Raises: InvalidRequest: it is not supported."""

    def __init__(self, spec: PartitionSpec, schema: Schema, stored: pa.Schema) -> None:
        self._spec = spec
        self._schema = schema
        self._transforms = []
        for field, term in zip(spec.fields, terms_of(spec, schema), strict=True):
            kind = schema.find_type(term.column) if term.column in stored.names else None
            if (
                kind is None
                or isinstance(kind, types.DoubleType)
                or isinstance(field.transform, transforms.VoidTransform)
                or not field.transform.can_transform(kind)
            ):
                raise InvalidRequest(
                    f"cannot partition by {term}: choose a top-level column of single values "
                    "other than floats, and for year, month, day or hour a time"
                )
            if isinstance(kind, types.DecimalType) and term.transform.startswith("truncate"):
                raise InvalidRequest(
                    f"cannot partition by {term}, because truncating the lowest decimals gives "
                    "more digits than their type has: use bucket"
                )
            self._transforms.append((term.column, _function_of(field.transform, kind)))

    def split(self, rows: pa.Table) -> Iterator[tuple[tuple[Any, ...], pa.Table]]:
        """Yield the values of each partition among the rows, with its rows in their order."""
        keys = [transform(rows[name].combine_chunks()) for name, transform in self._transforms]
        if all(len(pc.unique(key)) == 1 for key in keys):
            yield self._values([key[0] for key in keys]), rows
            return
        # Taking from several chunks would join them again for each partition.
        rows = rows.combine_chunks()
        names = [f"key_{number}" for number in range(len(keys))]
        numbered = pa.table([*keys, pa.arange(0, len(rows))], names=[*names, "row"])
        groups: Any = numbered.group_by(names, use_threads=False).aggregate([("row", "list")])
        for at in range(len(groups)):
            values = self._values([groups[name][at] for name in names])
            yield values, rows.take(groups["row_list"][at].values)

    def _values(self, keys: list[Any]) -> tuple[Any, ...]:
        # Iceberg stores times as counts, and Python's own types end with the year 9999.
        values = [key.value if pa.types.is_temporal(key.type) else key.as_py() for key in keys]
        pairs = zip(self._spec.fields, values, strict=True)
        return tuple(partition_record_value(field, value, self._schema) for field, value in pairs)


def _function_of(transform: Any, kind: types.IcebergType) -> Callable[[Any], Any]:  # noqa: ANN401  any transform
    # pyiceberg-core 0.10 puts the last second of a day before 1970 into the next day.
    if isinstance(transform, transforms.TimeTransform):
        return partial(_units_since_1970, str(transform))
    function: Callable[[Any], Any] = transform.pyarrow_transform(kind)
    return function


def _units_since_1970(unit: str, times: Any) -> Any:  # noqa: ANN401  dates or timestamps
    compute: Any = pc
    if pa.types.is_timestamp(times.type):
        counts, size = times.cast(pa.int64()), _HOUR_US if unit == "hour" else 24 * _HOUR_US
        # Arrow's division rounds towards zero.
        units = compute.divide(counts, size)
        is_above = compute.greater(compute.multiply(units, size), counts)
        times = compute.subtract(units, is_above.cast(pa.int64()))
    counted = times.cast(pa.int32())
    if unit in ("hour", "day"):
        return counted
    dates = counted.cast(pa.date32())
    years = compute.subtract(compute.year(dates), 1970)
    months = compute.add(compute.multiply(years, 12), compute.subtract(compute.month(dates), 1))
    return years if unit == "year" else months
