"""Finds payloads that are empty or only white space, such as the blank lines of a file."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

import pyarrow.compute as pc

from woodpecker.tables.arrow.rows import Rows, Source

# As in the decoder of JSON, a byte order mark does not count.
_BLANK = r"^(\xEF\xBB\xBF)?[ \t-\r]*$"


def _are_blank(rows: Rows) -> Any:  # noqa: ANN401  a column of booleans
    """A tombstone is not blank, because it deletes its key."""
    found: Any = pc.match_substring_regex(rows.payloads, _BLANK)
    return found.fill_null(fill_value=False)


def count_blank(rows: Rows) -> int:
    """Return how many of the payloads are blank."""
    return int(_are_blank(rows).true_count)


class WithoutBlanks:
    """A ``Source`` that has the rows of another, except those with blank payloads."""

    def __init__(self, source: Source) -> None:
        self._source = source

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401  the rest of a source
        return getattr(self._source, name)

    def __str__(self) -> str:
        return str(self._source)

    async def read(self, partition: int, batch_rows: int) -> AsyncGenerator[Rows]:
        async with aclosing(self._source.read(partition, batch_rows)) as found:
            async for rows in found:
                kept: Any = pc.invert(_are_blank(rows))
                if kept.true_count:
                    yield Rows(rows.fixed.filter(kept), rows.payloads.filter(kept))
