"""Sizes and durations as people write them: ``1GB``, ``64MiB``, ``7d``, ``1h 30m``."""

import re
from fractions import Fraction

SIZE_FORMS = "a size such as 500kB, 8.2MB or 64MiB"
DURATION_FORMS = "a duration such as 250ms, 1h30m or 7d"

_SIZE = re.compile(r"([0-9]{1,18}(?:\.[0-9]{1,9})?)\s*([A-Za-z]*)")
_PREFIXES = {"k": 10**3, "K": 10**3, "M": 10**6, "G": 10**9, "T": 10**12} | {
    "ki": 1 << 10, "Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "Ti": 1 << 40,
}  # fmt: skip
# "Mb" means megabits, and a bare "m" is 10^6 to some programs and 2^20 to others. Neither is guessed.
_BYTES = dict.fromkeys(("", "B", "b", "byte", "bytes"), 1) | {
    unit: factor
    for prefix, factor in _PREFIXES.items()
    for unit in (prefix, f"{prefix}B", f"{prefix.upper()}B", f"{prefix.lower()}b")
}
# A bare "M" may mean months, so it is the one unit whose case matters.
_SECONDS = {
    unit: seconds
    for units, seconds in (
        ("ms msec millisecond milliseconds", Fraction(1, 1000)),
        ("s sec secs second seconds", Fraction(1)),
        ("m min mins minute minutes", Fraction(60)),
        ("h hr hrs hour hours", Fraction(3600)),
        ("d day days", Fraction(86_400)),
        ("w week weeks", Fraction(7 * 86_400)),
    )
    for unit in units.split()
}
_PART = re.compile(r"([0-9]{1,12}(?:\.[0-9]{1,6})?) *([A-Za-z]++) *")
_DURATION = re.compile(rf"(?:{_PART.pattern})+")
_PER_SECOND = {"s": 1, "ms": 1000}


def bytes_in(text: str) -> float | None:
    """Return the size that ``text`` names, or None if it is not a size."""
    size = _size(text)
    return None if size is None else float(size)


def unknown_size_unit(text: str) -> str:
    """Return what follows the number in ``text`` if it is a word but no unit of size, or else ""."""
    found = _SIZE.match(text)
    unit = text[found.start(2) :] if found and found[2] else ""
    return "" if unit in _BYTES else unit


def seconds_in(text: str) -> float | None:
    """Return the duration that ``text`` names, or None if it is not a duration."""
    seconds = _duration(text)
    return None if seconds is None else float(seconds)


def amount_of(name: str, text: str) -> Fraction | None:
    """Convert a size or duration to the unit that ends the setting's name, such as ``_ms``."""
    unit = name.rpartition("_")[2]
    if unit == "bytes":
        size = _size(text)
        # 0.1GiB is not a whole number of bytes, but nobody who writes it cares about the fraction.
        if size is not None and size >= 100 and text[-1].isalpha():
            return Fraction(round(size))
        return size
    seconds = _duration(text) if unit in _PER_SECOND else None
    return None if seconds is None else seconds * _PER_SECOND[unit]


def whole_number(name: str, text: str) -> int | None:
    """Return the value of a setting whose name ends in its unit: ``7d`` for ``retention_age_s``.

    Returns: None if it is not a number, or not a whole number of that unit.
    """
    try:
        return int(text)
    except ValueError:
        amount = amount_of(name, text)
        return int(amount) if amount is not None and amount.denominator == 1 else None


def other_forms(name: str) -> str:
    """Return the end of an error message that shows what a setting accepts besides numbers."""
    unit = name.rpartition("_")[2]
    if unit == "bytes":
        return f", or {SIZE_FORMS}"
    if unit == "s":  # which may have to be whole
        return ", or a duration such as 90s, 1h30m or 7d"
    return f", or {DURATION_FORMS}" if unit in _PER_SECOND else ""


def _size(text: str) -> Fraction | None:
    found = _SIZE.fullmatch(text)
    if found is None or found[2] not in _BYTES:
        return None
    return Fraction(found[1]) * _BYTES[found[2]]


def _duration(text: str) -> Fraction | None:
    if not _DURATION.fullmatch(text):
        return None
    seconds = Fraction(0)
    for count, unit in _PART.findall(text):
        if unit == "M" or unit.lower() not in _SECONDS:
            return None
        seconds += Fraction(count) * _SECONDS[unit.lower()]
    return seconds
