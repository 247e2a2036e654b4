"""Reads all partitions for a replica, in the order of ``core/read/replica_order.py``."""

import asyncio
import logging
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import closing, suppress
from functools import partial
from operator import attrgetter
from typing import NamedTuple

from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Corrupt, InvalidRequest, OutOfRange, Unavailable, WoodpeckerError
from woodpecker.streaming.client.broadcasts import is_finished
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import Layout, origin_of
from woodpecker.streaming.client.messages import Message, tell_partition
from woodpecker.streaming.client.read.bounds import start_at, stop_at
from woodpecker.streaming.client.read.consumer import Asked, Consumer, Delivery
from woodpecker.streaming.client.read.deliveries import Deliveries
from woodpecker.streaming.client.read.joins import Joins
from woodpecker.streaming.client.replicas.skew import SkewWatch
from woodpecker.streaming.client.wakeup import Turns
from woodpecker.streaming.core.channels.growth import count_at, last_count, may_hand_out
from woodpecker.streaming.core.read import replica_order
from woodpecker.streaming.core.read.replica_order import Barrier, End, Front, Fronts, rank
from woodpecker.streaming.core.values import ANYTHING, NO_STOP, Boundary, Start, StartForm, Stop
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import ReadPoint

NOWHERE = Boundary(0)
"""The position in a partition of which nothing has been applied."""

# Batches that have arrived are joined into one list until it has reached one of these sizes.
LIST_MESSAGES, LIST_BYTES = 1_000, 1 << 20
RETRY_MS = 1_000.0
HURRY_FIRST_MS, HURRY_MOST_MS = 2.0, 200.0
BARRIER_CHECK_MS = 2_000.0
WARN_AFTER_CHECKS = 15

ReadPoints = Callable[[], Awaitable[Sequence[ReadPoint]]]

_log = logging.getLogger("woodpecker.replica")


class Step(NamedTuple):
    """Messages to apply at once, and the positions that some partitions have afterwards.

    Attributes:
        is_astride: a position then lies beyond a cut that another partition has not reached [C1238].
    """

    messages: list[Message]
    moves: dict[int, Boundary]
    is_astride: bool = False


def open_partition(
    lanes: Lanes,
    info: ChannelInfo,
    position: Boundary,
    stop: Stop = NO_STOP,
    *,
    ticks: bool = False,
    needs_tombstones_from: Boundary | None = None,
    joins: Joins | None = None,
) -> Deliveries:
    """Begin to read whole batches. From ``NOWHERE``, the caller must call ``check_beginning``."""
    # Unlike "earliest", a start at a tick reports whether messages were removed [C261].
    start = Start(form=StartForm.TICK, value=1) if position == NOWHERE else start_at(position)
    asked = Asked(
        vcid=info.vcid, channel=info.name, origin=origin_of(info),
        start=start, stop=stop, where=ANYTHING,
        ticks=ticks, whole=True, is_strict=True,
        needs_tombstones_from=needs_tombstones_from, joins=joins, outlasts_finish=True,
    )  # fmt: skip
    return Deliveries(lanes.consume(info.pchannel, has_end=stop != NO_STOP), asked, None)


def check_beginning(deliveries: Deliveries, info: ChannelInfo) -> None:
    """Raise OutOfRange if a read from ``NOWHERE`` has begun behind removed messages."""
    if deliveries.consumer.may_have_gap:
        raise OutOfRange(f"the first messages of {info.name!r} have expired or were trimmed")


