"""An erasure returns only once nothing of its channel is stored [C1660]. Part "stream-erasure".

Two channels of one log are erased at any time. Each has bytes in a segment, in the metadata and
perhaps in an archive object, which a merge may be copying. The leader and the coordinator may die at
any step, and the last write of a dead coordinator may arrive late. Splits are left out.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core import erasure
from woodpecker.streaming.core.archive.records import ArchiveObject
from woodpecker.streaming.core.erasure import Stage
from woodpecker.streaming.core.records import ErasureRecord

MOST_CALLS = 3  # a caller is counted again by the next coordinator
METADATA, NOTE = Stage.FREE + 1, Stage.FREE + 2  # the steps of a pass after those of the log


class Life(IntEnum):
    ACTIVE = 0
    DELETING = 1  # its log does not know that yet
    DELETED = 2


class Channel(NamedTuple):
    """``dead_tick`` is that of its object, and ``call`` the number of its caller or 0."""

    life: Life = Life.ACTIVE
    call: int = 0
    in_segment: bool = True
    in_object: bool = False
    in_merge: bool = False
    in_metadata: bool = True
    dead_tick: int = 0
    is_moved: bool = False  # no slice is left in its object, which may go


class Leader(NamedTuple):
    """As in ``Scrubbing``."""

    reached: int = Stage.LOOK
    asked_at: int = -1
    clean_at: int = -1


class State(NamedTuple):
    """``step`` is the next one of the pass, which began at the count ``asked``."""

    channels: tuple[Channel, ...]
    record: ErasureRecord = ErasureRecord()
    leader: Leader = Leader()
    tick: int = 0
    step: int | None = None
    asked: int = 0
    late: int = 0  # the ``asked`` of a note that is still on its way

    @property
    def deletions(self) -> int:
        return sum(one.life is Life.DELETED for one in self.channels)

    def with_channel(self, at: int, channel: Channel) -> State:
        return self._replace(channels=(*self.channels[:at], channel, *self.channels[at + 1 :]))


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """A mutant replaces one of these."""

    with_call: Callable[[ErasureRecord, int], ErasureRecord] = erasure.with_call
    with_pass: Callable[[ErasureRecord, int, int], ErasureRecord] = erasure.with_pass
    must_go: Callable[[ArchiveObject, int], bool] = erasure.must_go
    clean_at: Callable[[State], int] = lambda state: state.leader.asked_at
    counted_from: Life = Life.DELETED
    waits_for_merges: bool = True
    waits_for_listings: bool = True
    repeats_stages: bool = True
    scrubs_metadata: bool = True


class ErasureModel(Model[State]):
    """Each channel has an object of its own, so that neither is erased by the other's rewrite."""

    def __init__(self, rules: Rules) -> None:
        self._rules = rules

    def starts(self) -> list[State]:
        return [State((Channel(in_object=True, in_merge=True), Channel()))]

    def fault(self, state: State) -> str | None:
        for one in state.channels:
            is_stored = one.in_segment or one.in_object or one.in_merge or one.in_metadata
            if is_stored and 0 < one.call <= state.record.done:
                return "C1660: an erasure succeeds while bytes of its channel are stored"
        return None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        for at, channel in enumerate(state.channels):
            for text, after in self._of_channel(state, at, channel):
                yield f"channel {at}: {text}", after
        yield from self._of_pass(state)
        yield "the leader dies", state._replace(leader=Leader())
        forgotten = tuple(one._replace(call=0) for one in state.channels)
        late = state.asked if state.step == NOTE else state.late
        died = state._replace(channels=forgotten, step=None, asked=0, late=late)
        yield "the coordinator dies", died
        if state.late:
            record = self._rules.with_pass(state.record, state.late, 0)
            yield "its note arrives", state._replace(record=record, late=0)

    def _of_channel(self, state: State, at: int, one: Channel) -> Iterator[tuple[str, State]]:
        changed, later = partial(state.with_channel, at), state.tick + 1
        if one.life is Life.ACTIVE:
            yield "its deletion begins", changed(one._replace(life=Life.DELETING))
        elif one.life is Life.DELETING:
            deleted = one._replace(life=Life.DELETED, dead_tick=later)
            yield "its log deletes it", changed(deleted)._replace(tick=later)
        may_count = one.life >= self._rules.counted_from and state.record.asked < MOST_CALLS
        if may_count and not one.call:
            record = self._rules.with_call(state.record, 0)
            counted = changed(one._replace(call=record.asked))
            yield "its call is counted", counted._replace(record=record)
        if one.in_merge:
            merged = one._replace(in_merge=False, in_object=True, is_moved=False)
            if one.life is Life.DELETED:
                merged = merged._replace(dead_tick=later)
            yield "its merge ends", changed(merged)._replace(tick=max(state.tick, merged.dead_tick))
        if one.in_object and one.is_moved:
            yield "its object is deleted", changed(one._replace(in_object=False))

    def _of_pass(self, state: State) -> Iterator[tuple[str, State]]:
        rules, leader, step = self._rules, state.leader, state.step
        if step is None:
            if state.record.done < state.record.asked:
                yield "a pass begins", state._replace(step=Stage.LOOK, asked=state.record.asked)
        elif step == Stage.LOOK:
            is_needed = state.deletions and leader.clean_at != state.deletions
            leader = leader._replace(reached=Stage.LOOK, asked_at=state.deletions)
            step = Stage.COPY if is_needed else METADATA
            yield "the log is asked", state._replace(leader=leader, step=step)
        elif step == METADATA:
            channels = tuple(
                one._replace(in_metadata=False)
                if one.life is Life.DELETED and rules.scrubs_metadata
                else one
                for one in state.channels
            )
            yield "the metadata is scrubbed", state._replace(channels=channels, step=NOTE)
        elif step == NOTE:
            record = rules.with_pass(state.record, state.asked, 0)
            yield "the pass is noted", state._replace(record=record, step=None, asked=0)
        elif leader.reached >= step or not (rules.repeats_stages or leader.asked_at >= 0):
            yield "the log says that it has finished the stage", state._replace(step=step + 1)
        elif (left := self._after(Stage(leader.reached + 1), state)) is not None:
            reached = leader.reached + 1
            clean_at = rules.clean_at(state) if reached == Stage.FREE else -1
            after = state._replace(leader=leader._replace(reached=reached, clean_at=clean_at))
            yield f"the log finishes {Stage(reached).name}", after._replace(channels=left)

    def _after(self, stage: Stage, state: State) -> tuple[Channel, ...] | None:
        """Return the channels after a stage of their log, or None while it must wait."""
        rules, channels = self._rules, state.channels
        if stage is Stage.COPY:
            if rules.waits_for_merges and any(one.in_merge for one in channels):
                return None
            return tuple(
                one if one.life is Life.DELETED else one._replace(in_object=True)
                for one in channels
            )
        if stage is Stage.MOVE:
            objects = (ArchiveObject(0, 0, 0, 1, dead_tick=one.dead_tick) for one in channels)
            return tuple(
                one._replace(is_moved=one.is_moved or rules.must_go(stored, state.tick))
                for one, stored in zip(channels, objects, strict=True)
            )
        if rules.waits_for_listings and any(one.in_object and one.is_moved for one in channels):
            return None
        return tuple(one._replace(in_segment=False) for one in channels)


