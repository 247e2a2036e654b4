"""Builds the columns that have no columns inside them: text, numbers, times and the like."""

import math
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Context, Decimal, Inexact, InvalidOperation
from types import NoneType
from typing import Any

import msgspec
import pyarrow as pa
from msgspec import Raw

from woodpecker.errors import InvalidRequest
from woodpecker.tables.arrow import times
from woodpecker.tables.arrow.floats import are_short, is_rounded
from woodpecker.tables.arrow.misfits import Misfit, Misfits, TooPrecise, wrong_value
from woodpecker.tables.arrow.notices import Notices
from woodpecker.tables.arrow.rows import Column
from woodpecker.tables.schemas.avro_types import stored_number

_STRINGS = (pa.string(), pa.large_string(), pa.string_view())
_BINARIES = (pa.binary(), pa.large_binary(), pa.binary_view())
_NUMBERS = (int, Raw, float, Decimal)
# Not every table has a type for these, so text is their exact form.
_WITHOUT_COLUMN_TYPE = (time, timedelta)
REFUSED = (ValueError, TypeError, ArithmeticError, RecursionError, msgspec.MsgspecError)
_FLOAT32_OVERFLOW = 2.0**128 - 2.0**103
_encode = msgspec.json.Encoder(decimal_format="number", enc_hook=stored_number).encode


