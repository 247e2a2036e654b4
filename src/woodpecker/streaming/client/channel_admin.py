"""The methods of a channel that count and trim its messages and administer its subscriptions."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace

from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.lanes import Lanes
from woodpecker.streaming.client.messages import Tick
from woodpecker.streaming.client.partitioned import one_partition
from woodpecker.streaming.client.places import StartInput, StopInput, parse_lasting_start
from woodpecker.streaming.client.queue_admin import QueueAdmin
from woodpecker.streaming.client.subscription_admin import (
    Lag,
    SubscriptionAdmin,
    SubscriptionState,
    sum_of,
)
from woodpecker.streaming.client.trimming import ChannelTrim, all_of, trim
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.requests import Channel as ChannelInfo


class ChannelAdmin(QueueAdmin):
    """The base of ``Channel``."""

    _parts: Sequence[ChannelAdmin]  # empty if the handle covers only one partition

    def __init__(self, env: Environment, lanes: Lanes, partitions: Sequence[ChannelInfo]) -> None:
        super().__init__(env, lanes, partitions)
        self._info = partitions[0]
        self.name = self._info.name
        self.partitions = len(partitions)

    async def subscriptions(self) -> list[SubscriptionState]:
        """Return the state of each subscription in each partition, sorted by name.

        Raises:
            NotFound: The channel was deleted.
            Unavailable: No leader answered in time.
        """
        if self._parts:
            found = await asyncio.gather(*(part.subscriptions() for part in self._parts))
            states = [replace(one, partition=at) for at, each in enumerate(found) for one in each]
            return sorted(states, key=lambda state: (state.name, state.partition))
        return await self._standing.all()

    async def lag(self, cursor: str, *, count_for_s: float = 5.0) -> Lag:
        """Measure the backlog of a subscription by counting its unacknowledged messages.

        Args:
            cursor: The name of the subscription.
            count_for_s: Stop counting after this time. The result is then a lower bound.
        Raises:
            NotFound: The subscription or the channel does not exist.
            OutOfRange: The subscription's next message has been removed.
            Unavailable: No leader answered in time.
        """
        if self._parts:
            counting = (part.lag(cursor, count_for_s=count_for_s) for part in self._parts)
            return sum_of(await asyncio.gather(*counting))
        return await self._standing.lag(cursor, count_for_s)

    async def count(self, start: StartInput = "earliest", *, count_for_s: float = 5.0) -> Lag:
        """Count the messages from ``start`` to the end of the channel by reading them.

        Args:
            start: Where to start, as in ``consume``.
            count_for_s: Stop counting after this time. The result is then a lower bound.
        Raises:
            InvalidRequest: ``start`` is invalid.
            NotFound: The channel was deleted.
            Unavailable: No leader answered in time.
        """
        if self._parts:
            self._check_places(start)
            counting = (part.count(start, count_for_s=count_for_s) for part in self._parts)
            return sum_of(await asyncio.gather(*counting))
        begin = parse_lasting_start(start, self._env.runtime.now_us())
        return await self._standing.count_from(begin, count_for_s)

    async def reset_subscription(self, cursor: str, start: StartInput) -> Position:
        """Move a subscription to ``start``, which takes the same values as in ``consume``.

        A consumer that has an ordinary subscription open gets ``Fenced``. The workers of a shared
        subscription continue at the new position.

        Returns:
            The new position. With several partitions, it is the position in the first one.
        Raises:
            NotFound: There is no such subscription.
            InvalidRequest: ``start`` is invalid.
            OutOfRange: ``start`` is outside the messages that the channel holds.
            Unavailable: No leader answered in time.
        """
        if self._parts:
            self._check_places(start)
            moved = (part.reset_subscription(cursor, start) for part in self._parts)
            return (await asyncio.gather(*moved))[0]
        begin = parse_lasting_start(start, self._env.runtime.now_us())
        return await self._standing.reset(cursor, begin)

    async def trim(
        self,
        before: StartInput,
        *,
        dry_run: bool = False,
        hold: bool = False,
        count_for_s: float = 5.0,
    ) -> ChannelTrim:
        """Remove the messages before a position or a time, for all readers.

        They disappear at once, and their space is freed later in the background.

        Args:
            before: The first message to keep, given like ``start`` in ``consume``. A transaction or
                a Kafka batch is never split.
            dry_run: Report what would be removed, and change nothing.
            hold: Keep the messages that any subscription still needs. The trim then goes no further
                than the position of the subscription that is furthest behind.
            count_for_s: Stop counting the removed messages after this time.
        Raises:
            InvalidRequest: ``before`` is invalid, or you lack the permission to manage the channel.
            OutOfRange: ``before`` is beyond the end of the channel.
            NotFound: The channel was deleted.
            Unavailable: No leader answered in time.
        """
        if self._parts:
            self._check_places(before)
            trims = (
                part.trim(before, dry_run=dry_run, hold=hold, count_for_s=count_for_s)
                for part in self._parts
            )
            return all_of(await asyncio.gather(*trims))
        begin = parse_lasting_start(before, self._env.runtime.now_us())
        return await trim(
            self._standing, begin, dry_run=dry_run, hold=hold, count_for_s=count_for_s
        )

    async def delete_subscription(self, cursor: str) -> None:
        """Delete a subscription if it exists, so that it stops holding back retention."""
        for part in self._parts:
            await part.delete_subscription(cursor)
        if not self._parts:
            await self._standing.delete(cursor)

    @property
    def _standing(self) -> SubscriptionAdmin:
        return self._admin_of(self._info)

    def _check_places(self, *places: StartInput | StopInput) -> None:
        """Times are the same in all partitions, positions are not. Raises: InvalidRequest."""
        for place in places:
            if isinstance(place, Position | int) and not isinstance(place, Tick):
                raise one_partition(self.name, self.partitions, f"the position {place}")
