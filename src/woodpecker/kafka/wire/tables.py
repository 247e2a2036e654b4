"""Declares Kafka's messages as classes, and provides their decoders and encoders.

A message is a class whose fields are in wire order, and ``since`` says which versions have a field.
``reader`` and ``writer`` return the functions for one version of a message, which ``generator.py``
generates when they are first needed. Numbers are big-endian, and strings and arrays follow their
length. ``apis.py`` says which versions are flexible; their tagged fields are skipped.

Input from clients is not trusted. A length beyond the frame, or more elements than a frame may
have, raises ``Malformed`` before any memory is allocated for it.
"""

import types
import typing
from collections.abc import Callable, Sequence
from dataclasses import MISSING, field, fields, replace
from typing import Annotated, Any, Union, dataclass_transform

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.kafka.wire.encoded import Part as Part  # noqa: PLC0414  offered here
from woodpecker.kafka.wire.generator import (
    Array,
    Layout,
    Message,
    Number,
    Sized,
    generate_packer,
    generate_reader,
    generate_writer,
)
from woodpecker.kafka.wire.varints import Malformed as Malformed  # noqa: PLC0414  offered here

Int8 = Annotated[int, Number("b")]
Int16 = Annotated[int, Number("h")]
Int32 = Annotated[int, Number("i")]
Int64 = Annotated[int, Number("q")]
Float64 = Annotated[float, Number("d")]
Bool = Annotated[bool, Number("?")]
Uuid = Annotated[bytes, Number("16s")]
Text = Annotated[str, Sized("text")]
Blob = Annotated[bytes, Sized("blob")]

Parts = Annotated[Sequence[Part], Sized("parts")]  # bytes that are not joined before they are sent
NO_UUID = bytes(16)
STAYS_ENCODED = "stays encoded"  # marks an array: see ``Array.stays_encoded``

_readers: dict[tuple[type, int, bool], Callable[[memoryview, int], Any]] = {}
_writers: dict[tuple[type, int, bool], Callable[[list[Part], Any], None]] = {}


@dataclass_transform(kw_only_default=True)
def message[T](cls: type[T]) -> type[T]:
    """Turn a class into a message whose fields are keyword-only and in wire order."""
    return dataclass(slots=True, kw_only=True)(cls)


def since(first: int, default: object = MISSING, *, until: int = 99) -> Any:  # noqa: ANN401
    """Declare a field that versions ``first`` to ``until`` have. Others get ``default``."""
    if default is MISSING:
        return field(metadata={"versions": (first, until)})
    return field(default=default, metadata={"versions": (first, until)})


def reader[T](
    cls: type[T], version: int, *, is_flexible: bool = False
) -> Callable[[memoryview, int], T]:
    """Return the decoder for one version of a message.

    It takes the data and the position at which the message begins, and raises Malformed.
    """
    known = _readers.get((cls, version, is_flexible))
    if known is None:
        known = generate_reader(layout_of(cls, version), version, is_flexible=is_flexible)
        _readers[cls, version, is_flexible] = known
    return known


def decode[T](cls: type[T], version: int, data: memoryview, *, is_flexible: bool = False) -> T:
    """Decode a message and ignore trailing bytes, as Kafka does. Raises: Malformed."""
    return reader(cls, version, is_flexible=is_flexible)(data, 0)


def writer[T](
    cls: type[T], version: int, *, is_flexible: bool = False
) -> Callable[[list[Part], T], None]:
    """Return the encoder for one version of a message. It appends to a list of parts."""
    known = _writers.get((cls, version, is_flexible))
    if known is None:
        known = generate_writer(layout_of(cls, version), version, is_flexible=is_flexible)
        _writers[cls, version, is_flexible] = known
    return known


def packer(usual: object, version: int, *names: str) -> Callable[..., bytes]:
    """Return an encoder for messages that differ from ``usual`` only in the fields ``names``.

    It takes those fields in that order, and ignores any that this version lacks. For a last field of
    bytes it takes their length, and the caller appends them. The version must not be flexible.
    """
    known: Callable[..., bytes] = generate_packer(
        layout_of(type(usual), version), version, names, usual
    )
    return known


def encode(value: object, version: int, *, is_flexible: bool = False) -> list[Part]:
    """Encode a message as a list of parts."""
    out: list[Part] = []
    writer(type(value), version, is_flexible=is_flexible)(out, value)
    return out


def layout_of(cls: type, version: int) -> Message:
    """Return the fields that this version of a message has, and how each is encoded."""
    hints = typing.get_type_hints(cls, include_extras=True)
    return Message(cls, {name: _layout(hints[name], version) for name in members(cls, version)})


def members(cls: type, version: int) -> list[str]:
    """Return the names of the fields that this version has, in wire order."""
    versions = {spec.name: spec.metadata.get("versions", (0, 99)) for spec in fields(cls)}
    return [name for name, (first, last) in versions.items() if first <= version <= last]


def _layout(hint: Any, version: int) -> Layout:  # noqa: ANN401  any type annotation
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin in (Union, types.UnionType):
        inner = _layout(
            next(argument for argument in arguments if argument is not type(None)), version
        )
        assert not isinstance(inner, Number), f"{hint} has no encoding for None"
        return replace(inner, is_nullable=True)
    if origin is Annotated and arguments[1] == STAYS_ENCODED:
        return Array(_layout(typing.get_args(arguments[0])[0], version), stays_encoded=True)
    if origin is Annotated:
        declared: Layout = arguments[1]
        return declared
    if origin is not None:
        return Array(_layout(arguments[0], version))
    return layout_of(hint, version)
