"""Inspects and moves the subscriptions of a channel without consuming from them."""

import asyncio
from bisect import bisect_right
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, InvalidRequest, OutOfRange
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import REFRESHES_AT_ONCE, Layout
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.queues.state import QueueState, state_of
from woodpecker.streaming.client.read.bounds import start_at
from woodpecker.streaming.client.read.consume_stream import ConsumeLane
from woodpecker.streaming.client.read.consumer import Asked
from woodpecker.streaming.client.read.deliveries import BatchConsumption
from woodpecker.streaming.core.subscriptions.acks import Acks
from woodpecker.streaming.core.values import (
    ANYTHING,
    EndForm,
    Position,
    Start,
    StartForm,
    Stop,
    Where,
)
from woodpecker.streaming.frames import MapEntry
from woodpecker.streaming.requests import (
    AppendControl,
    CommitCursor,
    CursorList,
    CursorState,
    DeleteCursor,
    GetReadPoint,
    ListCursors,
    ListQueues,
    OpenCursor,
    QueueReport,
    RemoveQueue,
    ResetQueue,
)
from woodpecker.streaming.requests import Channel as ChannelInfo

RESET_TRIES = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class SubscriptionState:
    """The state of a subscription in one partition, as returned by ``Channel.subscriptions``.

    Attributes:
        name: The name of the subscription.
        position: Every message below this position is acknowledged.
        holder: The consumer that last took the subscription over. It may have left since.
        where: The filter that selects the subscription's messages.
        partition: The partition that this state describes.
        queue: The settings and counts of a shared subscription, or None for an ordinary one.
    """

    name: str
    position: Position
    holder: str
    where: Where
    partition: int = 0
    queue: QueueState | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Lag:
    """The backlog of a subscription, or the result of ``Channel.count``.

    Attributes:
        messages: The number of messages that the subscription has not acknowledged yet. For
            ``Channel.count``, it is the number of messages from ``start`` to the end of the
            channel.
        bytes: The size of their payloads.
        seconds: The age of the oldest one, or 0 if there is none.
        is_exact: False if counting ran out of time, so that the backlog may be larger.
    """

    messages: int
    bytes: int
    seconds: float
    is_exact: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class SubscriptionProgress:
    """What a subscription has finished in one partition, possibly out of order.

    Attributes:
        done: Every message below this position is finished.
        is_done: Whether a message at or after ``done`` is finished.
        is_beyond: Whether a message lies after all finished ones. None if none lies after ``done``.
        copies: The unfinished jobs of a queue whose messages the channel no longer has [C1603].
    """

    done: Position
    where: Where
    is_done: Callable[[Message], bool]
    is_beyond: Callable[[Message], bool] | None
    copies: int = 0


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
        ordinary = [
            SubscriptionState(
                name=state.cursor, position=state.done, holder=state.holder, where=state.where
            )
            for state in await self.states()
        ]
        return sorted([*ordinary, *await self.shared()], key=lambda state: state.name)

    async def shared(self) -> list[SubscriptionState]:
        """Return the shared subscriptions, sorted by name."""
        return [
            SubscriptionState(
                name=report.name,
                position=_done_of(report),
                holder="",
                where=report.where,
                queue=state_of(report),
            )
            for report in await self._queues_if_served("", locate=True)
        ]

    async def queues(self, name: str, *, locate: bool = False) -> Sequence[QueueReport]:
        """Describe the queue of this name if there is one, or all queues if the name is empty."""
        info = self._info
        request = ListQueues(pchannel=info.pchannel, vcid=info.vcid, name=name, locate=locate)
        return (await ask_owner(self._env, info.pchannel, request, self._what)).queues

    async def _queues_if_served(self, name: str, *, locate: bool) -> Sequence[QueueReport]:
        # A missing permission shows in the request for ordinary subscriptions that every caller
        # makes too.
        with suppress(InvalidRequest):
            return await self.queues(name, locate=locate)
        return ()

    async def _queue(self, name: str, *, locate: bool = False) -> QueueReport | None:
        found = await self._queues_if_served(name, locate=locate) if name else ()
        return found[0] if found else None

    async def states(self) -> Sequence[CursorState]:
        """Return the cursor records of all subscriptions, sorted by name."""
        return (await self.listed()).cursors

    async def listed(self, removal: str = "") -> CursorList:
        """Return those records, the holds of the replicas, and the others that a removal heeds."""
        request = ListCursors(pchannel=self._info.pchannel, vcid=self._info.vcid, removal=removal)
        return await ask_owner(self._env, self._info.pchannel, request, self._what)

    async def lag(self, name: str, count_for_s: float) -> Lag:
        """Count the backlog of a subscription, stopping after ``count_for_s`` seconds."""
        at = await self.progress(name)
        end = await self.end()
        lag = await self.count(start_at(at.done), end, at.where, count_for_s, at.is_done)
        return replace(lag, messages=lag.messages + at.copies)

    async def progress(self, name: str) -> SubscriptionProgress:
        """Return which messages a subscription has finished."""
        if (queue := await self._queue(name, locate=True)) is not None:
            closed = queue.closed
            return SubscriptionProgress(
                done=_done_of(queue),
                where=queue.where,
                is_done=_done_in_queue(queue),
                is_beyond=(lambda one: (one.offset or 0) >= closed[-1]) if closed else None,
                copies=queue.copies,
            )
        state = await self._seen(name)
        ranges = state.ranges
        return SubscriptionProgress(
            done=state.done,
            where=state.where,
            is_done=_acknowledged(state),
            is_beyond=(lambda one: one.position > ranges[-1][1]) if ranges else None,
        )

    async def _seen(self, name: str) -> CursorState:
        """Like ``state``, but also for a name that the caller may list and may not use [C1010]."""
        try:
            return await self.state(name)
        except InvalidRequest:
            for state in await self.states():
                if state.cursor == name:
                    return state
            raise

    async def count_from(self, start: Start, count_for_s: float) -> Lag:
        """Count the messages from ``start`` to the current end of the channel."""
        return await self.count(start, await self.end(), ANYTHING, count_for_s)

    async def count(
        self,
        start: Start,
        end: Position,
        where: Where,
        count_for_s: float,
        is_done: Callable[[Message], bool] | None = None,
        *,
        ends_at_damage: bool = False,
    ) -> Lag:
        """Count the matching messages from ``start`` to ``end`` that are not done yet."""
        env = self._env
        until_ms = env.runtime.monotonic_ms() + count_for_s * 1000
        count = size_bytes = 0
        oldest_tick: int | None = None
        is_exact = False
        with suppress(TimeoutError, *([Corrupt] if ends_at_damage else [])):
            async with asyncio.timeout(None) as limit, self._between(start, end, where) as batches:
                async for batch in batches:
                    left = [message for message in batch if is_done is None or not is_done(message)]
                    count += len(left)
                    size_bytes += sum(len(message.payload) for message in left)
                    if left and oldest_tick is None:
                        oldest_tick = left[0].tick
                    if (left_ms := until_ms - env.runtime.monotonic_ms()) < 0:
                        break
                    # A quota may hold back the next batch. The first is needed for the age.
                    limit.reschedule(asyncio.get_running_loop().time() + left_ms / 1000)
                else:
                    is_exact = True
        now_us = env.runtime.now_us()
        return Lag(
            messages=count,
            bytes=size_bytes,
            seconds=0.0 if oldest_tick is None else max(0, now_us - oldest_tick) / 1e6,
            is_exact=is_exact,
        )

    async def reset(self, name: str, start: Start) -> Position:
        """Move a subscription to ``start``, fence its holder, and return the new position."""
        if await self._queue(name) is None:
            state = await self.state(name)
            for _ in range(RESET_TRIES - 1):
                position = await self.first_from(start)
                # The message there can expire before the commit arrives.
                with suppress(OutOfRange):
                    return await self.commit(state, position, reset=True)
            return await self.commit(state, await self.first_from(start), reset=True)
        info, what = self._info, f"reset of subscription {name!r}"
        request = ResetQueue(pchannel=info.pchannel, vcid=info.vcid, name=name, start=start)
        return _done_of(await ask_owner(self._env, info.pchannel, request, what, changes=True))

    async def take_over(self, name: str, where: Where, holder: str = "") -> CursorState:
        """Become the holder of a subscription, which begins at the earliest message if it is new."""
        token = self._env.runtime.token()
        request = OpenCursor(
            pchannel=self._info.pchannel,
            vcid=self._info.vcid,
            cursor=name,
            start=Start(form=StartForm.EARLIEST),
            holder=holder or self._env.name or token,
            nonce=token,
            where=where,
        )
        what = f"subscription {name!r} of {self._info.name!r}"
        return await ask_owner(self._env, self._info.pchannel, request, what, changes=True)

    def unread(self, state: CursorState, end: Position) -> BatchConsumption:
        """Return a subscription's messages from its position up to ``end``."""
        return self._between(start_at(state.done), end, state.where)

    async def commit(
        self, state: CursorState, position: Position, *, reset: bool = False
    ) -> Position:
        """Move a subscription forward. With ``reset``, move it anywhere and fence its holder.

        Raises: Fenced, in addition to the errors of every method.
        """
        request = CommitCursor(
            pchannel=self._info.pchannel,
            vcid=self._info.vcid,
            cursor=state.cursor,
            generation=state.generation,
            done=position,
            reset=reset,
        )
        what = f"{'reset' if reset else 'move'} of subscription {state.cursor!r}"
        changed = await ask_owner(self._env, self._info.pchannel, request, what, changes=True)
        return changed.done

    async def has_between(self, state: CursorState, position: Position) -> bool:
        """Return whether the subscription has an unacknowledged message below ``position``.

        Raises: OutOfRange, in addition to the errors of every method.
        """
        is_done = _acknowledged(state)
        async with self.unread(state, position) as batches:
            async for batch in batches:
                if not all(map(is_done, batch)):
                    return True
        return False

    async def trim(self, before: int, *, force: bool = False) -> None:
        """Hide the channel's messages below the seq ``before``. Raises: Conflict: one is held."""

        def make(owner: MapEntry) -> AppendControl:
            return AppendControl(
                pchannel=owner.pchannel,
                term=owner.term,
                kind="vc-trim",
                vcid=self._info.vcid,
                trim_before=before,
                force=force,
            )

        what = f"trim of channel {self._info.name!r}"
        await ask_owner(
            self._env, self._info.pchannel, make, what, changes=True, vcid=self._info.vcid
        )

    async def delete(self, name: str) -> None:
        """Delete a subscription. It is not an error if there is none of that name."""
        pchannel, vcid = self._info.pchannel, self._info.vcid
        request: DeleteCursor | RemoveQueue = RemoveQueue(pchannel=pchannel, vcid=vcid, name=name)
        if await self._queue(name) is None:
            request = DeleteCursor(pchannel=pchannel, vcid=vcid, cursor=name)
        what = f"deletion of subscription {name!r}"
        await ask_owner(self._env, self._info.pchannel, request, what, changes=True)

    async def state(self, name: str, *, create: bool = False) -> CursorState:
        """Look at a subscription without taking it over. A new one begins at the earliest message."""
        request = OpenCursor(
            pchannel=self._info.pchannel,
            vcid=self._info.vcid,
            cursor=name,
            start=Start(form=StartForm.EARLIEST),
            attach=False,
            create=create,
        )
        what = f"subscription {name!r} of {self._info.name!r}"
        return await ask_owner(self._env, self._info.pchannel, request, what, changes=create)

    async def end(self) -> Position:
        """Return how far the channel can be read without waiting for an open Kafka transaction."""
        request = GetReadPoint(pchannel=self._info.pchannel, vcid=self._info.vcid)
        point = await ask_owner(self._env, self._info.pchannel, request, self._what)
        return point.stable or point.position

    async def check_key_order(self, name: str, start: Start) -> None:
        """Refuse a start from which a queue would have messages before a cut [C965]."""
        request = GetReadPoint(pchannel=self._info.pchannel, vcid=self._info.vcid)
        cuts = (await ask_owner(self._env, self._info.pchannel, request, self._what)).cuts
        if cuts and (await self.first_from(start)).seq < cuts[-1].seq:
            raise InvalidRequest(
                f"the queue {name!r} cannot keep each key's order from that start, because "
                f"partitions were added to channel {self._info.topic or self._info.name!r} since: "
                "start at a later time or at 'latest', or use a subscription that is not shared"
            )

    async def first_from(self, start: Start) -> Position:
        """Return the position of the first message from ``start`` on, or else of the end."""
        end = await self.end()
        if start.form is StartForm.LATEST:
            return end
        async with self._between(start, end, ANYTHING) as batches:
            async for batch in batches:
                return batch[0].position
        return end

    def _between(self, start: Start, end: Position, where: Where) -> BatchConsumption:
        stop = Stop(form=EndForm.POSITION, value=end.seq, index=end.index)
        asked = Asked(vcid=self._info.vcid, start=start, stop=stop, where=where, ticks=False)
        asked.inspects = True
        return BatchConsumption(self._lane, asked, None)


