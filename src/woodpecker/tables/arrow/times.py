"""Reads dates, times and durations in their usual forms."""

import re
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from email.utils import parsedate_to_datetime
from typing import Any

import msgspec
import pyarrow as pa

# The days of the years 1 to 9999, counted from 1970. A date such as 20260131 is far beyond them.
DAYS = range(-719_162, 2_932_897)
MICROSECONDS = range(DAYS.start * 86_400 * 10**6, DAYS.stop * 86_400 * 10**6)

_UNIT_NS = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
_DAY_NS = 86_400 * 10**9
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)
_NANOSECONDS = re.compile(r"[.,]\d{6}(\d{1,3})")
_UNIX_TIME = re.compile(r"\d{9,19}(\.\d+)?")
_RFC_2822 = re.compile(r"(\w{3}, )?\d\d? \w{3} \d{4} [\d:]+ (GMT|UTC?|[-+]\d{4})")


def expected_form(kind: pa.DataType) -> str:
    """Describe the values that a temporal type reads, for an error message."""
    if pa.types.is_timestamp(kind):
        return 'a time such as "2026-01-31T12:00:00Z", or a Unix time between 1973 and 2286'
    if pa.types.is_date(kind):
        return 'a date such as "2026-01-31" or 20260131'
    if pa.types.is_time(kind):
        return 'a time of day such as "12:00:00"'
    return 'a whole number, or a duration such as "PT90S"'


def count_of(value: object, kind: Any) -> tuple[int, int]:  # noqa: ANN401  any temporal type
    """Return the integer that Arrow stores for ``value``, and the nanoseconds that are cut off.

    Raises: ValueError, ArithmeticError: the value has none of the expected forms.
    """
    if isinstance(kind, pa.TimestampType):
        return divmod(_moment_ns(value), _UNIT_NS[kind.unit])
    if pa.types.is_date(kind):
        is_in_ms = pa.types.is_date64(kind)
        days, rest_ns = divmod(_date_ns(value, is_in_ms=is_in_ms), _DAY_NS)
        return days * (86_400_000 if is_in_ms else 1), rest_ns
    unit_ns = _UNIT_NS[kind.unit]
    if type(value) is int:
        if pa.types.is_time(kind) and not 0 <= value * unit_ns < _DAY_NS:
            raise ValueError
        return value, 0
    if pa.types.is_time(kind):
        return divmod(_time_of_day_ns(value), unit_ns)
    return divmod(msgspec.convert(value, timedelta) // _MICROSECOND * 1000, unit_ns)


def _moment_ns(value: object, *, ignore_zone: bool = False) -> int:
    if isinstance(value, str):
        if _UNIX_TIME.fullmatch(value):
            return _unix_time_ns(Decimal(value))
        moment = _parse(value)
    elif isinstance(value, datetime):
        moment = value
    elif isinstance(value, date):
        moment = datetime.combine(value, time())
    elif type(value) is int or isinstance(value, Decimal):
        return _unix_time_ns(value)
    else:
        raise ValueError
    if ignore_zone or moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    return (moment - EPOCH) // _MICROSECOND * 1000 + _nanoseconds(value)


def _parse(text: str) -> datetime:
    # ``fromisoformat`` would take the zone of 2026-01-31+01:00 for the time of day.
    if text[10:11] in ("+", "-"):
        text = f"{text[:10]}T00:00{text[10:]}"
    try:
        return datetime.fromisoformat(text)
    except ValueError:
        if _RFC_2822.fullmatch(text):
            return parsedate_to_datetime(text)
        return datetime.fromisoformat(text.strip().upper().replace("/", "-").replace(" UTC", "Z"))


def _nanoseconds(value: object) -> int:
    """Return the digits after the microseconds, which Python's parsers drop."""
    found = _NANOSECONDS.search(value) if isinstance(value, str) else None
    return int(found[1].ljust(3, "0")) if found else 0


def _unix_time_ns(number: int | Decimal) -> int:
    """Choose the unit that puts the time between 1973 and 2286. At most one unit does."""
    for unit_ns in _UNIT_NS.values():
        if not number or 10**17 <= number * unit_ns < 10**19:
            return int(number * unit_ns)
    raise ValueError


def _date_ns(value: object, *, is_in_ms: bool) -> int:
    if type(value) is int:
        if 1000_00_00 <= value < 3000_00_00:
            return _moment_ns(str(value))
        if is_in_ms:
            return value * 10**6
        if value in DAYS:
            return value * _DAY_NS
    return _moment_ns(value, ignore_zone=True)


def _time_of_day_ns(value: object) -> int:
    clock = time.fromisoformat(value) if isinstance(value, str) else value
    if not isinstance(clock, time) or clock.utcoffset():
        raise ValueError
    return _moment_ns(datetime.combine(EPOCH, clock)) + _nanoseconds(value)
