"""Moments as hands type them: ``-5m``, ``1h``, ``2026-12-18``, ``2026-12-18T10:00``, with a zone or without."""

from __future__ import annotations

import re
import sys
from datetime import datetime, timedelta

import typer

from woodpecker.core.amounts import seconds_in, whole_number
from woodpecker.runtime.runtime import SystemRuntime

HINT = "a time as 2026-01-31T12:00:00Z, 2026-01-31 or 1h (an hour ago)"

CENTURY_S = 978_307_200, 4_102_444_800  # 2001 to 2100

_DIGITS = re.compile(r"[\d.]*\Z")


def moment_of(text: str, now: datetime | None = None) -> datetime | None:
    """The moment that ``text`` names; None: it names none.

    Without a zone it is local time, which is told on stderr. A span is so long before ``now``.
    """
    seconds = seconds_in(text.removeprefix("-"))
    if seconds is not None:
        now = now or datetime.fromtimestamp(SystemRuntime().now_us() / 1e6).astimezone()
        try:
            return now - timedelta(seconds=seconds)
        except OverflowError:
            return None
    if _DIGITS.match(text):
        return None  # a seq, or a place in a channel, that is too long for one
    try:
        moment = datetime.fromisoformat(text)
        if moment.tzinfo is not None:
            return moment
        moment = moment.astimezone()
    except (ValueError, OverflowError):
        return None
    print(f"woodpecker: {text} is taken for local time: {moment.isoformat()}", file=sys.stderr)
    return moment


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
