"""What logs and channels supply to a table, and helpers that build columns from buffers."""

from array import array
from collections.abc import AsyncGenerator, Sequence
from itertools import accumulate, chain
from typing import Any, Protocol

import pyarrow as pa

from woodpecker.base.lazy_dataclasses import dataclass

type Column = pa.Array[Any]
# Only a Kafka record can have a header whose value is null.
type Headers = Sequence[tuple[bytes, bytes | None]]

# A record batch ends with the block or frame that reaches one of these limits.
BATCH_BYTES = 4 << 20
BATCH_ROWS = 65_536
# A null takes as much memory as a value, so small payloads can make large rows.
BATCH_CELLS = 2_000_000
# Payloads are decoded this many at a time, because Python objects take far more memory than columns.
DECODED_ROWS = 4_096

TIME = pa.timestamp("us", "UTC")
# Names may repeat, which the consumers of Arrow's map type do not allow.
_HEADER = pa.struct([("name", pa.binary()), ("value", pa.binary())])
HEADERS = pa.list_(_HEADER)


@dataclass(frozen=True, slots=True)
class Rows:
    """Holds the fixed columns of some rows, and their payloads, which are null for tombstones."""

    fixed: pa.RecordBatch
    payloads: pa.Array[pa.BinaryScalar]

    def __len__(self) -> int:
        return len(self.payloads)

    @classmethod
    def joined(cls, parts: Sequence[Rows]) -> Rows:
        """Return the rows of all parts, of which there must be one or more."""
        if len(parts) == 1:
            return parts[0]
        fixed = pa.concat_batches([part.fixed for part in parts])
        return cls(fixed, pa.concat_arrays([part.payloads for part in parts]))

    def head(self, count: int) -> Rows:
        """Return the first ``count`` rows."""
        return Rows(self.fixed.slice(0, count), self.payloads.slice(0, count))


class Source(Protocol):
    """A range of a log or a channel that can be read any number of times."""

    @property
    def fixed(self) -> pa.Schema:
        """The columns that do not depend on the payloads."""

    @property
    def partitions(self) -> int:
        """How many partitions there are to read."""

    async def pin(self) -> None:
        """Fix the end of the range. This is called before any ``read``."""

    def read(self, partition: int, batch_rows: int) -> AsyncGenerator[Rows]:
        """Yield the rows of a partition in order, about ``batch_rows`` at a time or fewer."""

    def describe(self, rows: Rows, row: int) -> str:
        """Name the position of a row, for an error message."""


def numbers(kind: pa.DataType, values: array[int]) -> Column:
    """Return a column that shares its memory with ``values``, whose items have the same width."""
    return from_buffers(kind, len(values), values)


def from_buffers(kind: pa.DataType, count: int, *buffers: Any) -> Column:  # noqa: ANN401  any buffer
    """Return a column without nulls over these buffers."""
    layout: list[Any] = [None, *map(pa.py_buffer, buffers)]
    return pa.Array.from_buffers(kind, count, layout)


def headers_column(count: int, headers: Sequence[Headers]) -> Column:
    """Return the headers of ``count`` rows. ``headers`` may end early if the other rows have none."""
    ends = array("i", accumulate(map(len, headers), initial=0))
    ends.extend(ends[-1:] * (count - len(headers)))
    pairs = pa.array(list(chain.from_iterable(headers)), _HEADER)
    offsets: Any = numbers(pa.int32(), ends)
    column: Column = pa.ListArray.from_arrays(offsets, pairs)
    return column


def headers_bytes(headers: Sequence[Headers]) -> int:
    """Return roughly how much memory these headers take before they become a column."""
    parts = list(chain.from_iterable(chain.from_iterable(headers)))
    return sum(map(len, filter(None, parts))) + 64 * len(parts)
