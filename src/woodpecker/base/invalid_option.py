"""Turns the built-in error that an unusable option causes into one that names the option."""

from collections.abc import Iterator
from contextlib import contextmanager
from reprlib import repr as brief

from woodpecker.errors import InvalidRequest


class InvalidOption(InvalidRequest, TypeError, ValueError, OverflowError, AttributeError):
    """An unusable option. Programs may still catch the built-in error that it used to cause."""


@contextmanager
def using_option(
    name: str, value: object, advice: str, *, is_secret: bool = False
) -> Iterator[None]:
    """Name the option if the block cannot use its value.

    A check of the type would refuse values that work, such as a ``Decimal`` or NumPy's numbers.
    """
    try:
        yield
    except TypeError, ValueError, OverflowError, AttributeError:
        shown = f"<{type(value).__name__}>" if is_secret else brief(value)
        raise InvalidOption(f"{name}={shown}: {advice}") from None
