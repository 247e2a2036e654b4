"""Validates a producer's messages and converts their columns into log entry headers."""

from collections.abc import Collection, Generator, Sequence
from operator import itemgetter
from sys import getsizeof

from msgspec import Struct, structs

from woodpecker.log.formats.columns import encode_ahead
from woodpecker.log.rules.batcher import EntryHeaders
from woodpecker.streaming.codec.broadcast_origin import as_copy
from woodpecker.streaming.codec.column import KEY_HEADER, entry_headers
from woodpecker.streaming.core.broadcast_origin import ORIGIN
from woodpecker.streaming.core.queues import delays
from woodpecker.streaming.core.queues.dead_letters import allowance, named_channels
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.values import TYPE_MAX_CHARS, Properties
from woodpecker.streaming.frames import Batch, Messages
from woodpecker.streaming.message_columns import (
    MISSING_KEY,
    joined_columns,
    parts_of,
    pick,
    values_of,
    with_packed,
    with_unpacked,
)
from woodpecker.streaming.node.read.log_batch import ENTRY_OVERHEAD_BYTES, OBJECT_BYTES, size_of
from woodpecker.streaming.settings import StreamSettings

MAX_PROPERTIES = 4096  # of one message
FEW_VALUES = 200  # a batch up to this size is prepared at once
_RESERVED = KEY_HEADER[:1]
_first = itemgetter(0)


class Prepared(Struct, gc=False):
    """A batch whose single messages need not be looked at again.

    Attributes:
        cost_bytes: its size, with the overhead of its entries.
        problem: why it is invalid, in which case the other attributes may be incomplete.
        type: the type that all messages share, or "".
        extra_bytes: the memory that it takes beyond its cost.
        letters_of: the channels whose dead letters its messages claim to be.
        has_delays: whether any message has ``deliver_after_s``.
        guarded_for: a number of partitions by which no key was found to be stray, or 0.
    """

    messages: Messages
    cost_bytes: int
    problem: Refusal | None
    type: str = ""
    headers: Sequence[EntryHeaders] | None = None
    extra_bytes: int = 0
    letters_of: Collection[bytes] = ()
    has_delays: bool = False
    guarded_for: int = 0


def prepare(messages: Messages, settings: StreamSettings) -> Prepared | None:
    """Prepare a batch at once, or return None if it needs ``preparing``."""
    has_columns = messages.keys or messages.properties or messages.types
    if has_columns and values_of(messages) > FEW_VALUES:
        return None
    cost = size_of(messages) + ENTRY_OVERHEAD_BYTES * len(messages.payloads)
    if (problem := problem_of(messages, settings)) or not has_columns:
        return Prepared(messages, cost, problem)
    type_, messages = batch_type(messages), _without_origins(messages)
    headers, extra_bytes = headers_of(messages, type_), _extra_bytes(messages)
    prepared = Prepared(with_packed(messages), cost, None, type_, headers, extra_bytes)
    if messages.properties:
        prepared.letters_of = named_channels(messages.properties)
        prepared.has_delays = delays.any_delayed(messages.properties)
    return prepared


def part_of(prepared: Prepared, chosen: Sequence[int]) -> Prepared:
    """Return a valid batch with only the messages that have these ascending indexes."""
    messages = with_unpacked(pick(prepared.messages, chosen))
    cost, type_ = size_of(messages) + ENTRY_OVERHEAD_BYTES * len(chosen), batch_type(messages)
    headers, extra_bytes = headers_of(messages, type_), _extra_bytes(messages)
    return Prepared(with_packed(messages), cost, None, type_, headers, extra_bytes)


def preparing(messages: Messages, settings: StreamSettings) -> Generator[int, None, Prepared]:
    """Prepare a batch of any size, and yield the work of each step."""
    count = len(messages)
    cost, extra_bytes = ENTRY_OVERHEAD_BYTES * count, 0
    if count > settings.batch_max_messages or _uneven_column(messages, count):
        return Prepared(messages, cost, problem_of(messages, settings))
    type_, parts, has_headers = batch_type(messages), [], False
    headers: list[EntryHeaders] = [()] * count
    letters_of, has_delays = set[bytes](), False
    for first, part, work in parts_of(messages):
        plain = with_unpacked(part)
        cost, extra_bytes = cost + size_of(plain), extra_bytes + _extra_bytes(plain)
        if problem := problem_of(plain, settings):
            return Prepared(messages, cost, problem)
        letters_of |= named_channels(plain.properties)
        has_delays = has_delays or delays.any_delayed(plain.properties)
        written = _without_origins(plain)
        if own := headers_of(written, type_):
            headers[first], has_headers = encode_ahead(own), True
        parts.append(with_packed(part if written is plain else written))
        yield work
    whole = joined_columns(parts)
    return Prepared(
        whole,
        cost,
        None,
        type_,
        headers if has_headers else None,
        extra_bytes,
        letters_of,
        has_delays,
    )


def _without_origins(messages: Messages) -> Messages:
    """Keep every message from passing for a broadcast [C891]."""
    if ORIGIN not in map(_first, map(_first, filter(None, messages.properties))):
        return messages
    return structs.replace(messages, properties=[*map(as_copy, messages.properties)])


def _extra_bytes(messages: Messages) -> int:
    objects = len(messages.keys) + len(messages.properties)
    return OBJECT_BYTES * objects + sum(map(getsizeof, messages.types))


def problem_of(messages: Messages, settings: StreamSettings) -> Refusal | None:
    """Return the refusal for invalid messages, or None. Payloads are not inspected."""
    count = len(messages.payloads)
    if count > settings.batch_max_messages:
        return _invalid(
            f"a batch of {count} messages; the limit is {settings.batch_max_messages}: send it in parts"
        )
    has_columns = messages.keys or messages.properties or messages.types
    return _problem_of_columns(messages, count, settings) if has_columns else None


def _uneven_column(messages: Messages, count: int) -> Refusal | None:
    for column in (messages.keys, messages.properties, messages.types):
        if column and len(column) != count:
            return _invalid(f"a column of {len(column)} for {count} messages")
    return None


def _problem_of_columns(messages: Messages, count: int, settings: StreamSettings) -> Refusal | None:
    if uneven := _uneven_column(messages, count):
        return uneven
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
            if name == delays.DELIVER_AFTER and delays.delay_ms_in(value) is None:
                return delays.MALFORMED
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
    text = "this channel is compacted, so every message needs a key; the call stored nothing"
    return Refusal(kind=ErrorCode.INVALID, message=text, reason=MISSING_KEY)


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
