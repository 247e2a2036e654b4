"""Parses a batch of regular JSON payloads with one call of Arrow's parser.

This is only a shortcut. It declines every batch for which ``builders.py`` might give another result.
"""

from collections import deque
from typing import Any

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import json as arrow_json

from woodpecker.tables.arrow import OnUnknownField
from woodpecker.tables.arrow.decoding import NOT_JSON
from woodpecker.tables.arrow.floats import MAX_EXACT_INTEGER, may_be_rounded
from woodpecker.tables.arrow.rows import Column
from woodpecker.tables.arrow.times import DAYS, MICROSECONDS

MAX_SKIPPED_BATCHES = 16


class _AnyObject(msgspec.Struct, gc=False):
    """Decoding to this checks that a text is one JSON object, and builds none of its values."""


_check = msgspec.json.Decoder(_AnyObject).decode


class JsonParser:
    """Parses the batches in which every payload matches the schema exactly."""

    def __init__(
        self,
        schema: pa.Schema,
        unknown_fields: OnUnknownField,
        *,
        is_given: bool = False,
        is_exact: bool = False,
    ) -> None:
        self._is_exact = is_exact
        self._is_given = is_given
        self._options = arrow_json.ParseOptions(
            explicit_schema=schema, unexpected_field_behavior=unknown_fields
        )
        self._failures = self._batches_to_skip = 0

    def parse(self, payloads: Column) -> list[Column] | None:
        """Return a column for each field, or None if the payloads must be decoded one by one."""
        if self._batches_to_skip:
            self._batches_to_skip -= 1
            return None
        try:
            columns = self._parse(payloads)
        except (pa.ArrowException, *NOT_JSON):
            columns = None
        # A failed attempt can cost as much as a successful one, so failures make attempts rarer.
        self._failures = self._failures + 1 if columns is None else 0
        self._batches_to_skip = min(2 * self._failures, MAX_SKIPPED_BATCHES)
        return columns

    def _parse(self, payloads: Column) -> list[Column] | None:
        texts: Any = payloads.cast(pa.string())
        if texts.null_count:
            texts = texts.fill_null("{}")
        if not _are_in_braces(texts) and not _are_in_braces(pc.ascii_trim_whitespace(texts)):
            return None
        if self._options.unexpected_field_behavior == "ignore":
            # Arrow need not validate the values that it skips.
            deque(map(_check, texts.to_pylist()), maxlen=0)
        lines: Any = pa.ListArray.from_arrays([0, len(texts)], texts)
        joined: Any = pc.binary_join(lines, "\n")
        data = joined[0].as_buffer()
        # Arrow cuts blocks at newlines, which may be inside a payload, so there must be only one.
        one_block = arrow_json.ReadOptions(use_threads=False, block_size=len(data) + 1)
        file: Any = pa.BufferReader(data)
        table = arrow_json.read_json(file, one_block, self._options)
        # The parser does not know where a payload ends. But no JSON value contains "}\n{", so each
        # payload has given at least one row, and equal counts mean that each has given exactly one.
        if table.num_rows != len(texts):
            return None
        table.validate(full=True)
        columns = [_whole(column) for column in table.columns]
        leaves = [leaf for column in columns for leaf in _leaves(column)]
        has_floats = any(pa.types.is_floating(leaf.type) for leaf in leaves)
        if has_floats and not self._is_given and may_be_rounded(data):
            return None
        return (
            columns if all(_is_in_range(leaf, is_exact=self._is_exact) for leaf in leaves) else None
        )


def _are_in_braces(texts: pa.StringArray) -> bool:
    return not (pc.starts_with(texts, "{").false_count or pc.ends_with(texts, "}").false_count)


def _whole(column: pa.ChunkedArray[Any]) -> Column:
    chunks: list[Any] = column.chunks
    whole: Column = chunks[0] if len(chunks) == 1 else pa.concat_arrays(chunks)
    return whole


def _leaves(column: Column) -> list[Column]:
    if isinstance(column, pa.StructArray):
        return [leaf for inner in column.flatten() for leaf in _leaves(inner)]
    return _leaves(column.values) if isinstance(column, pa.ListArray) else [column]


def _is_in_range(column: Column, *, is_exact: bool) -> bool:
    """Return false if Arrow may have rounded an integer, or taken 20260131 for a count of days."""
    if pa.types.is_floating(column.type):
        allowed = range(1 - MAX_EXACT_INTEGER, MAX_EXACT_INTEGER)
    elif pa.types.is_date32(column.type):
        allowed, column = DAYS, column.view(pa.int32())
    elif is_exact and pa.types.is_timestamp(column.type):
        allowed, column = MICROSECONDS, column.view(pa.int64())
    else:
        return True
    ends: Any = pc.min_max(column).as_py()
    return all(end is None or allowed.start <= end < allowed.stop for end in ends.values())
