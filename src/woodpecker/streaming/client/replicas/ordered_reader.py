"""Reads all partitions for a replica, in the order of ``core/read/replica_order.py``."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import NamedTuple

from woodpecker.errors import Corrupt, OutOfRange, Unavailable, WoodpeckerError
from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.streaming.client.broadcasts import is_finished
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import Layout, origin_of
from woodpecker.streaming.client.messages import Message, tell_partition
from woodpecker.streaming.client.read.consumer import Asked
from woodpecker.streaming.client.read.deliveries import Deliveries
from woodpecker.streaming.client.read.places import start_at, stop_at
from woodpecker.streaming.client.wakeup import Turns
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.core.read import replica_order
from woodpecker.streaming.core.read.replica_order import Barrier
from woodpecker.streaming.core.values import ANYTHING, NO_STOP, Position, Start, StartForm, Stop
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import ReadPoint

NOWHERE = Position(0)
"""The position in a partition of which nothing has been applied."""

# Batches that have arrived are joined into one list until it has reached one of these sizes.
LIST_MESSAGES, LIST_BYTES = 1_000, 1 << 20
RETRY_MS = 1_000.0
BARRIER_CHECK_MS = 2_000.0
WARN_AFTER_CHECKS = 15

ReadPoints = Callable[[], Awaitable[Sequence[ReadPoint]]]

_log = logging.getLogger("woodpecker.replica")


class Step(NamedTuple):
    """Messages to apply at once, and the positions that some partitions have afterwards."""

    messages: list[Message]
    moves: dict[int, Position]


def open_partition(
    lanes: Lanes, info: ChannelInfo, place: Position, stop: Stop = NO_STOP
) -> Deliveries:
    """Begin to read whole batches. From ``NOWHERE``, the caller must call ``check_beginning``."""
    # Unlike "earliest", a start at a tick reports whether messages were removed [C261].
    start = Start(form=StartForm.TICK, value=1) if place == NOWHERE else start_at(place)
    asked = Asked(
        vcid=info.vcid, channel=info.name, origin=origin_of(info),
        start=start, stop=stop, where=ANYTHING,
        ticks=False, warns=False, whole=True, is_strict=True,
    )  # fmt: skip
    return Deliveries(lanes.consume(info.pchannel, has_end=stop != NO_STOP), asked, None)


def check_beginning(deliveries: Deliveries, info: ChannelInfo) -> None:
    """Raise OutOfRange if a read from ``NOWHERE`` has begun behind removed messages."""
    if deliveries.consumer.may_have_gap:
        raise OutOfRange(f"the first messages of {info.name!r} have expired or were trimmed")


class _Partition:
    """One partition's consumer, and what was taken from it but is not applied yet.

    Attributes:
        created_tick: of an added partition. It is None until the leader has told it.
        covered, points: the end of what had arrived when these read points were asked for.
        wanted: the furthest position that anybody waits for.
    """

    def __init__(
        self, info: ChannelInfo, deliveries: Deliveries, created_tick: int | None, *, is_added: bool
    ) -> None:
        self.info = info
        self.deliveries = deliveries
        self.created_tick = created_tick
        self.is_added = is_added
        self.messages: list[Message] = []
        self.end: Position | None = None
        self.covered = self.wanted = NOWHERE
        self.points: Sequence[Position] = ()
        self.hurried_at: Position | None = None

    def fill(self) -> None:
        """Take the batches that have arrived."""
        messages: list[Message] = []
        size_bytes = 0
        while len(messages) < LIST_MESSAGES and size_bytes < LIST_BYTES:
            if (delivery := self.deliveries.poll()) is None:
                break
            # Other replicas may never get an ephemeral message.
            if delivery.messages and not delivery.messages[0].is_ephemeral:
                messages += delivery.messages
            size_bytes += delivery.cost_bytes
            self.end = delivery.place
        check_beginning(self.deliveries, self.info)
        self.messages = messages


class OrderedReader:
    """Gives one task the steps to apply. It must call ``finish`` before it asks for the next.

    Args:
        places: where to begin. Any further partitions are read from their beginning.
        created_ticks: of the partitions that are known to exist so far.
        read_points: returns one for each partition, taken after the call has begun.
        skipped: the ids of the barriers to leave out.
    """

    def __init__(
        self,
        env: Environment,
        lanes: Lanes,
        layout: Layout,
        places: Sequence[Position],
        created_ticks: Sequence[int],
        read_points: ReadPoints,
        skipped: Collection[int],
    ) -> None:
        self.places = list(places)
        self._env = env
        self._lanes = lanes
        self._layout = layout
        self._created_ticks = list(created_ticks)
        self._read_points = read_points
        self._skipped = skipped
        self._original_count = len(places) or len(created_ticks)
        self._parts: list[_Partition] = []
        self._turns = Turns()
        self._stopped: dict[int, Barrier] = {}
        self._held_back: dict[int, None] = {}  # added partitions that wait for older ones
        self._asking: asyncio.Task[None] | None = None
        self._watching: asyncio.Task[None] | None = None
        self._error: WoodpeckerError | None = None
        self._open_added()
        layout.followers[self] = OrderedReader._on_growth

    async def next(self) -> Step:
        """Wait for the next step. Raises: what has ended a partition; Corrupt [C854]."""
        ready = self._turns.ready
        while self._error is None:
            if len(self._parts) < len(self._layout.partitions):
                self._open_added()
            if self._held_back:
                ready.update(dict.fromkeys(filter(self._may_pass, self._held_back)))
            while ready:
                number = next(iter(ready))
                if (step := self._take(number)) is not None:
                    ready.move_to_end(number)
                    return step
                del ready[number]
            await self._turns.wait()
        raise self._error

    def finish(self, step: Step) -> None:
        """Note that a step has been applied."""
        for number, place in step.moves.items():
            self.places[number] = max(self.places[number], place)

    def has_reached(self, number: int, point: Position) -> bool:
        """Whether all below a point is applied. If not, ask the leader to report its progress."""
        if number >= len(self._parts):
            return False
        if self.places[number] >= point:
            return True
        part = self._parts[number]
        if point > part.wanted:
            part.wanted = point
            part.deliveries.ask_progress()
        return False

    async def close(self) -> None:
        """Stop reading."""
        self._layout.followers.pop(self, None)
        for part in self._parts:
            part.deliveries.close()
        await cancel_and_wait(self._asking, self._watching)

    def _take(self, number: int) -> Step | None:
        part, place = self._parts[number], self.places[number]
        if number in self._stopped:
            return None
        if part.end is None:
            part.fill()
            tell_partition(part.messages, number, self._layout.first_number)
        if part.end is None:
            # Only the leader knows that nothing lies between the last message and a read point.
            if place < part.wanted and place != part.hurried_at:
                part.hurried_at = place
                part.deliveries.ask_progress()
            return None
        if part.is_added and not self._may_pass(number):
            self._hold_back(number)
            return None
        self._held_back.pop(number, None)
        messages, at = part.messages, _first_barrier(part.messages)
        if at is None:
            step = Step(messages, {number: part.end})
            part.messages, part.end = [], None
            return step
        if at == 0:
            return self._stop_at_barrier(number)
        part.messages = messages[at:]
        return Step(messages[:at], {number: messages[at].position})

    def fail(self, error: WoodpeckerError) -> None:
        """Make ``next`` raise an error."""
        self._error = error
        self._turns.wakeup.wake()

    # --- added partitions ---

    def _on_growth(self) -> None:
        self._turns.wakeup.wake()

    def _open_added(self) -> None:
        ticks, begin = self._created_ticks, len(self._parts)
        self.places += [NOWHERE] * (len(self._layout.partitions) - len(self.places))
        for number, info in enumerate(self._layout.partitions[begin:], begin):
            deliveries = open_partition(self._lanes, info, self.places[number])
            deliveries.consumer.on_change = partial(self._turns.wake, number)
            tick = ticks[number] if number < len(ticks) else None
            # A channel's original partitions are created before its partition 0.
            is_added = tick is None or number >= self._original_count or tick > ticks[0]
            self._parts.append(_Partition(info, deliveries, tick, is_added=is_added))

    def _may_pass(self, number: int) -> bool:
        part = self._parts[number]
        if part.created_tick is None:
            return False
        if not replica_order.is_settling(self.places[number], part.created_tick):
            return True
        return not _needs_points(part) and replica_order.may_pass(
            number, part.points, self.places, self._stopped
        )

    def _hold_back(self, number: int) -> None:
        self._held_back[number] = None
        if _needs_points(self._parts[number]) and (self._asking is None or self._asking.done()):
            self._asking = self._env.runtime.spawn(self._ask_points(), "order added partitions")

    async def _ask_points(self) -> None:
        while waiting := [one for one in self._held_back if _needs_points(self._parts[one])]:
            arrived = {number: _arrived(self._parts[number]) for number in waiting}
            try:
                found = await self._read_points()
            except Unavailable:
                await self._env.runtime.sleep_ms(RETRY_MS)
                continue
            except WoodpeckerError as error:
                self.fail(error)
                return
            points = [one.position for one in found]
            for number, end in arrived.items():
                part = self._parts[number]
                part.covered, part.points = end, points
                part.created_tick = found[number].created_tick
            for older in range(max(waiting)):
                self.has_reached(older, points[older])
            self._turns.wakeup.wake()

    # --- barriers ---

    def _stop_at_barrier(self, number: int) -> Step:
        message = self._parts[number].messages[0]
        origin = message.broadcast
        assert origin is not None
        if origin.id in self._skipped:
            return Step([], self._pass_barrier([number]))
        barrier = Barrier(origin.id, origin.partitions if self._layout.is_whole else (number,))
        self._stopped[number] = barrier
        if replica_order.is_complete(barrier, self._stopped):
            first = self._parts[barrier.partitions[0]].messages[0]
            return Step([first], self._pass_barrier(barrier.partitions))
        if self._watching is None or self._watching.done():
            self._watching = self._env.runtime.spawn(self._watch_barriers(), "watch barriers")
        return Step([], {number: message.position})

    def _pass_barrier(self, numbers: Sequence[int]) -> dict[int, Position]:
        for number in numbers:
            self._stopped.pop(number, None)
            self._turns.wake(number)
        return {number: self._parts[number].messages.pop(0).position.after() for number in numbers}

    async def _watch_barriers(self) -> None:
        checks: dict[Barrier, int] = {}
        points: dict[Barrier, list[Position]] = {}
        try:
            while self._stopped:
                checks = {one: checks.get(one, 0) + 1 for one in self._stopped.values()}
                points = {one: points[one] for one in points if one in checks}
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

    async def _check_barrier(self, barrier: Barrier, points: dict[Barrier, list[Position]]) -> None:
        """Raise Corrupt if a partition will never reach a barrier [C854]."""
        # A mirror's barriers have the ids of another cluster, and its copies may come at any time.
        if barrier not in self._stopped.values() or source_of(self._layout.first.attributes):
            return
        if barrier not in points:
            if not await is_finished(self._env, barrier.id):
                return
            if barrier.partitions[-1] >= len(self._layout.partitions):
                self._layout.doubt()
            points[barrier] = [one.position for one in await self._read_points()]
            for number, point in enumerate(points[barrier]):
                self.has_reached(number, point)
        passed = replica_order.passed_without(barrier, self._stopped, self.places, points[barrier])
        if passed and barrier in self._stopped.values():
            raise self._incomplete([barrier], f"in partition {passed[0]} was skipped or lost")

    async def _suspects(self, cycle: list[Barrier]) -> list[Barrier]:
        """Leave out the barriers of a cycle whose copies are all there, further on."""
        points, left = await self._read_points(), list(cycle)
        for barrier in reversed(cycle):
            lacking = replica_order.lacking(barrier, self._stopped) if left[1:] else ()
            found = [await self._has_copy(one, barrier, points) for one in list(lacking)]
            if found and all(found):
                left.remove(barrier)
        return left

    async def _has_copy(self, number: int, barrier: Barrier, points: Sequence[ReadPoint]) -> bool:
        if number >= min(len(points), len(self._parts)):
            return False
        info, stop = self._parts[number].info, stop_at(points[number].position)
        with closing(open_partition(self._lanes, info, self.places[number], stop)) as deliveries:
            while (delivery := await deliveries.next()) is not None:
                if any(
                    one.broadcast and one.broadcast.id == barrier.id for one in delivery.messages
                ):
                    return True
        return False

    def _name_of(self, barrier: Barrier) -> str:
        number = next(at for at, one in self._stopped.items() if one == barrier)
        origin = self._parts[number].messages[0].broadcast
        key = f" (key {origin.key!r})" if origin and origin.key else ""
        return f"barrier {barrier.id}{key}"

    def _incomplete(self, barriers: Sequence[Barrier], fault: str) -> Corrupt:
        where = f"channel {self._layout.first.name!r}"
        return Corrupt(
            f"{where}: a copy of {' or '.join(map(self._name_of, barriers))} {fault}. To go on "
            f"without its other copies, open the replica with skip_barriers={[one.id for one in barriers]}",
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


def _needs_points(part: _Partition) -> bool:
    return part.end is not None and (not part.points or part.end > part.covered)


def _arrived(part: _Partition) -> Position:
    """Return a position below which all was written before now, even if it has not been read."""
    return max(part.deliveries.consumer.tail or NOWHERE, part.end or NOWHERE)


def _first_barrier(messages: list[Message]) -> int | None:
    # Most messages have no properties, and a barrier has at least one.
    for message in [one for one in messages if one._properties and one.key is None]:  # noqa: SLF001
        if (origin := message.broadcast) is not None and origin.is_barrier:
            return next(at for at, one in enumerate(messages) if one is message)
    return None