_MUTANTS = {
    "a call is counted before its deletion is finished": Rules(counted_from=Life.DELETING),
    "a call joins the pass that is under way": Rules(
        with_call=lambda old, now: old if old.done < old.asked else erasure.with_call(old, now)
    ),
    "a pass serves the calls that were counted during it": Rules(
        with_pass=lambda old, _, began: erasure.with_pass(old, old.asked, began)
    ),
    "a log counts as clean of the deletions during its scrub": Rules(
        clean_at=lambda state: state.deletions
    ),
    "an object that has died at the scrub's own tick stays": Rules(
        must_go=lambda stored, tick: erasure.must_go(stored, tick - 1)
    ),
    "a scrub does not wait for merges": Rules(waits_for_merges=False),
    "a scrub ends after a time": Rules(waits_for_listings=False),
    "a new leader takes the stages for finished": Rules(repeats_stages=False),
    "the metadata is not scrubbed": Rules(scrubs_metadata=False),
}
ERASURE = cases.Part(
    name="stream-erasure",
    worlds=(cases.World(name="two channels are erased", make=partial(ErasureModel, Rules())),),
    mutants=tuple(
        cases.Mutant(name=name, make=partial(ErasureModel, rules))
        for name, rules in _MUTANTS.items()
    ),
)
