"""Worlds and mutants of the model of a writer's segments."""

from dataclasses import replace
from functools import partial

from tests.kit.model import cases
from tests.kit.model.segment_life import mutants
from tests.kit.model.segment_life.model import RULES, SegmentModel, gets_through

from woodpecker.log.rules.segment_life import State


def _world(name: str, *, may_fail: bool) -> cases.World:
    return cases.World(name=name, make=partial(SegmentModel, may_fail=may_fail), goal=gets_through)


def _mutant(name: str, *, may_fail: bool = False, **rules: object) -> cases.Mutant:
    changed = replace(RULES, **rules)  # type: ignore[arg-type]  # the names are those of Rules
    make = partial(SegmentModel, may_fail=may_fail, rules=changed)
    return cases.Mutant(name=name, make=make, goal=gets_through)


SEGMENTS = cases.Part(
    name="segments",
    worlds=(_world("stores come back", may_fail=False), _world("anything fails", may_fail=True)),
    mutants=(
        _mutant(
            "send while a segment is being closed",
            can_send=lambda life: life.state != State.OPENING,
        ),
        _mutant("break off a close", must_end=lambda _life: False),
        _mutant("go on after a lost CAS", may_fail=True, step=mutants.outlives_a_lost_cas),
        _mutant("close old ones unread", step=mutants.closes_old_ones_unread),
        _mutant("roll unprepared", step=mutants.rolls_unprepared),
        _mutant("roll over the log's end", step=mutants.rolls_over_the_end),
        _mutant("two moves at once", step=mutants.moves_at_once),
        _mutant("grow on", step=mutants.grows_on),
        _mutant("stay stopped", step=mutants.stays_stopped),
        _mutant("wait for ever", step=mutants.waits_for_ever),
        _mutant("never ask for a segment again", step=mutants.forgets_to_rest),
        _mutant("refuse at once", step=mutants.refuses_at_once),
        _mutant("close with blocks in flight", step=mutants.closes_undrained),
        _mutant("go on though the writer is closed", step=mutants.goes_on_leaving),
    ),
)
