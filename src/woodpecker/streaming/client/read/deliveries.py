"""What ``consume`` returns: asynchronous iterators over the messages of a channel."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from copy import copy
from dataclasses import replace
from functools import partial
from typing import Generic, Self, TypeVar, cast

from woodpecker.base.runtime.closing import Closing
from woodpecker.base.runtime.threads import post
from woodpecker.errors import Closed, InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.layout import Layout, origin_of
from woodpecker.streaming.client.messages import Message, TickSignal, tell_partition
from woodpecker.streaming.client.read.bounds import position_of, start_at, stop_at
from woodpecker.streaming.client.read.catching_up import Reached, catch_up, may_be_cut_off
from woodpecker.streaming.client.read.consume_stream import ConsumeLane
from woodpecker.streaming.client.read.consumer import Asked, Consumer, Delivery
from woodpecker.streaming.client.read.growth_gate import GrowthGate
from woodpecker.streaming.client.read.joins import Joins
from woodpecker.streaming.client.wakeup import Turns
from woodpecker.streaming.core.values import (
    ANYTHING,
    NO_STOP,
    EndForm,
    PartitionId,
    Position,
    Start,
    StartForm,
    Stop,
)

Item = TypeVar("Item", bound=Message | TickSignal)

EARLIEST = Start(form=StartForm.EARLIEST)
# Larger deliveries are freed when the program drops them, instead of at their partition's next turn.
KEPT_BYTES = 64 << 10


class Deliveries:
    """Deliveries to one consumer, which is opened when the first one is asked for. For one task."""

    def __init__(self, lane: ConsumeLane, asked: Asked, credit_bytes: int | None) -> None:
        self._lane = lane
        self._asked = asked
        self._credit_bytes = credit_bytes
        self._consumer: Consumer | None = None
        self._given: Delivery | None = None  # handed out, and not known to be done with
        self._is_closed = False
        self._drop: weakref.finalize[..., Deliveries] | None = None

    @property
    def consumer(self) -> Consumer:
        """Its state; opens it."""
        if self._consumer is None:
            self._consumer = self._lane.open(self._asked, self._credit_bytes)
            loop = asyncio.get_running_loop()
            self._drop = weakref.finalize(self, post, loop, self._lane.leave, self._consumer)
            self._drop.atexit = False
        return self._consumer

    async def next(self) -> Delivery | None:
        """The next delivery, or None: the end bound is reached. What was given before is done with.

        Raises: as ``poll``.
        Cancellation: nothing is lost; call again.
        """
        while (delivery := self.poll()) is None and not self.consumer.is_exhausted:
            await self.consumer.wakeup.wait()
        return delivery

    def poll(self) -> Delivery | None:
        """Like ``next``, but also return None if nothing has arrived.

        Raises: what has ended the consumer; Closed.
        """
        if self._is_closed:
            raise Closed("this consumer is closed: open a new one")
        consumer = self.consumer
        if self._given is not None:
            consumer.give_back(self._given)
            self._lane.wake(consumer)
        delivery = self._given = consumer.take()
        if delivery is not None and delivery.cost_bytes + delivery.lent_bytes > KEPT_BYTES:
            self._given = delivery._replace(messages=[])
        if delivery is None and consumer.is_joining:
            self._lane.wake(consumer)
        if delivery is None and consumer.is_exhausted:
            self._lane.leave(consumer)
            if consumer.error is not None:
                raise consumer.error
        return delivery

    def step_aside(self) -> None:
        """Say that it waits for other partitions, which may need its turn or its leader's memory."""
        self.consumer.step_aside()
        if self.consumer.is_joining:
            self._lane.wake(self.consumer)

    def ask_progress(self) -> None:
        """Ask the leader to say at once how far it has looked for this consumer's messages."""
        self._lane.ask_progress(self.consumer)

    async def catch_up(self, point: Position | None, timeout_s: float | None) -> None:
        """Refuse, because only the readers that ``Channel`` returns track their progress."""
        raise InvalidRequest("this reader cannot catch up: use one from Channel.consume")

    async def positions(self) -> list[Position]:
        """Refuse, as ``catch_up`` does."""
        raise InvalidRequest("this reader has no positions: use one from Channel.consume")

    def close(self) -> None:
        """Take the consumer off. Idempotent."""
        self._is_closed = True
        if self._drop is not None:
            self._drop.detach()
        if self._consumer is not None:
            self._lane.leave(self._consumer)
            self._consumer.release_joined()
            self._consumer.wakeup.wake()
            self._consumer.has_begun.set()


