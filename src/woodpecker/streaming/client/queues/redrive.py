"""Sends the dead letters of a shared subscription back to the channel that they came from.

An ordinary subscription on the dead-letter channel remembers which letters have been sent back. It
moves only past letters whose copy is durable, so an interrupted run repeats some and loses none.
"""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from hashlib import sha256

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest, NotFound, OutOfRange
from woodpecker.log.rules.ids import MAX_NAME_CHARS, check_name
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.subscriptions.admin import Lag, SubscriptionAdmin
from woodpecker.streaming.client.write.producer import Producer
from woodpecker.streaming.client.write.verbatim import Verbatim, send_each
from woodpecker.streaming.core.queues import dead_letters
from woodpecker.streaming.core.values import Position, Start, StartForm, Where
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import CursorState

STEP_BYTES = 1 << 20  # progress is stored after this much
CURSOR_PREFIX = "redrive@"
CURSOR_MAX_CHARS = MAX_NAME_CHARS - 20  # the server puts the channel's number in front


@dataclass(frozen=True, slots=True, kw_only=True)
class Redrive:
    """The result of ``Channel.redrive``.

    Attributes:
        messages: The number of dead letters that were sent back.
        skipped: The number of dead letters that could not be sent back because they are Kafka
            records whose key or headers are too large for a native message.
    """

    messages: int
    skipped: int


def cursor_for(channel: str, subscription: str) -> str:
    """Return the name of the subscription that remembers which dead letters were sent back."""
    name = f"{CURSOR_PREFIX}{subscription}@{channel}"
    with suppress(InvalidRequest):
        if "@" not in subscription and len(name) <= CURSOR_MAX_CHARS:
            return check_name(name, "cursor")
    # The plain name would be too long, invalid or ambiguous.
    digest = sha256(f"{channel} {subscription}".encode()).hexdigest()[:16]
    return f"{CURSOR_PREFIX}{digest}@{channel}"[:CURSOR_MAX_CHARS]


def _letters_of(channel: str, subscription: str) -> Where:
    return Where(
        properties=(
            (dead_letters.CHANNEL, channel.encode()),
            (dead_letters.SUBSCRIPTION, subscription.encode()),
        )
    )


async def count_letters(
    part: SubscriptionAdmin, channel: str, subscription: str, count_for_s: float
) -> Lag:
    """Count what a redrive would find in one partition of the dead-letter channel."""
    try:
        return await part.lag(cursor_for(channel, subscription), count_for_s)
    except NotFound, OutOfRange:
        # No redrive has run yet, or the next one would start again at the earliest letter.
        start, where = Start(form=StartForm.EARLIEST), _letters_of(channel, subscription)
        return await part.count(start, await part.end(), where, count_for_s)


class Redriving:
    """One run that sends a subscription's dead letters back to the partitions ``sources``."""

    def __init__(
        self, env: Environment, lanes: Lanes, sources: Sequence[ChannelInfo], subscription: str
    ) -> None:
        self._env = env
        self._lanes = lanes
        self._sources = sources
        self._subscription = subscription
        self._messages = self._skipped = 0
        self._exits = AsyncExitStack()
        self._producers: dict[int, Producer] = {}

    async def run(self, holders: Sequence[SubscriptionAdmin]) -> Redrive:
        """Send back what these partitions of the dead-letter channel hold now.

        Raises: Fenced: another run has begun. The errors of producers and ``SubscriptionAdmin``.
        """
        channel = self._sources[0].name
        cursor = cursor_for(channel, self._subscription)
        where = _letters_of(channel, self._subscription)
        # All ends are fixed first, so that messages which fail again are left for the next run.
        ends = await asyncio.gather(*(part.end() for part in holders))
        async with self._exits:
            for part, end in zip(holders, ends, strict=True):
                try:
                    await self._send_back(part, await part.take_over(cursor, where), end)
                except OutOfRange:
                    # Retention or a trim has removed letters before they were sent back.
                    await part.reset(cursor, Start(form=StartForm.EARLIEST))
                    await self._send_back(part, await part.take_over(cursor, where), end)
        return Redrive(messages=self._messages, skipped=self._skipped)

    async def _send_back(self, part: SubscriptionAdmin, state: CursorState, end: Position) -> None:
        if state.done >= end:
            return
        letters: list[Message] = []
        size_bytes = 0
        async with part.unread(state, end) as batches:
            async for batch in batches:
                letters += batch
                size_bytes += sum(letter.size_bytes for letter in batch)
                if size_bytes >= STEP_BYTES:
                    await self._send(letters)
                    await part.commit(state, letters[-1].position.after())
                    letters, size_bytes = [], 0
        await self._send(letters)
        await part.commit(state, end)

    async def _send(self, letters: Sequence[Message]) -> None:
        mark = (dead_letters.REDRIVEN, self._subscription.encode())
        by_partition = defaultdict[int, list[Message]](list)
        for letter in letters:
            properties = letter.properties
            if dead_letters.ENCODING in properties:
                self._skipped += 1
                continue
            number = properties.get(dead_letters.PARTITION, b"")
            # The channel may have been created anew with fewer partitions.
            partition = int(number[:9]) % len(self._sources) if number.isdigit() else 0
            pairs = (*dead_letters.original(letter.pairs), mark)
            copy = Verbatim(letter.payload, letter.key or b"", letter.type or "", pairs)
            by_partition[partition].append(copy)
        for partition in sorted(by_partition.keys() - self._producers.keys()):
            info = self._sources[partition]
            producer = Producer(self._env, self._lanes.produce(info.pchannel), info, None)
            self._producers[partition] = await self._exits.enter_async_context(producer)
        sending = (send_each(self._producers[at], copies) for at, copies in by_partition.items())
        for outcomes in await asyncio.gather(*sending):
            for error in outcomes:
                if error is not None:
                    raise error
            self._messages += len(outcomes)
