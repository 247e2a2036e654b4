"""What all unary requests share."""

from __future__ import annotations

from typing import Generic, TypeVar

from woodpecker.base.lazy_dataclasses import dataclass

Reply_co = TypeVar("Reply_co", covariant=True)


class Request(Generic[Reply_co]):
    """A unary request; its parameter is the class of the reply."""

    __slots__ = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Done:
    """It is so."""
