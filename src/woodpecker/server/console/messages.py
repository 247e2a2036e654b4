"""Reads the stored messages of one partition, and follows the new messages of a channel."""

import asyncio
import json
import re
from base64 import b64encode
from collections import deque
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import takewhile
from typing import Any

from msgspec.structs import replace

from woodpecker.app.positions import start_of
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import InvalidRequest, NotFound, OutOfRange, WoodpeckerError
from woodpecker.server.console import answers
from woodpecker.server.console.asked import Reading, Tailing
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.decoding import ChannelDecoding
from woodpecker.streaming.client.channel import Channel, backwards_in, consume_parts
from woodpecker.streaming.client.messages import Message, TickSignal, id_of
from woodpecker.streaming.client.read.deliveries import BatchConsumption
from woodpecker.streaming.core.values import ANYTHING, Position, Where
from woodpecker.tables.schemas.decoder import Undecodable, schema_id_of

LOOK_FOR_MS = 3_000.0  # for messages that fit a filter, or for the newest ones
FINISH_MS = 3_000.0  # after that, to finish the range that is being read
TAIL_MOST = 200  # messages in one event of the live tail
KEPT_BYTES = 16 << 20  # of payloads, for one answer
PAGE_CREDIT_BYTES = 256 << 10
CATCH_UP_S = 5.0  # for a resumed live tail to count what it has missed
NEXT_MOST = 2_000  # characters of the positions of a live tail, which must fit into a URL

_NEXT = re.compile(r"(\d{1,19})/([\d.,]+)", re.ASCII)
_LENIENT_JSON = json.JSONDecoder(strict=False)


class Filter:
    """Selects messages by their key, their type and text in their payload, raw or decoded.

    Attributes:
        where: the part of the filter that the leader can apply. It cannot decode keys, and does
            not know those of broadcasts.
        decode_error: why a message may have been missed, or "".
    """

    def __init__(self, asked: Reading | Tailing, decoding: ChannelDecoding) -> None:
        if (asked.text and asked.text_base64) or None not in (asked.key, asked.key_base64):
            raise InvalidRequest("give a key or a text either as it is or in Base64, not both")
        key = asked.key_base64 if asked.key is None else asked.key.encode()
        self._key = key or b""
        self._type = asked.type or None
        self._text = asked.text.encode() or asked.text_base64
        self._decoding = decoding
        self.where = Where(type=asked.type, key=None if key else key)
        self.decode_error = ""

    @property
    def is_empty(self) -> bool:
        """Whether every message passes."""
        return self.where == ANYTHING and not self._text and not self._key

    @property
    def credit_bytes(self) -> int | None:
        """How far to read ahead. Only a search is likely to need much more than one page."""
        return PAGE_CREDIT_BYTES if self.is_empty else None

    async def select(self, batch: Sequence[Message]) -> Sequence[Message]:
        """Apply the rest of the filter to messages that passed ``where``."""
        if not self._text and not self._key:
            return batch
        await self._decoding.load(batch)
        return list(filter(self.matches, batch))

    def matches(self, message: Message) -> bool:
        """Return whether the message passes. Its schemas must have been loaded."""
        try:
            return (
                self._type in (None, message.type)
                and self._has_key(message)
                and self._has_text(message)
            )
        except Undecodable as error:
            self.decode_error = str(error)
            return False

    def _has_key(self, message: Message) -> bool:
        if not self._key or message.key == self._key:
            return True
        if message.key is None:
            origin = message.broadcast
            return origin is not None and (origin.key or "").encode() == self._key
        self._decoding.check_key(message)
        return (self._decoding.key(message) or "").encode() == self._key

    def _has_text(self, message: Message) -> bool:
        if contains(message.payload, self._text):
            return True
        decoded = self._decoding.payload(message)
        return decoded is not None and contains(decoded, self._text)


def is_further_copy(message: Message, partition: int) -> bool:
    """Return whether a message is a copy of a barrier that a lower partition has too."""
    origin = None if message.key else message.broadcast
    return origin is not None and origin.is_barrier and partition > origin.partitions[0]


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
        self.has_dropped = False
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
                self.has_dropped = True

    @property
    def is_full(self) -> bool:
        """Whether there is no room for older messages."""
        return self.has_dropped or len(self.messages) >= self._most or self._bytes >= KEPT_BYTES


def position_text(position: Position) -> str:
    """Format a position as the parameter ``from`` accepts it."""
    return f"{position.seq}.{position.index}" if position.index else str(position.seq)


async def read_partition(
    backend: Backend,
    part: Channel,
    asked: Reading,
    *,
    number: int | None = None,
    limit: int = 0,
) -> answers.Messages:
    """Read one partition. ``number`` and ``limit`` replace those of the request."""
    partition = asked.partition if number is None else number
    asked = replace(asked, partition=partition, limit=limit or asked.limit)
    until_ms = backend.runtime.monotonic_ms() + LOOK_FOR_MS
    if asked.start:
        return await _forward(backend, part, asked, until_ms)
    return await _newest(backend, part, asked, until_ms)


