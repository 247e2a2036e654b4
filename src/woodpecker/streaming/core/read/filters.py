"""Filters of consumers: judged per message, after its transaction is whole."""

from __future__ import annotations

from collections.abc import Sequence

from woodpecker.streaming.core.values import Where
from woodpecker.streaming.frames import Messages


def passing(where: Where, messages: Messages, among: Sequence[int]) -> Sequence[int]:
    """Return those of the indexes whose messages have everything that the filter gives."""
    if where.key is not None:
        among = _equal(messages.keys, where.key, among)
    if where.type is not None:
        among = _equal(messages.types, where.type, among)
    if where.properties and among:
        column, has_all = messages.properties, set(where.properties).issubset
        among = [index for index in among if has_all(column[index])] if column else ()
    return among


def _equal(column: Sequence[object], wanted: object, among: Sequence[int]) -> Sequence[int]:
    if not column:
        return () if wanted else among
    return [index for index in among if column[index] == wanted]
