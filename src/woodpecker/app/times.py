"""Parses times as people type them: ``-5m``, ``1h``, ``2026-12-18`` or ``2026-12-18T10:00Z``."""

import re
import sys
from datetime import datetime, timedelta

from woodpecker.base.amounts import seconds_in
from woodpecker.base.runtime.runtime import SystemRuntime

HINT = "a time as 2026-01-31T12:00:00Z, 2026-01-31 or 1h (an hour ago)"

_DIGITS = re.compile(r"[\d.]*\Z")
# ``fromisoformat`` accepts any character after the date, so it would read 2026-12-20+01:00 as 01:00.
_WRONG_SEPARATOR = re.compile(r"\d{4}-?(?:\d\d-?\d\d|W\d\d(?:-?\d)?+)[-+\d]")


def moment_of(text: str, now: datetime | None = None) -> datetime | None:
    """Parse ``text`` as a point in time, or return None if it is not one.

    A time without a zone is local time, and a note on stderr says so. A duration means that long
    before ``now``.
    """
    seconds = seconds_in(text.removeprefix("-"))
    if seconds is not None:
        now = now or datetime.fromtimestamp(SystemRuntime().now_us() / 1e6).astimezone()
        try:
            return now - timedelta(seconds=seconds)
        except OverflowError:
            return None
    if _DIGITS.match(text):
        # A plain number is a seq or a channel position that was too long, and never a date.
        return None
    if _WRONG_SEPARATOR.match(text):
        return None
    try:
        moment = datetime.fromisoformat(text)
        if moment.tzinfo is not None:
            return moment
        moment = moment.astimezone()
    except ValueError, OverflowError:
        return None
    sys.stderr.write(f"woodpecker: {text} is read as local time: {moment.isoformat()}\n")
    return moment
