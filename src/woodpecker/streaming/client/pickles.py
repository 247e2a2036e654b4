"""Keeps the pickles of released versions loadable."""

from __future__ import annotations

from dataclasses import fields
from typing import Any, TypeVar

T = TypeVar("T")


def loads_older_pickles(kind: type[T]) -> type[T]:
    """Give the fields that were appended to a frozen dataclass their defaults in older pickles.

    Such a class is pickled as the list of its values, and would leave the other fields unset.
    """
    described: Any = kind

    def set_state(self: T, state: list[object]) -> None:
        values = [*state, *(field.default for field in fields(described)[len(state) :])]
        for field, value in zip(fields(described), values, strict=False):
            object.__setattr__(self, field.name, value)

    # Python 3.11.3 and older replace a method of this name that the class defines itself.
    described.__setstate__ = set_state
    return kind
