"""Sends messages that were read from one channel to another, exactly as they are."""

import asyncio
from collections.abc import Sequence

from woodpecker.errors import InvalidRequest, Overloaded, WoodpeckerError
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.write.producer import Producer
from woodpecker.streaming.core.values import Position, Properties
from woodpecker.streaming.settings import StreamSettings


class Verbatim(Message):
    """A message that only the server validates.

    A Kafka record may repeat a header, and a dead letter may exceed the limits for properties.
    """

    __slots__ = ()

    def __init__(self, payload: bytes, key: bytes, type_: str, properties: Properties) -> None:
        super().__init__(payload, key=key, type=type_)
        self._properties = properties

    def check(self, settings: StreamSettings) -> None:
        """Accept the message."""

    def snapshot(self) -> Message:
        """Return the message itself, which nobody changes."""
        return self

    def piece(self, first: int, end: int) -> Message:
        """Return a part of the payload. The first part carries everything else."""
        if first:
            return Verbatim(self.payload[first:end], b"", "", ())
        return Verbatim(self.payload[:end], self.key or b"", self.type or "", self._properties)


async def send_each(
    producer: Producer, messages: Sequence[Message]
) -> list[WoodpeckerError | None]:
    """Send messages in order. Return None for each that is durable, and else why it may not be."""
    sent: list[asyncio.Future[Position] | WoodpeckerError | None] = []
    try:
        for message in messages:
            sent.append(await _submit(producer, message))  # noqa: PERF401  an error keeps the list
    except WoodpeckerError as error:
        sent += [error] * (len(messages) - len(sent))
    return [
        await _outcome(outcome) if isinstance(outcome, asyncio.Future) else outcome
        for outcome in sent
    ]


async def _submit(producer: Producer, message: Message) -> asyncio.Future[Position] | None:
    try:
        return producer.submit(message)
    except Overloaded, InvalidRequest:
        # The queue is full or the message must go in pieces. ``send`` handles both.
        await producer.send(message)
        return None


async def _outcome(future: asyncio.Future[Position]) -> WoodpeckerError | None:
    try:
        await future
    except WoodpeckerError as error:
        return error
    return None