async def check_origin(lane: ConsumeLane, own: PartitionId, name: str, point: Position) -> None:
    """Raise the leader's refusal if a point is not one of the partition ``own`` [C802].

    The leader is asked only if the origins differ, since it may have a restored copy.
    """
    given = point.origin
    if given is None or (
        given.vcid in (0, own.vcid)
        and (not own.created_tick or given.created_tick in (0, own.created_tick))
    ):
        return
    await _probe(lane, own.vcid, name, Start(form=StartForm.LATEST), stop_at(point))


async def _probe(lane: ConsumeLane, vcid: int, name: str, start: Start, stop: Stop) -> None:
    """Raise the leader's refusal of a read that has no messages."""
    asked = Asked(vcid=vcid, channel=name, start=start, stop=stop, where=ANYTHING, ticks=False)
    with closing(Deliveries(lane, asked, 1)) as probe:
        await probe.next()


class ChannelDeliveries:
    """The deliveries of all partitions of a handle, also of those that are added. For one task.

    Args:
        stops: where to end in each partition, instead of ``asked.stop``. No others are read.
        starts: where to start in some partitions, by index, instead of ``asked.start``.
    """

    def __init__(
        self,
        lanes: Lanes,
        layout: Layout,
        asked: Asked,
        credit_bytes: int | None,
        stops: Sequence[Stop] = (),
        *,
        starts: Mapping[int, Start] | None = None,
    ) -> None:
        self._lanes = lanes
        self._layout = layout
        self._asked = replace(asked, joins=Joins())
        self._credit_bytes = credit_bytes
        self._stops = stops
        self._starts = starts or {}
        self._positions: dict[int, Position] = {}  # after the last delivery of each partition
        self._parts: list[Deliveries] = []
        self._unfinished: set[int] = set()
        self._turns = Turns()
        self._follows = asked.stop.form not in (EndForm.TAIL, EndForm.POSITION)
        self._gate = GrowthGate(self._turns, follows=self._follows and layout.is_whole)
        self._reached = Reached()
        self._given: tuple[int, Position] | None = None  # the last delivery's partition and end
        self._has_grown = self._is_closed = False
        lanes.check()
        self._check_asked()

    async def next(self) -> Delivery | None:
        """See ``Deliveries``. Raises InvalidRequest if another task is waiting here."""
        # A program that asks for more has finished with what it was given [C260].
        if self._given is not None:
            (number, position), self._given = self._given, None
            if self._reached.reach(number, position):
                self._ask_progress(number)
        if not self._parts and not self._is_closed:
            await self._start()
        ready = self._turns.ready
        while not self._is_closed:
            if self._has_grown:
                self._read_added()
            if not self._unfinished:
                return None
            if not ready:
                await self._turns.wait()
                continue
            number = next(iter(ready))
            part = self._parts[number]
            try:
                delivery = self._gate.poll(number, part)
            except WoodpeckerError as error:
                self._reached.end(error)
                raise
            if delivery is not None:
                self._given = number, delivery.position
                self._positions[number] = delivery.position
                ready.move_to_end(number)
                tell_partition(delivery.messages, number, self._layout.first_number)
                return delivery
            ready.pop(number, None)
            if part.consumer.is_exhausted and not self._gate.holds(number):
                self._unfinished.discard(number)
        raise Closed("this consumer is closed: open a new one")

    async def catch_up(self, point: Position | None, timeout_s: float | None) -> None:
        """See ``Consumption.catch_up``. Any task may call it."""
        if self._asked.stop != NO_STOP:
            raise InvalidRequest("a reader with an end cannot catch up: leave out end")
        await catch_up(self._layout, point, timeout_s, self._reach)

    async def _reach(self, points: Mapping[int, Position]) -> None:
        for number, point in points.items():
            if point.origin is not None:
                info = self._layout.partitions[number]
                known = self._parts[number].consumer.origin if number < len(self._parts) else None
                lane = self._lanes.consume(info.pchannel, has_end=True)
                await check_origin(lane, known or origin_of(info), info.name, point)
        await self._reached.wait(points, self._ask_progress)
        for number, point in points.items():
            if may_be_cut_off(position := self._reached.position(number), point):
                info = self._layout.partitions[number]
                lane = self._lanes.consume(info.pchannel, has_end=True)
                await _probe(lane, info.vcid, info.name, start_at(position), stop_at(Position(0)))

    async def positions(self) -> list[Position]:
        """Return where to resume in each partition, after the deliveries that ``next`` has returned.

        It suspends only while the start of a partition is unknown. Any task may call it.
        """
        if not self._parts and not self._is_closed:
            await self._start()
        try:
            async with asyncio.timeout(self._layout.timeout_s):
                while not self._is_closed and (unknown := self._without_position()):
                    await unknown.has_begun.wait()
                    if unknown.first is None and not self._is_closed:
                        raise unknown.error or Closed("this consumer is closed: open a new one")
        except TimeoutError:
            raise Unavailable(
                f"no leader has said within {self._layout.timeout_s:g} s where the reader of "
                f"channel {self._layout.first.name!r} starts: try again"
            ) from None
        found = [
            position
            for position in map(self._position_of, range(len(self._parts)))
            if position is not None
        ]
        if not found or len(found) < len(self._parts):
            raise Closed("this consumer was closed before it had started: open a new one")
        return found

    def _without_position(self) -> Consumer | None:
        parts = enumerate(self._parts)
        return next((part.consumer for at, part in parts if self._position_of(at) is None), None)

    def _position_of(self, number: int) -> Position | None:
        consumer = self._parts[number].consumer
        if (position := self._positions.get(number, consumer.first)) is not None:
            return position.boundary_of(consumer.origin)
        return position_of(self._starts.get(number, self._asked.start))

    def _ask_progress(self, number: int) -> None:
        if number < len(self._parts):
            self._parts[number].ask_progress()

    def close(self) -> None:
        """Stop reading. A second call has no effect."""
        self._is_closed = True
        self._reached.end(Closed("this consumer is closed: open a new one"))
        self._layout.followers.pop(self, None)
        for part in self._parts:
            part.close()
        self._turns.wakeup.wake()

    def _on_growth(self) -> None:
        self._has_grown = True
        self._turns.wakeup.wake()

    async def _start(self) -> None:
        layout, asked = self._layout, self._asked
        wanted = max(self._starts, default=0)
        is_known = asked.stop == NO_STOP and wanted < len(layout.partitions)
        await (layout.catch_up() if is_known else layout.current())
        if self._parts or self._is_closed:
            return
        self._check_asked()
        if wanted >= (count := len(layout.partitions)):
            raise InvalidRequest(
                f"start has an entry for partition {wanted}, but this handle to "
                f"{layout.first.name!r} has only partitions 0 to {count - 1}"
            )
        for number, stop in enumerate(self._stops or [asked.stop] * count):
            self._add(self._starts.get(number, asked.start), stop)
        if self._follows:
            layout.followers[self] = ChannelDeliveries._on_growth

    def _read_added(self) -> None:
        start = self._asked.start
        if self._asked.ticks:
            self._layout.require_one("a signal of time")
        # Everything in an added partition is newer than the start of this read.
        if start.form not in (StartForm.TICK, StartForm.TIME):
            start = EARLIEST
        while len(self._parts) < len(self._layout.partitions):
            self._add(start, self._asked.stop)
        self._has_grown = False

    def _add(self, start: Start, stop: Stop) -> None:
        number = len(self._parts)
        info = self._layout.partitions[number]
        lane = self._lanes.consume(info.pchannel, has_end=stop != NO_STOP)
        asked = replace(self._asked, vcid=info.vcid, channel=info.name, start=start, stop=stop)
        asked.origin = origin_of(info)
        part = Deliveries(lane, asked, self._credit_bytes)
        # The lane must not refer to this object, which releases its consumers when it is dropped.
        part.consumer.on_change = partial(self._turns.wake, number)
        self._parts.append(part)
        self._unfinished.add(number)
        self._gate.expect(number)

    def _check_asked(self) -> None:
        if self._asked.ticks:
            self._layout.require_one("a signal of time")
        self._layout.check_positions(self._asked.start, self._asked.stop)


