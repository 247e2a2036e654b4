"""Two restores of one topic and a coordinator, each of which may stop at any step: "adoption".

All follow ``streaming/core/backup/adoption.py`` [C245]. There is one name for a log. The second
restore abandons the first, and so stands for the first one's own cleanup too.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core.backup import adoption as rules
from woodpecker.streaming.core.backup.adoption import RestoredLog, Stage
from woodpecker.streaming.core.records import Life

ABANDON, DELETE, RESERVE, WRITE, ASK = "abandons", "deletes", "reserves", "writes", "asks"
STEPS = (ABANDON, DELETE, RESERVE, WRITE, ASK)


class Restore(NamedTuple):
    """``seen``: the record after it has tried to abandon the other restore."""

    done: int = 0
    seen: RestoredLog | None = None


class State(NamedTuple):
    """Restores, logs and the topic are named by their vcid, from 1 on. 0 means none."""

    record: RestoredLog | None = None
    log: int = 0
    topic: tuple[int, Life] = (0, Life.DELETED)
    restores: tuple[Restore, ...] = (Restore(), Restore())


@dataclass(frozen=True, slots=True, kw_only=True)
class AdoptionModel(Model[State]):
    """A mutant replaces a rule."""

    decided: Callable[[RestoredLog, int, Stage], RestoredLog] = rules.decided
    is_at: Callable[[RestoredLog, int, Stage], bool] = rules.is_at

    def starts(self) -> list[State]:
        return [State()]

    def fault(self, state: State) -> str | None:
        vcid, life = state.topic
        return "a topic lacks its log" if life is Life.ACTIVE and state.log != vcid else None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        for number, restore in enumerate(state.restores):
            if restore.done < len(STEPS) and (after := self._after(state, number)):
                yield f"restore {number + 1} {STEPS[restore.done]}", after
        vcid, life = state.topic
        if life is Life.CREATING and state.record is not None:
            record = self.decided(state.record, vcid, Stage.ADOPTED)
            life = Life.ACTIVE if self.is_at(record, vcid, Stage.ADOPTED) else Life.DELETED
            yield "the coordinator finishes", state._replace(record=record, topic=(vcid, life))

    def _after(self, state: State, number: int) -> State | None:
        """Return None if the restore fails at its next step."""
        (done, seen), vcid, record = state.restores[number], number + 1, state.record
        step = STEPS[done]
        if step == ABANDON and record is not None:
            seen = self.decided(record, record.vcid, Stage.ABANDONED)
            state = state._replace(record=seen)
        if step == DELETE and seen and seen.vcid == state.log:
            is_adopted = self.is_at(seen, seen.vcid, Stage.ADOPTED)
            state = state._replace(log=state.log if is_adopted else 0)
        if step == RESERVE:
            new = RestoredLog(channel="t", vcid=vcid, log_id="", term=0, started_ms=0)
            if rules.reserved(record, seen, new) != new:
                return None
            state = state._replace(record=new)
        if step == WRITE:
            if state.log:
                return None
            state = state._replace(log=vcid)
        if step == ASK:
            if state.topic[1] is not Life.DELETED:
                return None
            state = state._replace(topic=(vcid, Life.CREATING))
        restores = (
            *state.restores[:number],
            Restore(done + 1, seen),
            *state.restores[number + 1 :],
        )
        return state._replace(restores=restores)


class Shared(NamedTuple):
    """``stored``: the records that are written, in the order of a coordinator that may stop."""

    record: RestoredLog
    stored: tuple[int, ...] = ()
    active: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedLogModel(Model[Shared]):
    """Three topics share a log, and a successor may finish any that has a record [C246]."""

    decided: Callable[[RestoredLog, int, Stage], RestoredLog] = rules.decided
    order: tuple[int, ...] = (2, 3, 1)

    def starts(self) -> list[Shared]:
        log = RestoredLog(channel="t", vcid=1, more_vcids=2, log_id="", term=0, started_ms=0)
        return [Shared(log)]

    def fault(self, state: Shared) -> str | None:
        if state.active and state.record.stage is not Stage.ADOPTED:
            return "a topic lacks its log"
        is_partial = state.active and len(state.stored) < len(self.order)
        return "a log has messages that no record leads to" if is_partial else None

    def moves(self, state: Shared) -> Iterator[tuple[str, Shared]]:
        if len(state.stored) < len(self.order):
            yield "a record is stored", state._replace(stored=self.order[: len(state.stored) + 1])
        abandoned = self.decided(state.record, 1, Stage.ABANDONED)
        yield "the restore gives up", state._replace(record=abandoned)
        for vcid in state.stored:
            record = self.decided(state.record, vcid, Stage.ADOPTED)
            made = {vcid} if rules.is_at(record, vcid, Stage.ADOPTED) else set()
            yield f"topic {vcid} is finished", Shared(record, state.stored, state.active | made)


def _by_any_topic(found: RestoredLog, _: int, stage: Stage) -> RestoredLog:
    return rules.decided(found, found.vcid, stage)


def _mutant(name: str, **changes: Any) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(AdoptionModel, **changes))


ADOPTION = cases.Part(
    name="adoption",
    worlds=(
        cases.World(name="two restores of one topic", make=AdoptionModel),
        cases.World(name="three topics in one log", make=SharedLogModel),
    ),
    mutants=(
        cases.Mutant(
            name="any topic adopts a log", make=partial(SharedLogModel, decided=_by_any_topic)
        ),
        cases.Mutant(
            name="the first topic is stored first", make=partial(SharedLogModel, order=(1, 2, 3))
        ),
        _mutant(
            "a decision can be changed", decided=lambda found, _, stage: replace(found, stage=stage)
        ),
        _mutant(
            "another attempt's log is taken for the topic's",
            decided=lambda found, _, stage: rules.decided(found, found.vcid, stage),
            is_at=lambda found, _, stage: found.stage is stage,
        ),
        _mutant(
            "a topic is finished once its log has gone to another attempt",
            is_at=lambda found, vcid, stage: found.vcid != vcid or found.stage is stage,
        ),
    ),
)
