"""Finds the numbers that float64 would round."""

import math
import sys
from array import array
from decimal import Decimal, InvalidOperation
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from msgspec import Raw

from woodpecker.tables.arrow.rows import from_buffers

MAX_EXACT_INTEGER = 1 << 53
# Programs print a float64 with up to this many significant digits.
FLOAT_DIGITS = 17

_OUTLINE = bytes.maketrans(b"123456789.E", b"0000000000e")
_UNUSUAL_NUMBERS = (
    *(rf"[1-9]\d{{{more}}}\.\d{{{FLOAT_DIGITS - more}}}" for more in range(FLOAT_DIGITS)),
    rf"0\.0*[1-9]\d{{{FLOAT_DIGITS}}}",
    # Enough further zeros make a number too small for float64.
    r"0\.0{20}",
    rf"\d{{{FLOAT_DIGITS + 1},}}[.eE]",
    r"[\d.]+[eE][-+]?\d{3}",
)
_UNUSUAL_NUMBER = rf"[:,\[\s]-?(?:{'|'.join(_UNUSUAL_NUMBERS)})"


def may_be_rounded(text: bytes | pa.Buffer) -> bool:
    """Return whether JSON text may have a fraction that is too long, small or large for float64."""
    column: Any = from_buffers(pa.large_binary(), 1, array("q", [0, len(text)]), text)
    found: Any = pc.match_substring_regex(column, _UNUSUAL_NUMBER)
    return bool(found.true_count)


def are_short(numbers: bytes) -> bool:
    """Return whether float64 certainly holds every fraction of a JSON array of numbers."""
    # Arrow compiles its pattern for each call, which takes longer than this check.
    outline = numbers.translate(_OUTLINE)
    is_plain = b"e" not in outline and b"0" * (FLOAT_DIGITS + 2) not in outline
    return is_plain or not may_be_rounded(numbers)


def is_rounded(number: float | Decimal | Raw) -> bool:
    """Return whether ``number`` is more precise than float64, or outside its range."""
    if isinstance(number, float):
        return False
    if isinstance(number, int):
        return abs(number) > MAX_EXACT_INTEGER
    try:
        exact = number if isinstance(number, Decimal) else Decimal(bytes(number).decode())
    except InvalidOperation:
        return True
    if not exact.is_finite() or Decimal(repr(nearest := float(exact))) == exact:
        return False
    if not nearest or math.isinf(nearest):
        return True
    digits = len(exact.as_tuple().digits)
    if digits <= FLOAT_DIGITS and abs(nearest) >= sys.float_info.min:
        return False
    # A format such as %.20f prints more digits, but they all come from a float64.
    return Decimal(f"{nearest:.{digits - 1}e}") != exact
