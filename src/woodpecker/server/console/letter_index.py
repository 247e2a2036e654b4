"""Finds out which channels hold the dead letters of which queues, by reading the letters.

A queue knows only its present dead-letter channel, and nothing once it is created again.
"""

import asyncio
from contextlib import suppress
from functools import partial

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import OutOfRange, WoodpeckerError
from woodpecker.streaming.client.channel import Channel, consume_parts
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.core.queues.dead_letters import CHANNEL, SUBSCRIPTION
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.requests import ListChannels

MOST_CHANNELS = 1_000
MOST_SOURCES = 100  # of one channel
EMPTY_A_ROUND = 32  # channels that were empty, and get another look
AT_ONCE = 8
ROUND_S = 1.0
CREDIT_BYTES = 1 << 18  # most channels are left after their first message

Source = tuple[str, str]
"""The names of a channel and of one of its queues."""


def source_of(message: Message) -> Source | None:
    """Return the queue that has rejected a message, or None unless it is a dead letter."""
    channel, queue = message.properties.get(CHANNEL), message.properties.get(SUBSCRIPTION)
    if not (channel and queue):
        return None
    return channel.decode(errors="replace"), queue.decode(errors="replace")


class Contents:
    """What has been read of one channel. A read that is cancelled continues at the next call.

    Attributes:
        is_ordinary: whether the channel begins with other messages than letters.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.sources = set[Source]()
        self.is_ordinary = False
        self.read_ms: float | None = None
        self._next: dict[int, Position] = {}  # by partition

    async def read(self, client: StreamingClient, *, is_thorough: bool = False) -> None:
        """Read what is new. Unless ``is_thorough``, stop if the channel is an ordinary one."""
        self.read_ms = client.environment.runtime.monotonic_ms()
        with suppress(WoodpeckerError):
            channel = await client.open_channel(self.name)
            for number in range(channel.partitions):
                try:
                    await self._read(channel.partition(number), number, is_thorough=is_thorough)
                except OutOfRange:
                    self._next.pop(number, None)
                if self.is_ordinary:
                    return

    async def _read(self, part: Channel, number: int, *, is_thorough: bool) -> None:
        start, end = self._next.get(number), await part.read_point(stable=True)
        if start is not None and start >= end:
            return
        first = "earliest" if start is None else start
        async with consume_parts(part, first, end=end, credit_bytes=CREDIT_BYTES) as batches:
            async for batch in batches:
                for source in filter(None, map(source_of, batch)):
                    if len(self.sources) < MOST_SOURCES:
                        self.sources.add(source)
                if not (self.sources or is_thorough):
                    self.is_ordinary = True
                    return
                self._next[number] = batch[-1].position.after()
        self._next[number] = end


class LetterIndex:
    """Knows the first ``MOST_CHANNELS`` channels. An ordinary one costs a single read."""

    def __init__(self) -> None:
        self._channels: dict[int, Contents] = {}  # by vcid

    async def refresh(self, client: StreamingClient) -> None:
        """Read for about ``ROUND_S``, beginning with the channels that have waited longest."""
        with suppress(TimeoutError, WoodpeckerError):
            async with asyncio.timeout(ROUND_S):
                request = ListChannels(limit=MOST_CHANNELS)
                listed = await ask_coordinator(client.environment, request, "list channels")
                self._channels = {
                    info.vcid: self._channels.get(info.vcid) or Contents(info.name)
                    for info in listed.channels
                }
                await in_pool(partial(Contents.read, client=client), self._due(), AT_ONCE)

    def _due(self) -> list[Contents]:
        found = [one for one in self._channels.values() if not one.is_ordinary]
        found.sort(key=lambda one: one.read_ms or 0.0)
        empty = [one for one in found if one.read_ms is not None and not one.sources]
        resting = set(empty[EMPTY_A_ROUND:])
        return [one for one in found if one not in resting]

    def holders_of(self, source: Source) -> list[str]:
        """Return the channels in which letters of a queue have been seen."""
        return [one.name for one in self._channels.values() if source in one.sources]

    def source_channels(self) -> set[str]:
        """Return the channels whose letters have been seen."""
        return {channel for one in self._channels.values() for channel, _ in one.sources}
