"""What all unary requests share."""

from woodpecker.base.lazy_dataclasses import dataclass


class Request[Reply]:
    """A unary request; its parameter is the class of the reply."""

    __slots__ = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Done:
    """It is so."""
