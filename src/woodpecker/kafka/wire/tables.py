"""Builds encoders and decoders for Kafka's messages from their class definitions.

A message is a class whose fields are in wire order, and ``since`` says which versions have a field.
``reader`` and ``writer`` build the functions for one version of a message and cache them. Only
non-flexible versions are supported: numbers are big-endian, and strings and arrays follow their
length.

Input from clients is not trusted. A length beyond the frame, or more elements than a frame may
have, raises ``Malformed`` before any memory is allocated for it.
"""

from __future__ import annotations

import struct
import types
import typing
from collections.abc import Callable, Sequence
from dataclasses import MISSING, Field, dataclass, field, fields
from operator import attrgetter
from typing import Annotated, Any, TypeVar, Union, dataclass_transform

T = TypeVar("T")

Int8 = Annotated[int, "b"]
Int16 = Annotated[int, "h"]
Int32 = Annotated[int, "i"]
Int64 = Annotated[int, "q"]
Bool = Annotated[bool, "?"]
Text = Annotated[str, "text"]
Blob = Annotated[bytes, "blob"]

ELEMENTS_MAX = 500_000  # in all arrays of a frame together
FIXED = frozenset("bhiq?")

Part = bytes | bytearray | memoryview
Parts = Annotated[Sequence[Part], "parts"]  # bytes that are not joined before they are sent
Read = Callable[["Frame"], Any]
Write = Callable[[list[Part], Any], None]


class Malformed(Exception):
    """Reports that bytes cannot be parsed as the expected message."""


class Frame:
    """Holds the bytes of one message and the read position in them."""

    __slots__ = ("at", "data", "elements")

    def __init__(self, data: memoryview) -> None:
        self.data = data
        self.at = 0
        self.elements = 0

    def take(self, size: int) -> memoryview:
        """Consume and return the next ``size`` bytes, or raise Malformed if there are fewer."""
        begin = self.at
        end = begin + size
        if size < 0 or end > len(self.data):
            raise Malformed(f"{size} bytes at {begin} of a message of {len(self.data)}")
        self.at = end
        return self.data[begin:end]

    def count(self, size: int) -> int:
        """Return an array's length after validating it, or raise Malformed if it is too large."""
        self.elements += size
        left = len(self.data) - self.at
        if size > left or self.elements > ELEMENTS_MAX:
            raise Malformed(f"an array of {size} elements where {left} bytes are left")
        return size


@dataclass_transform(kw_only_default=True)
def message(cls: type[T]) -> type[T]:
    """Turn a class into a message whose fields are keyword-only and in wire order."""
    return dataclass(slots=True, kw_only=True)(cls)


def since(first: int, default: object = MISSING, *, until: int = 99) -> Any:  # noqa: ANN401
    """Declare a field that versions ``first`` to ``until`` have. Others get ``default``."""
    if default is MISSING:
        return field(metadata={"versions": (first, until)})
    return field(default=default, metadata={"versions": (first, until)})


# --------------------------------------------------------------------------------------- readers


def reader(cls: type[T], version: int) -> Callable[[Frame], T]:
    """Return the cached decoder for one version of a message. The decoder raises Malformed."""
    known = _readers.get((cls, version))
    if known is None:
        known = _readers[cls, version] = _make_reader(cls, version)
    return known


_readers: dict[tuple[type, int], Read] = {}


def _make_reader(cls: type[T], version: int) -> Callable[[Frame], T]:
    steps = [
        (names, struct.Struct(">" + "".join(kinds)) if _is_fixed(kinds[0]) else _read_one(kinds[0]))
        for names, kinds in _runs(cls, version)
    ]

    def read(frame: Frame) -> T:
        values: dict[str, Any] = {}
        for names, step in steps:
            if isinstance(step, struct.Struct):
                values.update(zip(names, step.unpack(frame.take(step.size)), strict=True))
            else:
                values[names[0]] = step(frame)
        return cls(**values)

    return read


def decode(cls: type[T], version: int, data: memoryview) -> T:
    """Decode a message and ignore trailing bytes, as Kafka does. Raises: Malformed."""
    return reader(cls, version)(Frame(data))


def _read_one(kind: Any) -> Read:  # noqa: ANN401  a code, a message, or a tuple of these
    match kind:
        case ("array", element):
            return _not_null(_read_array(element))
        case ("array?", element):
            return _read_array(element)
        case (cls, int(version)):
            return reader(cls, version)
    if kind in _READ_BY_KIND:
        return _READ_BY_KIND[kind]
    layout = struct.Struct(">" + kind)
    return lambda frame: layout.unpack(frame.take(layout.size))[0]


def _not_null(read: Read) -> Read:
    def checked(frame: Frame) -> Any:  # noqa: ANN401
        value = read(frame)
        if value is None:
            raise Malformed("nothing where there must be a text, bytes or an array")
        return value

    return checked


_INT16, _INT32 = struct.Struct(">h"), struct.Struct(">i")


def _read_text(frame: Frame) -> str | None:
    (size,) = _INT16.unpack(frame.take(2))
    if size == -1:
        return None
    try:
        return str(frame.take(size), "utf-8")
    except UnicodeDecodeError as error:
        raise Malformed("a text that is not UTF-8") from error


