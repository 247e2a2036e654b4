"""A replica that applies partitions with barriers while they are written [C853-C855, C881, C1238].

The last partition is an added one, and a write's tick is its number in ``writes``.
The replica may restart at any moment from a snapshot, which
has its positions, and forgets everything else.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from itertools import combinations, takewhile
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.streaming.core.channels import growth
from woodpecker.streaming.core.read import replica_order as rules
from woodpecker.streaming.core.read.replica_order import Barrier, Front
from woodpecker.streaming.core.values import Position

COUNT, ADDED = 3, 2

Seqs = tuple[int, ...]


class Write(NamedTuple):
    """A copy of a barrier, or a message."""

    partition: int
    barrier: Barrier | None = None
    key: bytes | None = None


def copies(barrier_id: int, *partitions: int, without: int | None = None) -> tuple[Write, ...]:
    """Return the writes of a barrier, of which one may be missing."""
    barrier = Barrier(barrier_id, partitions)
    return tuple(Write(one, barrier) for one in partitions if one != without)


class State(NamedTuple):
    """``finished`` has the read points for one barrier.

    Attributes:
        heard: for each partition, the tick below which all its writes have arrived.
        confirmed: the tick at which the coordinator last said that nothing was added.
        beyond: the partitions whose positions have passed their cuts without a message.
    """

    written: int = 0
    places: Seqs = (0,) * COUNT
    stopped: frozenset[int] = frozenset()
    applied: Seqs = ()  # the ids of barriers
    heard: Seqs = (0,) * COUNT
    confirmed: int = 0
    merges: bool = False
    finished: tuple[Barrier, Seqs] | None = None
    has_failed: bool = False
    beyond: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class OrderingModel(Model[State]):
    """``writes`` happen in their order, and the partition is added after ``grows_at`` of them.

    Each partition is cut after ``cuts_at`` of them. Without cuts, the growth is that of an old level.
    A mutant replaces a rule, or a step of the driver.
    """

    writes: tuple[Write, ...]
    grows_at: int | None = None
    cuts_at: Seqs = ()
    lacks_copy: bool = False
    always_expects_cuts: bool = False
    waits_at_cut: bool = True
    may_pass: Callable[[int, int, int], bool] = growth.may_hand_out
    passes_all_copies: bool = True
    confirms_messages: bool = True
    confirms_barriers: bool = True
    waits_for_finish: bool = True
    is_complete: Callable[..., bool] = rules.is_complete
    next_in_order: Callable[..., tuple[int, int] | None] = rules.next_in_order
    deadlocked: Callable[..., list[Barrier]] = rules.deadlocked
    passed_without: Callable[..., list[int]] = rules.passed_without

    def starts(self) -> list[State]:
        return [State()]

    def fault(self, state: State) -> str | None:
        if len(set(state.applied)) < len(state.applied):
            return "a barrier is applied twice"
        if state.has_failed and not self.lacks_copy:
            return "the replica gives up on a barrier that is complete"
        passed = {tick for at in range(COUNT) for tick in self._ticks(at)[: state.places[at]]}
        for tick, write in enumerate(self.writes):
            if write.barrier and (tick in passed) != (write.barrier.id in state.applied):
                return "the state is on both sides of a barrier"
        if any(new in passed and old not in passed for old, new in _pairs_in_order(self.writes)):
            return "a key's new value comes before its old one"
        later = {tick for tick in range(len(self.writes)) if self._is_beyond_cut(tick)}
        if (state.beyond or passed & later) and len(passed | later) < len(self.writes):
            return "a bookmark beyond a cut lacks a write from before the growth"
        return None

    def is_done(self, state: State) -> bool:
        """The goal: the replica applies everything, or reports the missing copy."""
        return state.has_failed if self.lacks_copy else state.places == self._ends(len(self.writes))

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if state.has_failed:
            return
        if state.written < len(self.writes):
            yield "a write", state._replace(written=state.written + 1)
        saved = State(state.written, state.places, applied=state.applied, beyond=state.beyond)
        yield "the replica restarts", saved
        yield from self._pass_cuts(state)
        ends = self._ends(state.written)
        stopped = {number: self._barrier_at(state, number) for number in state.stopped}
        yield from self._merge(state, stopped) if state.merges else self._take_turns(state, stopped)
        if self.deadlocked(stopped):
            yield "barriers wait for each other", state._replace(has_failed=True)
        for barrier in sorted(set(stopped.values()), key=lambda one: one.id):
            is_pending = any(one.barrier == barrier for one in self.writes[state.written :])
            if not (is_pending and self.waits_for_finish):
                yield f"barrier {barrier.id} has finished", state._replace(finished=(barrier, ends))
            if state.finished and state.finished[0] == barrier:
                points = _positions(state.finished[1])
                if self.passed_without(barrier, stopped, _positions(state.places), points):
                    yield f"barrier {barrier.id} lacks a copy", state._replace(has_failed=True)

    def _take_turns(self, state: State, stopped: dict[int, Barrier]) -> Iterator[tuple[str, State]]:
        if self.grows_at is not None and state.written > self.grows_at:
            yield "it learns of the growth", state._replace(merges=True, stopped=frozenset())
        elif self.grows_at is not None:
            yield "the coordinator knows of no growth", state._replace(confirmed=state.written)
        for number in range(ADDED):
            for tick in self._ticks(number)[state.places[number] :][:1]:
                write = self.writes[tick]
                waits = self.confirms_barriers if write.barrier else self.confirms_messages
                if self._is_beyond_cut(tick) and self.waits_at_cut:
                    continue
                if self.cuts_at or self.always_expects_cuts:
                    waits = bool(self._count_at(number, state.written))
                known = state.confirmed if waits and self.grows_at is not None else state.written
                if number not in stopped and tick < known:
                    yield from self._read(state, number, stopped)

    def _merge(self, state: State, stopped: dict[int, Barrier]) -> Iterator[tuple[str, State]]:
        fronts, waiting = {}, {}
        for number in sorted(set(range(COUNT)) - stopped.keys()):
            ticks = self._ticks(number)[state.places[number] :]
            ticks = waiting[number] = [one for one in ticks if one < state.heard[number]]
            if not ticks:
                fronts[number] = Front(self._rank(number, state.heard[number]))
                heard = (*state.heard[:number], state.written, *state.heard[number + 1 :])
                yield f"partition {number} is heard", state._replace(heard=heard)
                continue
            writes = [self.writes[one] for one in ticks]
            keys = {one.key for one in writes}
            first, last = (self._rank(number, tick) for tick in (ticks[0], ticks[-1]))
            fronts[number] = Front(first, last, None if None in keys else keys)
        turn = self.next_in_order(fronts)
        # A replica does this if the partition that it waits for has no room for a large batch.
        if turn is None and len(fronts) > 1:
            turn = rules.strictly_next(fronts)
        if turn is not None:
            number, below = turn
            ticks = [one for one in waiting[number] if self._rank(number, one) < below]
            count = len([*takewhile(lambda one: self.writes[one].barrier is None, ticks)])
            if count:
                yield f"partition {number} applies a list", _moved(state, {number}, count)
            else:
                yield from self._read(state, number, stopped)

    def _pass_cuts(self, state: State) -> Iterator[tuple[str, State]]:
        counts = [
            self._count_at(at, min([state.written, *self._ticks(at)[state.places[at] :]]))
            for at in range(COUNT if state.merges else ADDED)
        ]
        for number, count in enumerate(counts):
            if count and self.may_pass(count, min(counts), len(counts)):
                after = state._replace(beyond=state.beyond | {number})
                yield f"the position in partition {number} passes its cut", after

    def _count_at(self, number: int, tick: int) -> int:
        return COUNT if self.cuts_at and tick >= self.cuts_at[number] else 0

    def _is_beyond_cut(self, tick: int) -> bool:
        return bool(self._count_at(self.writes[tick].partition, tick))

    def _rank(self, number: int, tick: int) -> int:
        return rules.rank(self._count_at(number, tick), tick)

    def _ticks(self, number: int) -> list[int]:
        return [tick for tick, one in enumerate(self.writes) if one.partition == number]

    def _read(
        self, state: State, number: int, stopped: dict[int, Barrier]
    ) -> Iterator[tuple[str, State]]:
        barrier = self._log(number, state.written)[state.places[number]].barrier
        if barrier is None:
            yield f"partition {number} applies a message", _moved(state, {number})
        elif self.is_complete(barrier, stopped | {number: barrier}):
            copied = {one for one in (*stopped, number) if one in barrier.partitions}
            after = _moved(state, copied if self.passes_all_copies else {number})
            yield (
                f"barrier {barrier.id} is applied",
                after._replace(applied=(*state.applied, barrier.id)),
            )
        else:
            yield f"partition {number} stops", state._replace(stopped=state.stopped | {number})

    def _barrier_at(self, state: State, number: int) -> Barrier:
        barrier = self._log(number, state.written)[state.places[number]].barrier
        assert barrier is not None
        return barrier

    def _log(self, number: int, written: int) -> list[Write]:
        return [one for one in self.writes[:written] if one.partition == number]

    def _ends(self, written: int) -> Seqs:
        return tuple(len(self._log(number, written)) for number in range(COUNT))


@cache
def _pairs_in_order(writes: tuple[Write, ...]) -> list[tuple[int, int]]:
    """Return the ticks of any two writes of one key, in the order that all replicas must keep.

    That is the order of the ticks, except that what follows a barrier waits for all its copies.
    """
    left, order, stopped = list(range(len(writes))), [], dict[int, Barrier]()
    while free := [tick for tick in left if writes[tick].partition not in stopped]:
        left.remove(free[0])
        order.append(free[0])
        if (barrier := writes[free[0]].barrier) is not None:
            stopped[writes[free[0]].partition] = barrier
            if all(stopped.get(one) == barrier for one in barrier.partitions):
                stopped = {at: one for at, one in stopped.items() if one != barrier}
    return [(a, b) for a, b in combinations(order, 2) if None is not writes[a].key == writes[b].key]


def _moved(state: State, numbers: set[int], count: int = 1) -> State:
    places = tuple(seq + count * (number in numbers) for number, seq in enumerate(state.places))
    return state._replace(places=places, stopped=state.stopped - numbers)


def _positions(seqs: Seqs) -> list[Position]:
    return [Position(seq) for seq in seqs]
