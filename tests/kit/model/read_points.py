"""A leader asks its journals for a read point while it is replaced [C820] [C821] [C822].

The leader may close its segment at any moment, for a roll or a change of mode. An operator may accept
a loss, delete the log by force, or restore old metadata and repair it. Those commands never wait, as
in 0.5.0. Any request may take any time. No read point may come from the journals if the successor had
acknowledged a write when the read began.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.log.rules import journal_proofs as rules
from woodpecker.log.rules.quorum import fence_cover
from woodpecker.log.rules.silent_writers import Report

STEP_MS = 5_500.0
LONG_MS = 2 * STEP_MS  # no rule tells longer times apart

# What a replica holds. One that was fenced can lose the fence, and then knows of some damage.
NOTHING, BLOCK, FENCE, DAMAGE, FLOOR = "nothing", "block", "fence", "damage", "floor"
REPORTS = {
    NOTHING: Report(),
    BLOCK: Report(synced=0),
    FENCE: Report(synced=0, is_fenced=True),
    DAMAGE: Report(synced=0, is_complete=False),
    FLOOR: Report(is_fenced=True),
}
# What the manifest says of the leader's segment.
OPEN, CLOSED, FORGOTTEN, LOST, DELETED = "open", "closed", "forgotten", "lost", "deleted"


class State(NamedTuple):
    """The replicas, the manifest, the leader with one read, and its successor."""

    replicas: tuple[tuple[str, str], ...]  # what each holds, and what it has answered, or ""
    segment: str = OPEN
    is_owner: bool = True
    is_damaged: bool = False
    is_closing: bool = False
    shown_ago_ms: float = 0.0
    check_ago_ms: float | None = None  # a good read of the manifest whose response is on its way
    waited_ms: float | None = None  # since the successor has had the log without an open segment
    has_written: bool = False
    is_asking: bool = False
    is_stale: bool = False  # the successor had written when the read began


@dataclass(frozen=True, kw_only=True)
class ReadPointModel(Model[State]):
    """The fields after ``acks`` are the rules that a mutant may replace."""

    members: int = 3
    acks: int = 2
    proves: Callable[[int, Iterable[Report]], bool] = rules.proves
    has_lease: Callable[[float], bool] = rules.has_lease
    must_wait: Callable[..., bool] = rules.must_wait
    wait_ms: float = rules.WAIT_MS
    asks_when_closing: bool = False
    joins_earlier_round: bool = False
    lease_starts_at_response: bool = False
    lease_needs_segment: bool = True

    def starts(self) -> list[State]:
        return [State(replicas=((NOTHING, ""),) * self.members)]

    def canonical(self, state: State) -> State:
        return state._replace(replicas=tuple(sorted(state.replicas)))

    def fault(self, state: State) -> str | None:
        reports = [REPORTS[said] for _, said in state.replicas if said]
        if state.is_stale and self.proves(self.acks, reports):
            return "a read point misses a write that the successor had acknowledged"
        return None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        yield (
            "time passes",
            state._replace(
                shown_ago_ms=min(LONG_MS, state.shown_ago_ms + STEP_MS),
                check_ago_ms=_later(state.check_ago_ms),
                waited_ms=_later(state.waited_ms),
            ),
        )
        yield from self._replicas(state)
        yield from self._leader(state)
        yield from self._operator(state)
        yield from self._successor(state)

    def _replicas(self, state: State) -> Iterator[tuple[str, State]]:
        for index, (held, said) in enumerate(state.replicas):
            name, now = f"n{index + 1}", partial(_with_replica, state, index)
            if held == NOTHING:
                yield f"{name} gets a block", now(BLOCK, said)
            if held in (NOTHING, BLOCK) and state.segment == OPEN:
                yield f"{name} is fenced", now(FENCE, said)
            if held == FENCE and not state.is_damaged:
                yield f"{name} loses its fence", now(DAMAGE, said)._replace(is_damaged=True)
            if held != FLOOR and state.segment in (CLOSED, LOST, DELETED):
                yield f"{name} releases the segment", now(FLOOR, said)
            if state.is_asking and not said:
                yield f"{name} answers: {held}", now(held, held)

    def _leader(self, state: State) -> Iterator[tuple[str, State]]:
        is_shown = state.segment == OPEN or not self.lease_needs_segment
        if state.check_ago_ms is not None:
            ago_ms = 0.0 if self.lease_starts_at_response else state.check_ago_ms
            renewed = state._replace(shown_ago_ms=ago_ms, check_ago_ms=None)
            yield "the leader gets the manifest", renewed
        elif state.is_owner and is_shown:
            yield "the store reads the manifest for the leader", state._replace(check_ago_ms=0.0)
        yield "the leader begins a roll or a change of mode", state._replace(is_closing=True)
        if state.is_closing and state.is_owner and state.segment == OPEN:
            yield "its closing CAS lands", state._replace(segment=CLOSED)
        may_ask = self.asks_when_closing or not state.is_closing
        # An earlier read cannot miss anything, so it matters only if a later one may join it.
        matters = state.has_written or self.joins_earlier_round
        if matters and not state.is_asking and may_ask and self.has_lease(state.shown_ago_ms):
            yield "a read begins", state._replace(is_asking=True, is_stale=state.has_written)
        if state.is_asking and self.joins_earlier_round:
            yield "a later read joins", state._replace(is_stale=state.has_written)

    def _operator(self, state: State) -> Iterator[tuple[str, State]]:
        if state.waited_ms is not None:
            return
        held = [one for one, _ in state.replicas]
        yield "the log is deleted by force", state._replace(segment=DELETED, is_owner=False)
        if state.segment in (OPEN, FORGOTTEN):
            yield "a loss is accepted", state._replace(segment=LOST, is_owner=False)
        if state.segment == OPEN and state.is_owner:
            # A restore takes at least 30 seconds [L43].
            checking = None if state.check_ago_ms is None else LONG_MS
            old = state._replace(segment=FORGOTTEN, shown_ago_ms=LONG_MS, check_ago_ms=checking)
            yield "metadata is restored that lacks the segment", old
        if state.segment == FORGOTTEN and held.count(NOTHING) >= self.members - 1:
            yield "a repair finds no block", state._replace(segment=CLOSED, is_owner=False)
        if state.segment == FORGOTTEN and BLOCK in held:
            yield "a repair finds the segment", state._replace(segment=OPEN, is_owner=False)

    def _successor(self, state: State) -> Iterator[tuple[str, State]]:
        fenced = sum(held in (FENCE, DAMAGE) for held, _ in state.replicas)
        if state.segment == OPEN and fenced >= fence_cover(self.members, self.acks):
            yield "a recovery closes the segment", state._replace(segment=CLOSED)
        if state.is_owner:
            if state.segment != FORGOTTEN:
                yield "the successor raises the epoch", state._replace(is_owner=False)
        elif state.waited_ms is not None:
            waits = self.must_wait(
                ends_at_loss=state.segment == LOST, is_recreated=state.segment == DELETED
            )
            if not waits or state.waited_ms >= self.wait_ms:
                yield "the successor acknowledges a write", state._replace(has_written=True)
        elif state.segment != OPEN:
            yield "the successor has opened the log", state._replace(waited_ms=0.0)


def _later(time_ms: float | None) -> float | None:
    return None if time_ms is None else min(LONG_MS, time_ms + STEP_MS)


def _with_replica(state: State, index: int, held: str, said: str) -> State:
    replicas = (*state.replicas[:index], (held, said), *state.replicas[index + 1 :])
    return state._replace(replicas=replicas)


def _counting(also: str) -> Callable[[int, Iterable[Report]], bool]:
    """The rule of a leader that takes this answer for "not fenced"."""
    return lambda acks, reports: rules.proves(
        acks, [REPORTS[BLOCK] if report == REPORTS[also] else report for report in reports]
    )


def _mutant(name: str, **changes: object) -> cases.Mutant:
    changed = replace(ReadPointModel(), **changes)  # type: ignore[arg-type]  # they are its fields
    return cases.Mutant(name=name, make=lambda: changed)


READ_POINTS = cases.Part(
    name="read-points",
    worlds=(
        cases.World(name="2 of 3 replicas", make=ReadPointModel),
        cases.World(name="2 of 2 replicas", make=partial(ReadPointModel, members=2)),
    ),
    mutants=(
        _mutant("one answer less is enough", proves=lambda acks, got: rules.proves(acks - 1, got)),
        _mutant("a replica that has lost data counts", proves=_counting(DAMAGE)),
        _mutant("a replica that no longer knows the segment counts", proves=_counting(FLOOR)),
        _mutant("the leader asks during a roll or a change of mode", asks_when_closing=True),
        _mutant("a read shares questions that were sent before it", joins_earlier_round=True),
        _mutant("the manifest need not have been read lately", has_lease=lambda _: True),
        _mutant("the lease begins when the manifest arrives", lease_starts_at_response=True),
        _mutant("old metadata renews the lease before a repair", lease_needs_segment=False),
        _mutant("the successor is of 0.5.0, and never waits", must_wait=lambda **_: False),
        _mutant(
            "the successor does not wait after a forced deletion",
            must_wait=lambda ends_at_loss, **_: ends_at_loss,
        ),
        _mutant(
            "the successor does not wait after a loss",
            must_wait=lambda is_recreated, **_: is_recreated,
        ),
        _mutant("the successor waits for less than the lease", wait_ms=STEP_MS),
    ),
)
