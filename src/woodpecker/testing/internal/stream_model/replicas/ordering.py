"""A replica that applies partitions with barriers while they are written [C853, C854, C855].

The last partition is an added one. The replica may restart at any moment from a snapshot, which
has its positions, and forgets everything else.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from woodpecker.streaming.core.read import replica_order as rules
from woodpecker.streaming.core.read.replica_order import Barrier
from woodpecker.streaming.core.values import Position
from woodpecker.testing.internal.model.checker import Model

COUNT, ADDED = 3, 2

Seqs = tuple[int, ...]


class Write(NamedTuple):
    """A copy of a barrier, or a message. ``follows`` is the partition and seq of its key's old value."""

    partition: int
    barrier: Barrier | None = None
    follows: tuple[int, int] | None = None


def copies(barrier_id: int, *partitions: int, without: int | None = None) -> tuple[Write, ...]:
    """Return the writes of a barrier, of which one may be missing."""
    barrier = Barrier(barrier_id, partitions)
    return tuple(Write(one, barrier) for one in partitions if one != without)


class State(NamedTuple):
    """``points`` were taken for the added partition, and ``finished`` for one barrier."""

    written: int = 0
    places: Seqs = (0,) * COUNT
    stopped: frozenset[int] = frozenset()
    applied: Seqs = ()  # the ids of barriers
    points: Seqs = ()
    finished: tuple[Barrier, Seqs] | None = None
    has_failed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class OrderingModel(Model[State]):
    """``writes`` happen in their order. A mutant replaces a rule, or a step of the driver."""

    writes: tuple[Write, ...]
    lacks_copy: bool = False
    passes_all_copies: bool = True
    asks_again: bool = True
    waits_for_finish: bool = True
    is_complete: Callable[..., bool] = rules.is_complete
    may_pass: Callable[..., bool] = rules.may_pass
    deadlocked: Callable[..., list[Barrier]] = rules.deadlocked
    passed_without: Callable[..., list[int]] = rules.passed_without

    def starts(self) -> list[State]:
        return [State()]

    def fault(self, state: State) -> str | None:
        if len(set(state.applied)) < len(state.applied):
            return "a barrier is applied twice"
        if state.has_failed and not self.lacks_copy:
            return "the replica gives up on a barrier that is complete"
        for number in range(COUNT):
            for seq, write in enumerate(self._log(number, len(self.writes))):
                is_passed = seq < state.places[number]
                if write.barrier and is_passed != (write.barrier.id in state.applied):
                    return "the state is on both sides of a barrier"
                if (
                    is_passed
                    and write.follows
                    and state.places[write.follows[0]] <= write.follows[1]
                ):
                    return "a key's new value comes before its old one"
        return None

    def is_done(self, state: State) -> bool:
        """The goal: the replica applies everything, or reports the missing copy."""
        return state.has_failed if self.lacks_copy else state.places == self._ends(len(self.writes))

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if state.has_failed:
            return
        if state.written < len(self.writes):
            yield "a write", state._replace(written=state.written + 1)
        yield "the replica restarts", State(state.written, state.places, applied=state.applied)
        ends = self._ends(state.written)
        stopped = {number: self._barrier_at(state, number) for number in state.stopped}
        for number in range(COUNT):
            if number not in stopped and state.places[number] < ends[number]:
                yield from self._read(state, number, stopped)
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

    def _read(
        self, state: State, number: int, stopped: dict[int, Barrier]
    ) -> Iterator[tuple[str, State]]:
        if number == ADDED:
            if not state.points or (self.asks_again and state.places[ADDED] >= state.points[ADDED]):
                yield "read points are taken", state._replace(points=self._ends(state.written))
                return
            if not self.may_pass(
                ADDED, _positions(state.points), _positions(state.places), stopped
            ):
                return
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


def _moved(state: State, numbers: set[int]) -> State:
    places = tuple(seq + (number in numbers) for number, seq in enumerate(state.places))
    return state._replace(places=places, stopped=state.stopped - numbers)


def _positions(seqs: Seqs) -> list[Position]:
    return [Position(seq) for seq in seqs]