def _read_blob(frame: Frame) -> bytes | None:
    (size,) = _INT32.unpack(frame.take(4))
    return None if size == -1 else bytes(frame.take(size))


def _read_array(element: Any) -> Read:  # noqa: ANN401
    read = _read_one(element)

    def read_array(frame: Frame) -> list[Any] | None:
        (size,) = _INT32.unpack(frame.take(4))
        if size == -1:
            return None
        if size < 0:
            raise Malformed(f"an array of {size} elements")
        return [read(frame) for _ in range(frame.count(size))]

    return read_array


_READ_BY_KIND: dict[str, Read] = {
    "text": _not_null(_read_text),
    "text?": _read_text,
    "blob": _not_null(_read_blob),
    "blob?": _read_blob,
    "parts": lambda frame: [_read_blob(frame) or b""],
}

# --------------------------------------------------------------------------------------- writers


def writer(cls: type[T], version: int) -> Callable[[list[Part], T], None]:
    """Return the cached encoder for one version of a message. It appends to a list of parts."""
    known = _writers.get((cls, version))
    if known is None:
        known = _writers[cls, version] = _make_writer(cls, version)
    return known


_writers: dict[tuple[type, int], Write] = {}


def _make_writer(cls: type[T], version: int) -> Callable[[list[Part], T], None]:
    steps = [(attrgetter(*names), _write_run(kinds)) for names, kinds in _runs(cls, version)]

    def write(out: list[Part], value: T) -> None:
        for get, put in steps:
            put(out, get(value))

    return write


def encode(value: object, version: int) -> list[Part]:
    """Encode a message as a list of parts."""
    out: list[Part] = []
    writer(type(value), version)(out, value)
    return out


def _write_run(kinds: Sequence[Any]) -> Write:
    """Build the encoder for one field, or for a tuple of adjacent fields of fixed size."""
    if len(kinds) == 1:
        return _write_one(kinds[0])
    pack = struct.Struct(">" + "".join(kinds)).pack
    return lambda out, values: out.append(pack(*values))


def _write_one(kind: Any) -> Write:  # noqa: ANN401
    match kind:
        case "text" | "text?":
            return _write_text
        case "blob" | "blob?":
            return _write_blob
        case "parts":
            return _write_parts
        case ("array" | "array?", element):
            return _write_array(element)
        case (cls, int(version)):
            return writer(cls, version)
    pack = struct.Struct(">" + kind).pack
    return lambda out, value: out.append(pack(value))


def _write_text(out: list[Part], value: str | None) -> None:
    if value is None:
        out.append(_INT16.pack(-1))
    else:
        data = value.encode()
        out.append(_INT16.pack(len(data)) + data)


def _write_blob(out: list[Part], value: Part | None) -> None:
    if value is None:
        out.append(_INT32.pack(-1))
    else:
        out += (_INT32.pack(len(value)), value)


def _write_parts(out: list[Part], value: Sequence[Part]) -> None:
    out.append(_INT32.pack(sum(map(len, value))))
    out += value


def _write_array(element: Any) -> Write:  # noqa: ANN401
    write = _write_one(element)

    def write_array(out: list[Part], value: Sequence[Any] | None) -> None:
        out.append(_INT32.pack(-1 if value is None else len(value)))
        for item in value or ():
            write(out, item)

    return write_array


# ---------------------------------------------------------------------------------------- layout


def _runs(cls: type, version: int) -> list[tuple[list[str], list[Any]]]:
    """Return the names and kinds of a version's fields. Adjacent fixed-size fields form one run."""
    hints = typing.get_type_hints(cls, include_extras=True)
    runs: list[tuple[list[str], list[Any]]] = []
    for member in fields(cls):
        if not _is_in(member, version):
            continue
        kind = _kind(hints[member.name], version)
        if _is_fixed(kind) and runs and _is_fixed(runs[-1][1][0]):
            runs[-1][0].append(member.name)
            runs[-1][1].append(kind)
        else:
            runs.append(([member.name], [kind]))
    return runs


def members(cls: type, version: int) -> list[str]:
    """Return the names of the fields that this version has, in wire order."""
    return [member.name for member in fields(cls) if _is_in(member, version)]


def _is_in(member: Field[Any], version: int) -> bool:
    first, last = member.metadata.get("versions", (0, 99))
    return bool(first <= version <= last)


def _is_fixed(kind: Any) -> bool:  # noqa: ANN401
    return isinstance(kind, str) and kind in FIXED


def _kind(hint: Any, version: int) -> Any:  # noqa: ANN401  any type annotation
    """Translate a field's annotation into its wire kind.

    A kind is a code such as ``"q"`` or ``"text"``, ``(Message, version)`` or ``("array", kind)``. A
    trailing ``?`` means that the value may be null.
    """
    origin = typing.get_origin(hint)
    if origin in (Union, types.UnionType):
        inner = next(arg for arg in typing.get_args(hint) if arg is not type(None))
        kind = _kind(inner, version)
        return ("array?", kind[1]) if isinstance(kind, tuple) else f"{kind}?"
    if origin is Annotated:
        return hint.__metadata__[0]
    if origin is not None:
        return ("array", _kind(typing.get_args(hint)[0], version))
    return (hint, version)
