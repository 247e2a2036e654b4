"""A copy that keeps a deleted key always has a mark, which prevents its promotion [C195, C280, C281].

The source has a value, its tombstone, and messages with other keys, one of which is overwritten.
Compaction removes the value at any time, and the tombstone ``KEPT_MS`` later, or at once if somebody
lowers that setting for a while. One copier at a time fetches ahead of its writes, which can fail
after any record. It decides with the real rules.

The model leaves out the one case that the rules do not cover: the setting is lowered and restored
between two regular readings, during a first copy or in a source that skips markers.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core.mirror.health import FIRST_TIME_MS, decode, mark_for
from woodpecker.tools.mirror.core.completeness import (
    UNWATCHED_MS,
    Freshness,
    Watch,
    resumed_freshness,
    value_to_store,
)

VALUE, OVERWRITTEN, TOMBSTONE, END = 0, 1, 3, 5
KEPT_MS = STEP_MS = 60_000
LAST_MS = FIRST_TIME_MS + 2 * STEP_MS
WINDOW_RECORDS = 2


class Record(NamedTuple):
    """A copied message, or else a value to store."""

    offset: int = -1
    complete_ms: int = 0


class State(NamedTuple):
    """The source, the copier and the copy."""

    watch: Watch
    now_ms: int = FIRST_TIME_MS
    source_end: int = TOMBSTONE
    removed: frozenset[int] = frozenset()
    compacted_ms: int = 0
    freshness: Freshness = Freshness()
    sent: int = 0
    sent_value: int = 0
    checked: int = 0
    writing: tuple[Record, ...] = ()
    end: int = 0
    has_key: bool = False
    stored: int = 0

    @property
    def is_stale(self) -> bool:
        """Whether the copy has the key, and nothing is left that could delete it."""
        return self.has_key and (TOMBSTONE in self.removed or self.end > TOMBSTONE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """A mutant replaces one of these."""

    after_fetch: Callable[[Freshness, int, int, int], Freshness] = Freshness.after_fetch
    after_reading: Callable[[Watch, int, int], Watch] = Watch.after_reading
    needs_mark: Callable[[Watch, Freshness, int], bool] = Watch.may_hide_tombstone
    resumed: Callable[[Freshness | None, int, int, int], Freshness] = resumed_freshness
    mark_for: Callable[[int], int] = mark_for
    stores_time_last: bool = True
    stores_mark_first: bool = True


class TombstoneModel(Model[State]):
    """Each Fetch returns one message."""

    def __init__(self, rules: Rules) -> None:
        self._rules = rules

    def starts(self) -> list[State]:
        watch = Watch(KEPT_MS, FIRST_TIME_MS, FIRST_TIME_MS + 1, was_compacted=True)
        # The harmless hole matters only for marks, which are the same with either source.
        return [
            State(watch, removed=frozenset({OVERWRITTEN})),
            State(watch._replace(skips_markers=True), end=2, sent=2, has_key=True),
        ]

    def fault(self, state: State) -> str | None:
        if state.has_key and state.end > TOMBSTONE and not decode(state.stored).is_marked:
            return "the copy keeps a key that the source has deleted, and has no mark"
        return None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if not state.has_key and state.end > VALUE:
            return
        yield from self._of_source(state)
        yield from self._fetches(state)
        # A reading comes after whatever else has happened at this time.
        watch = self._rules.after_reading(state.watch, KEPT_MS, state.now_ms + 1)
        yield "the settings are read", state._replace(watch=watch)
        if state.writing:
            yield "a record is stored", _with_record(state)
        # A mark is checked only when the copy has reached the end that it stands for.
        is_due = decode(state.stored).is_marked and state.stored <= self._rules.mark_for(state.end)
        if is_due and not state.is_stale:
            yield "the keys are checked", state._replace(checked=state.stored)
        yield "a request fails", self._resumed(state, state.freshness)
        yield "the copier restarts", self._restarted(state)

    def _of_source(self, state: State) -> Iterator[tuple[str, State]]:
        now_ms, watch = state.now_ms, state.watch
        if now_ms < LAST_MS:
            yield "time passes", state._replace(now_ms=now_ms + STEP_MS)
        if state.source_end < END:
            yield "the source grows", state._replace(source_end=state.source_end + 1)
        if state.source_end > TOMBSTONE and not state.compacted_ms:
            after = state._replace(removed=state.removed | {VALUE}, compacted_ms=now_ms)
            yield "the source removes the value", after
        if not state.compacted_ms or TOMBSTONE in state.removed:
            return
        gone = state._replace(removed=state.removed | {TOMBSTONE})
        if now_ms - state.compacted_ms > KEPT_MS:
            yield "the tombstone expires", gone
        yield "the tombstone expires early while no copier runs", self._restarted(gone)
        is_past_first_copy = state.sent > 0 and not state.freshness.began_ms
        if now_ms - watch.read_ms > UNWATCHED_MS or (
            is_past_first_copy and not watch.skips_markers
        ):
            yield "the tombstone expires early between two readings", gone
        lowered = self._rules.after_reading(watch, 0, now_ms + 1)
        restored = self._rules.after_reading(lowered, KEPT_MS, now_ms + 1)
        yield "the tombstone expires early, and a reading shows why", gone._replace(watch=restored)

    def _resumed(self, state: State, known: Freshness | None) -> State:
        freshness = self._rules.resumed(known, state.sent, state.end, state.stored)
        return state._replace(
            freshness=freshness, sent=state.end, sent_value=state.stored, writing=()
        )

    def _restarted(self, state: State) -> State:
        watch = state.watch._replace(since_ms=state.now_ms + 1, read_ms=state.now_ms + 1)
        return self._resumed(state, None)._replace(watch=watch, checked=0)

    def _fetches(self, state: State) -> Iterator[tuple[str, State]]:
        if len(state.writing) >= WINDOW_RECORDS:
            return
        rules, now_ms = self._rules, state.now_ms
        left = [at for at in range(state.sent, state.source_end) if at not in state.removed]
        found = [Record(at) for at in left[:1]]
        end = found[0].offset + 1 if found else state.sent
        before = state.freshness if state.sent else state.freshness._replace(began_ms=now_ms)
        freshness = rules.after_fetch(before, end, state.source_end, now_ms)
        if 0 < state.sent < end - 1 and rules.needs_mark(state.watch, before, now_ms):
            value, is_first = rules.mark_for(state.source_end), rules.stores_mark_first
        else:
            value = value_to_store(
                state.sent_value, freshness.complete_ms, state.checked, is_idle=not found
            )
            is_first = not rules.stores_time_last
        stored = [Record(complete_ms=value)] if value else []
        after = state._replace(
            freshness=freshness,
            sent=end,
            sent_value=value or state.sent_value,
            writing=(*state.writing, *(stored + found if is_first else found + stored)),
        )
        yield f"a Fetch reaches offset {end}", after


def _with_record(state: State) -> State:
    record, after = state.writing[0], state._replace(writing=state.writing[1:])
    if record.complete_ms:
        return after._replace(stored=record.complete_ms)
    has_key = record.offset == VALUE or (state.has_key and record.offset != TOMBSTONE)
    return after._replace(end=record.offset + 1, has_key=has_key)


def _believing(**fields: int) -> Rules:
    return Rules(needs_mark=lambda watch, *more: watch._replace(**fields).may_hide_tombstone(*more))


_MUTANTS = {
    "a hole is trusted for too long": _believing(kept_ms=2 * KEPT_MS),
    "the settings are taken to have always been the same": _believing(since_ms=0),
    "the settings are trusted after the first copy": _believing(skips_markers=True),
    "a change of the settings is forgotten": Rules(
        after_reading=lambda watch, _, now_ms: watch.after_reading(KEPT_MS, now_ms)
    ),
    "every Fetch counts as catching up": Rules(
        after_fetch=lambda known, end, _, asked_ms: known.after_fetch(end, end, asked_ms)
    ),
    "a copier trusts what it fetched but did not write": Rules(
        resumed=lambda known, _, end, stored: resumed_freshness(known, end, end, stored)
    ),
    "the time is stored before its records": Rules(stores_time_last=False),
    "the mark is stored behind its hole": Rules(stores_mark_first=False),
    "one check counts for later holes too": Rules(mark_for=lambda _: mark_for(0)),
}
WORLD = cases.World(name="a mirror of a compacted topic", make=partial(TombstoneModel, Rules()))
MUTANTS = tuple(
    cases.Mutant(name=name, make=partial(TombstoneModel, rules)) for name, rules in _MUTANTS.items()
)
