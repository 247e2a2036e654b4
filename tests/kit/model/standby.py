"""Standbys beside a writer that may close or die, by ``log/rules/standby.py`` [C250]: "standby".

Any read or write may be delayed for any time. The one assumption about speed is that a live writer
does what it has to do before a standby has looked twice. A paused writer counts as dead here, and
the model "manifest" shows that replacing it loses nothing.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Broken, Model

from woodpecker.log.rules import standby
from woodpecker.log.rules.commands import OpenWriter, Refusal
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.standby import Heartbeats, Limits, Step, Watch
from woodpecker.log.rules.transitions import apply

SMALL = Limits(looks_after_call=2, looks_after_beat=2, asked_beats=2, low_beats=1, first_beats=1)
READ, LOOK, ASK, CALL, EXTEND, TAKE, DONE = (
    "reads the manifest", "looks", "asks", "calls", "asks for more", "takes over", "is done",
)  # fmt: skip
AFTER_LOOK = {Step.WAIT: READ, Step.ASK: EXTEND, Step.TAKE_OVER: TAKE}


class Standby(NamedTuple):
    """``has_looked``: it has looked since the writer last did something."""

    next: str = READ
    epoch: int = 0
    watch: Watch | None = None
    has_looked: bool = False


class State(NamedTuple):
    """The flags describe the writer of ``epoch``. ``is_called``: it has yet to notice a call."""

    standbys: tuple[Standby, ...]
    epoch: int = 1
    record: Heartbeats | None = None
    is_alive: bool = True
    is_sending: bool = False
    is_called: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class StandbyModel(Model[State]):
    """A mutant replaces a rule, the steps of a call, or the condition of the takeover."""

    standbys: int = 2
    most_beats: int = 3
    look: Callable[..., tuple[Watch | None, Step]] = standby.look
    call_steps: tuple[str, ...] = (ASK, CALL)
    takes_any_epoch: bool = False

    def starts(self) -> list[State]:
        standbys = (Standby(),) * self.standbys
        return [State(standbys), State(standbys, epoch=0, is_alive=False)]

    def fault(self, state: State) -> str | None:
        return None

    def canonical(self, state: State) -> State:
        return state._replace(standbys=tuple(sorted(state.standbys, key=repr)))

    def has_writer(self, state: State) -> bool:
        """The goal: the log has a live writer, unless no standby is left."""
        return state.is_alive or all(one.next == DONE for one in state.standbys)

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if state.is_alive:
            yield from self._writer_moves(state)
        for number, one in enumerate(state.standbys):
            is_writer_due = state.is_alive and (state.is_sending or state.is_called)
            if one.next == DONE or (one.next == LOOK and one.has_looked and is_writer_due):
                continue
            after, changed = self._step(state, one)
            standbys = (*after.standbys[:number], changed, *after.standbys[number + 1 :])
            yield f"a standby {one.next}", after._replace(standbys=standbys)

    def _writer_moves(self, state: State) -> Iterator[tuple[str, State]]:
        gone = state._replace(is_alive=False, is_sending=False, is_called=False)
        yield "the writer dies", gone
        closed = standby.close(state.record, state.epoch) or state.record
        yield "the writer closes", gone._replace(record=closed)
        state = state._replace(
            standbys=tuple(one._replace(has_looked=False) for one in state.standbys)
        )
        if not state.is_sending and not state.is_called:
            return
        if not state.is_sending:
            state = state._replace(is_called=False)
            if not standby.is_asked(state.record, state.epoch):
                yield "the writer finds that nobody has asked", state
                return
        record = standby.beat(state.record, state.epoch, SMALL) or state.record
        if record is not None and record.sent <= self.most_beats:
            is_sending = standby.is_asked(record, state.epoch)
            yield (
                "the writer sends a heartbeat",
                state._replace(record=record, is_sending=is_sending),
            )

    def _step(self, state: State, one: Standby) -> tuple[State, Standby]:
        if one.next == READ:
            return state, one._replace(next=LOOK, epoch=state.epoch)
        if one.next == LOOK:
            watch, step = self.look(one.watch, one.epoch, state.record, SMALL)
            following = AFTER_LOOK.get(step, self.call_steps[0])
            # A look that finds a new heartbeat, or leads to a call, restarts the count.
            is_counted = watch is not None and watch == _counted(one.watch, watch)
            return state, one._replace(next=following, watch=watch, has_looked=is_counted)
        if one.next == TAKE:
            return self._take_over(state, one)
        if one.next == CALL:
            state = state._replace(is_called=state.is_alive)
        else:
            record = standby.ask(state.record, one.epoch, SMALL) or state.record
            assert record is not None
            state = state._replace(record=record)
            if one.next == EXTEND:
                return state, one._replace(next=READ)
            one = one._replace(watch=standby.called(record, one.epoch, SMALL))
        steps = (*self.call_steps, READ)
        return state, one._replace(next=steps[steps.index(one.next) + 1])

    def _take_over(self, state: State, one: Standby) -> tuple[State, Standby]:
        manifest = Manifest(name="log", log_id="id", created_at_ms=0, epoch=state.epoch)
        seen_epoch = state.epoch if self.takes_any_epoch else one.epoch
        after = apply(manifest, OpenWriter(log_id="id", seen_epoch=seen_epoch, token="new"))
        if isinstance(after, Refusal):
            return state, Standby()
        if state.is_alive:
            raise Broken("a live writer is fenced", move="a standby takes over")
        return state._replace(epoch=after.epoch, is_alive=True, is_sending=True), Standby(DONE)


def _counted(before: Watch | None, after: Watch) -> Watch | None:
    return None if before is None else replace(after, looks_left=before.looks_left - 1)


def _believes_any_close(
    watch: Watch | None, epoch: int, found: Heartbeats | None, limits: Limits
) -> tuple[Watch | None, Step]:
    if found is not None and found.is_closed:
        return None, Step.TAKE_OVER
    return standby.look(watch, epoch, found, limits)


def _keeps_counting(
    watch: Watch | None, epoch: int, found: Heartbeats | None, limits: Limits
) -> tuple[Watch | None, Step]:
    return standby.look(watch, epoch if watch is None else watch.seen.epoch, found, limits)


def _calls_once(
    watch: Watch | None, epoch: int, found: Heartbeats | None, limits: Limits
) -> tuple[Watch | None, Step]:
    if watch is not None:
        watch = replace(watch, seen=replace(watch.seen, asked=1 << 30))
    return standby.look(watch, epoch, found, limits)


def _never_gives_up(
    watch: Watch | None, epoch: int, found: Heartbeats | None, limits: Limits
) -> tuple[Watch | None, Step]:
    return standby.look(watch and replace(watch, looks_left=2), epoch, found, limits)


def _mutant(name: str, **changes: Any) -> cases.Mutant:
    make = partial(StandbyModel, **changes)
    return cases.Mutant(name=name, make=make, goal=StandbyModel.has_writer)


STANDBY = cases.Part(
    name="standby",
    worlds=(
        cases.World(name="two standbys", make=StandbyModel, goal=StandbyModel.has_writer),
        cases.World(
            name="three standbys",
            make=partial(StandbyModel, standbys=3, most_beats=2),
            goal=StandbyModel.has_writer,
            is_large=True,
        ),
    ),
    mutants=(
        _mutant("a standby takes over whichever epoch it finds", takes_any_epoch=True),
        _mutant("a standby believes the close of an earlier writer", look=_believes_any_close),
        _mutant("silence of the old writer counts against the new", look=_keeps_counting),
        _mutant("a standby calls before it asks", call_steps=(CALL, ASK)),
        _mutant("a standby does not call", call_steps=(ASK,)),
        _mutant("a standby does not call a writer that has stopped", look=_calls_once),
        _mutant("silence is not counted", look=_never_gives_up, standbys=1),
    ),
)
