"""Warns about what may surprise the reader of a table, but does not stop the read."""

import logging
from collections.abc import Iterable, Iterator
from typing import Any

import pyarrow as pa

from woodpecker.tables.arrow.rows import Column

logger = logging.getLogger(__name__)

MAX_NAMED_FIELDS = 10


class Notices:
    """Logs each warning once for a table, however often the table is read."""

    def __init__(self, source: object) -> None:
        self._source = source
        self._logged: dict[str, set[str]] = {}

    def warn(self, path: str, text: str) -> None:
        """Log a sentence whose subject is the field at ``path``."""
        paths = self._logged.setdefault(text, set())
        if path not in paths and len(paths) < MAX_NAMED_FIELDS:
            paths.add(path)
            more = ". Further such fields are not listed" if len(paths) == MAX_NAMED_FIELDS else ""
            logger.warning("%s: the field %r %s%s", self._source, path, text, more)

    def check_names(self, fields: Iterable[pa.Field[Any]]) -> None:
        """Warn about columns that SQL confuses. Renaming them would break programs that do not."""
        seen: dict[str, str] = {}
        for field in fields:
            if (first := seen.setdefault(field.name.lower(), field.name)) != field.name:
                self.warn(
                    field.name,
                    f"differs from {first!r} only in case, so in DuckDB both names select "
                    f"{first!r}. DESCRIBE shows the name that DuckDB gives to the second field",
                )


class UnusedFields:
    """Finds the fields of a given schema that stay null in one read, which suggests a typo."""

    def __init__(self) -> None:
        self._is_used: dict[tuple[str, ...], bool] = {}

    def add(self, names: Iterable[str], columns: Iterable[Column]) -> None:
        """Note which of these columns, and of the fields inside them, have a value."""
        for name, column in zip(names, columns, strict=False):
            for path, is_used in _usage((name,), column):
                self._is_used[path] = is_used or self._is_used.get(path, False)

    def report(self, notices: Notices) -> None:
        """Warn about each field that had no value."""
        for path, is_used in self._is_used.items():
            if not is_used:
                outer, dot, inner = path[-1].partition(".")
                advice = "Check its spelling and case"
                if dot:
                    advice = f"For a nested field, give {outer!r} the type struct<{inner}: TYPE>"
                notices.warn(".".join(path), f"of the schema is null in every row. {advice}")


def _usage(path: tuple[str, ...], column: Column) -> Iterator[tuple[tuple[str, ...], bool]]:
    yield path, column.null_count < len(column)
    while isinstance(column, pa.ListArray):
        column = column.values
    if isinstance(column, pa.StructArray) and column.null_count < len(column):
        for field, inner in zip(column.type, column.flatten(), strict=True):
            yield from _usage((*path, field.name), inner)
