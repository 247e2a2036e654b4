"""A subscription that moves from its cursor into the log, while its holder keeps committing.

A leader that has not noticed the upgrade stands for one of an older release.
Leaders replace one another at any moment, and a replaced one keeps running. It can still change
the cursor, but its records no longer become durable. A takeover may also lose the part of the log
that is not yet safe. Part "stream-subscriptions".
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache, partial
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core.batch_meta import Term
from woodpecker.streaming.core.features import SUBSCRIPTIONS_IN_LOG
from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.core.subscriptions.records import (
    SubscriptionRecord,
    SubscriptionsMigrated,
    record_of,
    state_of,
)
from woodpecker.streaming.core.tables.subscriptions import SubscriptionTable
from woodpecker.streaming.core.values import Position

KEY = (1, "mailer")
UPGRADE = Term(incarnation="", features=SUBSCRIPTIONS_IN_LOG)
# The subscription's state is one number, its position. These are the special values.
MISSING, FIRST, LAST = 0, 1, 3

Records = tuple[SubscriptionRecord | Term, ...]


class Leader(NamedTuple):
    """One leader.

    Attributes:
        records: the log as this leader sees it, including what is not durable.
        writing: the commit that it is about to write to the cursor, or 0.
        written: the commit that it has written to the cursor and not yet answered, or 0.
        copying: the position that its migration has read from the cursor.
    """

    records: Records = ()
    writing: int = 0
    written: int = 0
    copying: int | None = None


class State(NamedTuple):
    """The stores, the leaders and what the client knows. The last leader owns the log.

    Attributes:
        durable, safe: how many of the owner's records survive a crash, and a lost buffer.
        confirmed: the highest position that the client was told is stored.
        confirmed_in_cursor: the same before the migration. No lost buffer may take that away.
    """

    leaders: tuple[Leader, ...] = (Leader(),)
    durable: int = 0
    safe: int = 0
    cursor: int = FIRST
    confirmed: int = FIRST
    confirmed_in_cursor: int = FIRST


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may leave out."""

    answers_when_durable: bool = True
    proves_reads: bool = True
    marks_last: bool = True
    copies_once: bool = True
    proves_cursor_writes: bool = True
    checks_level_again: bool = True
    deletes_when_safe: bool = True


@cache
def _table(records: Records) -> SubscriptionTable:
    table = SubscriptionTable()
    for end, record in enumerate(records, 1):
        if not isinstance(record, Term):
            table.apply(record, end, {KEY[0]})
    return table


def _position_in(records: Records) -> int:
    row = _table(records).get(KEY)
    return MISSING if row is None else state_of(row).done.seq


def _at(position: int) -> CursorRecord:
    return CursorRecord(done=Position(position))


