"""Infers a schema that holds every value of some decoded payloads.

Arrow's own inference gives up at the first conflict, rounds large integers, and takes some strings
for times. This one falls back to text for a field whose values have no common type, unless some are
numbers: queries would compare those as strings without any error.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import chain, repeat
from types import GenericAlias, NoneType
from typing import Annotated, Any

import msgspec
import pyarrow as pa

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.tables.arrow.decoding import NOT_JSON, Repeated
from woodpecker.tables.arrow.floats import MAX_EXACT_INTEGER, are_short, is_rounded, may_be_rounded

MAX_FIELDS = 2_000
# Arrow's C interface refuses types that are nested more than 64 levels deep.
MAX_DEPTH = 32
DECIMAL_DIGITS = 38
# An object with this many fields probably has data, such as ids, as its keys.
_MAP_FIELDS = 500

_NUMBERS = (int, float, Decimal)
_SAME_AS: dict[type, type] = {msgspec.Raw: float, tuple: list}
_SCALARS: dict[type, pa.DataType] = {
    bool: pa.bool_(),
    str: pa.string(),
    bytes: pa.binary(),
    date: pa.date32(),
    time: pa.time64("us"),
    timedelta: pa.duration("us"),
}


@dataclass(frozen=True, slots=True)
class Fields:
    """The schema of payloads.

    With ``has_others``, one more column takes the fields it lacks. With ``has_conflicts``, some of
    the payloads that it was inferred from do not fit, so more of them would not help.
    """

    schema: pa.Schema
    has_others: bool = False
    has_conflicts: bool = False


class _Shape:
    """Describes the values that were found at one place in the payloads."""

    def __init__(self, depth: int) -> None:
        self.depth = depth
        self.counts = Counter[type]()
        self.fields: dict[str, _Shape] = {}
        self.item: _Shape | None = None
        self.lowest = self.highest = 0
        self.scale = self.whole_digits = 0
        self.has_zone = self.has_odd_number = False
        self.is_text = depth > MAX_DEPTH

    def make_text(self) -> None:
        self.is_text, self.fields, self.item = True, {}, None

    def walk(self) -> Iterator[_Shape]:
        yield self
        for inner in filter(None, (*self.fields.values(), self.item)):
            yield from inner.walk()

    def size(self) -> int:
        return sum(len(shape.fields) for shape in self.walk())

    def has_numbers(self) -> bool:
        return any(kind in self.counts for kind in _NUMBERS)

    def has_conflict(self) -> bool:
        """Return whether there are numbers, and no numeric type holds all values."""
        is_mixed = self.is_text or len(self.votes()) > 1
        return self.has_numbers() and (is_mixed or _type_of(self, is_open=True) == pa.json_())

    def votes(self) -> Counter[type]:
        """Count the values by type. Integers count as fractions if there are any."""
        number = next((kind for kind in (float, Decimal) if kind in self.counts), int)
        votes = Counter[type]()
        for kind, count in self.counts.items():
            votes[number if kind is int else kind] += count
        return votes


class Inference:
    """Collects the types of each field.

    With ``by_majority``, a field of several types gets the most common one instead of text. A
    field with numbers always does.
    """

    def __init__(self, *, by_majority: bool) -> None:
        self._by_majority = by_majority
        self._root = _Shape(0)
        self._has_others = False
        self._check_known: Callable[[bytes], object] | None = None

    def unfamiliar(self, texts: list[Any]) -> list[Any]:
        """Leave out the JSON payloads that cannot change the schema, without building dicts."""
        if self._by_majority or not self._root.fields:
            return texts
        has_floats = any(float in shape.counts and not shape.is_text for shape in self._root.walk())
        if has_floats and may_be_rounded(b"".join(texts)):
            return texts
        if self._check_known is None:
            self._check_known = msgspec.json.Decoder(_known_object(self._root)).decode
        check, found = self._check_known, []
        for text in texts:
            try:
                check(text)
            except NOT_JSON:
                found.append(text)
        return found

    def add(self, payloads: list[dict[str, Any] | None]) -> None:
        """Take these decoded payloads into account."""
        if objects := list(filter(None, payloads)):
            self._add_objects(self._root, objects)
            self._limit_fields()
            self._check_known = None

    def fields(self) -> Fields:
        """Return the fields in the order in which they first appeared."""
        fields = [(name, _type_of(shape)) for name, shape in self._root.fields.items()]
        has_conflicts = any(shape.has_conflict() for shape in self._root.walk())
        return Fields(pa.schema(fields), self._has_others, has_conflicts)

    def open_fields(self) -> pa.Schema:
        """Return the fields for a table that gains columns later, and so need not guess.

        What has only been null or empty has the type null, and what has no common type is JSON.
        """
        fields = self._root.fields.items()
        return pa.schema([(name, _type_of(shape, is_open=True)) for name, shape in fields])

    def is_irregular(self) -> bool:
        """Return whether some values had to become text."""
        return self._has_others or any(shape.is_text for shape in self._root.walk())

    def _add(self, shape: _Shape, values: list[Any]) -> None:
        kinds: dict[Any, None] = dict.fromkeys(map(type, values))
        for kind in kinds:
            if kind is NoneType or kind is Repeated or shape.is_text:
                continue
            alike: list[Any] = (
                values
                if len(kinds) == 1
                else [element for element in values if type(element) is kind]
            )
            shape.counts[_SAME_AS.get(kind, kind)] += len(alike)
            if kind is dict:
                self._add_objects(shape, alike)
            elif kind is list or kind is tuple:
                shape.item = shape.item or _Shape(shape.depth + 1)
                self._add(shape.item, list(chain.from_iterable(alike)))
            else:
                _measure(shape, kind, alike)
        if not self._by_majority and len(shape.counts) > 1 and not shape.has_numbers():
            shape.make_text()

    def _add_objects(self, shape: _Shape, objects: list[dict[str, Any]]) -> None:
        for name, values in _by_field(objects).items():
            if name not in shape.fields:
                if len(shape.fields) < MAX_FIELDS:
                    shape.fields[name] = _Shape(shape.depth + 1)
                elif shape is self._root:
                    self._has_others = True
                    continue
                else:
                    shape.make_text()
                    return
            self._add(shape.fields[name], values)

    def _limit_fields(self) -> None:
        """Turn objects into text until few enough fields remain: first maps, then rare objects."""
        excess = self._root.size() - MAX_FIELDS
        if excess <= 0:
            return
        objects = [shape for shape in self._root.walk() if shape.fields and shape.depth]
        objects.sort(
            key=lambda candidate: (
                len(candidate.fields) < _MAP_FIELDS,
                candidate.counts[dict],
                -candidate.depth,
            )
        )
        for shape in objects:
            excess -= shape.size()
            # The inner objects are emptied too, so that their fields are not subtracted again.
            for inner in list(shape.walk()):
                inner.make_text()
            if excess <= 0:
                return


def _by_field(objects: list[dict[str, Any]]) -> dict[str, list[Any]]:
    names = dict.fromkeys(chain.from_iterable(objects))
    # Looking up every name in every object is faster, unless most of them are missing.
    if len(names) * len(objects) <= 3 * sum(map(len, objects)):
        return {name: list(map(dict.get, objects, repeat(name))) for name in names}
    found = defaultdict(list)
    for obj in objects:
        for name, value in obj.items():
            found[name].append(value)
    return found


def _measure(shape: _Shape, kind: type, values: list[Any]) -> None:
    """Note the range and precision that a column needs for these values."""
    if kind is int:
        shape.lowest = min(shape.lowest, *values)
        shape.highest = max(shape.highest, *values)
    elif kind is msgspec.Raw:
        if not are_short(msgspec.json.encode(values)) and any(map(is_rounded, values)):
            shape.has_odd_number = True
    elif kind is datetime:
        shape.has_zone = shape.has_zone or any(value.tzinfo for value in values)
    elif kind is Decimal:
        if all(map(Decimal.is_finite, values)):
            shape.scale = max(shape.scale, *(-value.as_tuple().exponent for value in values))
            shape.whole_digits = max(shape.whole_digits, max(map(Decimal.adjusted, values)) + 1)
        else:
            shape.has_odd_number = True


def _known_object(shape: _Shape) -> type[msgspec.Struct]:
    # msgspec cannot match a name that needs escaping, so its payloads always count as unfamiliar.
    plain = [name for name in shape.fields if b"\\" not in msgspec.json.encode(name)]
    names = {f"field_{at}": name for at, name in enumerate(plain)}
    fields = [(alias, _known_values(shape.fields[name]), None) for alias, name in names.items()]
    return msgspec.defstruct("Known", fields, rename=names, forbid_unknown_fields=True, gc=False)


def _known_values(shape: _Shape) -> Any:  # noqa: ANN401  a type annotation
    """Return a type for msgspec that accepts only JSON values that leave ``shape`` as it is."""
    if shape.is_text:
        return msgspec.Raw
    if not shape.counts:
        return None
    kind: Any = next(iter(shape.votes()))
    if kind is dict:
        kind = _known_object(shape)
    elif kind is list and shape.item is not None:
        kind = GenericAlias(list, (_known_values(shape.item),))
    elif kind in (int, float):
        limit = (1 << 63) - 1 if shape.highest > MAX_EXACT_INTEGER else MAX_EXACT_INTEGER
        integers: Any = Annotated[int, msgspec.Meta(ge=-limit if shape.lowest else 0, le=limit)]
        kind = integers | float if kind is float else integers
    return kind | None


def _type_of(shape: _Shape | None, *, is_open: bool = False) -> pa.DataType:
    text = pa.json_() if is_open else pa.string()
    if shape is not None and (shape.is_text or (is_open and shape.has_odd_number)):
        return text
    if shape is None or not shape.counts:
        return pa.null() if is_open else text
    # In a tie, the type that came first wins.
    [(kind, _)] = shape.votes().most_common(1)
    if kind is dict:
        fields = [(name, _type_of(child, is_open=is_open)) for name, child in shape.fields.items()]
        # Parquet and DuckDB have no struct without fields.
        return pa.struct(fields if fields or is_open else [("_", text)])
    if kind is list:
        return pa.list_(_type_of(shape.item, is_open=is_open))
    if kind is datetime:
        return pa.timestamp("us", "UTC") if shape.has_zone else pa.timestamp("us")
    if kind in _NUMBERS:
        nearest = (
            pa.float64()
            if kind is float
            else pa.decimal128(DECIMAL_DIGITS, min(shape.scale, DECIMAL_DIGITS))
        )
        return _number_type(shape, kind, text if is_open else nearest)
    return _SCALARS.get(kind, text)


def _number_type(shape: _Shape, kind: type, otherwise: pa.DataType) -> pa.DataType:
    largest = max(shape.highest, -shape.lowest)
    if kind is float:
        return pa.float64() if largest <= MAX_EXACT_INTEGER else otherwise
    if kind is int and shape.lowest >= -(1 << 63) and shape.highest < 1 << 63:
        return pa.int64()
    if kind is int and shape.lowest >= 0 and shape.highest < 1 << 64:
        return pa.uint64()
    room = DECIMAL_DIGITS - shape.scale
    if shape.whole_digits <= room and largest < 10**room:
        return pa.decimal128(DECIMAL_DIGITS, shape.scale)
    return otherwise
