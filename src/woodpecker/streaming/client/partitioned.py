"""Sending to a channel with partitions, and reading all of them: each keeps its order.

What is of one place or of one batch is of one partition: name it (``orders:3``; the first one is ``orders:0``).
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import AsyncIterator, Coroutine, Iterable, Iterator, Sequence
from typing import Any, Generic, Self, TypeVar

from woodpecker.errors import Closed, InvalidRequest
from woodpecker.runtime.runtime import Runtime
from woodpecker.runtime.threads import post
from woodpecker.streaming.client.deliveries import BatchConsumption, Consumption
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.messages import (
    Message,
    Payload,
    PropertyInput,
    Text,
    as_message,
    tell_partition,
)
from woodpecker.streaming.client.producer import Producer, Transaction
from woodpecker.streaming.client.session import ProducerSession
from woodpecker.streaming.client.subscriptions import Subscription
from woodpecker.streaming.core.partitioning import partition_of
from woodpecker.streaming.core.values import Position

STICK_BYTES = 16 << 10  # of messages without a key, before they go to another partition
AHEAD = 1  # deliveries of a partition that wait to be taken

Item = TypeVar("Item")


def one_partition(name: str, count: int, what: str) -> InvalidRequest:
    """What cannot be done with all of them at once."""
    return InvalidRequest(
        f"channel {name!r} has {count} partitions, and {what} applies to a single partition: open {name + ':0'!r} to "
        f"{f'{name}:{count - 1}'!r}"
    )


class PartitionedProducer(Producer):
    """Messages with the same key go to the same partition, as Kafka's clients send them; others in turn."""

    def __init__(self, env: Environment, name: str, parts: Sequence[Producer]) -> None:
        self.name = parts[0].name
        self._env = env
        self._channel = name
        self._parts = parts
        self._at = int(env.runtime.random() * len(parts))
        self._sent_bytes = 0  # there

    def __repr__(self) -> str:
        return f"<Producer of channel {self._channel!r} with {len(self._parts)} partitions>"

    @property
    def session(self) -> ProducerSession:
        """Of the first partition. Raises: Closed."""
        return self._parts[0].session

    async def open(self) -> Self:
        """See ``Producer``."""
        try:
            await asyncio.gather(*(part.open() for part in self._parts))
        except BaseException:
            await self._leave()
            raise
        return self

    async def close(self) -> None:
        """See ``Producer``."""
        await _all(part.close() for part in self._parts)

    async def _leave(self) -> None:
        await _all(part._leave() for part in self._parts)  # noqa: SLF001

    async def send(
        self,
        payload: Payload | Message,
        *,
        key: Text | None = None,
        properties: PropertyInput | None = None,
        type: str | None = None,
        ephemeral: bool = False,
    ) -> Position | None:
        """See ``Producer``; the position is in the partition."""
        message = as_message(self.message(payload, key, properties, type))
        return await self._part_for(message).send(message, ephemeral=ephemeral)

    async def send_many(
        self, messages: Iterable[Payload | Message], *, ephemeral: bool = False
    ) -> list[Position]:
        """See ``Producer``. Raises: InvalidRequest: they are of several partitions."""
        batch = [as_message(item) for item in messages]
        keys = {message.key for message in batch}
        if len(keys) > 1 or None in keys:
            raise one_partition(self._channel, len(self._parts), "a batch with no common key")
        return await self._part_for(batch[0]).send_many(batch, ephemeral=ephemeral) if batch else []

    def submit(
        self,
        payload: Payload | Message,
        *,
        key: Text | None = None,
        properties: PropertyInput | None = None,
        type: str | None = None,
    ) -> asyncio.Future[Position]:
        """See ``Producer``."""
        message = as_message(self.message(payload, key, properties, type))
        return self._part_for(message).submit(message)

    async def flush(self) -> None:
        """See ``Producer``."""
        await _all(part.flush() for part in self._parts)

    async def ready(self) -> None:
        """See ``Producer``: all partitions have room."""
        await _all(part.ready() for part in self._parts)

    def transaction(self, *, keep_alive_s: float = 10.0) -> Transaction:
        """Raises: InvalidRequest."""
        raise one_partition(self._channel, len(self._parts), "a transaction")

    def _part_for(self, message: Message) -> Producer:
        if message.key is not None:
            return self._parts[partition_of(message.key, len(self._parts))]
        if self._sent_bytes >= STICK_BYTES:
            self._at, self._sent_bytes = (self._at + 1) % len(self._parts), 0
        self._sent_bytes += message.size_bytes
        return self._parts[self._at]


