"""Adapts the types of a writer's schema, so that fastavro reads every value as it was written.

fastavro's table of logical types is shared by the whole process, so ours have a prefix.
"""

from collections.abc import Callable
from datetime import date
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from typing import Any

# A name, a union, or a definition.
type AvroType = str | list[Any] | dict[str, Any]
type _Reader = Callable[[Any, dict[str, Any], object], object]

RECORDS = ("record", "error")
RECORD_NAME = "_record_name"
NAME_TYPE = "record-name"

_OURS = "woodpecker-"
_SYMBOLS = "woodpecker.symbols"
_PRIMITIVES = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
_EPOCH_DAY = date(1970, 1, 1).toordinal()
_DAYS = range(date.min.toordinal() - _EPOCH_DAY, date.max.toordinal() - _EPOCH_DAY + 1)
_DAY_MS = 86_400_000
# These are the units in a day, for each type that becomes one of Python's dates or times.
_TIMES = {
    ("int", "date"): 1,
    ("int", "time-millis"): _DAY_MS,
    ("long", "time-micros"): _DAY_MS * 1000,
    ("long", "timestamp-millis"): _DAY_MS,
    ("long", "timestamp-micros"): _DAY_MS * 1000,
    ("long", "local-timestamp-millis"): _DAY_MS,
    ("long", "local-timestamp-micros"): _DAY_MS * 1000,
}
_EXACT = Context(prec=MAX_PREC, Emin=MIN_EMIN, Emax=MAX_EMAX)


class OutOfRangeTime:
    """Stands for a date or time that Python cannot hold, such as 2^63 - 1 for "never"."""

    __slots__ = ("limits", "number")

    def __init__(self, number: int, limits: str) -> None:
        self.number = number
        self.limits = limits


def stored_number(value: object) -> int:
    """Tell msgspec how to write an ``OutOfRangeTime``. Raises: TypeError: it is something else."""
    if isinstance(value, OutOfRangeTime):
        return value.number
    raise TypeError(f"{type(value).__name__} has no JSON form")


def logical_type(kind: dict[str, Any]) -> str:
    """Return the logical type of a definition as Avro spells it, or ""."""
    return str(kind.get("logicalType", "")).removeprefix(_OURS)


def before_parsing(kind: dict[str, Any]) -> AvroType:
    """Adapt one JSON object of a schema, and hide from fastavro's checks what reading ignores."""
    kind.pop("default", None)
    kind.pop("aliases", None)
    base, logical = kind.get("type"), logical_type(kind)
    if not isinstance(base, str):
        return kind
    if "name" not in kind and base not in (*_PRIMITIVES, "array", "map"):
        # Java also accepts {"type": NAME} as a reference to a named type.
        return base
    if base == "enum" and "symbols" in kind:
        kind[_SYMBOLS], kind["symbols"] = kind["symbols"], []
    # fastavro would respell a UUID, and count a duration's months as 30 days.
    kind.pop("logicalType", None)
    if logical == "decimal" and base in ("bytes", "fixed"):
        _adapt_decimal(kind)
    elif (base, logical) in _TIMES or logical.endswith("timestamp-nanos"):
        kind["logicalType"] = _OURS + logical
    return kind


def after_parsing(kind: dict[str, Any]) -> None:
    """Restore what ``before_parsing`` hid in this definition."""
    if _SYMBOLS in kind:
        kind["symbols"] = kind[_SYMBOLS]


def _adapt_decimal(kind: dict[str, Any]) -> None:
    """Accept any scale, since Kafka Connect writes such schemas. Without numbers, keep the bytes."""
    try:
        precision, scale = int(str(kind["precision"])), int(str(kind.get("scale", 0)))
    except KeyError, ValueError:
        return
    if abs(scale) < 1 << 31:
        precision = precision if precision > 0 else MAX_PREC
        kind.update(logicalType=f"{_OURS}decimal", precision=precision, scale=scale)


def name_field(record: dict[str, Any]) -> str:
    """Return the key for a record's name, which gives way to the record's own fields."""
    own = {field["name"] for field in record["fields"] if not _holds_name(field)}
    name = RECORD_NAME
    while name in own:
        name = f"_{name}"
    return name


def with_name(record: dict[str, Any]) -> dict[str, Any]:
    """Return the record with a first field that takes no bytes, and reads as its full name."""
    kind = {"type": "fixed", "size": 0, "logicalType": _OURS + NAME_TYPE, "of": record["name"]}
    own = [field for field in record["fields"] if not _holds_name(field)]
    return record | {"fields": [{"name": name_field(record), "type": kind}, *own]}


def _holds_name(field: dict[str, Any]) -> bool:
    return isinstance(field["type"], dict) and logical_type(field["type"]) == NAME_TYPE


def add_readers(readers: dict[str, _Reader]) -> None:
    """Add our logical types to fastavro's table."""
    readers[f"fixed-{_OURS}{NAME_TYPE}"] = lambda _data, kind, _reader: kind["of"]
    readers[f"bytes-{_OURS}decimal"] = readers[f"fixed-{_OURS}decimal"] = _read_decimal
    for (base, logical), per_day in _TIMES.items():
        days = range(1) if logical.startswith("time-") else _DAYS
        readers[f"{base}-{_OURS}{logical}"] = _within(days, per_day, readers[f"{base}-{logical}"])


def _read_decimal(data: bytes, kind: dict[str, Any], _reader: object) -> Decimal:
    """Keep all digits, even those beyond the declared precision."""
    return Decimal(int.from_bytes(data, signed=True)).scaleb(-kind["scale"], _EXACT)


def _within(days: range, per_day: int, read: _Reader) -> _Reader:
    first, end = days.start * per_day, days.stop * per_day
    limits = "the years 1 to 9999" if days is _DAYS else "the 24 hours of a day"

    def read_checked(number: int, kind: dict[str, Any], reader: object) -> object:
        if first <= number < end:
            return read(number, kind, reader)
        return OutOfRangeTime(number, limits)

    return read_checked