class MigrationModel(Model[State]):
    """Checks that no confirmed commit is lost, with up to ``leaders`` leaders."""

    def __init__(self, leaders: int, rules: Rules) -> None:
        self.leaders = leaders
        self.rules = rules

    def starts(self) -> list[State]:
        return [State()]

    def tell(self, before: State, move: str, after: State) -> str:
        return f"{move}   [cursor {after.cursor}, confirmed {after.confirmed}]"

    def fault(self, state: State) -> str | None:
        log = state.leaders[-1].records[: state.durable]
        stored = _position_in(log) if _table(log).is_valid else state.cursor
        if stored < state.confirmed:
            return f"S11: position {state.confirmed} was confirmed, but {stored} is stored"
        for leader in state.leaders[-1:] if self.rules.proves_reads else state.leaders:
            if _table(leader.records).is_valid and _position_in(leader.records) < state.confirmed:
                return f"S11: a leader reports a position below the confirmed {state.confirmed}"
        return None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        yield from self._log(state)
        for number, leader in enumerate(state.leaders):
            is_owner = number == len(state.leaders) - 1
            steps = list(self._on_cursor(state, leader, is_owner=is_owner))
            # The records of a replaced leader have no effect, so they would only multiply the states.
            if is_owner:
                steps += self._in_log(state, leader)
            for text, changed, after in steps:
                leaders = (*state.leaders[:number], changed, *state.leaders[number + 1 :])
                yield f"leader {number} {text}", after._replace(leaders=leaders)

    def _log(self, state: State) -> Iterator[tuple[str, State]]:
        records = state.leaders[-1].records
        log = records[: state.durable]
        if state.durable < len(records):
            yield "a record is durable", state._replace(durable=state.durable + 1)
        if state.safe < state.durable:
            yield "the log is safe", state._replace(safe=state.durable)
        shown = log if self.rules.answers_when_durable else records
        if _table(shown).is_valid and _position_in(shown) > state.confirmed:
            yield "the owner answers", state._replace(confirmed=_position_in(shown))
        safe = state.safe if self.rules.deletes_when_safe else state.durable
        if state.cursor and _table(records).may_delete_cursors(safe):
            yield "the cursor is deleted", state._replace(cursor=MISSING)
        if len(state.leaders) < self.leaders:
            yield "a leader takes over", state._replace(leaders=(*state.leaders, Leader(log)))
            lost = state._replace(
                leaders=(*state.leaders, Leader(log[: state.safe])),
                durable=state.safe,
                confirmed=state.confirmed_in_cursor,
            )
            yield "a leader takes over without the buffer", lost

    def _on_cursor(
        self, state: State, leader: Leader, *, is_owner: bool
    ) -> Iterator[tuple[str, Leader, State]]:
        is_upgraded = UPGRADE in leader.records
        if leader.writing:
            cursor = state.cursor and max(state.cursor, leader.writing)
            wrote = leader._replace(writing=0, written=cursor)
            yield "writes the cursor", wrote, state._replace(cursor=cursor)
        elif leader.written:
            is_proven = is_owner or not self.rules.proves_cursor_writes
            if is_proven and not (is_upgraded and self.rules.checks_level_again):
                confirmed = max(state.confirmed, leader.written)
                told = state._replace(confirmed=confirmed, confirmed_in_cursor=confirmed)
                yield "confirms the commit", leader._replace(written=0), told
        elif not is_upgraded and state.confirmed < LAST:
            yield "receives a commit", leader._replace(writing=state.confirmed + 1), state

    def _in_log(self, state: State, leader: Leader) -> Iterator[tuple[str, Leader, State]]:
        records, position = leader.records, _position_in(leader.records)
        is_valid = _table(records).is_valid
        if UPGRADE not in records:
            yield "notices the upgrade", leader._replace(records=(*records, UPGRADE)), state
        elif leader.copying is not None:
            rows = [record_of(KEY, None, _at(leader.copying))] if leader.copying else []
            mark = SubscriptionsMigrated()
            copy = (*rows, mark) if self.rules.marks_last else (mark, *rows)
            yield "copies", leader._replace(records=(*records, *copy), copying=None), state
        elif not is_valid or (not self.rules.copies_once and position > state.cursor > MISSING):
            yield "reads the cursor", leader._replace(copying=state.cursor), state
        elif MISSING < position < LAST:
            commit = record_of(KEY, _at(position), _at(position + 1))
            yield "writes a commit", leader._replace(records=(*records, commit)), state


def is_finished(_model: MigrationModel, state: State) -> bool:
    """Return whether the last commit is confirmed and the cursor is gone."""
    return state.confirmed == LAST and state.cursor == MISSING


def _world(leaders: int, *, is_large: bool = False) -> cases.World:
    return cases.World(
        name=f"a subscription migrates under {leaders} leaders",
        make=partial(MigrationModel, leaders, Rules()),
        is_large=is_large,
        goal=is_finished,
    )


def _mutant(name: str, **rules: bool) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(MigrationModel, 2, Rules(**rules)))


SUBSCRIPTIONS = cases.Part(
    name="stream-subscriptions",
    worlds=(_world(2), _world(3, is_large=True)),
    mutants=(
        _mutant("C110: a commit is answered before it is durable", answers_when_durable=False),
        _mutant("C110: a replaced leader reports its rows", proves_reads=False),
        _mutant("C111: the table is valid before the copy is complete", marks_last=False),
        _mutant("C111: leftover cursors are copied again", copies_once=False),
        _mutant("a replaced leader confirms a cursor", proves_cursor_writes=False),
        _mutant("a cursor is confirmed after the upgrade", checks_level_again=False),
        _mutant("C113: cursors are deleted before the copy is safe", deletes_when_safe=False),
    ),
)