async def _forward(
    backend: Backend, channel: Channel, asked: Reading, until_ms: float
) -> answers.Messages:
    found: list[Message] = []
    size_bytes = 0
    start = start_of(asked.start, "from")
    next_place, is_end = asked.start, False
    end = await channel.read_point(stable=True)
    wanted = Filter(asked, backend.decoding.of(asked.name))
    consumption = channel.consume(
        start, end=end, where=wanted.where, ticks=True, credit_bytes=wanted.credit_bytes
    )
    async with consumption as items:
        with suppress(TimeoutError):
            async with asyncio.timeout((until_ms - backend.runtime.monotonic_ms()) / 1000):
                async for item in items:
                    if isinstance(item, TickSignal):
                        next_place = f"tick:{item.tick + 1}"
                    else:
                        if await wanted.select([item]):
                            found.append(item)
                            size_bytes += len(item.payload)
                        next_place = position_text(item.position.after())
                    is_full = len(found) == asked.limit or size_bytes >= KEPT_BYTES
                    # The timeout cannot interrupt messages that have already arrived.
                    if is_full or backend.runtime.monotonic_ms() >= until_ms:
                        break
                else:
                    is_end = True
    return answers.Messages(
        messages=await _all_shown(found, backend.decoding.of(asked.name), asked),
        decode_error=wanted.decode_error,
        next=next_place,
        older=position_text(found[0].position) if found and start != "earliest" else "",
        is_end=is_end,
    )


async def _newest(
    backend: Backend, channel: Channel, asked: Reading, until_ms: float
) -> answers.Messages:
    """Read backwards until there are enough messages, or the time is up."""
    decoding, now_ms = backend.decoding.of(asked.name), backend.runtime.monotonic_ms
    wanted, before = Filter(asked, decoding), _position(asked.before) if asked.before else None
    walk = backwards_in(channel, asked.limit, wanted.where, before)

    async def keep(batches: BatchConsumption) -> Newest:
        kept = Newest(asked.limit)
        async for batch in batches:
            kept.add(await wanted.select([one for one in batch if not one.is_ephemeral]))
        return kept

    newest = await walk.read(keep)
    # A range that is cut short lacks its newest messages, so nothing of it is shown.
    with suppress(TimeoutError):
        async with asyncio.timeout((until_ms + FINISH_MS - now_ms()) / 1000):
            while not (newest.is_full or walk.is_done) and now_ms() <= until_ms:
                newer, newest = newest, await walk.read(keep)
                newest.add(list(newer.messages))
    found = newest.messages
    older = found[0].position if newest.is_full else None if walk.is_done else walk.position
    assert walk.end is not None
    return answers.Messages(
        messages=await _all_shown(found, decoding, asked),
        decode_error=wanted.decode_error,
        next=position_text(walk.end),
        older="" if older is None else position_text(older),
        is_end=not asked.before,
    )


def _position(text: str, name: str = "before") -> Position:
    position = start_of(text, name)
    if isinstance(position, Position):
        return position
    if type(position) is int:
        return Position(position)
    raise InvalidRequest(f"{name} {text!r}: use a seq or seq.index")


# ------------------------------------------------------------------------------------- live


class LiveTail:
    """Collects a channel's new messages. ``error`` is set when it cannot continue.

    Raises: InvalidRequest; NotFound: ``from`` belongs to a channel that was deleted.
    """

    def __init__(
        self, channel: Channel, asked: Tailing, decoding: ChannelDecoding, runtime: Runtime
    ) -> None:
        self.error: WoodpeckerError | None = None
        self._channel = channel
        self._asked = asked
        self._decoding = decoding
        self._runtime = runtime
        self._wanted = Filter(asked, decoding)
        self._newest = Newest(TAIL_MOST)
        self._count = self._size_bytes = 0
        # By partition: everything before this position has been counted.
        self._positions = dict(enumerate(_resumed(channel, asked.start)))
        self._needed = len(self._positions) or channel.partitions  # positions, to be able to resume
        self._told_next = ""
        self._has_gap = False

    async def follow(self) -> None:
        """Collect messages until the task is cancelled or fails."""
        try:
            if self._positions:
                await self._catch_up()
            await self._collect(end=None)
        except WoodpeckerError as error:
            self.error = error

    async def _catch_up(self) -> None:
        """Count what has arrived since ``from``, but do not replay a busy channel's whole night."""
        try:
            async with asyncio.timeout(CATCH_UP_S):
                await self._collect(end="tail")
        except TimeoutError, OutOfRange:
            self._positions, self._has_gap = {}, True
            self._needed = self._channel.partitions

    async def _collect(self, end: str | None) -> None:
        resume = self._known_positions()
        # Everything in a partition that was added in the meantime is new.
        start = "earliest" if resume else "latest"
        where = self._wanted.where
        async with (
            consume_parts(self._channel, start, end=end, where=where, resume=resume) as batches,
            Scope(self._runtime) as scope,
        ):
            # One partition without a leader must not hold up the messages of the others.
            scope.background(self._note_starts(batches), "note where a tail starts")
            async for new in batches:
                await self._add(new)

    async def _note_starts(self, batches: BatchConsumption) -> None:
        with suppress(WoodpeckerError):
            self._positions = dict(enumerate(await batches.positions())) | self._positions

    async def _add(self, new: Sequence[Message]) -> None:
        stored = [message for message in new if not message.is_ephemeral]
        if stored:
            self._positions.setdefault(stored[0].partition, stored[0].position)
        batch = await self._wanted.select(new)
        if self._asked.barriers_once and new[0].partition:
            batch = [one for one in batch if not is_further_copy(one, one.partition)]
        await self._decoding.load(batch[-TAIL_MOST:])
        self._newest.add(batch)
        self._count += len(batch)
        self._size_bytes += sum(len(message.payload) for message in batch)
        if stored:
            self._positions[stored[-1].partition] = stored[-1].position.after()

    def _known_positions(self) -> list[Position]:
        """Return the positions of the first partitions, up to one whose position is unknown."""
        known = takewhile(self._positions.__contains__, range(len(self._positions)))
        return [self._positions[number] for number in known]

    def _next(self) -> str:
        known = self._known_positions() if self._asked.start else []
        if len(known) < max(self._needed, len(self._positions)):
            return ""
        text = f"{self._channel.vcid}/{','.join(map(position_text, known))}"
        return text if len(text) <= NEXT_MOST else ""

    def take(self) -> answers.Tail | None:
        """Return what has happened since the previous call, or None if nothing has."""
        resume_at = self._next()
        if not self._count and not self._has_gap and resume_at == self._told_next:
            return None
        messages, asked = self._newest.messages, self._asked
        found = answers.Tail(
            messages=[
                shown(one, self._decoding, asked.payload_bytes, asked.partition or one.partition)
                for one in messages
            ],
            count=self._count,
            size_bytes=self._size_bytes,
            left_out=self._count - len(messages),
            next=resume_at,
            has_gap=self._has_gap,
        )
        self._newest, self._count, self._size_bytes = Newest(TAIL_MOST), 0, 0
        self._told_next, self._has_gap = resume_at, False
        return found


