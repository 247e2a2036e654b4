"""What all tables of a fold have in common."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Self, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class Table(dict[K, V]):
    """A dictionary of immutable rows that can copy and checkpoint itself.

    Readers use it like any dictionary, but only ``Fold.apply`` may change it. The order of the rows
    is part of the state, and a checkpoint preserves it.

    A table that has state beside its rows keeps it in instance attributes. Its constructor takes
    them as keyword arguments, and the checkpoint stores them under the same names.
    """

    def copy(self) -> Self:
        """Return an independent table. The rows are shared, since they never change."""
        make: Callable[..., Self] = type(self)
        return make(self, **vars(self))

    def checkpoint(self, name: str) -> dict[str, Any]:
        """Return the checkpoint fields of this table, with the rows under ``name``."""
        return {name: self, **vars(self)}

    def restore(self, stored: Mapping[str, Any]) -> None:
        """Take the state beside the rows from the fields of a checkpoint."""
        for name in vars(self):
            setattr(self, name, stored[name])