async def create_everywhere(
    layout: Layout, admin_of: Callable[[ChannelInfo], SubscriptionAdmin], name: str
) -> None:
    """Create a subscription in each partition that lacks it, without taking it over."""

    async def create(info: ChannelInfo) -> None:
        await admin_of(info).state(name, create=True)

    first, *others = known = await layout.current()
    # Partition 0 comes last, because added partitions inherit from it [C150].
    await in_pool(create, others, REFRESHES_AT_ONCE)
    await create(first)
    count = len(known)
    while added := await layout.added_beyond(count, name):
        await in_pool(create, added, REFRESHES_AT_ONCE)
        count += len(added)


def _acknowledged(state: CursorState) -> Callable[[Message], bool]:
    acks = Acks(done=state.done, ranges=state.ranges, most=len(state.ranges) + 1)
    return lambda message: acks.is_known(message.position)


def _done_in_queue(queue: QueueReport) -> Callable[[Message], bool]:
    # An offset lies in one of the ranges if an odd number of bounds are at or below it.
    bounds = [-1, queue.first, *queue.closed]
    return lambda message: bisect_right(bounds, message.offset or 0) % 2 == 1


def _done_of(queue: QueueReport) -> Position:
    assert queue.done is not None, "the request asked for it"
    return queue.done
