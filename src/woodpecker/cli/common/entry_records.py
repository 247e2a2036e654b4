"""Converts log entries to and from lines of JSON (``--format jsonl``).

    {"seq": 0, "timestamp_us": 1, "headers": [["name", "value"]], "payload": "text"}

A payload that is not UTF-8 appears as ``payload_base64``. If any header is not UTF-8, all headers
appear as ``headers_base64``.
"""

import re
from base64 import b64encode
from binascii import Error as Base64Error
from binascii import a2b_base64
from typing import Any

import msgspec

from woodpecker.cli.common.documents import decode, text_pairs
from woodpecker.cli.common.output import escape_controls
from woodpecker.errors import InvalidRequest
from woodpecker.log.entry import NO_TIME, Entry
from woodpecker.log.formats.columns import Headers
from woodpecker.log.read.batch import Batch

_KEYS = {"seq", "timestamp_us", "headers", "headers_base64", "payload", "payload_base64"}
_WHOLE = re.compile(r"[0-9]{1,20}")
_EXACT = 2**53  # below it each whole number has a float of its own
_encode = msgspec.json.Encoder().encode_lines


def lines_of(batch: Batch) -> bytes:
    """The entries of a batch, a line each."""
    return escape_controls(_encode([as_object(entry) for entry in batch]))


def as_object(entry: Entry) -> dict[str, Any]:
    found: dict[str, Any] = {"seq": entry.seq}
    if entry.timestamp_us != NO_TIME:
        found["timestamp_us"] = entry.timestamp_us
    if entry.headers:
        found |= _headers(entry.headers)
    try:
        found["payload"] = entry.payload.decode()
    except UnicodeDecodeError:
        found["payload_base64"] = b64encode(entry.payload).decode()
    return found


def _headers(headers: Headers) -> dict[str, Any]:
    try:
        return {"headers": [(name.decode(), value.decode()) for name, value in headers]}
    except UnicodeDecodeError:
        return {
            "headers_base64": [
                (b64encode(name).decode(), b64encode(value).decode()) for name, value in headers
            ]
        }


def entry_from_json(line: bytes, number: int) -> Entry:
    """The entry of line ``number``; ``seq`` has no meaning here. Raises: InvalidRequest."""
    try:
        found = decode(line)
        if not isinstance(found, dict):
            raise TypeError("it is not a JSON object")
        if not _KEYS.issuperset(found):
            raise ValueError(f"unknown field {min(found.keys() - _KEYS)!r}")
        return Entry(
            _payload(found),
            headers=_pairs(found),
            timestamp_us=_time(found),
        )
    except (ValueError, TypeError, Base64Error, InvalidRequest) as error:
        raise InvalidRequest(
            f"line {number} is not a valid entry: {error}. Each line must look like "
            f'{{"payload": "text", "headers": [["name", "value"]], "timestamp_us": 1}}. To '
            "keep JSON documents as they are, use --format lines"
        ) from None


def _payload(found: dict[str, Any]) -> bytes:
    if ("payload" in found) == ("payload_base64" in found):
        raise ValueError("exactly one of 'payload' and 'payload_base64' is needed")
    if "payload" in found:
        text = found["payload"]
        if not isinstance(text, str):
            raise ValueError("'payload' must be text")
        return text.encode()
    return a2b_base64(found["payload_base64"], strict_mode=True)


def _time(found: dict[str, Any]) -> int | None:
    value = found.get("timestamp_us")
    if value is None or type(value) is int:
        return value
    # Programs that keep tables write whole numbers as 7.0, or as text.
    if isinstance(value, float) and value.is_integer() and abs(value) < _EXACT:
        return int(value)
    if isinstance(value, str) and _WHOLE.fullmatch(value):
        return int(value)
    raise ValueError("'timestamp_us' must be a whole number")


def _pairs(found: dict[str, Any]) -> list[tuple[str, str]] | list[tuple[bytes, bytes]]:
    if "headers_base64" not in found:
        return text_pairs(found, "headers") if "headers" in found else []
    if "headers" in found:
        raise ValueError("give 'headers' or 'headers_base64', not both")
    return [
        (a2b_base64(name, strict_mode=True), a2b_base64(value, strict_mode=True))
        for name, value in text_pairs(found, "headers_base64")
    ]
