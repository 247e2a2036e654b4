"""Encodes the frames, requests and replies that pass through a Unix socket.

Each is a msgpack array of its class's name and a map of its fields. A field that one side does not
know is ignored, and one that is missing gets its default, so two releases can meet as over gRPC.
"""

import dataclasses
import pkgutil
from collections.abc import Callable, Sequence
from functools import cache
from importlib import import_module
from typing import Any

import msgspec
from msgspec import Raw, Struct, structs

from woodpecker.streaming import frames, requests, work_frames
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused


def _as_list(value: object) -> list[Any]:
    if not isinstance(value, Sequence):
        raise TypeError(f"{type(value).__name__} cannot be sent")
    return list(value)


_pack = msgspec.msgpack.Encoder(enc_hook=_as_list).encode
_split = msgspec.msgpack.Decoder(tuple[str, Raw]).decode
_split_numbered = msgspec.msgpack.Decoder(tuple[int, Raw]).decode
# The columns of these are long, and their users take lists.
_KEEP_LISTS = (frames.Batch, frames.Ack, frames.Data, frames.Messages, work_frames.Jobs)


def encode(value: object) -> bytes:
    """Raises: TypeError, ValueError: a field cannot be sent."""
    return _packed((type(value).__name__, value))


def encode_numbered(number: int, value: object) -> bytes:
    """Encode a request, or its reply or refusal. Raises: as ``encode``."""
    return _packed((number, (type(value).__name__, value)))


def _packed(value: object) -> bytes:
    try:
        return _pack(value)
    except OverflowError as error:
        raise ValueError(str(error)) from None


def decode(data: bytes | memoryview | Raw) -> Any:  # noqa: ANN401  the class that it names
    """Raises: Refused(INVALID)."""
    try:
        name, fields = _split(data)
        return _decoder_of(name)(fields)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise invalid(f"a frame cannot be read: {error}") from None


def split_number(data: memoryview) -> tuple[int, Raw]:
    """Return the number, and the rest for ``decode``. Raises: ValueError."""
    return _split_numbered(data)


def invalid(text: str) -> Refused:
    """Return the refusal of an invalid frame or request."""
    return Refused(Refusal(kind=ErrorCode.INVALID, message=text))


@cache
def classes() -> dict[str, type[Any]]:
    """Return all that may be sent, by name."""
    modules = [
        import_module(f"{requests.__name__}.{found.name}")
        for found in pkgutil.iter_modules(requests.__path__)
    ]
    return {
        kind.__name__: kind
        for module in (*modules, work_frames, frames)
        for kind in vars(module).values()
        if isinstance(kind, type) and _fields_of(kind) is not None
    }


@cache
def _decoder_of(name: str) -> Callable[[Raw], Any]:
    if (kind := classes().get(name)) is None:
        raise invalid(f"{name} is not known here: restart all processes with the same release")
    read = msgspec.msgpack.Decoder(kind).decode
    return read if kind in _KEEP_LISTS else lambda fields: _with_tuples(read(fields))


@cache
def _fields_of(kind: type[Any]) -> tuple[str, ...] | None:
    if issubclass(kind, Struct):
        return kind.__struct_fields__
    if dataclasses.is_dataclass(kind):
        return tuple(field.name for field in dataclasses.fields(kind))
    return None


def _with_tuples(value: Any) -> Any:  # noqa: ANN401  any decoded value
    """Replace lists by tuples, because frozen values are compared and hashed."""
    kind: Any = type(value)
    if kind is list or kind is tuple:
        is_plain = not value or (kind is list and type(value[0]) in (int, bytes, str))
        return tuple(value if is_plain else map(_with_tuples, value))
    if kind is dict:
        return {key: _with_tuples(one) for key, one in value.items()}
    if kind not in _KEEP_LISTS and (names := _fields_of(kind)):
        assign = structs.force_setattr if isinstance(value, Struct) else object.__setattr__
        for name in names:
            if type(field := getattr(value, name)) not in (int, str, bool):
                assign(value, name, _with_tuples(field))
    return value
