"""Decodes payloads to dicts, from which the schema is inferred and the columns are built.

A dict has strings as keys. Its values are None, bool, int, float, str, bytes, Decimal, datetime,
date, time, timedelta, lists and dicts. A JSON number with a fraction or an exponent stays a
``msgspec.Raw``, so that it keeps its digits until the type of its column is known.
"""

import json
from codecs import BOM_UTF8
from collections.abc import Sequence
from dataclasses import field
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from inspect import isawaitable
from typing import Any, Protocol

import msgspec
from msgspec import Raw

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.tables.arrow import DecodeFunction
from woodpecker.tables.schemas.decoder import HEAD_BYTES, schema_id_of

NOT_JSON = (msgspec.DecodeError, ValueError, RecursionError)
_TYPED_VALUES = (bytes, Decimal, datetime, date, time, timedelta)
_decode_object = msgspec.json.Decoder(dict, float_hook=Raw).decode


@dataclass(frozen=True, slots=True)
class Decoded:
    """Holds a dict or None for each payload, and by row the reasons why some are unreadable."""

    values: list[dict[str, Any] | None]
    reasons: dict[int, str] = field(default_factory=dict)


class Decoder(Protocol):
    """A format of payloads that have fields."""

    async def decode(self, payloads: Sequence[bytes | None]) -> Decoded:
        """Decode the payloads, of which tombstones are None.

        An unreadable payload gets a reason. An exception ends the read, even with ``errors="null"``.
        """


class Repeated:
    """Stands for the value of a field that occurs twice in one JSON object."""


class JsonDecoder:
    """Decodes payloads that are one JSON object each."""

    async def decode(self, payloads: Sequence[bytes | None]) -> Decoded:
        """Decode the payloads. A blank one is treated like a tombstone."""
        decoded = Decoded([])
        for payload in payloads:
            try:
                decoded.values.append(_decode_object(payload) if payload else None)
            except NOT_JSON:
                decoded.values.append(None)
        if _is_complete(b"".join(filter(None, payloads)), decoded.values):
            doubtful = [row for row, value in enumerate(decoded.values) if value is None]
        else:
            doubtful = [
                row
                for row, value in enumerate(decoded.values)
                if value is None or not _is_complete(payloads[row] or b"", value)
            ]
        for row in doubtful:
            try:
                decoded.values[row] = _decode_leniently(payloads[row] or b"")
            except NOT_JSON as error:
                decoded.values[row] = None
                decoded.reasons[row] = f"it is not one JSON object: {error}"
        return decoded


def _is_complete(text: bytes, value: object) -> bool:
    """Return whether ``value`` has every field of ``text``. msgspec drops repeated ones silently."""
    # Encoding spells such a colon out, which could make up for that of a dropped field.
    if b"\\u003a" in text or b"\\u003A" in text:
        return False
    try:
        return _count_colons(msgspec.json.encode(value)) == _count_colons(text)
    except RecursionError:
        return False


def _count_colons(text: bytes) -> int:
    # This is about twice as fast as ``bytes.count``.
    return len(text) - len(text.replace(b":", b""))


def _object_of(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, value in pairs:
        # This raises for a name that is not valid Unicode, which no column can have.
        name.encode()
        found[name] = Repeated() if name in found else value
    return found


_LENIENT = json.JSONDecoder(object_pairs_hook=_object_of, parse_float=Raw, parse_constant=Raw)


def _decode_leniently(payload: bytes) -> dict[str, Any] | None:
    """Accept NaN, a byte order mark and Confluent's framing. Columns report invalid strings."""
    if (schema_id := schema_id_of(payload)) is not None:
        payload = payload[HEAD_BYTES:].strip()
        if not (payload.startswith(b"{") and payload.endswith(b"}")):
            raise ValueError(
                f"it looks like Avro or Protobuf in Confluent's framing, with schema {schema_id}. "
                "For Avro, give schema_registry (--schema-registry); see `woodpecker docs schemas`"
            )
    payload = payload.removeprefix(BOM_UTF8)
    if not payload.strip():
        return None
    value = _LENIENT.decode(payload.decode(errors="surrogateescape"))
    if type(value) is not dict:
        raise ValueError("it is an array" if type(value) is list else "it is a single value")
    return value


class FunctionDecoder:
    """Decodes payloads with the caller's ``decode`` function."""

    def __init__(self, function: DecodeFunction) -> None:
        self._function = function

    async def decode(self, payloads: Sequence[bytes | None]) -> Decoded:
        """Call the function for each payload that is not a tombstone."""
        decoded = Decoded([None] * len(payloads))
        for row, payload in enumerate(payloads):
            if payload is None:
                continue
            try:
                result = self._function(payload)
                if type(result) is not dict and isawaitable(result):
                    result = await result
                value = msgspec.to_builtins(result, builtin_types=_TYPED_VALUES, str_keys=True)
            except Exception as error:  # noqa: BLE001  the caller's function may raise anything
                decoded.reasons[row] = f"decoding it raised {type(error).__name__}: {error}"
                continue
            if value is None or type(value) is dict:
                decoded.values[row] = value
            else:
                decoded.reasons[row] = f"decode returned {type(result).__name__} instead of a dict"
        return decoded