class ScalarBuilder:
    """Builds the column of one field. Numbers are rounded only to a type that the caller gave."""

    def __init__(
        self,
        kind: pa.DataType,
        path: str,
        notices: Notices,
        *,
        is_given: bool,
        is_exact: bool,
        is_strict: bool,
    ) -> None:
        """Raises: InvalidRequest: no value can be converted to this type."""
        self._kind: Any = kind
        self._path = path
        self._notices = notices
        self._is_given = is_given
        self._is_exact = is_exact
        self._is_strict = is_strict
        # Arrow takes values of the types in ``_plain`` as they are.
        self._plain, self.convert = self._conversion()
        self._integers = range(0)
        if pa.types.is_integer(kind) or pa.types.is_temporal(kind):
            lowest = 0 if pa.types.is_unsigned_integer(kind) else -(1 << kind.bit_width - 1)
            self._integers = range(lowest, lowest + (1 << kind.bit_width))
        if is_exact and isinstance(kind, pa.TimestampType) and kind.unit == "us":
            # A zone can move the last hours of the year 9999 beyond what Python can read back.
            self._integers = times.MICROSECONDS

    def build(self, values: list[Any]) -> tuple[Column, Misfits]:
        """Return the column, in which the values that do not fit are null."""
        with suppress(*REFUSED):
            return pa.array(self._convert_all(values), self._kind), []
        converted: list[object] = []
        misfits: Misfits = []
        for row, value in enumerate(values):
            try:
                converted.append(None if value is None else self.convert(value))
            except REFUSED as error:
                converted.append(None)
                misfits.append((row, self.misfit(value, error)))
        return pa.array(converted, self._kind), misfits

    def misfit(self, value: object, error: Exception) -> Misfit:
        """Explain why ``convert`` has raised ``error``, which is one of ``REFUSED``."""
        return wrong_value(self._path, value, self._kind, is_strict=self._is_strict, error=error)

    def _convert_all(self, values: list[Any]) -> list[Any]:
        plain, convert = {NoneType, *self._plain}, self.convert
        kinds = set(map(type, values))
        others = kinds - plain
        if not others:
            return values
        if others == {Raw} and float in plain and are_short(_encode(values)):
            convert = float
        elif others == {int} and self._kind in _STRINGS and self._is_given:
            convert = repr
        if kinds == others:
            return list(map(convert, values))
        return [value if type(value) in plain else convert(value) for value in values]

    def _conversion(self) -> tuple[tuple[type, ...], Callable[[Any], object]]:
        kind = self._kind
        conversions: list[tuple[bool, tuple[type, ...], Callable[[Any], object]]] = [
            (kind in _STRINGS, (str,), self._text),
            (kind in _BINARIES, (bytes,) if self._is_strict else (str, bytes), self._binary),
            (isinstance(kind, pa.JsonType), (), json_text),
            (pa.types.is_boolean(kind), (bool,), _boolean),
            (pa.types.is_integer(kind), (int,), self._integer),
            (pa.types.is_float64(kind), (int, float), self._float),
            (pa.types.is_float32(kind), (), self._float32),
            (pa.types.is_decimal(kind), (), self._decimal),
            (pa.types.is_temporal(kind) and not pa.types.is_interval(kind), (), self._temporal),
            (pa.types.is_null(kind), (), _refuse),
        ]
        for applies, plain, convert in conversions:
            if applies:
                return plain, convert
        raise InvalidRequest(
            f"payloads cannot be parsed with this schema: the field {self._path!r} has the type "
            f"{kind}, which is not supported"
        )

    def _text(self, value: object) -> bytes:
        if isinstance(value, str):
            return value.encode()
        if self._is_exact and not isinstance(value, _WITHOUT_COLUMN_TYPE):
            raise ValueError
        if type(value) in _NUMBERS and not self._is_given:
            # Queries would compare it as a string, and give wrong results without any error.
            raise ValueError
        text = json_text(value)
        self._warn_about_text()
        # JSON has dates and bytes as strings, whose quotes are not part of the value.
        return text.strip(b'"')

    def _warn_about_text(self) -> None:
        if not (self._is_given or self._is_exact):
            self._notices.warn(
                self._path, "is kept as text, although not all its values are strings"
            )

    def _binary(self, value: object) -> object:
        if isinstance(value, str) and not self._is_strict:
            return value.encode()
        return value if isinstance(value, bytes) else _refuse(value)

    def _number(self, value: object) -> Decimal:
        # A float prints as the shortest number that is close to it, which may be another integer.
        return Decimal(value) if self._is_strict and type(value) is float else _exact(value)

    def _integer(self, value: object) -> int:
        number = value if type(value) is int else self._number(value)
        if not self._integers.start <= number < self._integers.stop or number != int(number):
            raise ValueError
        return int(number)

    def _float(self, value: Any) -> float:  # noqa: ANN401  any decoded value
        if type(value) not in _NUMBERS:
            raise ValueError
        number = float(value)
        if self._is_strict and type(value) is Decimal and _exact(number) != value:
            raise ValueError
        if is_rounded(value):
            if not self._is_given or math.isinf(number):
                raise ValueError
            if type(value) is int:
                self._notices.warn(
                    self._path, "has integers that a float rounds. A decimal keeps all digits"
                )
        return number

    def _float32(self, value: object) -> float:
        number = self._float(value)
        if _FLOAT32_OVERFLOW <= abs(number) < math.inf:
            raise ValueError
        return number

    def _decimal(self, value: object) -> Decimal:
        number = (
            Decimal(value)
            if isinstance(value, str) and not self._is_strict
            else self._number(value)
        )
        if not number.is_finite():
            raise ValueError
        exactly = Context(prec=self._kind.precision, traps=[Inexact, InvalidOperation])
        return exactly.quantize(number, Decimal((0, (1,), -self._kind.scale)))

    def _temporal(self, value: object) -> int:
        if self._is_strict and not _is_time_of(value, self._kind):
            raise ValueError
        if isinstance(value, Raw | float):
            value = _exact(value)
        count, rest_ns = times.count_of(value, self._kind)
        if count not in self._integers:
            raise ValueError
        if rest_ns and self._is_exact:
            raise TooPrecise
        if rest_ns:
            self._notices.warn(
                self._path, "has times that are more precise than its type, so they are truncated"
            )
        return count


def json_text(value: object) -> bytes:
    """Return a decoded value as JSON, in which numbers have their original digits."""
    text = _encode(value)
    return _encode(_with_constants(value)) if text.find(b"null") >= 0 else text


def _with_constants(value: object) -> object:
    """Spell out the floats that msgspec would write as null."""
    if isinstance(value, dict):
        return {name: _with_constants(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return list(map(_with_constants, value))
    if isinstance(value, float) and not math.isfinite(value):
        return Raw(str(Decimal(value)))
    return value


def _exact(value: object) -> Decimal:
    if type(value) not in _NUMBERS:
        raise ValueError
    return Decimal(bytes(value).decode() if isinstance(value, Raw) else str(value))


def _is_time_of(value: object, kind: pa.DataType) -> bool:
    """Return whether a column of dates or timestamps holds this value without interpreting it."""
    if isinstance(kind, pa.TimestampType):
        return isinstance(value, datetime) and (value.tzinfo is None) == (kind.tz is None)
    return type(value) is date


def _boolean(value: object) -> object:
    return value if isinstance(value, bool) else _refuse(value)


def _refuse(_value: object) -> object:
    raise ValueError
