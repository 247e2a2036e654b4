"""Worlds in which broadcasts are once on each target, and the mutants that must be caught."""

from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import Any

from tests.kit.model import cases
from tests.kit.model.broadcast.model import BroadcastModel, Rules, Setup
from tests.kit.model.broadcast.order import Due, OrderModel, OrderRules
from tests.kit.model.broadcast.repeats import RepeatModel

from woodpecker.streaming.core.channels import broadcasts
from woodpecker.streaming.core.records import Counters

CRASH = Setup(is_zombie=False)
ZOMBIE = Setup()


def _world(setup: Setup) -> cases.World:
    make = partial(BroadcastModel, setup)
    return cases.World(name=str(setup), make=make, goal=BroadcastModel.is_good)


def _mutant(name: str, setup: Setup, rules: Rules) -> cases.Mutant:
    make = partial(BroadcastModel, setup, rules)
    return cases.Mutant(name=name, make=make, goal=BroadcastModel.is_good)


def _order_world(barriers: int, coordinators: int) -> cases.World:
    make = partial(OrderModel, barriers, coordinators)
    name = f"{barriers} barriers, {coordinators} coordinators"
    return cases.World(name=name, make=make, goal=OrderModel.is_good)


def _order_mutant(name: str, rules: OrderRules) -> cases.Mutant:
    # Without a goal, only two orders that differ can catch it.
    return cases.Mutant(name=name, make=partial(OrderModel, 2, 2, rules))


def _repeat_mutant(name: str, **rules: Any) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(RepeatModel, **rules))


def overtakes(waiting: Iterable[Due]) -> list[Due]:
    """A barrier that is not ready holds back no other."""
    return [one for one in waiting if one.is_ready]


def unfenced(counters: Counters, _: int) -> Counters:
    """A new coordinator only looks."""
    return counters


def lists_for_anybody(counters: Counters, _: int) -> Counters:
    """Whoever asks gets an id."""
    return broadcasts.listed(counters, counters.epoch)


def takes_unlisted(counters: Counters, epoch: int) -> Counters:
    """An id is taken, and nobody else knows of it."""
    return replace(broadcasts.listed(counters, epoch), unfinished=counters.unfinished)


def newest_as_floor(counters: Counters) -> int:
    """What is below the next id is finished, they say."""
    return counters.next_broadcast


WORLDS = (
    _world(Setup(elections=1, numbers=2)),
    _world(CRASH),
    _world(replace(ZOMBIE, numbers=2)),
    _world(ZOMBIE),
    _world(Setup(elections=3, numbers=3)),
    _order_world(3, 1),
    _order_world(2, 2),
    cases.World(name="channels that are created again", make=RepeatModel),
)

MUTANTS = (
    _mutant("a log does not refuse repeats", CRASH, Rules(refuses_repeats=False)),
    _mutant("the floor is too high", CRASH, Rules(floor=newest_as_floor)),
    _mutant("an id is begun that is not listed", CRASH, Rules(listed=takes_unlisted)),
    _mutant("locks are not rebuilt", CRASH, Rules(rebuilds_locks=False)),
    _mutant(
        "an old coordinator takes ids",
        ZOMBIE,
        Rules(fenced=unfenced, listed=lists_for_anybody),
    ),
    _mutant("a listed id without a record is only struck off", ZOMBIE, Rules(buries=False)),
    _mutant("a broadcast begins without its key", CRASH, Rules(has_keys=False)),
    _mutant("an id is struck off before all logs have it", CRASH, Rules(unlists_early=True)),
    _order_mutant("a barrier overtakes one that is not ready", OrderRules(sendable=overtakes)),
    _order_mutant("a leader writes past a refused barrier", OrderRules(stops_at_a_refusal=False)),
    _order_mutant("a barrier in flight holds back no other", OrderRules(waits_for_the_reply=False)),
    _order_mutant("a barrier begins before the takeover", OrderRules(takes_over_first=False)),
    _order_mutant("a replaced coordinator begins a barrier", OrderRules(buries=False)),
    _repeat_mutant("a key outlives its channel", successors=lambda *_: []),
    _repeat_mutant("a repeat forgets the other targets", continued=lambda _, new, __: new),
    _repeat_mutant("a repeat that never begins frees the key", ids_of=lambda key: (key.id,)),
)

BROADCAST = cases.Part(name="broadcast", worlds=WORLDS, mutants=MUTANTS)
