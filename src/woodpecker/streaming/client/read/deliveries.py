"""What ``consume`` returns: asynchronous iterators over the messages of a channel."""

import asyncio
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from typing import Any, Self

from woodpecker.base.runtime.closing import Closing
from woodpecker.base.runtime.handout import GATHER_BYTES, GATHER_ITEMS, Handout
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.tasks import mark_error_seen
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
from woodpecker.streaming.client.wakeup import OTHER_TASK, Turns
from woodpecker.streaming.core.values import (
    ANYTHING,
    NO_STOP,
    Boundary,
    EndForm,
    PartitionId,
    Position,
    Start,
    StartForm,
    Stop,
)

type ItemsOf[T] = Callable[[Delivery], Sequence[T]]  # what an iterator yields for a delivery
Numbered = tuple[int, Delivery]  # with the index of its partition

EARLIEST = Start(form=StartForm.EARLIEST)
# Larger deliveries are freed when the program drops them, instead of at their partition's next turn.
KEPT_BYTES = 64 << 10
LOOK_S = 0.005  # how often ``catch_up`` looks how far another thread has come in a handout


class Deliveries:
    """Deliveries to one consumer, which is opened when the first one is asked for. For one task."""

    def __init__(self, lane: ConsumeLane, asked: Asked, credit_bytes: int | None) -> None:
        self.asked = asked
        self._lane = lane
        self._credit_bytes = credit_bytes
        self._consumer: Consumer | None = None
        self._given: Delivery | None = None  # handed out, and not known to be done with
        self._is_closed = False
        self._drop: weakref.finalize[..., Deliveries] | None = None

    @property
    def consumer(self) -> Consumer:
        """Its state; opens it."""
        if self._consumer is None:
            self._consumer = self._lane.open(self.asked, self._credit_bytes)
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

    async def hand_out[T](self, items_of: ItemsOf[T], *, gathers: bool) -> Handout[T] | None:
        """Return the items of the next delivery that has any, or None at the end."""
        while (delivery := await self.next()) is not None:
            if items := items_of(delivery):
                return Handout(items)
        return None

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

    async def catch_up(self, point: Position | str | None, timeout_s: float | None) -> None:
        """Refuse, because only the readers that ``Channel`` returns track their progress."""
        raise InvalidRequest("this reader cannot catch up: use one from Channel.consume")

    async def positions(self) -> list[Boundary]:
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


async def check_origin(lane: ConsumeLane, own: PartitionId, name: str, point: Boundary) -> None:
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


