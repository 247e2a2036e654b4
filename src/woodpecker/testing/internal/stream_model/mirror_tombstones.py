"""A copier never passes a tombstone that the source has removed, if it copied the value [C195].

The source has a value, its tombstone, and messages with other keys. Compaction removes the value
at any time, and the tombstone ``KEPT_MS`` later. One copier at a time fetches ahead of its writes,
which can fail after any record. It decides with the real ``Freshness``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from woodpecker.mirror.core.rules import Freshness, resumed_freshness
from woodpecker.testing.internal.model import cases
from woodpecker.testing.internal.model.checker import Model

VALUE, TOMBSTONE, END = 0, 2, 4
KEPT_MS, LAST_MS = 1, 4
WINDOW_RECORDS = 2


class Record(NamedTuple):
    """A copied message, or else a time to store."""

    offset: int = -1
    complete_ms: int = 0


class State(NamedTuple):
    """The source, the copier and the copy."""

    now_ms: int = 1
    source_end: int = TOMBSTONE
    compacted_ms: int = 0
    freshness: Freshness = Freshness(0)
    sent: int = 0
    writing: tuple[Record, ...] = ()
    copied: tuple[int, ...] = ()
    stored_ms: int = 0

    @property
    def end(self) -> int:
        """The end of the copy."""
        return max(self.copied, default=-1) + 1

    def source_has(self, offset: int) -> bool:
        """Return whether compaction has left the message at this offset."""
        if self.compacted_ms and offset == TOMBSTONE:
            return self.now_ms - self.compacted_ms <= KEPT_MS
        return not (self.compacted_ms and offset == VALUE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """A mutant replaces one of these."""

    after_fetch: Callable[[Freshness, int, int, int], Freshness] = Freshness.after_fetch
    must_stop: Callable[[Freshness, int, int], bool] = Freshness.may_miss_tombstones
    resumed: Callable[[Freshness | None, int, int, int], Freshness] = resumed_freshness
    stores_time_last: bool = True


class TombstoneModel(Model[State]):
    """Each Fetch returns one message."""

    def __init__(self, rules: Rules) -> None:
        self._rules = rules

    def starts(self) -> list[State]:
        return [State()]

    def fault(self, state: State) -> str | None:
        if VALUE in state.copied and TOMBSTONE not in state.copied and state.end > TOMBSTONE:
            return "the copy keeps a key that the source has deleted"
        return None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if state.end > TOMBSTONE:
            return
        yield from self._fetches(state, state.now_ms)
        if state.now_ms < LAST_MS:
            later = state._replace(now_ms=state.now_ms + 1)
            yield "time passes", later
            yield from self._fetches(later, state.now_ms)
        if state.source_end < END:
            yield "the source grows", state._replace(source_end=state.source_end + 1)
        if state.source_end > TOMBSTONE and not state.compacted_ms:
            yield "the source removes the value", state._replace(compacted_ms=state.now_ms)
        if state.writing:
            record, after = state.writing[0], state._replace(writing=state.writing[1:])
            if record.complete_ms:
                yield "the time is stored", after._replace(stored_ms=record.complete_ms)
            else:
                yield "a message is stored", after._replace(copied=(*state.copied, record.offset))
        for move, known in (("a request fails", state.freshness), ("the copier restarts", None)):
            freshness = self._rules.resumed(known, state.sent, state.end, state.stored_ms)
            yield move, state._replace(freshness=freshness, sent=state.end, writing=())

    def _fetches(self, state: State, asked_ms: int) -> Iterator[tuple[str, State]]:
        if len(state.writing) >= WINDOW_RECORDS:
            return
        rules = self._rules
        found = [Record(at) for at in range(state.sent, state.source_end) if state.source_has(at)][
            :1
        ]
        end = found[0].offset + 1 if found else state.sent
        freshness = state.freshness if state.sent else Freshness(asked_ms)
        if 0 < state.sent < end - 1 and rules.must_stop(freshness, KEPT_MS, state.now_ms):
            return
        freshness = rules.after_fetch(freshness, end, state.source_end, asked_ms)
        time = [Record(complete_ms=freshness.complete_ms)] if freshness.complete_ms else []
        for records in (found, found + time if rules.stores_time_last else time + found):
            after = state._replace(
                freshness=freshness, sent=end, writing=(*state.writing, *records)
            )
            yield f"a Fetch from time {asked_ms} reaches offset {end}", after


_MUTANTS = {
    "a hole stops the copy too late": Rules(
        must_stop=lambda known, kept_ms, now_ms: known.may_miss_tombstones(kept_ms + 1, now_ms)
    ),
    "every Fetch counts as catching up": Rules(
        after_fetch=lambda known, end, _, asked_ms: known.after_fetch(end, end, asked_ms)
    ),
    "a copier trusts what it fetched but did not write": Rules(
        resumed=lambda known, _, end, stored_ms: resumed_freshness(known, end, end, stored_ms)
    ),
    "a restart forgets the lag": Rules(
        resumed=lambda known, *more: resumed_freshness(known or Freshness(LAST_MS), *more)
    ),
    "the time is stored before its records": Rules(stores_time_last=False),
}
WORLD = cases.World(name="a mirror of a compacted topic", make=partial(TombstoneModel, Rules()))
MUTANTS = tuple(
    cases.Mutant(name=name, make=partial(TombstoneModel, rules)) for name, rules in _MUTANTS.items()
)
