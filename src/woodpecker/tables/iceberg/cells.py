"""Limits the memory that the arrays in a batch of payloads take as columns.

Each object in an array takes a cell in every column that any such object has ever had. A small
payload such as ``{"items": [{}, {}, ...]}`` can therefore become gigabytes of nulls.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from msgspec import Raw

from woodpecker.tables.arrow.misfits import Misfits, malformed
from woodpecker.tables.arrow.rows import Column, from_buffers
from woodpecker.tables.arrow.scalars import REFUSED, json_text
from woodpecker.tables.iceberg.fields import item_type, items_in, objects_in, width

MAX_ITEM_CELLS = 5_000_000
_SMALLEST_OBJECT = "{},"


def widest_item(kind: Any) -> int:  # noqa: ANN401  any Arrow type
    """Count the columns of the widest object that is inside an array."""
    if pa.types.is_struct(kind):
        return max((widest_item(field.type) for field in kind), default=0)
    if not pa.types.is_nested(kind):
        return 0
    item = item_type(kind)
    return width(item) if pa.types.is_struct(item) else widest_item(item)


def parsable(payloads: Column, widest: int) -> int:
    """Return how many JSON payloads are sure to stay within the limit. That may be none."""

    def most_cells(count: int) -> int:
        buffers: list[Any] = payloads.buffers()
        ends = pa.Array.from_buffers(
            pa.int32(), count + 1, [None, buffers[1]], offset=payloads.offset
        )
        text = buffers[2][ends[0].as_py() : ends[count].as_py()]
        if (cells := len(text) // len(_SMALLEST_OBJECT) * widest) <= MAX_ITEM_CELLS:
            return cells
        # Each item is an object or null, and counting two letters is far quicker than parsing.
        letters: Any = from_buffers(pa.uint8(), len(text), text)
        found: list[Any] = [pc.equal(letters, pa.scalar(letter, pa.uint8())) for letter in b"{u"]
        return int(sum(matches.true_count for matches in found)) * widest

    return _within_limit(len(payloads), most_cells) if widest else len(payloads)


def buildable(payloads: list[Any], fields: pa.Schema) -> tuple[list[Any], Misfits]:
    """Return the first decoded payloads that stay within the limit.

    If the first alone exceeds it, return that one with its largest fields as JSON text, and their
    misfits.
    """
    kind = pa.struct(fields)
    if count := _within_limit(len(payloads), lambda count: _cells(payloads[:count], kind)):
        return payloads[:count], []
    payload = dict(payloads[0])
    sizes = {field.name: _cells([payload.get(field.name)], field.type) for field in fields}
    misfits: Misfits = []
    while sum(sizes.values()) > MAX_ITEM_CELLS:
        name = max(sizes, key=sizes.__getitem__)
        value = payload.pop(name)
        with suppress(*REFUSED):
            payload[name] = Raw(json_text(value))
        reason = f"the field {name!r} is too large: its items need {sizes.pop(name):,} cells"
        misfits += malformed({0: reason})
    return [payload], misfits


def _within_limit(count: int, cells_of: Callable[[int], int]) -> int:
    while (cells := cells_of(count)) > MAX_ITEM_CELLS:
        if count == 1:
            return 0
        count = max(1, count * MAX_ITEM_CELLS // (2 * cells))
    return count


def _cells(values: list[Any], kind: Any) -> int:  # noqa: ANN401  any Arrow type
    """Count the cells that the items of all arrays and maps in these values need."""
    if pa.types.is_struct(kind):
        nested = [(field.name, field.type) for field in kind if pa.types.is_nested(field.type)]
        objects = objects_in(values) if nested else []
        return sum(_cells([obj.get(name) for obj in objects], inner) for name, inner in nested)
    if not pa.types.is_nested(kind):
        return 0
    items, item = items_in(values, kind), item_type(kind)
    return len(items) * width(item) + _cells(items, item)