class Gathering:
    """Polls ahead of a blocking reader, and keeps an error back until the program has come to it."""

    def __init__(self) -> None:
        self._error: Exception | None = None

    def check(self) -> None:
        """Raise the error that came after the gathered deliveries, once."""
        if self._error is not None:
            try:
                raise self._error
            finally:
                self._error = None

    def after(self, first: Numbered, poll: Callable[[], Numbered | None]) -> list[Numbered]:
        """Return ``first`` and the deliveries that follow it without a wait, up to the limits."""
        found, count, size_bytes = [first], 0, 0
        while True:
            _, last = found[-1]
            count += len(last.messages) or 1
            # The first parts of a Kafka batch have no cost of their own.
            size_bytes += last.cost_bytes + last.lent_bytes or sum(
                message.size_bytes for message in last.messages
            )
            if count >= GATHER_ITEMS or size_bytes >= GATHER_BYTES:
                return found
            try:
                following = poll()
            except Exception as error:  # noqa: BLE001  ``check`` raises it
                # Its traceback refers to the reader, which must be free to be dropped.
                self._error = error.with_traceback(None)
                return found
            if following is None:
                return found
            found.append(following)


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
        self._last_named = max(self._starts, default=0)
        self._positions: dict[int, Boundary] = {}  # after the last delivery of each partition
        self._parts: list[Deliveries] = []
        self._unfinished: set[int] = set()
        self._turns = Turns()
        self._follows = asked.stop.form not in (EndForm.TAIL, EndForm.POSITION)
        self._gate = GrowthGate(self._turns, follows=self._follows and layout.is_whole)
        self._reached = Reached()
        self._given: tuple[int, Boundary] | None = None  # the last delivery's partition and end
        self._handout = Handout[Any]()
        # For each of its deliveries that the program has not begun: first item, partition and end.
        self._unbegun: deque[tuple[int, int, Boundary]] = deque()
        self._gathering = Gathering()
        self._look: asyncio.TimerHandle | None = None
        self._scope = Scope(layout.runtime)
        self._starting: asyncio.Task[None] | None = None
        self._has_looked = asyncio.Event()  # that task has ended
        self._has_grown = self._is_closed = False
        lanes.check()
        self._check_asked()

    async def hand_out[T](self, items_of: ItemsOf[T], *, gathers: bool) -> Handout[T] | None:
        """Return the items of the next delivery, or None at the end. All before them are done with.

        Args:
            gathers: also hand out further deliveries that have arrived. Each of them counts as
                given only once the program has taken its first item.
        Raises: as ``Deliveries.poll``; InvalidRequest: another task is waiting here.
        Cancellation: nothing is lost; call again.
        """
        items: list[T] = []
        while not items:
            # A program that asks for more has finished with what it was given [C260].
            while self._unbegun and not self._is_closed:
                self._begin_delivery()
            self._finish_delivery()
            if (first := await self._next()) is None:
                if self._parts[0].consumer.is_finished:
                    self._reached.finish()
                return None
            found = self._gathering.after(first, self._poll) if gathers else [first]
            for number, delivery in found:
                self._unbegun.append((len(items), number, delivery.position))
                items += items_of(delivery)
        self._handout = handout = Handout(items)
        self._follow_program()
        return handout

    async def _next(self) -> Numbered | None:
        if not self._parts and not self._is_closed:
            await self._start()
        while not self._is_closed:
            try:
                self._gathering.check()
                found = self._poll()
            except WoodpeckerError as error:
                self._reached.end(error)
                raise
            if found is not None or not self._unfinished:
                return found
            await self._turns.wait()
        raise Closed("this consumer is closed: open a new one")

    def _poll(self) -> Numbered | None:
        if self._has_grown:
            self._read_added()
        ready = self._turns.ready
        while ready and self._unfinished:
            number = next(iter(ready))
            part = self._parts[number]
            if (delivery := self._gate.poll(number, part)) is not None:
                ready.move_to_end(number)
                tell_partition(delivery.messages, number, self._layout.first_number)
                return number, delivery
            ready.pop(number, None)
            if part.consumer.is_exhausted and not self._gate.holds(number):
                self._unfinished.discard(number)
        return None

    def _begin_delivery(self) -> None:
        self._finish_delivery()
        _, number, position = self._unbegun.popleft()
        self._given = number, position
        self._positions[number] = position

    def _finish_delivery(self) -> None:
        if self._given is not None:
            (number, position), self._given = self._given, None
            if self._reached.reach(number, position):
                self._ask_progress(number)

    def _note_taken(self) -> int:
        """Count the deliveries that the program has begun as given. Return how much it has taken."""
        taken = self._handout.taken
        while self._unbegun and self._unbegun[0][0] < taken:
            self._begin_delivery()
        return taken

    def _follow_program(self) -> None:
        """Keep a ``catch_up`` informed, since the program goes from one delivery to the next unseen."""
        if self._look is not None:
            self._look.cancel()
            self._look = None
        if self._reached.is_awaited and not self._is_closed:
            self._note_taken()
            if len(self._unbegun) + (self._given is not None) > 1:
                self._look = asyncio.get_running_loop().call_later(LOOK_S, self._follow_program)

    async def catch_up(self, point: Position | str | None, timeout_s: float | None) -> None:
        """See ``Consumption.catch_up``. Any task may call it."""
        if self._asked.stop != NO_STOP:
            raise InvalidRequest("a reader with an end cannot catch up: leave out end")
        await catch_up(self._layout, point, timeout_s, self._reach)

    async def _reach(self, points: Mapping[int, Boundary]) -> None:
        for number, point in points.items():
            if point.origin is not None:
                info = self._layout.partitions[number]
                known = self._parts[number].consumer.origin if number < len(self._parts) else None
                lane = self._lanes.consume(info.pchannel, has_end=True)
                await check_origin(lane, known or origin_of(info), info.name, point)
        self._note_taken()
        if self._unbegun:
            asyncio.get_running_loop().call_soon(self._follow_program)
        await self._reached.wait(points, self._ask_progress)
        for number, point in points.items():
            if may_be_cut_off(position := self._reached.position(number), point):
                info = self._layout.partitions[number]
                lane = self._lanes.consume(info.pchannel, has_end=True)
                await _probe(lane, info.vcid, info.name, start_at(position), stop_at(Boundary(0)))

    async def positions(self) -> list[Boundary]:
        """Return where to resume in each partition, after the items that the program has taken.

        It suspends only while the start of a partition is unknown. Any task may call it.
        """
        if not self._parts and not self._is_closed:
            await self._start()
        self._note_taken()
        try:
            async with asyncio.timeout(self._layout.timeout_s):
                while not self._is_closed and (unknown := self._without_position()):
                    await unknown.has_begun.wait()
                    if unknown.first is None and not self._is_closed:
                        raise unknown.error or Closed("this consumer is closed: open a new one")
                if self._positions and self._without_position():
                    await self._find_missing_starts()
        except TimeoutError:
            raise Unavailable(
                f"no leader has said within {self._layout.timeout_s:g} s where the reader of "
                f"channel {self._layout.first.name!r} starts: try again"
            ) from None
        taken = self._note_taken()
        found = [
            position
            for position in map(self._position_of, range(len(self._parts)))
            if position is not None
        ]
        if not found or len(found) < len(self._parts):
            raise Closed("this consumer was closed before it had started: open a new one")
        is_inside_delivery = not self._unbegun or taken < self._unbegun[0][0]
        rest = self._handout.first_untaken
        if is_inside_delivery and isinstance(rest, Message) and not rest.is_ephemeral:
            found[rest.partition] = rest.position.before()
        return found

    async def _find_missing_starts(self) -> None:
        """Ask where the partitions start that had not answered when the reader was closed."""
        missing = [at for at in range(len(self._parts)) if self._position_of(at) is None]
        with ExitStack() as stack:
            probes = {at: stack.enter_context(closing(self._probe_of(at))) for at in missing}
            for number, consumer in [(at, probe.consumer) for at, probe in probes.items()]:
                await consumer.has_begun.wait()
                if consumer.first is None:
                    raise consumer.error or Closed("this consumer is closed: open a new one")
                self._parts[number] = probes[number]

    def _probe_of(self, number: int) -> Deliveries:
        asked = self._parts[number].asked
        if asked.start.form is StartForm.LATEST:
            # A start that is found now would skip all that was written since.
            raise Closed(
                f"this consumer was closed before it knew where 'latest' was in partition {number}: "
                "call positions() before you close a reader"
            )
        lane = self._lanes.consume(self._layout.partitions[number].pchannel, has_end=True)
        return Deliveries(lane, replace(asked, whole=False, joins=None, inspects=True), 1)

    def _without_position(self) -> Consumer | None:
        parts = enumerate(self._parts)
        return next((part.consumer for at, part in parts if self._position_of(at) is None), None)

    def _position_of(self, number: int) -> Boundary | None:
        consumer = self._parts[number].consumer
        if (position := self._positions.get(number, consumer.first)) is not None:
            return position.of(consumer.origin)
        return position_of(self._starts.get(number, self._asked.start))

    def _ask_progress(self, number: int) -> None:
        if number < len(self._parts):
            self._parts[number].ask_progress()

    def close(self) -> None:
        """Stop reading. A second call has no effect."""
        self._is_closed = True
        self._reached.end(Closed("this consumer is closed: open a new one"))
        self._layout.followers.pop(self, None)
        self._scope.cancel()
        for part in self._parts:
            part.close()
        self._turns.wakeup.wake()

    def _on_growth(self) -> None:
        self._has_grown = True
        self._turns.wakeup.wake()

    async def _start(self) -> None:
        """Open the partitions. A cancellation leaves the search for them running for the next call."""
        layout = self._layout
        is_known = self._asked.stop == NO_STOP and self._last_named < len(layout.partitions)
        if self._starting is None:
            if not layout.is_whole or (is_known and not layout.is_stale):
                self._open_parts()
                return
            find = layout.catch_up if is_known else layout.current
            has_ended = self._has_looked = asyncio.Event()
            self._starting = self._scope.task(self._open_after(find), "start a reader")
            self._starting.add_done_callback(mark_error_seen)
            self._starting.add_done_callback(lambda _: has_ended.set())
        starting = self._starting
        await self._has_looked.wait()
        if self._starting is starting:
            self._starting = None
        if not self._is_closed:
            starting.result()

    async def _open_after(self, find: Callable[[], Awaitable[object]]) -> None:
        await find()
        self._open_parts()

    def _open_parts(self) -> None:
        layout, asked, wanted = self._layout, self._asked, self._last_named
        if self._parts:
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


