"""Checks a client's numeric options, which accept any kind of number."""

import sys

from woodpecker.base.invalid_option import using_option
from woodpecker.errors import InvalidRequest


def checked_timeout_ms(timeout_s: float) -> int:
    """Convert a client's timeout to milliseconds. Raises: InvalidRequest."""
    with using_option("timeout_s", timeout_s, "give a finite number of seconds above 0"):
        if timeout_s <= 0:
            raise InvalidRequest(f"timeout_s {timeout_s:g} is not above 0")
        return int(timeout_s * 1000)


def checked_credit_bytes(credit_bytes: int | None) -> int | None:
    """Return a consumer's credit as an int, or None for the default. Raises: InvalidRequest."""
    if credit_bytes is None:
        return None
    advice = "give a number of bytes above 0, or None for the default"
    with using_option("credit_bytes", credit_bytes, advice):
        if credit_bytes > 0:
            return max(1, int(min(credit_bytes, sys.maxsize)))
    raise InvalidRequest(f"credit_bytes={credit_bytes!r}: {advice}")
