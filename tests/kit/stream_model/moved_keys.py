"""Compaction never revives a key that has moved, nor removes a value of it that is not deleted.

The rules are [C964, C1425, C1426].
The key has moved from partition 0 to 1. The old one has a value from before the cut, or is given one
beyond it by a producer with old metadata. The new one gets a value or a tombstone. Either leader may
die at any step. A reader takes the old value at any time, and the rest within the retention.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core.archive.moved_keys import Division, Erasure, Verdict, kept_from
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.core.removal import NOT_HELD
from woodpecker.streaming.core.values import GrowthCut

KEY = next(key for key in (b"%d" % number for number in count()) if partition_of(key, 2) == 1)
OLD, NEW = Division(0, 1, (2,)), Division(1, 1, (2,))
CUTS = (GrowthCut(count=2, seq=1, offset=0),)
RETENTION_MS, LAST_MS = 1, 2
VALUE, TOMBSTONE = "value", "tombstone"


class State(NamedTuple):
    """``value`` is the count of the cut before the old partition's value, or None without one."""

    value: int | None
    is_archived: bool = True
    is_removing: bool = False  # its removal is sequenced, but not durable
    is_newest: bool = False
    write: str | None = None  # what the new partition has got
    is_dropped: bool = False
    has_goal: bool = False
    verdict: Verdict | None = None
    report: int = 0
    reported_ms: int | None = None
    now_ms: int = 0
    read_ms: int | None = None
    has_lost: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """A mutant replaces one of these."""

    judge: Callable[[bytes, int, int], Verdict] = OLD.judge
    listed: tuple[str, ...] = (TOMBSTONE,)
    report: Callable[[Erasure, int], int] = Erasure.report
    retention_ms: int = RETENTION_MS
    waits_for_archive: bool = True
    waits_until_durable: bool = True
    waits_for_report: bool = True


class MovedKeyModel(Model[State]):
    """The new partition's only message has offset 0."""

    def __init__(self, rules: Rules) -> None:
        self._rules = rules

    def starts(self) -> list[State]:
        return [State(0), State(None)]

    def fault(self, state: State) -> str | None:
        if state.has_lost:
            return "C1425: a value is removed that no tombstone deletes"
        if state.is_dropped and state.value is not None and not state.is_newest:
            return "C1426: a deleted key is alive again"
        if state.is_dropped and state.read_ms == state.now_ms:
            return "C1426: a reader that has just read the value misses its tombstone"
        return None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if state.now_ms < LAST_MS:
            yield "time passes", state._replace(now_ms=state.now_ms + 1)
        if state.write is None:
            yield "the key is deleted", state._replace(write=TOMBSTONE)
            yield "the key is changed", state._replace(write=VALUE)
        if state.value is None:
            late = state._replace(value=2, is_archived=False, is_newest=state.write is not None)
            yield "a producer with old metadata writes", late
        elif not state.is_newest:
            yield "a reader gets the value", state._replace(read_ms=state.now_ms)
        yield from self._of_old(state)
        yield from self._of_new(state)

    def _of_old(self, state: State) -> Iterator[tuple[str, State]]:
        rules = self._rules
        yield "the old partition is archived", state._replace(is_archived=True)
        forgot = state._replace(is_removing=False, has_goal=False, verdict=None, report=0)
        yield "its leader dies", forgot
        if state.write is not None and not state.is_dropped:
            yield "it learns how far the new one is compacted", state._replace(has_goal=True)
        may_judge = state.is_archived or state.is_newest or not rules.waits_for_archive
        if state.has_goal and state.verdict is None and may_judge:
            verdict = Verdict.STAYS
            if state.value is not None and state.is_archived:
                verdict = rules.judge(KEY, state.value, 2 if state.write in rules.listed else -1)
            judged = state._replace(verdict=verdict, is_removing=verdict is Verdict.GOES)
            yield "it applies the keys", judged
        if state.is_removing:
            has_lost = state.is_newest or state.write != TOMBSTONE
            removed = state._replace(value=None, is_removing=False, has_lost=has_lost)
            yield "the removal becomes durable", removed
        if state.verdict is not None and not (state.is_removing and rules.waits_until_durable):
            erasure = Erasure(OLD, (1, 2))
            erasure.note_applied({1: 1}, [1] * (state.verdict is Verdict.KEEPS_TOMBSTONE), ())
            yield "it notes its progress", state._replace(report=rules.report(erasure, 1))

    def _of_new(self, state: State) -> Iterator[tuple[str, State]]:
        rules, erasure = self._rules, Erasure(NEW, (1, 2))
        yield "the new partition's leader dies", state._replace(reported_ms=None)
        if state.reported_ms is not None:
            erasure.note_reports([1], state.reported_ms, rules.retention_ms)
            erasure.note_reports([state.report], state.now_ms, rules.retention_ms)
        elif state.report or not rules.waits_for_report:
            yield "it gets the report", state._replace(reported_ms=state.now_ms)
        if state.write == TOMBSTONE and kept_from(CUTS, erasure, NOT_HELD) > 0:
            yield "it removes the tombstone", state._replace(is_dropped=True)


_MUTANTS = {
    "a value removes another partition's": Rules(listed=(VALUE, TOMBSTONE)),
    "a value beyond the same cut counts as older": Rules(
        judge=lambda key, _, deleted: OLD.judge(key, 0, deleted)
    ),
    "a value that stays does not keep its tombstone": Rules(
        report=lambda erasure, number: erasure.read_to[number]
    ),
    "a moved key's tombstone goes right after its value": Rules(retention_ms=0),
    "values that are not archived yet are overlooked": Rules(waits_for_archive=False),
    "a removal is reported before it is durable": Rules(waits_until_durable=False),
    "a tombstone does not wait for the other partitions": Rules(waits_for_report=False),
}
WORLD = cases.World(name="a moved key is compacted", make=partial(MovedKeyModel, Rules()))
MUTANTS = tuple(
    cases.Mutant(name=name, make=partial(MovedKeyModel, rules)) for name, rules in _MUTANTS.items()
)