class _Reader[T](Closing):
    """What the iterators over messages and over lists share. The blocking API takes from it too."""

    _is_filling = False

    def __init__(self, lane: ConsumeLane, asked: Asked, credit_bytes: int | None) -> None:
        self._deliveries: Deliveries | ChannelDeliveries = Deliveries(lane, asked, credit_bytes)
        self._handout = Handout[T]()

    @classmethod
    def over(cls, deliveries: ChannelDeliveries) -> Self:
        """Internal: return an iterator over all partitions of a handle."""
        made = cls.__new__(cls)
        made._deliveries, made._handout = deliveries, Handout()  # noqa: SLF001  its own instance
        return made

    @staticmethod
    def _items_of(delivery: Delivery) -> Sequence[Any]:
        raise NotImplementedError

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while True:
            for item in self._handout.items:
                return item
            if not await self._fill(gathers=False):
                raise StopAsyncIteration

    def _take(self) -> T | None:
        for item in self._handout.items:
            return item
        return None

    async def _fill(self, *, gathers: bool = True) -> bool:
        if self._handout.left:
            return True
        if self._is_filling:
            # The waiting task would replace this one's handout, and count all of it as taken.
            raise InvalidRequest(OTHER_TASK)
        self._is_filling = True
        try:
            found = await self._deliveries.hand_out(self._items_of, gathers=gathers)
        finally:
            self._is_filling = False
        if found is not None:
            self._handout = found
        return found is not None

    def _close(self) -> None:
        self._handout.recall()
        self._deliveries.close()