class Consumption(Closing, Generic[Item]):
    """An async iterator over the messages of a channel, as returned by ``Channel.consume``.

    It waits without a time limit, both for messages and for the channel to have a leader. Only one
    task at a time may iterate. A cancellation loses nothing, and you can continue with the same
    iterator.

    Its resources are released when you drop it. ``aclose`` or ``async with`` releases them at once.

    Raises:
        OutOfRange: The next message has been removed. The error's attribute ``earliest`` is the
            first seq that can still be read.
        InvalidRequest: ``start`` or ``end`` is a position of another partition or channel. This
            error is also an ``OutOfRange``.
        NotFound: The channel was deleted.
        Corrupt: Stored data is damaged.
    """

    _left_at: Message | None = None  # the first message that was dropped by closing

    def __init__(self, lane: ConsumeLane, asked: Asked, credit_bytes: int | None) -> None:
        self._deliveries: Deliveries | ChannelDeliveries = Deliveries(lane, asked, credit_bytes)
        self._messages: Iterator[Message] = iter(())

    @classmethod
    def over(cls, deliveries: ChannelDeliveries) -> Self:
        """Internal: return an iterator over all partitions of a handle."""
        made = cls.__new__(cls)
        made._deliveries, made._messages = deliveries, iter(())  # noqa: SLF001  its own instance
        return made

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        return cast("Item", await self._next())

    async def _next(self) -> Message | TickSignal:
        message = next(self._messages, None)
        while message is None:
            delivery = await self._deliveries.next()
            if delivery is None:
                raise StopAsyncIteration
            if delivery.signal is not None:
                return delivery.signal
            self._messages = iter(delivery.messages)
            message = next(self._messages, None)
        return message

    async def catch_up(
        self, point: Position | None = None, *, timeout_s: float | None = None
    ) -> None:
        """Wait until the loop over this reader has handled every message before a read point.

        Call it from another task. A message counts as handled when the loop asks for the next one.
        An open Kafka transaction before the point delays the call until that transaction ends.

        Args:
            point: A result of ``Channel.read_point``, or ``position.after()`` of your own message.
                The call then waits only for the partition that the position came from. With None,
                it covers every message, in all partitions, that was acknowledged before it.
            timeout_s: How long to wait. The default is the client's ``timeout_s``.
        Raises:
            Unavailable: The time is up. The reader continues.
            InvalidRequest: An argument is invalid, the point belongs to a partition that the
                reader does not cover, or the reader has an ``end``.
            Closed: The reader was closed. If it has failed, the call raises its error.
        """
        await self._deliveries.catch_up(point, timeout_s)

    async def positions(self) -> list[Position]:
        """Return a position for each partition, directly after all that the iterator has yielded.

        Call it before you close the reader, and pass the list as ``start`` to resume there. It waits
        only until the reader has started in every partition, and from then on does not suspend.

        Raises:
            Unavailable: The leader of a partition did not answer in time.
            Closed: The reader was closed before it had started. If it could not start, the call
                raises that error.
        """
        found, rest = await self._deliveries.positions(), self._next_of_batch()
        if rest is not None and not rest.is_ephemeral:
            found[rest.partition] = rest.position
        return found

    def _next_of_batch(self) -> Message | None:
        return next(copy(self._messages), self._left_at)

    async def aclose(self) -> None:
        """Stop consuming and release the iterator's resources. A second call has no effect."""
        self._messages, self._left_at = iter(()), self._next_of_batch()
        self._deliveries.close()