def _resumed(channel: Channel, start: str) -> list[Position]:
    """Return the positions in the ``next`` of a live tail's event."""
    if start in {"", "latest"}:
        return []
    if (found := _NEXT.fullmatch(start)) is None:
        raise InvalidRequest(f"from={start!r}: use latest, or the field next of an event")
    if int(found[1]) != channel.vcid:
        raise NotFound(f"the channel {channel.name!r} that was followed has been deleted")
    return [_position(text, "from") for text in found[2].split(",")]


@asynccontextmanager
async def tail(backend: Backend, asked: Tailing) -> AsyncIterator[LiveTail]:
    """Stream new messages as server-sent events, with at most 200 messages in each"""
    async with backend.service() as client:
        channel = await client.open_channel(asked.name)
        if asked.partition is not None:
            channel = channel.partition(asked.partition)
        live = LiveTail(channel, asked, backend.decoding.of(asked.name), backend.runtime)
        async with Scope(backend.runtime) as scope:
            scope.background(live.follow(), "follow a channel")
            yield live


# ------------------------------------------------------------------------------------- as JSON


async def _all_shown(
    messages: Collection[Message], decoding: ChannelDecoding, asked: Reading
) -> list[answers.Message]:
    await decoding.load(messages)
    return [
        shown(message, decoding, asked.payload_bytes, asked.partition or 0) for message in messages
    ]


def shown(
    message: Message, decoding: ChannelDecoding, payload_bytes: int, partition: int = 0
) -> answers.Message:
    """Convert a message for JSON, and truncate its payload."""
    found: dict[str, Any] = text_of("payload", message.payload, payload_bytes)
    if message.key is not None:
        found |= text_of("key", message.key, len(message.key))
    if message.pairs:
        try:
            found["properties"] = [(name.decode(), value.decode()) for name, value in message.pairs]
        except UnicodeDecodeError:
            found["properties_base64"] = [(_base64(n), _base64(v)) for n, v in message.pairs]
    if (origin := message.broadcast) is not None:
        found["broadcast"] = answers.Broadcast(
            id=origin.id,
            key=origin.key,
            is_barrier=origin.is_barrier,
            partitions=list(origin.partitions),
        )
    return answers.Message(
        place="" if message.is_ephemeral else position_text(message.position),
        tick=message.tick,
        size_bytes=len(message.payload),
        partition=partition,
        offset=message.offset,
        id=id_of(message),
        type=message.type or "",
        decoded_key=decoding.key(message),
        is_tombstone=message.is_tombstone,
        **found,
        **_decoded_fields(message, decoding, payload_bytes),
    )


def _decoded_fields(
    message: Message, decoding: ChannelDecoding, payload_bytes: int
) -> dict[str, Any]:
    try:
        decoded = decoding.payload(message)
    except Undecodable as error:
        return {"schema_id": schema_id_of(message.payload), "decode_error": str(error)}
    if decoded is None:
        return {}
    return {
        "schema_id": schema_id_of(message.payload),
        "decoded_payload": decoded[:payload_bytes].decode(errors="ignore"),
        "decoded_bytes": len(decoded),
    }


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
