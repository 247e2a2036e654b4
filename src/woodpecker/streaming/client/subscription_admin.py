"""Inspects and moves the subscriptions of a channel without consuming from them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from woodpecker.streaming.client.calls import ask_owner
from woodpecker.streaming.client.consume_stream import ConsumeLane
from woodpecker.streaming.client.consumer import Asked
from woodpecker.streaming.client.deliveries import BatchConsumption
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.places import start_at
from woodpecker.streaming.core.acks import Acks
from woodpecker.streaming.core.values import (
    ANYTHING,
    EndForm,
    Position,
    Start,
    StartForm,
    Stop,
    Where,
)
from woodpecker.streaming.requests import (
    AppendControl,
    CommitCursor,
    CursorState,
    DeleteCursor,
    GetReadPoint,
    ListCursors,
    OpenCursor,
)
from woodpecker.streaming.requests import Channel as ChannelInfo


@dataclass(frozen=True, slots=True, kw_only=True)
class SubscriptionState:
    """The state of a subscription in one partition.

    Attributes:
        position: every message below this position is acknowledged.
        holder: the consumer that took the subscription over last. It may have left since.
        where: the filter that selects the subscription's messages.
        partition: the partition of ``position``. A subscription has a position in each.
    """

    name: str
    position: Position
    holder: str
    where: Where
    partition: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Lag:
    """The backlog of a subscription.

    Attributes:
        messages, bytes: what is not acknowledged yet. ``bytes`` counts payloads only.
        seconds: the age of the oldest such message, or 0 if there is none.
        is_exact: False if the count ran out of time, so that the backlog may be larger.
    """

    messages: int
    bytes: int
    seconds: float
    is_exact: bool


def sum_of(lags: Sequence[Lag]) -> Lag:
    """Combine the lags of all partitions."""
    return Lag(
        messages=sum(lag.messages for lag in lags),
        bytes=sum(lag.bytes for lag in lags),
        seconds=max(lag.seconds for lag in lags),
        is_exact=all(lag.is_exact for lag in lags),
    )


class SubscriptionAdmin:
    """Lists, measures, moves and deletes the subscriptions of one channel.

    Every method may raise NotFound or Unavailable.
    """

    def __init__(self, env: Environment, lane: ConsumeLane, info: ChannelInfo) -> None:
        self._env = env
        self._lane = lane
        self._info = info
        self._what = f"subscriptions of channel {info.name!r}"

    async def all(self) -> list[SubscriptionState]:
        """Return all subscriptions, sorted by name."""
        return [
            SubscriptionState(
                name=one.cursor, position=one.done, holder=one.holder, where=one.where
            )
            for one in await self.states()
        ]

    async def states(self) -> Sequence[CursorState]:
        """Return the cursor records of all subscriptions, sorted by name."""
        request = ListCursors(pchannel=self._info.pchannel, vcid=self._info.vcid)
        return (await ask_owner(self._env, self._info.pchannel, request, self._what)).cursors

    async def lag(self, name: str, count_for_s: float) -> Lag:
        """Count the backlog of a subscription, stopping after ``count_for_s`` seconds."""
        state = await self._state(name)
        end = await self._end()
        return await self.count(
            start_at(state.done), end, state.where, count_for_s, _acks_of(state)
        )

    async def count_from(self, start: Start, count_for_s: float) -> Lag:
        """Count the messages from ``start`` to the current end of the channel."""
        return await self.count(start, await self._end(), ANYTHING, count_for_s)

    async def count(
        self,
        start: Start,
        end: Position,
        where: Where,
        count_for_s: float,
        acks: Acks | None = None,
    ) -> Lag:
        """Count the matching messages from ``start`` to ``end`` that are not in ``acks``."""
        env = self._env
        until_ms = env.runtime.monotonic_ms() + count_for_s * 1000
        count = size_bytes = 0
        oldest_tick: int | None = None
        async with self._between(start, end, where) as batches:
            async for batch in batches:
                left = [one for one in batch if acks is None or not acks.is_known(one.position)]
                count += len(left)
                size_bytes += sum(len(message.payload) for message in left)
                if left and oldest_tick is None:
                    oldest_tick = left[0].tick
                if env.runtime.monotonic_ms() > until_ms:
                    break
            else:
                until_ms = float("inf")
        now_us = env.runtime.now_us()
        return Lag(
            messages=count,
            bytes=size_bytes,
            seconds=0.0 if oldest_tick is None else max(0, now_us - oldest_tick) / 1e6,
            is_exact=until_ms == float("inf"),
        )

    async def reset(self, name: str, start: Start) -> Position:
        """Move a subscription to ``start``, fence its holder, and return the new position."""
        state = await self._state(name)
        return await self.commit(state, await self.first_from(start), reset=True)

    async def commit(self, state: CursorState, place: Position, *, reset: bool = False) -> Position:
        """Move a subscription forward. With ``reset``, move it anywhere and fence its holder.

        Raises: Fenced, in addition to the errors of every method.
        """
        request = CommitCursor(
            pchannel=self._info.pchannel,
            vcid=self._info.vcid,
            cursor=state.cursor,
            generation=state.generation,
            done=place,
            reset=reset,
        )
        what = f"{'reset' if reset else 'move'} of subscription {state.cursor!r}"
        changed = await ask_owner(self._env, self._info.pchannel, request, what, changes=True)
        return changed.done

    async def has_between(self, state: CursorState, place: Position) -> bool:
        """Return whether the subscription has an unacknowledged message below ``place``.

        Raises: OutOfRange, in addition to the errors of every method.
        """
        acks = _acks_of(state)
        async with self._between(start_at(state.done), place, state.where) as batches:
            async for batch in batches:
                if any(not acks.is_known(message.position) for message in batch):
                    return True
        return False

    async def trim(self, before: int) -> None:
        """Hide the channel's messages below the seq ``before``."""

        def make(term: int) -> AppendControl:
            return AppendControl(
                pchannel=self._info.pchannel,
                term=term,
                kind="vc-trim",
                vcid=self._info.vcid,
                trim_before=before,
            )

        what = f"trim of channel {self._info.name!r}"
        await ask_owner(self._env, self._info.pchannel, make, what, changes=True)

    async def delete(self, name: str) -> None:
        """Delete a subscription. It is not an error if there is none of that name."""
        request = DeleteCursor(pchannel=self._info.pchannel, vcid=self._info.vcid, cursor=name)
        what = f"deletion of subscription {name!r}"
        await ask_owner(self._env, self._info.pchannel, request, what, changes=True)

    async def _state(self, name: str) -> CursorState:
        request = OpenCursor(
            pchannel=self._info.pchannel,
            vcid=self._info.vcid,
            cursor=name,
            start=Start(form=StartForm.EARLIEST),
            attach=False,
        )
        return await ask_owner(
            self._env, self._info.pchannel, request, f"subscription {name!r} of {self._info.name!r}"
        )

    async def _end(self) -> Position:
        """Return how far the channel can be read without waiting for an open Kafka transaction."""
        request = GetReadPoint(pchannel=self._info.pchannel, vcid=self._info.vcid)
        point = await ask_owner(self._env, self._info.pchannel, request, self._what)
        return point.stable or point.position

    async def first_from(self, start: Start) -> Position:
        """Return the position of the first message from ``start`` on, or else of the end."""
        end = await self._end()
        if start.form is StartForm.LATEST:
            return end
        async with self._between(start, end, ANYTHING) as batches:
            async for batch in batches:
                return batch[0].position
        return end

    def _between(self, start: Start, end: Position, where: Where) -> BatchConsumption:
        stop = Stop(form=EndForm.POSITION, value=end.seq, index=end.index)
        asked = Asked(vcid=self._info.vcid, start=start, stop=stop, where=where, ticks=False)
        return BatchConsumption(self._lane, asked, None)


def _acks_of(state: CursorState) -> Acks:
    return Acks(done=state.done, ranges=state.ranges, most=len(state.ranges) + 1)