class BatchConsumption(Closing):
    """An async iterator over lists of messages, as returned by ``Channel.consume_batches``.

    A list is never empty. In all other respects this behaves like ``Consumption``.
    """

    def __init__(self, lane: ConsumeLane, asked: Asked, credit_bytes: int | None) -> None:
        self._deliveries: Deliveries | ChannelDeliveries = Deliveries(lane, asked, credit_bytes)

    @classmethod
    def over(cls, deliveries: ChannelDeliveries) -> Self:
        """Internal: return an iterator over all partitions of a handle."""
        made = cls.__new__(cls)
        made._deliveries = deliveries  # noqa: SLF001  its own instance
        return made

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[Message]:
        while True:
            delivery = await self._deliveries.next()
            if delivery is None:
                raise StopAsyncIteration
            if delivery.messages:
                return delivery.messages

    async def catch_up(
        self, point: Position | None = None, *, timeout_s: float | None = None
    ) -> None:
        """Wait until the loop has handled all before a read point. See ``Consumption.catch_up``."""
        await self._deliveries.catch_up(point, timeout_s)

    async def positions(self) -> list[Position]:
        """Return where to resume in each partition. See ``Consumption.positions``."""
        return await self._deliveries.positions()

    async def aclose(self) -> None:
        """Stop consuming and release the iterator's resources. A second call has no effect."""
        self._deliveries.close()


class BatchesAndSignals(BatchConsumption):
    """A ``BatchConsumption`` that also yields each ``TickSignal``."""

    async def __anext__(self) -> list[Message] | TickSignal:  # type: ignore[override]  # it yields more
        while (delivery := await self._deliveries.next()) is not None:
            if item := delivery.messages or delivery.signal:
                return item
        raise StopAsyncIteration
