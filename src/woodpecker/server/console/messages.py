"""Reads the stored messages of one partition, and follows the new messages of a channel."""

from __future__ import annotations

import asyncio
import json
from base64 import b64encode
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from woodpecker.app.positions import start_of
from woodpecker.errors import InvalidRequest, OutOfRange, WoodpeckerError
from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.server.console import answers
from woodpecker.server.console.asked import Reading, Tailing
from woodpecker.server.console.backend import Backend
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.messages import Message, TickSignal
from woodpecker.streaming.core.values import Position, Where

LOOK_FOR_MS = 3_000.0  # for messages that fit a filter, or for the newest ones
FIRST_WINDOW = 1_000  # seqs to look back; a log carries other channels too
TAIL_MOST = 200  # messages in one event of the live tail
KEPT_BYTES = 16 << 20  # of payloads, for one answer

_LENIENT_JSON = json.JSONDecoder(strict=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Filter:
    """Selects messages by their key, their type and text in their payload."""

    key: bytes | None
    type: str | None
    text: bytes

    @classmethod
    def of(cls, asked: Reading | Tailing) -> Filter:
        """Return the filter of a request. An empty key or type selects everything."""
        key = asked.key.encode() if asked.key else None
        return cls(key=key, type=asked.type or None, text=asked.text.encode())

    @property
    def is_set(self) -> bool:
        """Whether it can leave a message out."""
        return bool(self.key or self.type or self.text)

    def matches(self, message: Message) -> bool:
        """Return whether the message passes."""
        return (
            self.key in (None, message.key)
            and self.type in (None, message.type)
            and contains(message.payload, self.text)
        )


def contains(payload: bytes, text: bytes) -> bool:
    """Return whether a payload has this text, either literally or written with JSON's escapes."""
    if text in payload:
        return True
    if b"\\" not in payload:
        return False
    # With all its quotes escaped, the payload is one JSON string, which the parser unescapes quickly.
    body = payload.replace(rb"\\", rb"\u005c").replace(rb"\"", b'"').replace(b'"', rb"\"")
    try:
        return text.decode() in _LENIENT_JSON.decode(f'"{body.decode(errors="replace")}"')
    except ValueError:
        return False


class Newest:
    """Keeps the newest messages, up to a count and to ``KEPT_BYTES``, but always at least one."""

    def __init__(self, most: int) -> None:
        self.messages = deque[Message]()
        self._most = most
        self._bytes = 0

    def add(self, batch: Sequence[Message]) -> None:
        """Add messages, and drop the oldest ones that exceed the limits."""
        kept = self.messages
        for message in batch[-self._most :]:
            kept.append(message)
            self._bytes += len(message.payload)
            while len(kept) > self._most or (self._bytes > KEPT_BYTES and len(kept) > 1):
                self._bytes -= len(kept.popleft().payload)

    @property
    def is_full(self) -> bool:
        """Whether there is no room for older messages."""
        return len(self.messages) >= self._most or self._bytes >= KEPT_BYTES


def place_text(position: Position) -> str:
    """Format a position as the parameter ``from`` accepts it."""
    return f"{position.seq}.{position.index}" if position.index else str(position.seq)


async def read_partition(
    backend: Backend,
    part: Channel,
    asked: Reading,
    *,
    number: int | None = None,
    limit: int = 0,
    window: int = FIRST_WINDOW,
) -> answers.Messages:
    """Read one partition. ``number`` and ``limit`` replace those of the request.

    The search for the newest messages begins in the last ``window`` seqs of the log.
    """
    partition = asked.partition if number is None else number
    asked = replace(asked, partition=partition, limit=limit or asked.limit)
    until_ms = backend.runtime.monotonic_ms() + LOOK_FOR_MS
    if asked.start:
        return await _forward(backend, part, asked, until_ms)
    return await _newest(backend, part, asked, until_ms, min(window, FIRST_WINDOW))


async def _forward(
    backend: Backend, channel: Channel, asked: Reading, until_ms: float
) -> answers.Messages:
    found: list[Message] = []
    size_bytes = 0
    start = start_of(asked.start, "from")
    next_place, is_end = asked.start, False
    end = await channel.read_point(stable=True)
    consumption = channel.consume(start, end=end, where=_where(asked), ticks=True)
    async with consumption as items:
        while len(found) < asked.limit and size_bytes < KEPT_BYTES:
            left_ms = until_ms - backend.runtime.monotonic_ms()
            if left_ms <= 0:
                break
            try:
                async with asyncio.timeout(left_ms / 1000):
                    item = await anext(items)
            except StopAsyncIteration:
                is_end = True
                break
            except TimeoutError:
                break
            if isinstance(item, TickSignal):
                next_place = f"tick:{item.tick + 1}"
            else:
                found.append(item)
                size_bytes += len(item.payload)
                next_place = place_text(item.position.after())
    return answers.Messages(
        messages=[shown(message, asked.payload_bytes, asked.partition or 0) for message in found],
        next=next_place,
        older=place_text(found[0].position) if found and start != "earliest" else "",
        is_end=is_end,
    )


async def _newest(
    backend: Backend, channel: Channel, asked: Reading, until_ms: float, window: int
) -> answers.Messages:
    """Read ever larger ranges before the end, until one has enough messages."""
    end = await channel.read_point(stable=True)
    if asked.before:
        end = min(end, _position(asked.before))
    while True:
        start = max(0, end.seq - window)
        try:
            newest = await _between(channel, start, end, asked)
        except OutOfRange:  # retention has removed that position
            newest, start = await _between(channel, "earliest", end, asked), 0
        if newest.is_full or start == 0 or backend.runtime.monotonic_ms() > until_ms:
            break
        window *= 10
    found = newest.messages
    is_all = start == 0 and not newest.is_full
    oldest = place_text(found[0].position) if found else str(start)
    return answers.Messages(
        messages=[shown(message, asked.payload_bytes, asked.partition or 0) for message in found],
        next=place_text(end),
        older="" if is_all else oldest,
        is_end=not asked.before,
    )


async def _between(channel: Channel, start: str | int, end: Position, asked: Reading) -> Newest:
    newest = Newest(asked.limit)
    async with channel.consume_batches(start, end=end, where=_where(asked)) as batches:
        async for batch in batches:
            newest.add(batch)
    return newest


def _position(text: str) -> Position:
    place = start_of(text, "before")
    if isinstance(place, Position):
        return place
    if type(place) is int:
        return Position(place)
    raise InvalidRequest(f"before {text!r}: use a seq or seq.index")


def _where(asked: Reading | Tailing) -> Where:
    return Where(type=asked.type, key=None if asked.key is None else asked.key.encode())


# ------------------------------------------------------------------------------------- live


class LiveTail:
    """Collects a channel's new messages. ``error`` is set when it cannot continue."""

    def __init__(self, asked: Tailing) -> None:
        self.error: WoodpeckerError | None = None
        self._newest = Newest(TAIL_MOST)
        self._count = self._size_bytes = 0
        self._payload_bytes = asked.payload_bytes
        self._text = asked.text.encode()
        self._partition = asked.partition

    async def follow(self, channel: Channel, where: Where) -> None:
        """Collect messages until the task is cancelled or fails."""
        try:
            async with channel.consume_batches("latest", where=where) as batches:
                async for new in batches:
                    batch = [one for one in new if contains(one.payload, self._text)]
                    self._newest.add(batch)
                    self._count += len(batch)
                    self._size_bytes += sum(len(message.payload) for message in batch)
        except WoodpeckerError as error:
            self.error = error

    def take(self) -> answers.Tail | None:
        """Return what has arrived since the previous call, or None if nothing has."""
        if not self._count:
            return None
        messages = self._newest.messages
        found = answers.Tail(
            messages=[
                shown(message, self._payload_bytes, self._partition or message.partition)
                for message in messages
            ],
            count=self._count,
            size_bytes=self._size_bytes,
            left_out=self._count - len(messages),
        )
        self._newest, self._count, self._size_bytes = Newest(TAIL_MOST), 0, 0
        return found


@asynccontextmanager
async def tail(backend: Backend, asked: Tailing) -> AsyncIterator[LiveTail]:
    """Stream new messages as server-sent events, with at most 200 messages in each"""
    async with backend.service() as client:
        channel = await client.open_channel(asked.name)
        if asked.partition is not None:
            channel = channel.partition(asked.partition)
        live = LiveTail(asked)
        following = backend.runtime.spawn(live.follow(channel, _where(asked)), "follow a channel")
        try:
            yield live
        finally:
            await cancel_and_wait(following)


# ------------------------------------------------------------------------------------- as JSON


def shown(message: Message, payload_bytes: int, partition: int = 0) -> answers.Message:
    """Convert a message for JSON, and truncate its payload."""
    found: dict[str, Any] = text_of("payload", message.payload, payload_bytes)
    if message.key is not None:
        found |= text_of("key", message.key, len(message.key))
    if message.pairs:
        try:
            found["properties"] = [(name.decode(), value.decode()) for name, value in message.pairs]
        except UnicodeDecodeError:
            found["properties_base64"] = [(_base64(n), _base64(v)) for n, v in message.pairs]
    return answers.Message(
        place="" if message.is_ephemeral else place_text(message.position),
        tick=message.tick,
        size_bytes=len(message.payload),
        partition=partition,
        offset=message.offset,
        type=message.type or "",
        **found,
    )


def text_of(name: str, value: bytes, most: int) -> dict[str, str]:
    """Return up to ``most`` bytes as whole characters, or as base64 if they are not UTF-8."""
    part = value[:most]
    try:
        return {name: part.decode()}
    except UnicodeDecodeError as error:
        if len(part) < len(value) and error.end == len(part) and len(part) - error.start < 4:
            return {name: part[: error.start].decode()}
    return {f"{name}_base64": _base64(part)}


def _base64(value: bytes) -> str:
    return b64encode(value).decode()
