"""Validates a producer's messages and converts their columns into log entry headers."""

from __future__ import annotations

from collections.abc import Sequence

from woodpecker.streaming.codec.column import KEY_HEADER, entry_headers
from woodpecker.streaming.core.queues.dead_letters import allowance
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.values import TYPE_MAX_CHARS, Properties
from woodpecker.streaming.frames import Batch, Messages
from woodpecker.streaming.settings import StreamSettings

MAX_PROPERTIES = 4096  # of one message
_RESERVED = KEY_HEADER[:1]


def problem_of(messages: Messages, settings: StreamSettings) -> Refusal | None:
    """Return the refusal for invalid messages, or None. Payloads are not inspected."""
    count = len(messages.payloads)
    if count > settings.batch_max_messages:
        return _invalid(
            f"a batch of {count} messages; the limit is {settings.batch_max_messages}: send it in parts"
        )
    has_columns = messages.keys or messages.properties or messages.types
    return _problem_of_columns(messages, count, settings) if has_columns else None


def _problem_of_columns(messages: Messages, count: int, settings: StreamSettings) -> Refusal | None:
    for column in (messages.keys, messages.properties, messages.types):
        if column and len(column) != count:
            return _invalid(f"a column of {len(column)} for {count} messages")
    longest = max(map(len, messages.types), default=0)
    if longest > TYPE_MAX_CHARS:
        return _invalid(f"a type of {longest} characters; the limit is {TYPE_MAX_CHARS}")
    largest = max(map(len, messages.keys), default=0)
    if largest > settings.key_max_bytes:
        return _invalid(f"a key of {largest} bytes; the limit is {settings.key_max_bytes}")
    for pairs in messages.properties:
        if len(pairs) > MAX_PROPERTIES and len(pairs) - allowance(pairs)[0] > MAX_PROPERTIES:
            return _invalid(f"{len(pairs)} properties; the limit is {MAX_PROPERTIES} a message")
        size = 0
        for name, value in pairs:
            size += len(name) + len(value)
            if name.startswith(_RESERVED):
                return _invalid(
                    f"property {name!r}: names that begin with a zero byte are reserved"
                )
        most = settings.properties_max_bytes
        if size > most and size - allowance(pairs)[1] > most:
            return _invalid(
                f"properties of {size} bytes; the limit is {settings.properties_max_bytes} a message"
            )
    return None


def missing_key(batch: Batch, settings: StreamSettings) -> Refusal | None:
    """Return the refusal for a batch to a compacted channel if one of its messages has no key."""
    messages = batch.messages
    if not messages.payloads or (messages.keys and all(messages.keys)):
        return None
    # A large message is sent as a transaction of pieces, and only the first has the key.
    is_later = batch.txn_number >= 0 and not batch.begin and len(messages) == 1
    if is_later and (batch.join or len(messages.payloads[0]) >= settings.chunk_bytes):
        return None
    return _invalid(
        "this channel is compacted, so every message needs a key; a message without one was "
        "refused, together with those that were sent in the same batch"
    )


def batch_type(messages: Messages) -> str:
    """Return the type that all messages share, or an empty string if there is none."""
    types = messages.types
    return types[0] if types and list(types).count(types[0]) == len(types) else ""


def headers_of(messages: Messages, type_: str) -> Sequence[Properties] | None:
    """Return the log entry headers of each message, or None if no message needs any.

    Args:
        type_: the type of the whole batch. If it is set, the headers do not repeat it.
    """
    has_types = bool(messages.types) and not type_ and any(messages.types)
    if not messages.keys and not messages.properties and not has_types:
        return None
    count = len(messages)
    keys = messages.keys or [b""] * count
    properties = messages.properties or [()] * count
    types = messages.types if has_types else [""] * count
    return [
        entry_headers(pairs, key, own)
        for pairs, key, own in zip(properties, keys, types, strict=True)
    ]


def _invalid(message: str) -> Refusal:
    return Refusal(kind=ErrorCode.INVALID, message=message)
