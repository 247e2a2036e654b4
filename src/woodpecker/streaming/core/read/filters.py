"""Filters of consumers: judged per message, after its transaction is whole."""

from collections.abc import Sequence
from functools import cached_property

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


class Common:
    """What all messages of a batch share. It is found once, however many filters ask."""

    def __init__(self, messages: Messages) -> None:
        self._messages = messages

    def passes(self, where: Where) -> bool:
        """Return whether every message passes the filter."""
        return (
            (where.key is None or self._keys == {where.key})
            and (where.type is None or self._types == {where.type})
            and all(pair in self._properties for pair in where.properties)
        )

    @cached_property
    def _keys(self) -> set[bytes]:
        return set(self._messages.keys) or {b""}

    @cached_property
    def _types(self) -> set[str]:
        return set(self._messages.types) or {""}

    @cached_property
    def _properties(self) -> set[tuple[bytes, bytes]]:
        rows = iter(self._messages.properties)
        shared = set(next(rows, ()))
        while shared and (row := next(rows, None)) is not None:
            shared.intersection_update(row)
        return shared


def _equal(column: Sequence[object], wanted: object, among: Sequence[int]) -> Sequence[int]:
    if not column:
        return () if wanted else among
    return [index for index in among if column[index] == wanted]
