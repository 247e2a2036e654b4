"""Interprets the sizes, durations and timestamps that are given in options and input files."""

import math
from collections.abc import Callable

import typer

from woodpecker.base.amounts import amount_of, other_forms, whole_number
from woodpecker.cli.common.output import warn

CENTURY_S = 978_307_200, 4_102_444_800  # 2001 to 2100
UNIT_NEEDED_BELOW_S = 3_600


def amount(
    name: str, low: float, high: float = math.inf, *, whole: bool = True
) -> Callable[[str], float]:
    """Return the parser of an option whose ``name`` ends in its unit. It takes ``7d`` and ``1MiB`` too."""

    def parse(given: str | float) -> float:
        text = str(given)
        number = whole_number(name, text) if whole else _fraction(name, text)
        if number is None:
            kind = "a whole number" if whole else "a number"
            raise typer.BadParameter(f"{text!r}: must be {kind}{other_forms(name)}")
        if not low <= number <= high:
            bounds = f"at least {low}" if high == math.inf else f"within {low} .. {high}"
            raise typer.BadParameter(f"{text!r}: must be {bounds}")
        return number

    return parse


def _fraction(name: str, text: str) -> float | None:
    try:
        return float(text)
    except ValueError:
        found = amount_of(name, text)
        return None if found is None else float(found)


# The commands that take this check the bounds themselves.
whole_milliseconds = amount("_ms", -math.inf)


def check_unit(text: str, age_s: float) -> None:
    """Refuse a short retention without a unit, whose author probably means days or hours."""
    if 0 < age_s < UNIT_NEEDED_BELOW_S and text.strip()[-1].isdigit():
        raise typer.BadParameter(
            f"this would remove data after {age_s} seconds: add a unit, as in {age_s}d or {age_s}s"
        )


def retention_age(low: float = -math.inf, high: float = math.inf) -> Callable[[str], float]:
    """Return the parser of a retention age."""

    def parse(text: str) -> float:
        check_unit(text, age_s := amount("_s", low, high)(text))
        return age_s

    return parse


def warn_of_early_end(text: str | None, next_seq: int | None = None) -> None:
    """Explain that ``--to`` is in the future or, if ``next_seq`` is given, beyond that seq."""
    where = "in the future" if next_seq is None else f"a seq beyond the end, which is {next_seq}"
    is_like_time = next_seq is not None and len(text or "") >= len("20260131")
    hint = "; write a time as 2026-01-31" if is_like_time else ""
    warn(f"--to {text} is {where}: printing what exists now (--follow waits for the rest){hint}")


def warn_of_reversed_range(start: str | None, end: str | None) -> None:
    """Explain that nothing lies between ``--from`` and ``--to``."""
    warn(f"--from {start} is later than --to {end}, so nothing is printed: swap them")


def meant_unit(time_us: int) -> str | None:
    """The unit that a number of "microseconds" was probably counted in: it names a day of this century then."""
    for unit, in_a_second in (("seconds", 1), ("milliseconds", 1000)):
        if CENTURY_S[0] <= time_us / in_a_second < CENTURY_S[1]:
            return unit
    return None
