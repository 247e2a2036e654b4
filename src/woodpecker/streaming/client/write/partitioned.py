"""The producer of a whole channel, which chooses a partition for each message."""

import asyncio
from collections.abc import Iterable
from contextlib import ExitStack
from itertools import chain
from reprlib import repr as brief
from types import EllipsisType
from typing import Self

from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.waves import together
from woodpecker.errors import InvalidRequest, Overloaded, Unavailable, WoodpeckerError
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import RETRY_MS, Layout
from woodpecker.streaming.client.messages import (
    MESSAGE_OVERHEAD_BYTES,
    Item,
    Message,
    Payload,
    as_items,
    as_message,
)
from woodpecker.streaming.client.wakeup import Wakeup
from woodpecker.streaming.client.write.conditions import (
    Condition,
    Reads,
    Since,
    conflict,
    home_of,
    may_precede_growth,
)
from woodpecker.streaming.client.write.delays import with_delay
from woodpecker.streaming.client.write.names import fence_other_form, numbered
from woodpecker.streaming.client.write.producer import Producer, Transaction
from woodpecker.streaming.client.write.session import ProducerSession
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.core.values import Position

STICK_BYTES = 16 << 10  # of messages without a key, before they go to another partition
SETTLE_MS = 5.0  # between two looks at the batches in flight, while keys wait to be moved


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
        self._scope = Scope(env.runtime)
        self._following: asyncio.Task[None] | None = None
        self._wakeup = Wakeup()  # of that task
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
            self._include([])
            while added := await self._open_added():
                self._include(added)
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

    async def _open_added(self) -> list[Producer]:
        """Return open producers for the partitions that have none. The caller must include them."""
        added = [
            Producer(
                self._env,
                self._lanes.produce(info.pchannel),
                info,
                self.name and numbered(self.name, number),
                self._queue_max_bytes,
            )
            for number, info in enumerate(self._layout.partitions)
            if number >= len(self._parts)
        ]
        for part in added:
            part._submissions = self._submissions  # noqa: SLF001  its own base class
            part._readiness = self._readiness  # noqa: SLF001  the same
            part._failed_keys = self._failed_keys  # noqa: SLF001  the same
        try:
            await together(Producer.open, added)
        except BaseException:
            await together(Producer._leave, added)  # noqa: SLF001  the same
            raise
        return added

    def _include(self, added: list[Producer]) -> None:
        """Divide the keys of new calls among these partitions too."""
        self._parts = [*self._parts, *added]
        self._readiness.is_doubtful = True
        for part in self._parts:
            session = part.session
            session.divided_by, session.is_whole_channel = len(self._parts), True
            session.window.follows_growth, session.on_outdated = self.name is None, self._on_growth
        if added:
            self._at = int(self._env.runtime.random() * len(self._parts))
            self._route = self._part_for

    # --- following a growth [C962] ---

    def _on_growth(self) -> None:
        self._wakeup.wake()
        if self._following is None or self._following.done():
            name = f"new partitions of {self._info.name}"
            self._following = self._scope.loop(self._follow, name)

    async def _follow(self) -> None:
        layout = self._layout
        while (wanted := self._outdated_by()) or len(layout.partitions) > len(self._parts):
            try:
                # The leaders know a number before the coordinator publishes it.
                if len(layout.partitions) >= wanted or len(await layout.current()) >= wanted:
                    await self._move_keys(await self._open_added())
                    continue
            except Unavailable, Overloaded:
                pass
            except WoodpeckerError as error:
                for part in self._parts:
                    part.session.end(None, f"the added partitions cannot be used: {error}")
                return
            await self._wakeup.wait(RETRY_MS)

    def _outdated_by(self) -> int:
        return max(part.session.window.outdated_by for part in self._parts)

    async def _move_keys(self, added: list[Producer]) -> None:
        """Wait until nothing is in flight, and then move the queued keys in the order of the calls."""
        windows = [part.session.window for part in self._parts]
        try:
            for window in windows:
                window.holds_back = True
            while not all(window.is_settled for window in windows):
                await self._env.runtime.sleep_ms(SETTLE_MS)
        finally:
            self._include(added)
        sessions = [part.session for part in self._parts]
        self._redistribute(sessions)
        # The calls that were waiting for room have chosen their partitions by the old number.
        with ExitStack() as rooms:
            for session in sessions:
                session.window.holds_back = True
                rooms.enter_context(session.room.emptied())
            await self._env.runtime.sleep_ms(0)
            self._redistribute(sessions)
        for session in sessions:
            session.window.holds_back = False
            session.wake(session)

    @staticmethod
    def _redistribute(sessions: list[ProducerSession]) -> None:
        moved = [
            session.take_moved(number, len(sessions)) for number, session in enumerate(sessions)
        ]
        for home, draft in chain.from_iterable(moved):
            sessions[home].adopt(draft)

    # --- sending and closing ---

    async def _leave(self) -> None:
        self._layout.followers.pop(self, None)
        try:
            await self._scope.clear()
        finally:
            await together(Producer._leave, self._parts)  # noqa: SLF001  its own base class

    async def send_many(
        self,
        messages: Iterable[Payload | Message],
        *,
        ephemeral: bool = False,
        unchanged_since: Since | EllipsisType = ...,
        reads: Reads = (),
        deliver_after_s: float | None = None,
    ) -> list[Position]:
        """See ``Producer``. Raises: InvalidRequest: they are of several partitions."""
        if deliver_after_s is not None:
            messages = map(
                as_message, with_delay(as_items(messages, self._env.settings), deliver_after_s)
            )
        if unchanged_since is not ... or reads != ():
            return await super().send_many(
                messages, ephemeral=ephemeral, unchanged_since=unchanged_since, reads=reads
            )
        batch, part = as_items(messages, self._env.settings), self._parts[0]
        keys = {None if isinstance(item, bytes) else item.key for item in batch}
        if len(keys) > 1 or None in keys:
            self._need_one("a batch with no common key")
            self.check_atomic(batch)
        elif batch and self._route is not None:
            part = self._route(batch[0])
        return await part._send_batch(batch, ephemeral=ephemeral)  # noqa: SLF001  its own base class

    async def _wait_for_queued(self) -> None:
        # One step finds all drafts, which may move between the sessions.
        await ProducerSession.flush(*(part.session for part in self._parts))

    def transaction(self, *, keep_alive_s: float = 10.0) -> Transaction:
        """See ``Producer``."""
        self._need_one("a transaction")
        return super().transaction(keep_alive_s=keep_alive_s)

    def check_atomic(self, messages: list[Item]) -> None:
        """See ``Producer``."""
        if (count := len(self._parts)) == 1:
            return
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
        """Refuse, unless the handle was opened with one partition. Then ``check_atomic`` decides."""
        if self._info.partitions > 1:
            self._layout.require_one(what)

    def _part_with(self, messages: list[Item], condition: Condition) -> Producer:
        if (count := len(self._parts)) == 1:
            return self
        keys = condition.keys_with(messages)
        home = home_of(keys, condition, count, self._info.name)
        if home not in condition.boundaries and may_precede_growth(
            keys, condition, self._layout.partitions[:count]
        ):
            raise conflict(self.session.what, None)
        return self._parts[home]

    def _part_for(self, item: Item) -> Producer:
        if isinstance(item, bytes):
            size_bytes = MESSAGE_OVERHEAD_BYTES + len(item)
        elif item.key is not None:
            return self._parts[partition_of(item.key, len(self._parts))]
        else:
            size_bytes = as_message(item).size_bytes
        if self._sent_bytes >= STICK_BYTES:
            self._at, self._sent_bytes = (self._at + 1) % len(self._parts), 0
        self._sent_bytes += size_bytes
        return self._parts[self._at]
