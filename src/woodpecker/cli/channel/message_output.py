"""Writes a channel's messages to a byte stream in the requested format."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import BinaryIO

from woodpecker.app.positions import end_of, start_of
from woodpecker.cli.channel.records import line_of
from woodpecker.cli.common.formats import Shape
from woodpecker.cli.common.templates import templated, time_bytes
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.core.values import ANYTHING, Where


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """Specifies which messages to print and in which format."""

    name: str
    start: str
    end: str | None
    type: str | None
    key: str | None
    properties: list[str]
    shape: Shape
    limit: int | None
    template: str | None = None

    @property
    def write(self) -> Callable[[Message], bytes]:
        """What makes the output of one message. Raises: InvalidRequest: not a template."""
        if self.template is None:
            return SHAPES[self.shape]
        return templated(self.template, FIELDS)

    @property
    def where(self) -> Where | None:
        """The filter; None: none was given. Raises: InvalidRequest."""
        if self.type is None and self.key is None and not self.properties:
            return None
        pairs = [text.partition("=") for text in self.properties]
        for name, equals, _ in pairs:
            if not name or not equals:
                raise InvalidRequest("--property: use NAME=VALUE")
        return Where(
            type=self.type,
            key=None if self.key is None else self.key.encode(),
            properties=tuple((name.encode(), value.encode()) for name, _, value in pairs),
        )


async def copy_out(client: StreamingClient, request: Request, out: BinaryIO) -> None:
    """Write what ``request`` names to ``out``. Raises: as ``Channel.consume``; BrokenPipeError."""
    channel = await client.open_channel(request.name)
    start, stop = start_of(request.start), end_of(request.end)
    write, left = request.write, request.limit
    if left == 0:
        return
    async with channel.consume_batches(start, end=stop, where=request.where or ANYTHING) as batches:
        async for found in batches:
            batch = found if left is None else found[:left]
            out.writelines(map(write, batch))
            if stop is None:
                out.flush()
            if left is not None:
                left -= len(batch)
                if left == 0:
                    break
    out.flush()


async def copy_subscribed(
    client: StreamingClient, request: Request, cursor: str, out: BinaryIO, *, acknowledge: bool
) -> None:
    """Write messages to ``out`` under a cursor; each is acknowledged when it is written."""
    channel = await client.open_channel(request.name)
    start, write = start_of(request.start), request.write
    subscription = channel.subscribe(cursor, start=start, where=request.where)
    count = 0
    async with subscription as messages:
        async for message in messages:
            out.write(write(message))
            out.flush()
            if acknowledge:
                await messages.ack(message)
            count += 1
            if count == request.limit:
                return


FIELDS: dict[str, Callable[[Message], bytes]] = {
    "o": lambda message: b"" if message.is_ephemeral else b"%d" % message.position.seq,
    "t": lambda message: time_bytes(message.tick),
    "k": lambda message: message.key or b"",
    "y": lambda message: (message.type or "").encode(),
    "v": lambda message: message.payload,
}

SHAPES: dict[Shape, Callable[[Message], bytes]] = {
    Shape.LINES: lambda message: message.payload + b"\n",
    Shape.RAW: lambda message: message.payload,
    Shape.JSONL: line_of,
    Shape.HEX: lambda message: message.payload.hex().encode() + b"\n",
}
