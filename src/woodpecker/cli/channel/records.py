"""Converts a channel's messages to and from lines of JSON (``--format jsonl``).

    {"partition": 0, "offset": 0, "seq": 0, "index": 0, "tick": 2, "id": "1-0-2-0-0", "key": "k",
     "type": "t", "properties": [["name", "value"]], "payload": "text"}

Bytes that are not UTF-8 appear as ``payload_base64``, ``key_base64`` or ``properties_base64``.
"""

from base64 import b64encode
from binascii import Error as Base64Error
from binascii import a2b_base64
from dataclasses import asdict
from decimal import Decimal
from typing import Any

import msgspec

from woodpecker.cli.common.documents import decode, text_pairs
from woodpecker.cli.common.output import escape_controls
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.messages import Message, Text, TickSignal, id_of
from woodpecker.streaming.client.queues.worker import SharedMessage

_KEYS = {
    "partition", "offset", "seq", "index", "tick", "ephemeral", "type", "key", "key_base64", "properties",
    "properties_base64", "payload", "payload_base64", "delivery_count", "broadcast",
}  # fmt: skip
_PRINTED_KEYS = _KEYS | {"id"}
_decode_exactly = msgspec.json.Decoder(float_hook=Decimal).decode


def as_object(message: Message | TickSignal, partition: int = 0) -> dict[str, Any]:
    """A message or signal for JSON. ``partition`` is that of a channel opened as ``orders:3``."""
    if isinstance(message, TickSignal):
        return {"signal": message.tick}
    found: dict[str, Any] = {"partition": partition or message.partition}
    if message.is_ephemeral:
        found["ephemeral"] = True
    else:
        position = message.position
        found |= {"offset": message.offset, "seq": position.seq, "index": position.index}
    found["tick"] = message.tick
    if (identity := id_of(message)) is not None:
        found["id"] = identity
    if isinstance(message, SharedMessage):
        found["delivery_count"] = message.delivery_count
    if (origin := message.broadcast) is not None:
        found["broadcast"] = asdict(origin)
    if message.type is not None:
        found["type"] = message.type
    if message.key is not None:
        _put(found, "key", message.key)
    if message.pairs:
        try:
            found["properties"] = [(n.decode(), v.decode()) for n, v in message.pairs]
        except UnicodeDecodeError:
            found["properties_base64"] = [(_base64(n), _base64(v)) for n, v in message.pairs]
    _put(found, "payload", message.payload)
    return found


def line_of(message: Message | TickSignal, partition: int = 0) -> bytes:
    """A message or signal as a line."""
    return escape_controls(msgspec.json.encode(as_object(message, partition))) + b"\n"


def message_from_json(line: bytes, number: int) -> Message:
    """The message of line ``number``; its position has no meaning here. Raises: InvalidRequest."""
    try:
        found = decode(line)
        if not isinstance(found, dict):
            raise TypeError("it is not a JSON object")
        # Without a tick, the line was not printed by ``consume``, and its id is the user's own data.
        known = _PRINTED_KEYS if "tick" in found else _KEYS
        if not known.issuperset(found):
            raise ValueError(f"unknown field {min(found.keys() - known)!r}")
        payload = _get(found, "payload")
        if payload is None:
            raise ValueError("one of 'payload' and 'payload_base64' is needed")
        return Message(
            payload, key=_get(found, "key"), type=found.get("type"), properties=_pairs(found)
        )
    except (ValueError, TypeError, Base64Error, InvalidRequest) as error:
        raise InvalidRequest(
            f"line {number} is not a valid message: {error}. Each line must look like "
            f'{{"payload": "text", "key": "k", "type": "t", "properties": [["name", "value"]]}}. '
            "To keep JSON documents as they are, use --format lines"
        ) from None


def key_in(line: bytes, field: str, number: int) -> bytes | None:
    """Return the ``field`` of the JSON object on line ``number`` as a key. Null means no key.

    Raises: InvalidRequest.
    """
    try:
        found = decode(line)
    except ValueError as error:
        raise InvalidRequest(f"line {number} is not JSON, as --key-from needs: {error}") from None
    if not isinstance(found, dict) or field not in found:
        raise InvalidRequest(
            f"line {number} is not a JSON object with the field {field!r}, which --key-from asks for"
        )
    value = found[field]
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, float) and value.is_integer():
        # Exports of tables write 1041 as 1041.0. Decode it again, as a float drops digits of long ids.
        exact = _decode_exactly(line)[field]
        value = int(exact) if exact == int(exact) else value
    return None if value is None else msgspec.json.encode(value)


def _put(found: dict[str, Any], name: str, value: bytes) -> None:
    try:
        found[name] = value.decode()
    except UnicodeDecodeError:
        found[f"{name}_base64"] = _base64(value)


def _get(found: dict[str, Any], name: str) -> bytes | None:
    if (encoded := f"{name}_base64") in found:
        if name in found:
            raise ValueError(f"give {name!r} or {encoded!r}, not both")
        return a2b_base64(found[encoded], strict_mode=True)
    text = found.get(name)
    if text is not None and not isinstance(text, str):
        raise ValueError(f"{name!r} must be text")
    return None if text is None else text.encode()


def _pairs(found: dict[str, Any]) -> list[tuple[Text, Text]]:
    pairs: list[tuple[Text, Text]] = []
    if "properties" in found:
        pairs += text_pairs(found, "properties")
    if "properties_base64" in found:
        pairs += [
            (a2b_base64(name, strict_mode=True), a2b_base64(value, strict_mode=True))
            for name, value in text_pairs(found, "properties_base64")
        ]
    return pairs


def _base64(value: bytes) -> str:
    return b64encode(value).decode()
