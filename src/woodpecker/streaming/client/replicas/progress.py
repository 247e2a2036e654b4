"""Where a replica's state stands in its channel, and what the leaders say about such positions."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from woodpecker.base.runtime.shared import SharedQuestions
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import InvalidRequest, OutOfRange
from woodpecker.log.rules.channel_snapshots import NOTHING, SnapshotPosition, predates
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import REFRESHES_AT_ONCE, Layout, origin_of
from woodpecker.streaming.client.read.verdicts import error_of, verdicts
from woodpecker.streaming.client.replicas.message_list import MessageList
from woodpecker.streaming.client.replicas.ordered_reader import NOWHERE, OrderedReader, Step
from woodpecker.streaming.core.bookmarks import bookmark_of
from woodpecker.streaming.core.read.replica_order import End
from woodpecker.streaming.core.values import Boundary, PartitionId
from woodpecker.streaming.requests import ReadPoint
from woodpecker.streaming.requests.holds import Fit, PositionVerdict, StatePosition

SnapshotPositions = Sequence[SnapshotPosition]
"""Where a state stands in the first partitions of a handle. It has nothing of any others."""

_GRAVITY = Fit.CONTINUES, Fit.LACKS_TOMBSTONE, Fit.TRIMMED, Fit.CUT_OFF, Fit.FOREIGN


def position_of(saved_at: SnapshotPosition, number: int) -> Boundary:
    """Return the position at which a state is continued in the partition with this number."""
    origin = PartitionId(saved_at.vcid, number, saved_at.created_tick)
    fields = saved_at.seq, saved_at.index, saved_at.tick, saved_at.low, saved_at.term
    return Boundary(*fields).of(origin)


def snapshot_position_of(at: Boundary, tombstones: tuple[int, int] = (0, 0)) -> SnapshotPosition:
    """Return what a snapshot stores of a position."""
    origin, fields = at.origin or PartitionId(0), (at.seq, at.index, at.tick, at.low, at.term)
    return SnapshotPosition(*fields, origin.vcid, origin.created_tick, tombstones)


def needless_tombstones(saved_at: SnapshotPosition, point: ReadPoint) -> tuple[int, int]:
    """Return below where a state that begins at a position, after a read point, needs none [C883]."""
    if saved_at != NOTHING:
        return saved_at.tombstones_end
    clean_end = point.clean_end if point.erased_end is None else point.erased_end
    ends = point.tombstones_end or NOWHERE, clean_end or NOWHERE
    return max((end.seq, end.index) for end in ends)


class Awaited:
    """The points that a caller waits for.

    A replica moves one partition at a time, so a look at all after each move would be quadratic.
    """

    def __init__(self, points: Mapping[int, Boundary]) -> None:
        self._points = points
        self._behind: list[int] = []
        self._asked: tuple[OrderedReader, int] | None = None  # with its number of partitions

    def is_reached_by(self, reader: OrderedReader) -> bool:
        """Whether all below them is applied. Each partition that lags is asked for its progress."""
        points, behind = self._points, self._behind
        while behind and reader.has_reached(behind[-1], points[behind[-1]]):
            behind.pop()
        if not behind or self._asked != (reader, len(reader.positions)):
            self._asked = reader, len(reader.positions)
            self._behind = [at for at, point in points.items() if not reader.has_reached(at, point)]
        return not self._behind


class _Change(NamedTuple):
    """A call of ``apply`` or ``load`` that the replica's positions do not include yet.

    Attributes:
        positions, messages, is_astride: describe the state before the call or, once it has returned,
            after it.
        ahead: where some partitions will stand afterwards. It is empty once the call has returned.
    """

    positions: Sequence[Boundary]
    messages: int
    is_astride: bool
    ahead: Mapping[int, Boundary]

    def finished(self, step: Step) -> _Change:
        """Return the state after the step."""
        ends = [*self.positions]
        for at, end in step.moves.items():
            ends[at] = max(ends[at], end)
        return _Change(ends, self.messages + len(step.messages), step.is_astride, {})


class ReplicaProgress:
    """The positions of one replica's state. Partitions go by their index in the handle.

    Attributes:
        reader: None while the state is being replaced.
        positions: the state has all messages below them. Most have no origin.
        applied: where the last applied message of each partition ends, or where the state began.
        count: of the messages in the state.
        read_points: returns one for each partition, taken after the call has begun.
    """

    def __init__(self, env: Environment, lanes: Lanes, layout: Layout, name: str | None) -> None:
        self.layout = layout
        self.reader: OrderedReader | None = None
        self.positions: list[Boundary] = []
        self.applied: dict[int, Boundary] = {}
        self.count = 0
        self.read_points = partial(SharedQuestions(env.runtime, self._ask_read_points), None)
        self._env = env
        self._lanes = lanes
        self._change: _Change | None = None
        self._was_astride = False  # when the last reader was closed
        self._name = name or ""
        self._created_ticks: list[int] = []
        self._tombstones: Sequence[tuple[int, int]] = ()  # as in ``SnapshotPosition``

    def origin(self, number: int) -> PartitionId:
        """Return the identity of a partition, as far as it is known."""
        known = self._created_ticks
        tick = known[number] if number < len(known) else 0
        if not tick and self.reader is not None and number < len(self.positions):
            tick = self.reader.created_tick(number)
        return replace(origin_of(self.layout.partitions[number]), created_tick=tick)

    def positions_of(self, saved: SnapshotPositions) -> list[Boundary]:
        """Return the positions at which a state is continued."""
        return [
            position_of(saved_at, at) for at, saved_at in enumerate(saved, self.layout.first_number)
        ]

    # --- moving ---

    def begin_at(
        self,
        saved: SnapshotPositions,
        count: int,
        points: Sequence[ReadPoint],
        until: Sequence[End] | None,
        *,
        skipped: Collection[int],
        accepts_growth: bool,
    ) -> None:
        """Read on from a state. The read points must have been taken before it was checked."""
        positions, known = self.positions_of(saved), dict(enumerate(saved))
        self._tombstones = [
            (0, 0) if predates(saved, at) else needless_tombstones(known.get(at, NOTHING), point)
            for at, point in enumerate(points)
        ]
        self.reader = OrderedReader(
            self._env, self._lanes, self.layout, positions, self._created_ticks, self._tombstones,
            self.read_points, {*skipped}, accepts_growth=accepts_growth, until=until,
        )  # fmt: skip
        self.positions, self.applied = self.reader.positions, dict(enumerate(positions))
        self.count, self._change = count, None

    def expect_load(self, saved: SnapshotPositions) -> None:
        """Note that the state may be that of a snapshot from now on [C1700]."""
        self._change = self._now()._replace(ahead=dict(enumerate(self.positions_of(saved))))

    def to_apply(self, step: Step) -> Iterator[MessageList]:
        """Yield a step's list, and publish its bookmark when the caller asks for the next.

        The thread of ``apply`` does that directly after the call. The event loop learns of it too
        late for another thread that was waiting for the user's lock.
        """
        before = self._now()
        after = before.finished(step)
        self._change = before._replace(ahead=step.moves)
        yield MessageList.ending_at(
            step.messages, partial(self._bookmark_of, after, self._tombstones)
        )
        self._change = after

    def finish(self, step: Step) -> None:
        """Move past a step whose messages, if it has any, are applied."""
        assert self.reader is not None
        self.reader.finish(step)
        if not step.messages:
            return
        self.count += len(step.messages)
        # A list of one partition may be followed by a stretch without messages.
        last = step.messages[-1].position.after()
        self.applied.update(step.moves if len(step.moves) > 1 else dict.fromkeys(step.moves, last))
        self._change = None

    async def stop_reading(self) -> None:
        """Close the reader, and keep its positions."""
        reader, self.reader = self.reader, None
        if reader is not None:
            self._was_astride = reader.is_astride
            await reader.close()

    # --- describing ---

    @property
    def _is_astride(self) -> bool:
        return self._was_astride if self.reader is None else self.reader.is_astride

    def _now(self) -> _Change:
        """Describe the state. Any thread may call this."""
        while (change := self._change) is None:
            count = self.count
            now = _Change([*self.positions], count, self._is_astride, {})
            # Otherwise a list was applied meanwhile, and the copy may have half of a barrier.
            if self._change is None and self.count == count:
                return now
        return change

    def boundaries(self) -> list[Boundary]:
        """Return those below which the state has everything. Any thread may call this."""
        return self.with_origins(self._now().positions)

    def bookmark(self) -> str:
        """Return that of the state, or "" if there is none yet. Any thread may call this."""
        return self._bookmark_of(self._now(), self._tombstones) if self.positions else ""

    def bookmark_in(self, number: int | None) -> str:
        """Return that of one partition if the state has it, or else that of all."""
        if number is None or number >= len(self.positions):
            return self.bookmark()
        return bookmark_of(
            [self.positions[number].of(self.origin(number))], is_astride=self._is_astride
        )

    def _bookmark_of(self, state: _Change, tombstones: Sequence[tuple[int, int]]) -> str:
        ahead = (end if end.origin else end.of(self.origin(at)) for at, end in state.ahead.items())
        return bookmark_of(
            self.with_origins(state.positions), tombstones, state.messages, self._name,
            is_astride=state.is_astride, ahead=ahead,
        )  # fmt: skip

    def with_origins(self, positions: Iterable[Boundary]) -> list[Boundary]:
        """Return a position for each partition, as users get them."""
        return [position.of(self.origin(at)) for at, position in enumerate(positions)]

    def snapshot_positions(self) -> tuple[SnapshotPosition, ...]:
        """Return those for a snapshot of the state."""
        return self._for_snapshot(self.positions)

    def applied_positions(self) -> tuple[SnapshotPosition, ...]:
        """Return the lowest positions at which a snapshot has all that the state has."""
        return self._for_snapshot(
            self.applied.get(at, NOWHERE) for at in range(len(self.positions))
        )

    def _for_snapshot(self, positions: Iterable[Boundary]) -> tuple[SnapshotPosition, ...]:
        removed, ends = dict(enumerate(self._tombstones)), self.with_origins(positions)
        return tuple(
            snapshot_position_of(end, removed.get(at, (0, 0))) for at, end in enumerate(ends)
        )

    # --- asking the leaders ---

    async def _ask_read_points(self, _: None) -> list[ReadPoint]:
        points = await self.layout.read_points(confirms=True)
        self._created_ticks += [point.created_tick for point in points[len(self._created_ticks) :]]
        return points

    async def verdict(
        self, number: int, saved_at: SnapshotPosition, *, is_added: bool = False
    ) -> PositionVerdict:
        """Ask whether a partition can continue a state. Raises: Unavailable, NotFound."""
        position = position_of(saved_at, number + self.layout.first_number)
        needless = (
            None if saved_at == NOTHING and not is_added else Boundary(*saved_at.tombstones_end)
        )
        state = StatePosition(position=position, origin=position.origin, tombstones_end=needless)
        (verdict,) = await verdicts(self.layout, self.layout.partitions[number], [state])
        return verdict

    async def verdicts(self, saved: SnapshotPositions) -> list[PositionVerdict]:
        """Ask that of every partition."""
        known, numbers = dict(enumerate(saved)), range(len(self.layout.partitions))
        return await in_pool(
            lambda at: self.verdict(at, known.get(at, NOTHING), is_added=predates(saved, at)),
            numbers,
            REFRESHES_AT_ONCE,
        )

    def gap_in(self, found: Sequence[PositionVerdict]) -> OutOfRange | None:
        """Return why the channel cannot continue a state with these verdicts, or None if it can."""
        worst = max(range(len(found)), key=lambda at: _GRAVITY.index(found[at].fit))
        if found[worst].fit is Fit.CONTINUES:
            return None
        return error_of(found[worst], self.layout.partitions[worst])

    async def check_history(self, positions: Iterable[tuple[int, Boundary]]) -> None:
        """Raise unless the partitions have these positions, or once had them.

        Raises: InvalidRequest: one is of another channel. OutOfRange: a restore has cut it off.
        """

        async def check(numbered: tuple[int, Boundary]) -> None:
            number, position = numbered
            verdict = await self.verdict(number, snapshot_position_of(position))
            if not verdict.is_in_history:
                error = error_of(verdict, self.layout.partitions[number])
                raise InvalidRequest(str(error)) if verdict.fit is Fit.FOREIGN else error

        await in_pool(check, list(positions), REFRESHES_AT_ONCE)
