"""The producer of a whole channel, which chooses a partition for each message."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable
from reprlib import repr as brief
from typing import Self

from woodpecker.errors import InvalidRequest, Overloaded, Unavailable, WoodpeckerError
from woodpecker.runtime.tasks import TaskSet, cancel_and_wait
from woodpecker.runtime.waves import together
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import RETRY_MS, Layout
from woodpecker.streaming.client.messages import Item, Message, Payload, as_items, as_message
from woodpecker.streaming.client.write.names import fence_other_form, numbered
from woodpecker.streaming.client.write.producer import Producer, Transaction
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.core.values import Position

STICK_BYTES = 16 << 10  # of messages without a key, before they go to another partition

_log = logging.getLogger("woodpecker.streaming")


class PartitionedProducer(Producer):
    """Sends each key to one partition, as Kafka's clients do, and other messages to each in turn.

    It is itself the producer of partition 0, so a channel with one partition pays nothing for it.
    """

    def __init__(
        self, env: Environment, lanes: Lanes, layout: Layout, name: str | None,
        queue_max_bytes: int | None = None,
    ) -> None:  # fmt: skip
        lane = lanes.produce(layout.first.pchannel)
        super().__init__(env, lane, layout.first, name, queue_max_bytes)
        self._lanes = lanes
        self._layout = layout
        self._parts: list[Producer] = [self]
        self._tasks = TaskSet(env.runtime)
        self._adding = asyncio.Lock()
        self._keeps_to_first = False
        self._has_moved_keys = False  # a key has gone to another partition than 0
        self._at = 0  # the partition for messages without a key
        self._sent_bytes = 0  # there

    def __repr__(self) -> str:
        count = len(self._layout.partitions)
        if count == 1:
            return super().__repr__()
        return f"<Producer of channel {self._info.name!r} with {count} partitions>"

    async def open(self) -> Self:
        """See ``Producer``."""
        if self._session is not None:
            return await super().open()
        await self._layout.catch_up()
        if self.name and self._info.partitions > 1:
            self._session_name = numbered(self.name, 0)
        try:
            await super().open()
            await self._open_added()
            if self.name is not None:
                await self._fence_other_forms(self.name)
        except BaseException:
            await self._leave()
            raise
        # A named producer may have been replaced without knowing it. By opening a new partition,
        # it would fence its successor there.
        if self.name is None:
            self._layout.followers[self] = PartitionedProducer._on_growth
        return self

    async def _fence_other_forms(self, name: str) -> None:
        if await self._layout.may_have_several():
            parts = self._parts
            await together(lambda at: fence_other_form(parts[at], name, at), range(len(parts)))

    async def _open_added(self) -> None:
        while infos := self._layout.partitions[len(self._parts) :]:
            added = [
                Producer(
                    self._env,
                    self._lanes.produce(info.pchannel),
                    info,
                    self.name and numbered(self.name, number),
                    self._queue_max_bytes,
                )
                for number, info in enumerate(infos, len(self._parts))
            ]
            for part in added:
                part._submissions = self._submissions  # noqa: SLF001  its own base class
            try:
                await together(Producer.open, added)
            except BaseException:
                await together(Producer._leave, added)  # noqa: SLF001  the same
                raise
            self._parts += added
            self._at = int(self._env.runtime.random() * len(self._parts))
            self._route = None if self._keeps_to_first else self._part_for

    def _on_growth(self) -> None:
        if self._keeps_to_first:
            self._warn_of_staying()
        self._tasks.spawn(self._follow(), f"new partitions of {self._info.name}")

    async def _follow(self) -> None:
        async with self._adding:
            while not self._keeps_to_first:
                try:
                    await self._open_added()
                except (Unavailable, Overloaded):
                    await self._env.runtime.sleep_ms(RETRY_MS)
                    continue
                except WoodpeckerError as error:
                    _log.warning("a producer does not use the new partitions: %s", error)
                return

    async def _leave(self) -> None:
        self._layout.followers.pop(self, None)
        try:
            await cancel_and_wait(*self._tasks)
        finally:
            await together(Producer._leave, self._parts)  # noqa: SLF001  its own base class

    async def send_many(
        self, messages: Iterable[Payload | Message], *, ephemeral: bool = False
    ) -> list[Position]:
        """See ``Producer``. Raises: InvalidRequest: they are of several partitions."""
        if self._keeps_to_first:
            return await super().send_many(messages, ephemeral=ephemeral)
        batch, part = as_items(messages), self._parts[0]
        keys = {None if isinstance(item, bytes) else item.key for item in batch}
        if len(keys) > 1 or None in keys:
            self._need_one("a batch with no common key")
            self.check_atomic(batch)
        elif batch and self._route is not None:
            part = self._route(batch[0])
        return await Producer.send_many(part, batch, ephemeral=ephemeral)

    async def _wait_for_queued(self) -> None:
        await together(lambda part: part.session.flush(), self._parts)

    async def ready(self) -> None:
        """See ``Producer``: all partitions have room."""
        await together(Producer.ready, self._parts)
        # Other tasks have run since the first partitions were ready.
        while busy := [part for part in self._parts if part.session.room.is_contended]:
            await Producer.ready(busy[0])
        for part in self._parts:
            part.session.room.promise()

    def transaction(self, *, keep_alive_s: float = 10.0) -> Transaction:
        """See ``Producer``."""
        self._need_one("a transaction")
        return super().transaction(keep_alive_s=keep_alive_s)

    def check_atomic(self, messages: list[Item]) -> None:
        """See ``Producer``."""
        if not self._has_moved_keys:
            return
        count = len(self._parts)
        for item in messages:
            key = None if isinstance(item, bytes) else item.key
            if key is not None and (number := partition_of(key, count)):
                raise InvalidRequest(
                    f"channel {self._info.name!r} has grown to {count} partitions, and the key "
                    f"{brief(key)} now belongs to partition {number}. A transaction or a batch "
                    "with several keys would write it to partition 0, out of order: use "
                    "channel.partition(number).producer() for those"
                )

    def _need_one(self, what: str) -> None:
        """Let a program that opened the channel with one partition continue there, or refuse.

        All later messages then go to partition 0 too, so that each key stays in order. If keys have
        already gone to other partitions, they stay there, and ``check_atomic`` refuses them.
        """
        if self._info.partitions > 1:
            self._layout.require_one(what)
        if self._has_moved_keys or self._keeps_to_first:
            return
        self._keeps_to_first, self._route = True, None
        if len(self._layout.partitions) > 1:
            self._warn_of_staying()

    def _warn_of_staying(self) -> None:
        _log.warning(
            "channel %r has grown to %d partitions, but one of its producers writes only to "
            "partition 0, because it uses transactions or batches without a common key; give "
            "each partition a producer of its own with channel.partition(number).producer()",
            self._info.name,
            len(self._layout.partitions),
        )

    def _part_for(self, item: Item) -> Producer:
        message = as_message(item)
        if message.key is not None:
            number = partition_of(message.key, len(self._parts))
            if number:
                self._has_moved_keys = True
            return self._parts[number]
        if self._sent_bytes >= STICK_BYTES:
            self._at, self._sent_bytes = (self._at + 1) % len(self._parts), 0
        self._sent_bytes += message.size_bytes
        return self._parts[self._at]