class Merge(Generic[Item]):
    """What several sources give, each in its order. For one task.

    Dropping it releases everything, as ``close`` does at once.
    """

    def __init__(self, runtime: Runtime, sources: Sequence[AsyncIterator[Item]]) -> None:
        self._runtime = runtime
        self._sources = sources
        self._queue: asyncio.Queue[tuple[int, Item | Exception | None]] = asyncio.Queue(
            AHEAD * len(sources)
        )
        self._tasks: list[asyncio.Task[None]] = []
        self._left = len(sources)
        self._is_closed = False
        self._drop: weakref.finalize[..., Merge[Item]] | None = None

    async def next(self) -> tuple[int, Item] | None:
        """Number of a source, and what it gives; None: all have ended. Raises: what one of them raises."""
        if self._is_closed:
            raise Closed("this consumer is closed: open a new one")
        if not self._tasks:
            self._start()
        while self._left:
            number, item = await self._queue.get()
            if isinstance(item, Exception):
                raise item
            if item is not None:
                return number, item
            self._left -= 1
        return None

    def close(self) -> None:
        """Idempotent."""
        self._is_closed = True
        if self._drop is not None:
            self._drop.detach()
        _cancel(self._tasks)

    def _start(self) -> None:
        for number, source in enumerate(self._sources):
            work = _pass_on(self._queue, number, source)
            self._tasks.append(self._runtime.spawn(work, f"read partition {number}"))
        self._drop = weakref.finalize(
            self, post, asyncio.get_running_loop(), _cancel, list(self._tasks)
        )
        self._drop.atexit = False


async def _pass_on(
    queue: asyncio.Queue[tuple[int, Item | Exception | None]],
    number: int,
    source: AsyncIterator[Item],
) -> None:
    try:
        async for item in source:
            await queue.put((number, item))
    except Exception as error:  # noqa: BLE001  # whatever it is, it is for the one who reads
        await queue.put((number, error))
    else:
        await queue.put((number, None))


def _cancel(tasks: Iterable[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()


class PartitionedBatches(BatchConsumption):
    """All partitions in lists, each of one partition."""

    def __init__(self, runtime: Runtime, parts: Sequence[BatchConsumption]) -> None:
        self._parts = parts
        self._merge: Merge[list[Message]] = Merge(runtime, parts)

    async def __anext__(self) -> list[Message]:
        found = await self._merge.next()
        if found is None:
            raise StopAsyncIteration
        number, messages = found
        tell_partition(messages, number)
        return messages

    async def aclose(self) -> None:
        """See ``BatchConsumption``."""
        self._merge.close()
        for part in self._parts:
            await part.aclose()


class PartitionedConsumption(Consumption[Message]):
    """All partitions, one message after the other."""

    def __init__(self, batches: PartitionedBatches) -> None:
        self._batches = batches
        self._messages: Iterator[Message] = iter(())

    async def __anext__(self) -> Message:
        while (message := next(self._messages, None)) is None:
            self._messages = iter(await anext(self._batches))
        return message

    async def aclose(self) -> None:
        """See ``Consumption``."""
        self._messages = iter(())
        await self._batches.aclose()


class PartitionedSubscription(Subscription):
    """One cursor in each partition, all of the same name."""

    def __init__(self, env: Environment, channel: str, parts: Sequence[Subscription]) -> None:
        self.name = parts[0].name
        self._channel = channel
        self._parts = parts
        self._merge: Merge[Message] = Merge(env.runtime, parts)

    def __repr__(self) -> str:
        return f"<Subscription {self.name!r} of channel {self._channel!r}, {len(self._parts)} partitions>"

    async def open(self) -> Self:
        """See ``Subscription``."""
        try:
            await asyncio.gather(*(part.open() for part in self._parts))
        except BaseException:
            await asyncio.gather(*(part.close() for part in self._parts), return_exceptions=True)
            raise
        return self

    async def close(self) -> None:
        """See ``Subscription``."""
        self._merge.close()
        await _all(part.close() for part in self._parts)

    async def __anext__(self) -> Message:
        found = await self._merge.next()
        if found is None:
            raise StopAsyncIteration
        number, message = found
        tell_partition((message,), number)
        return message

    async def ack(self, message: Message | Position) -> None:
        """See ``Subscription``; give the message."""
        await self._part_of(message).ack(message)

    async def ack_through(self, message: Message | Position) -> None:
        """This message is done with, and all before it in its partition."""
        await self._part_of(message).ack_through(message)

    @property
    def position(self) -> Position:
        """Raises: InvalidRequest."""
        raise one_partition(self._channel, len(self._parts), "a position")

    @property
    def lag(self) -> int:
        """Of all partitions together."""
        return sum(part.lag for part in self._parts)

    async def wait_until(self, position: Position) -> None:
        """Raises: InvalidRequest."""
        raise one_partition(self._channel, len(self._parts), "a position")

    def _part_of(self, message: Message | Position) -> Subscription:
        if isinstance(message, Position):
            raise one_partition(self._channel, len(self._parts), "a position")
        return self._parts[message.partition]


async def _all(work: Iterable[Coroutine[Any, Any, None]]) -> None:
    """Do all of it. Raises: the first failure, when all have ended."""
    for outcome in await asyncio.gather(*work, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