class _Partition:
    """One partition's consumer, and what was taken from it but is not applied yet.

    Attributes:
        batch_ticks: the first tick of each batch in ``messages``. Like ``heard_tick``, it is ranked.
        is_cut: it has reached a cut that it may not pass.
        keys: as in ``Front``.
        heard_tick: no message at or below it is still to be taken from the consumer.
        confirmed: the end of what had arrived when the coordinator was last asked [C881].
        wanted: the furthest position that anybody waits for.
        has_ended: nothing more is to be taken from the consumer, because of ``until``.
    """

    def __init__(
        self, info: ChannelInfo, deliveries: Deliveries, until: End | None, *, stops_at_cut: bool
    ) -> None:
        self.is_cut = self.has_ended = False
        self._until = until
        self._stops_at_cut = stops_at_cut
        self.info = info
        self.deliveries = deliveries
        self.messages: list[Message] = []
        self.batch_ticks: list[int] = []
        self.keys: set[bytes | None] | None = None
        self.end: Boundary | None = None
        self.heard_tick = -1
        self.confirmed = NOWHERE
        self.wanted = NOWHERE if until is None else until.position
        self.hurried_at: Boundary | None = None

    def fill(self, *, merges: bool) -> None:
        """Take the batches that have arrived."""
        messages: list[Message] = []
        size_bytes, self.batch_ticks = 0, []
        while len(messages) < LIST_MESSAGES and size_bytes < LIST_BYTES and not self.has_ended:
            if (delivery := self.deliveries.poll()) is None:
                # Those before a large batch may have a barrier, at which it would keep its turn.
                if merges or messages or not self.deliveries.consumer.ask_to_join():
                    break
                continue
            if self._until is not None:
                delivery = self._before_end(delivery)
            count = count_at(self.deliveries.consumer.cuts, delivery.position.seq)
            if count and self._stops_at_cut:
                self.is_cut = True
                break
            # Other replicas may never get an ephemeral message.
            if (batch := delivery.messages) and not batch[0].is_ephemeral:
                messages += batch
                self.batch_ticks.append(rank(count, batch[0].tick))
                self.heard_tick = max(self.heard_tick, rank(count, batch[-1].tick))
            elif delivery.signal is not None:
                self.heard_tick = max(self.heard_tick, rank(count, delivery.signal.tick))
            size_bytes += delivery.cost_bytes
            self.end = delivery.position
            if delivery.lent_bytes:
                # With later messages in its list, it would wait for the batches of other partitions.
                break
        if (first := self.deliveries.consumer.first_blocked) is not None:
            count = count_at(self.deliveries.consumer.cuts, first.position.seq)
            self.heard_tick = max(self.heard_tick, rank(count, first.tick) - 1)
        check_beginning(self.deliveries, self.info)
        self.messages = messages
        keys = {message.key for message in messages}
        self.keys = None if None in keys else keys

    def _before_end(self, delivery: Delivery) -> Delivery:
        """Return what lies before the end, and note whether that is all [C1181]."""
        assert self._until is not None
        self.has_ended = delivery.position >= self._until.position
        batch = delivery.messages
        if not batch or batch[0].is_ephemeral:
            return delivery._replace(position=min(self._until.position, delivery.position))
        count = replica_order.count_before([message.position for message in batch], self._until)
        if count == len(batch):
            return delivery
        self.has_ended = True
        return delivery._replace(messages=batch[:count], position=batch[count].position.before())

    @property
    def is_finished(self) -> bool:
        """Whether it has ended, and all that was taken has been handed out."""
        return self.has_ended and self.end is None

    @property
    def last_count(self) -> int:
        """The number of partitions that its newest known cut names, or 0."""
        return last_count(self.deliveries.consumer.cuts)

    @property
    def is_unconfirmed(self) -> bool:
        """Whether the waiting messages might belong behind those of an unknown partition [C881]."""
        return bool(self.messages) and self.messages[-1].position >= self.confirmed

    @property
    def front(self) -> Front:
        """What the partition has next."""
        if not self.messages:
            return Front(self.heard_tick + 1)
        first = self.messages[0]
        count = count_at(self.deliveries.consumer.cuts, first.position.seq)
        return Front(rank(count, first.tick), self.batch_ticks[-1], self.keys)

    def count_below(self, tick: int) -> int:
        """Return how many waiting messages belong to batches that begin below a tick."""
        if tick > self.batch_ticks[-1]:
            return len(self.messages)
        cut = self.batch_ticks[bisect_left(self.batch_ticks, tick)]
        return bisect_left(self.messages, replica_order.tick_of(cut), key=attrgetter("tick"))


