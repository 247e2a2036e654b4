"""Keeps the pickles of released versions loadable."""

from __future__ import annotations

from dataclasses import fields
from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

T = TypeVar("T", bound="DataclassInstance")


def loads_older_pickles(kind: type[T]) -> type[T]:
    """Give the fields that were appended to a frozen dataclass their defaults in older pickles.

    Such a class is pickled as the list of its values, and would leave the other fields unset.
    """

    def set_state(self: T, state: list[object]) -> None:
        values = [*state, *(field.default for field in fields(kind)[len(state) :])]
        for field, value in zip(fields(kind), values, strict=False):
            object.__setattr__(self, field.name, value)

    # Python 3.11.3 and older replace a method of this name that the class defines itself.
    setattr(kind, "__setstate__", set_state)  # noqa: B010  mypy does not know the method
    return kind