class Consumption[Item: Message | TickSignal](_Reader[Item]):
    """An async iterator over the messages of a channel, as returned by ``Channel.consume``.

    It waits without a time limit, both for messages and for the channel to have a leader, and ends
    after the last message of a finished channel. Only one task at a time may iterate. A cancellation
    loses nothing, and you can continue with the same iterator.

    Its resources are released when you drop it. ``aclose`` or ``async with`` releases them at once.

    Raises:
        OutOfRange: The next message has been removed. The error's attribute ``earliest`` is the
            first seq that can still be read.
        InvalidRequest: ``start`` or ``end`` is a position of another partition or channel. This
            error is also an ``OutOfRange``.
        NotFound: The channel was deleted.
        Corrupt: Stored data is damaged.
    """

    @staticmethod
    def _items_of(delivery: Delivery) -> Sequence[Any]:
        return delivery.messages if delivery.signal is None else (delivery.signal,)

    async def catch_up(
        self, point: Position | str | None = None, *, timeout_s: float | None = None
    ) -> None:
        """Wait until the loop over this reader has handled every message before a read point.

        Call it from another task. A message counts as handled when the loop asks for the next one.
        An open Kafka transaction before the point delays the call until that transaction ends.

        Args:
            point: A result of ``Channel.read_point``, or ``position.after()`` of your own message,
                or the text of either. The call then waits only for the partition that the position
                came from. With None, it covers every message, in all partitions, that was
                acknowledged before it.
            timeout_s: How long to wait. The default is the client's ``timeout_s``.
        Raises:
            Unavailable: The time is up. The reader continues.
            InvalidRequest: An argument is invalid, the point belongs to a partition that the
                reader does not cover, or the reader has an ``end``.
            Closed: The reader was closed. If it has failed, the call raises its error.
        """
        await self._deliveries.catch_up(point, timeout_s)

    async def positions(self) -> list[Boundary]:
        """Return a boundary for each partition, directly after all that the iterator has yielded.

        Pass the list, in the same order, as ``start`` to resume there. The call waits only until the
        reader has started in every partition, and from then on does not suspend. If the reader
        starts at "latest", call it before you close the reader.

        Raises:
            Unavailable: The leader of a partition did not answer in time.
            Closed: The reader was closed before it had started. If it could not start, the call
                raises that error.
        """
        return await self._deliveries.positions()

    async def aclose(self) -> None:
        """Stop consuming and release the iterator's resources. A second call has no effect."""
        self._close()


class BatchConsumption(_Reader[list[Message]]):
    """An async iterator over lists of messages, as returned by ``Channel.consume_batches``.

    A list is never empty. In all other respects this behaves like ``Consumption``.
    """

    @staticmethod
    def _items_of(delivery: Delivery) -> Sequence[Any]:
        item = delivery.messages or delivery.signal
        return (item,) if item else ()

    async def catch_up(
        self, point: Position | str | None = None, *, timeout_s: float | None = None
    ) -> None:
        """Wait until the loop has handled all before a read point. See ``Consumption.catch_up``."""
        await self._deliveries.catch_up(point, timeout_s)

    async def positions(self) -> list[Boundary]:
        """Return where to resume in each partition. See ``Consumption.positions``."""
        return await self._deliveries.positions()

    async def aclose(self) -> None:
        """Stop consuming and release the iterator's resources. A second call has no effect."""
        self._close()


class BatchesAndSignals(BatchConsumption):
    """A ``BatchConsumption`` that also yields each ``TickSignal``."""

    async def __anext__(self) -> list[Message] | TickSignal:  # type: ignore[override]  # it yields more
        return await super().__anext__()