class OrderedReader:
    """Gives one task the steps to apply. It must call ``finish`` before it asks for the next.

    Args:
        positions: where to begin. Any further partitions are read from their beginning.
        created_ticks: of the partitions that are known to exist so far.
        tombstones: for the first partitions, the seq and index below which none is needed [C883].
        read_points: returns one for each partition, taken after the call has begun.
        skipped: the ids of the barriers to leave out.
        accepts_growth: whether a reader of one partition goes on beyond a cut [C967].
        until: where to end in the first partitions. Nothing is then read of any others.
    """

    def __init__(
        self,
        env: Environment,
        lanes: Lanes,
        layout: Layout,
        positions: Sequence[Boundary],
        created_ticks: Sequence[int],
        tombstones: Sequence[tuple[int, int]],
        read_points: ReadPoints,
        skipped: Collection[int],
        *,
        accepts_growth: bool = False,
        until: Sequence[End] | None = None,
    ) -> None:
        self._until = until
        self._stops_at_cut = not (layout.is_whole or accepts_growth)
        self.positions = list(positions)
        self._env = env
        self._lanes = lanes
        self._layout = layout
        self._tombstones = {at: Boundary(*end) for at, end in enumerate(tombstones)}
        self._read_points = read_points
        self._skipped = skipped
        self._first_count = len(created_ticks)
        self._merges = replica_order.has_grown(layout.first.first_partitions, created_ticks)
        self._parts: list[_Partition] = []
        self._passed_count = 0  # all partitions have reached their cuts for this number
        self._furthest_count = 0  # some position lies beyond a cut for this number
        self.is_astride = False  # as in the last step that was applied
        # The positions that wait for the other partitions to reach a cut, before and after the step.
        self._held: dict[int, Boundary] = {}
        self._held_next: dict[int, Boundary] = {}
        self._turns = Turns()
        self._joins = Joins()
        self._stopped: dict[int, Barrier] = {}
        self._fronts = Fronts()  # empty unless it merges
        self._awaited_tick: int | None = None  # the merge waits to hear of all partitions up to it
        self._scope = Scope(env.runtime)
        self._hurrying: asyncio.Task[None] | None = None
        self._asking: asyncio.Task[None] | None = None
        self._skew = SkewWatch(env, layout.first)
        self._aligning: asyncio.Task[None] | None = None
        self._watching: asyncio.Task[None] | None = None
        self._error: WoodpeckerError | None = None
        self._open_added()
        layout.followers[self] = OrderedReader._on_growth

    async def next(self) -> Step | None:
        """Wait for the next step, or return None if there is none before ``until``.

        Raises: what has ended a partition; Corrupt [C854].
        """
        step = await self._next()
        if step is None or not self._layout.is_whole:
            return step
        allowed = self._before_open_cuts(step)
        for number, position in allowed.moves.items():
            self._note_cuts_before(number, position)
        return allowed._replace(is_astride=True) if self._lags_behind_cut(step.moves) else allowed

    async def _next(self) -> Step | None:
        ready = self._turns.ready
        while self._error is None:
            if self._held and (step := self._release()) is not None:
                return step
            if len(self._parts) < len(self._layout.partitions):
                self._open_added()
            if (step := self._take_in_order()) is not None:
                return step
            while ready:
                number = next(iter(ready))
                if (step := self._take(number)) is not None:
                    ready.move_to_end(number)
                    return step
                del ready[number]
            if (step := self._take_in_order()) is not None:
                return step
            if self._until is not None:
                ended = {number for number, part in enumerate(self._parts) if part.is_finished}
                if replica_order.is_at_end(len(self._parts), ended, self._stopped):
                    return None
            self._hurry()
            if not self._join_awaited():
                await self._turns.wait()
        raise self._error

    def finish(self, step: Step) -> None:
        """Note that a step has been applied."""
        for number, position in step.moves.items():
            self.positions[number] = max(self.positions[number], position)
        self._held, self.is_astride = self._held_next, step.is_astride

    def has_reached(self, number: int, point: Boundary) -> bool:
        """Whether all below a point is applied. If not, ask the leader to report its progress."""
        if number >= len(self._parts):
            return False
        if self._reached(number) >= point:
            return True
        part = self._parts[number]
        if point > part.wanted:
            part.wanted = point
            part.deliveries.ask_progress()
        return False

    @property
    def is_drained(self) -> bool:
        """Whether the channel is finished, and ``next`` has returned its last message."""
        part = self._parts[0]
        return part.deliveries.consumer.is_drained and part.end is None

    def created_tick(self, number: int) -> int:
        """Return that of a partition, or 0 if its leader has not told it yet."""
        origin = self._parts[number].deliveries.consumer.origin
        return origin.created_tick if origin else 0

    async def close(self) -> None:
        """Stop reading."""
        self._layout.followers.pop(self, None)
        for part in self._parts:
            part.deliveries.close()
        await self._scope.close()

    def _take(self, number: int) -> Step | None:
        part, position = self._parts[number], self._reached(number)
        if number in self._stopped or part.is_finished:
            part.deliveries.step_aside()
            return None
        if part.end is None and not part.is_cut:
            part.fill(merges=self._merges)
            # The state that it began with may be astride, which only the leaders' cuts can tell.
            if self._merges and self._note_cuts_before(number, self.positions[number]):
                self.is_astride = True
            tell_partition(part.messages, number, self._layout.first_number)
            self._note_front(number)
        if part.end is None and part.is_cut:
            raise _cut_off(part.info)
        if part.end is None:
            # Only the leader knows that nothing lies between the last message and a read point.
            if position < part.wanted and position != part.hurried_at:
                part.hurried_at = position
                part.deliveries.ask_progress()
            return None
        if self._layout.sees_growth_coming and part.last_count <= len(self._parts):
            part.confirmed = max(part.confirmed, part.end)
        if part.is_unconfirmed and self._layout.is_whole:
            if self._asking is None or self._asking.done():
                self._asking = self._scope.loop(self._confirm, "look for added partitions")
            return None
        if part.messages and (self._merges or self._awaits_growth(part)):
            part.deliveries.step_aside()
            return None
        return self._step(number, len(part.messages))

    def _step(self, number: int, count: int) -> Step:
        """Take so many of a partition's waiting messages, but not beyond a barrier."""
        part = self._parts[number]
        messages = part.messages
        if part.keys is None and (at := _first_barrier(messages[:count])) is not None:
            if at == 0:
                return self._stop_at_barrier(number)
            count = at
        if count < len(messages):
            step = Step(messages[:count], {number: messages[count].position.before()})
            part.messages = messages[count:]
        else:
            assert part.end is not None
            step = Step(messages, {number: part.end})
            part.messages, part.end = [], None
        self._note_front(number)
        return step

    def fail(self, error: WoodpeckerError) -> None:
        """Make ``next`` raise an error."""
        self._error = error
        self._turns.wakeup.wake()

    # --- added partitions ---

    def _awaits_growth(self, part: _Partition) -> bool:
        """Whether messages lie beyond a cut for partitions that are not published yet [C963]."""
        count = count_at(part.deliveries.consumer.cuts, part.messages[-1].position.seq)
        return self._layout.is_whole and count > len(self._parts)

    def _reached(self, number: int) -> Boundary:
        """Return the position below which all is applied, even if it is held back."""
        position = self.positions[number]
        return max(position, self._held[number]) if number in self._held else position

    def _before_open_cuts(self, step: Step) -> Step:
        """Keep a position behind its last message, if it may not pass a cut yet [C1238]."""
        if len(step.moves) != 1:
            return step
        ((number, position),) = step.moves.items()
        if self._may_pass(number, position):
            return step
        self._held_next = self._held | {number: max(position, self._reached(number))}
        last = step.messages[-1].position.after() if step.messages else self.positions[number]
        return Step(step.messages, {number: last})

    def _may_pass(self, number: int, position: Boundary) -> bool:
        count = count_at(self._parts[number].deliveries.consumer.cuts, position.seq)
        if count > self._passed_count and may_hand_out(
            count, self._least_count(count, {number: position}), len(self._parts)
        ):
            self._passed_count = count
        return count <= self._passed_count

    def _least_count(self, count: int, moves: dict[int, Boundary]) -> int:
        """Return the lowest number by which the next messages are divided after some moves."""
        for number, part in enumerate(self._parts):
            ahead = part.messages[0].position.before() if part.messages else part.end or NOWHERE
            seq = max(ahead, self._reached(number), moves.get(number, NOWHERE)).seq
            if (found := count_at(part.deliveries.consumer.cuts, seq)) < count:
                return found
        return count

    def _note_cuts_before(self, number: int, position: Boundary) -> bool:
        """Return whether a position is the first beyond the cuts of a growth."""
        count = count_at(self._parts[number].deliveries.consumer.cuts, position.seq)
        before, self._furthest_count = self._furthest_count, max(self._furthest_count, count)
        return count > before

    def _lags_behind_cut(self, moves: dict[int, Boundary]) -> bool:
        count = self._furthest_count
        return count > self._passed_count and self._least_count(count, moves) < count

    def _release(self) -> Step | None:
        for number, position in self._held.items():
            if self._may_pass(number, position):
                self._held_next = {other: at for other, at in self._held.items() if other != number}
                return Step([], {number: position})
        return None

    def _on_growth(self) -> None:
        self._turns.wakeup.wake()

    def _open_added(self) -> None:
        if not self._merges and len(self._layout.partitions) > self._first_count:
            # A merge needs tick signals, which the present consumers have not asked for.
            self._merges = True
            self._stopped.clear()
            while self._parts:
                self._parts.pop().deliveries.close()
        begin = len(self._parts)
        self.positions += [NOWHERE] * (len(self._layout.partitions) - len(self.positions))
        for number, info in enumerate(self._layout.partitions[begin:], begin):
            deliveries = open_partition(
                self._lanes,
                info,
                self.positions[number],
                ticks=self._merges,
                needs_tombstones_from=self._tombstones.get(number, NOWHERE),
                joins=self._joins,
            )
            deliveries.consumer.on_change = partial(self._turns.wake, number)
            until = self._until
            end = None if until is None else until[number] if number < len(until) else End(NOWHERE)
            part = _Partition(info, deliveries, end, stops_at_cut=self._stops_at_cut)
            part.has_ended = end is not None and self.positions[number] >= end.position
            self._parts.append(part)
            self._note_front(number)

    async def _confirm(self) -> None:
        """Ask for added partitions, until no waiting message has arrived after the last question."""
        while any(part.is_unconfirmed for part in self._parts):
            arrived = [(part, _arrived(part)) for part in self._parts]
            try:
                await self._layout.confirmed()
            except Unavailable:
                await self._env.runtime.sleep_ms(RETRY_MS)
                continue
            except WoodpeckerError as error:
                self.fail(error)
                return
            for number, (part, end) in enumerate(arrived):
                part.confirmed = end
                if part.messages:
                    self._turns.wake(number)

    def _note_front(self, number: int) -> None:
        if self._merges:
            part = self._parts[number]
            counts = number not in self._stopped and not (part.has_ended and not part.messages)
            self._fronts.put(number, part.front if counts else None)

    def _take_in_order(self) -> Step | None:
        if not self._merges:
            return None
        turn = self._fronts.next_in_order()
        # To wait for a whole list could take a large batch of every partition into memory [C1220].
        if turn is None and self._blocked_awaited() is not None:
            turn = self._fronts.strictly_next()
        if turn is None:
            return None
        number, below_tick = turn
        if (part := self._parts[number]).is_unconfirmed:
            return None
        self._turns.wake(number)
        return self._step(number, part.count_below(below_tick))

    def _blocked_awaited(self) -> Consumer | None:
        """Return the consumer that the merge waits for, if it has no room for a large batch."""
        if (number := self._fronts.awaited) is None:
            return None
        consumer = self._parts[number].deliveries.consumer
        return None if consumer.blocked_part is None else consumer

    def _join_awaited(self) -> bool:
        """Let a large batch arrive if it is the next in the merge, and return whether one is [C1220]."""
        if (consumer := self._blocked_awaited()) is None or self._fronts.strictly_next():
            return False
        self._joins.insist(consumer)
        return True

    def _hurry(self) -> None:
        """Ask for tick signals while the merge waits, because they come only five times a second."""
        tick = self._fronts.awaited_tick
        if tick != self._awaited_tick or (self._hurrying is not None and self._hurrying.done()):
            self._awaited_tick = tick
            if self._hurrying is not None:
                self._hurrying.cancel()
            if tick is not None:
                self._hurrying = self._scope.loop(partial(self._ask_ticks, tick), "ask for ticks")
        is_free = self._aligning is None or self._aligning.done()
        consumers = (part.deliveries.consumer for part in self._parts)
        if tick is not None and is_free and self._skew.is_due(consumers):
            self._aligning = self._scope.background(self._skew.align(), "align ticks")

    async def _ask_ticks(self, tick: int) -> None:
        pause_ms = HURRY_FIRST_MS
        while late := [
            partition
            for partition in self._parts
            if partition.heard_tick < tick and not (partition.messages or partition.has_ended)
        ]:
            for part in late:
                part.deliveries.ask_progress()
            await self._env.runtime.sleep_ms(pause_ms)
            pause_ms = min(2 * pause_ms, HURRY_MOST_MS)

    # --- barriers ---

    def _stop_at_barrier(self, number: int) -> Step:
        message = self._parts[number].messages[0]
        origin = message.broadcast
        assert origin is not None
        if origin.id in self._skipped:
            return Step([], self._pass_barrier([number]))
        barrier = Barrier(origin.id, origin.partitions if self._layout.is_whole else (number,))
        self._stopped[number] = barrier
        self._note_front(number)
        if replica_order.is_complete(barrier, self._stopped):
            first = self._parts[barrier.partitions[0]].messages[0]
            return Step([first], self._pass_barrier(barrier.partitions))
        if self._watching is None or self._watching.done():
            self._watching = self._scope.loop(self._watch_barriers, "watch barriers")
        return Step([], {number: message.position.before()})

    def _pass_barrier(self, numbers: Sequence[int]) -> dict[int, Boundary]:
        moves = {number: self._parts[number].messages.pop(0).position.after() for number in numbers}
        for number in numbers:
            self._stopped.pop(number, None)
            self._note_front(number)
            self._turns.wake(number)
        return moves

    async def _watch_barriers(self) -> None:
        checks: dict[Barrier, int] = {}
        points: dict[Barrier, list[Boundary]] = {}
        try:
            while self._stopped:
                checks = {stopped: checks.get(stopped, 0) + 1 for stopped in self._stopped.values()}
                points = {stopped: points[stopped] for stopped in points if stopped in checks}
                await self._env.runtime.sleep_ms(BARRIER_CHECK_MS)
                if cycle := replica_order.deadlocked(self._stopped):
                    with suppress(Unavailable):
                        raise self._incomplete(await self._suspects(cycle), "was skipped or lost")
                for barrier, count in checks.items():
                    with suppress(Unavailable):
                        await self._check_barrier(barrier, points)
                    if count == WARN_AFTER_CHECKS and barrier not in points:
                        self._warn_of(barrier)
        except WoodpeckerError as error:
            self.fail(error)

    async def _check_barrier(self, barrier: Barrier, points: dict[Barrier, list[Boundary]]) -> None:
        """Raise Corrupt if a partition will never reach a barrier [C854]."""
        if barrier not in self._stopped.values():
            return
        if barrier not in points:
            # A mirror's barriers have the ids of another cluster, and copies may come at any time.
            if await self._layout.is_still_mirror() or not await is_finished(self._env, barrier.id):
                return
            if barrier.partitions[-1] >= len(self._layout.partitions):
                self._layout.doubt()
            points[barrier] = [
                read_point.position.before() for read_point in await self._read_points()
            ]
            for number, point in enumerate(points[barrier]):
                self.has_reached(number, point)
        passed = replica_order.passed_without(
            barrier,
            self._stopped,
            [*map(self._reached, range(len(self.positions)))],
            points[barrier],
        )
        if passed and barrier in self._stopped.values():
            raise self._incomplete([barrier], f"in partition {passed[0]} was skipped or lost")

    async def _suspects(self, cycle: list[Barrier]) -> list[Barrier]:
        """Leave out the barriers of a cycle whose copies are all there, further on."""
        points, left = await self._read_points(), list(cycle)
        for barrier in reversed(cycle):
            lacking = replica_order.lacking(barrier, self._stopped) if left[1:] else ()
            found = [await self._has_copy(number, barrier, points) for number in list(lacking)]
            if found and all(found):
                left.remove(barrier)
        return left

    async def _has_copy(self, number: int, barrier: Barrier, points: Sequence[ReadPoint]) -> bool:
        if number >= min(len(points), len(self._parts)):
            return False
        info, stop = self._parts[number].info, stop_at(points[number].position)
        with closing(open_partition(self._lanes, info, self.positions[number], stop)) as deliveries:
            while (delivery := await deliveries.next()) is not None:
                if any(
                    message.broadcast and message.broadcast.id == barrier.id
                    for message in delivery.messages
                ):
                    return True
        return False

    def _name_of(self, barrier: Barrier) -> str:
        number = next(at for at, other in self._stopped.items() if other == barrier)
        origin = self._parts[number].messages[0].broadcast
        key = f" (key {origin.key!r})" if origin and origin.key else ""
        return f"barrier {barrier.id}{key}"

    def _incomplete(self, barriers: Sequence[Barrier], fault: str) -> Corrupt:
        where = f"channel {self._layout.first.name!r}"
        return Corrupt(
            f"{where}: a copy of {' or '.join(map(self._name_of, barriers))} {fault}. To go on "
            f"without its other copies, open the replica with "
            f"skip_barriers={[barrier.id for barrier in barriers]}",
            where=where,
        )

    def _warn_of(self, barrier: Barrier) -> None:
        if barrier in self._stopped.values():
            _log.warning(
                "channel %r: a replica waits for %s to reach partition %d; `woodpecker "
                "broadcast list` shows whether it is parked",
                self._layout.first.name, self._name_of(barrier),
                next(replica_order.lacking(barrier, self._stopped)),
            )  # fmt: skip


def _cut_off(info: ChannelInfo) -> InvalidRequest:
    return InvalidRequest(
        f"partitions were added to channel {info.topic or info.name!r}, which moved keys between "
        "them. A replica of one partition would keep rows that are changed or deleted in another: "
        "follow the whole channel, or pass accept_growth=True if its state does not depend on keys"
    )


def _arrived(part: _Partition) -> Boundary:
    """Return a position below which all was written before now, even if it has not been read."""
    return max(part.deliveries.consumer.tail or NOWHERE, part.end or NOWHERE)


def _first_barrier(messages: list[Message]) -> int | None:
    # Most messages have no properties, and a barrier has at least one.
    for message in [msg for msg in messages if msg._properties and msg.key is None]:  # noqa: SLF001  for speed
        if (origin := message.broadcast) is not None and origin.is_barrier:
            return next(at for at, msg in enumerate(messages) if msg is message)
    return None
