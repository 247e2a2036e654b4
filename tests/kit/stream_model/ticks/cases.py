"""Worlds of ticks in which the rules hold, and the mutants that must be caught."""

from dataclasses import replace
from functools import partial

from msgspec import structs
from tests.kit.model import cases
from tests.kit.stream_model.ticks.model import RULES, STEP, Setup, TicksModel

from woodpecker.streaming.core.write.ticks import TickClock, Ticks


def _world(setup: Setup, *, is_large: bool = False) -> cases.World:
    return cases.World(name=str(setup), make=partial(TicksModel, setup), is_large=is_large)


def _mutant(name: str, setup: Setup, **rules: object) -> cases.Mutant:
    changed = replace(RULES, **rules)  # type: ignore[arg-type]  # the names are those of Rules
    return cases.Mutant(name=name, make=partial(TicksModel, setup, changed))


def from_the_clock(*, limit: int, last_tick: int, clock_us: int) -> int:
    """A term starts at the clock, above the last tick in the log; limits are not looked at."""
    return max(last_tick + 1, clock_us) + 0 * limit


def with_a_capped_lead(*, limit: int, last_tick: int, clock_us: int) -> int:
    """A term trusts that no limit is more than a step ahead of its own clock."""
    return max(min(limit, clock_us + STEP), last_tick + 1, clock_us)


def a_whole_step(_clock: TickClock, _monotonic_us: int, step_us: int) -> int:
    """A limit lies a step beyond the tick clock, whatever lead that has."""
    return step_us


def above_the_limit(ticks: Ticks, clock: int) -> int | None:
    """Un-persisted ticks know no limit."""
    return None if ticks.is_closed else ticks.first(clock)


def after_the_close(ticks: Ticks, clock: int) -> int | None:
    """The limit is that of before the close record."""
    return structs.replace(ticks, is_closed=False, limit=ticks.limit + ticks.is_closed).unpersisted(
        clock
    )


def at_the_first_in_flight(ticks: Ticks, first: int | None) -> int:
    """A signal says the tick of the oldest batch in flight."""
    return ticks.last if first is None else first


def newest_given(ticks: Ticks, first: int | None) -> int:
    """A signal says the newest tick given away, in flight or not."""
    return ticks.last + 0 * (first or 0)


SLOW_HEIR = Setup()
FAST_HEIR = Setup(clocks=(0, 3))
CLOSES = Setup(closes=True, batches=1)
THREE = Setup(clocks=(4, 2, 0), terms=3, batches=1, times=0)
CRASHES = Setup(clocks=(0,), terms=3, batches=1)

TICKS = cases.Part(
    name="stream-ticks",
    worlds=(
        _world(SLOW_HEIR),
        _world(FAST_HEIR),
        _world(CLOSES),
        _world(THREE),
        _world(CRASHES),
        _world(replace(CLOSES, terms=3), is_large=True),
    ),
    mutants=(
        _mutant("a term starts from the clock alone", SLOW_HEIR, start=from_the_clock),
        _mutant("a term starts at most a step ahead", SLOW_HEIR, start=with_a_capped_lead),
        _mutant("the leads of crashes add up", CRASHES, reach=a_whole_step),
        _mutant("a signal above the limit in the log", SLOW_HEIR, unpersisted=above_the_limit),
        _mutant("a signal at the first in flight", SLOW_HEIR, signal=at_the_first_in_flight),
        _mutant("a signal at the newest tick given away", SLOW_HEIR, signal=newest_given),
        _mutant("un-persisted ticks after the close record", CLOSES, unpersisted=after_the_close),
        _mutant("an ephemeral overtakes data", SLOW_HEIR, ephemeral_waits=False),
    ),
)
