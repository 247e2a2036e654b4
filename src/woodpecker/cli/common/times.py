"""Interprets the durations and timestamps that are given in options and input files."""

from __future__ import annotations

import typer

from woodpecker.core.amounts import whole_number

CENTURY_S = 978_307_200, 4_102_444_800  # 2001 to 2100


def whole_seconds(text: str) -> int:
    """Of an option: ``604800`` or ``7d``. Raises: typer.BadParameter."""
    seconds = whole_number("_s", text)
    if seconds is None:
        raise typer.BadParameter(f"{text!r} is no number of seconds: use 604800 or 7d")
    return seconds


def meant_unit(time_us: int) -> str | None:
    """The unit that a number of "microseconds" was probably counted in: it names a day of this century then."""
    for unit, in_a_second in (("seconds", 1), ("milliseconds", 1000)):
        if CENTURY_S[0] <= time_us / in_a_second < CENTURY_S[1]:
            return unit
    return None
