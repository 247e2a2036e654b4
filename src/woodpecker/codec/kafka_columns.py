"""Unpacks a Kafka record batch into one list for each field, without an object for each record."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from woodpecker.codec.kafka_records import (
    APPEND_TIME,
    UNPACKED_MAX_BYTES,
    _opened,
    _read_headers,
    _varint,
)
from woodpecker.errors import Corrupt

RecordHeaders = tuple[tuple[bytes, bytes | None], ...]


class RecordColumns(Struct, kw_only=True):
    """Holds the records of a batch. ``headers`` has the rows that have any, by their number.

    ``indexes`` counts from the batch's base offset, and has gaps after compaction.
    """

    indexes: Sequence[int]
    times_ms: list[int]
    keys: list[bytes | None]
    values: list[bytes | None]
    headers: dict[int, RecordHeaders]


def unpack_columns(batch: bytes | memoryview) -> RecordColumns:
    """Return what ``kafka_records.unpack`` does, as columns. Raises: Corrupt."""
    head, data = _opened(batch, UNPACKED_MAX_BYTES)
    try:
        found = _read(data, head.count, head.base_ms)
    except IndexError:
        raise Corrupt("a record extends past the end of its batch") from None
    if head.attributes & APPEND_TIME:
        found.times_ms = [head.newest_ms] * head.count
    # The offset deltas in a producer's batch are not validated, but those in a compacted one are.
    if head.span == head.count:
        found.indexes = range(head.count)
    return found


def _read(data: bytes, count: int, base_ms: int) -> RecordColumns:
    indexes: list[int] = []
    found = RecordColumns(indexes=indexes, times_ms=[], keys=[], values=[], headers={})
    times_ms, keys, values = found.times_ms, found.keys, found.values
    end, total = 0, len(data)
    for row in range(count):
        size, at = _varint(data, end)
        end = at + size
        if size < 0 or end > total:
            raise IndexError
        delta_ms, at = _varint(data, at + 1)
        times_ms.append(base_ms + delta_ms)
        index, at = _varint(data, at)
        indexes.append(index)
        size, at = _varint(data, at)
        keys.append(None if size < 0 else data[at : (at := at + size)])
        size, at = _varint(data, at)
        values.append(None if size < 0 else data[at : (at := at + size)])
        # This also raises IndexError if the key or the value has reached beyond the data.
        if data[at]:
            size, at = _varint(data, at)
            found.headers[row] = _read_headers(data, at, size)
    return found
