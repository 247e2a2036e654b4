"""A three times faster ``dataclasses.replace``, for values on hot paths."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

T = TypeVar("T")


def mover(kind: type[T]) -> Callable[..., T]:
    """``moved(value, **changes)`` for a frozen dataclass with slots, without ``__post_init__``."""
    slots: tuple[str, ...] = kind.__slots__  # type: ignore[attr-defined]  # made by ``dataclass``
    fields = tuple((name, getattr(kind, name).__set__) for name in slots)

    def moved(value: T, **changes: Any) -> T:  # noqa: ANN401  of any field
        new = object.__new__(kind)
        for name, set_field in fields:
            set_field(new, changes[name] if name in changes else getattr(value, name))
        return new

    return moved
