"""An Iceberg table has each message of its channel once [C320] to [C326]. Part "stream-sinks".

Two sinks copy one partition. A commit is a request that reaches the catalog at any later time, or
never, and a sink learns its outcome only by looking at the table. Other tools compact the table,
expire its snapshots and roll it back. Retention follows the subscription, and a trim does not.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from enum import IntEnum, auto
from functools import cache, partial
from itertools import count
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Broken, Model

from woodpecker.errors import InvalidRequest
from woodpecker.tables.iceberg.core import progress as core
from woodpecker.tables.iceberg.core.progress import (
    CommitVerdict,
    PartitionPosition,
    RowId,
    SinkProgress,
)

History = Sequence[tuple[int, str | None]]


class Commit(NamedTuple):
    """What a sink offers. Its one data file is named after its token."""

    token: int
    place: int
    messages: tuple[int, ...] = ()
    first: int | None = None


class Snapshot(NamedTuple):
    """Only the snapshots of sinks have a ``summary``. ``files`` has the tokens of their files."""

    sequence: int
    summary: str | None
    rows: tuple[int, ...] = ()
    files: frozenset[int] = frozenset()


class Table(NamedTuple):
    """``history`` has the current snapshot and its ancestors that have not expired, newest first."""

    history: tuple[Snapshot, ...]
    in_property: str
    last_sequence: int = 1


class Phase(IntEnum):
    """What a sink does next."""

    OPEN = auto()
    REWIND = auto()
    READ = auto()
    COMMIT = auto()
    HOLD = auto()


class Sink(NamedTuple):
    """One attempt of a sink. ``base`` is the token of the commit from whose position it has read."""

    phase: Phase = Phase.OPEN
    base: int = 0
    place: int = 0
    messages: tuple[int, ...] = ()
    is_due: bool = False
    token: int = 0
    has_offered: bool = False


class Events(NamedTuple):
    """How often each of these may still happen."""

    kills: int = 0
    compactions: int = 0
    rollbacks: int = 0
    trims: int = 0


class State(NamedTuple):
    """``requests`` are on their way to the catalog, each with the snapshot that it expects."""

    table: Table
    left: Events
    sinks: tuple[Sink, ...]
    requests: frozenset[tuple[int, Commit]] = frozenset()
    deleted: frozenset[int] = frozenset()
    start: int = 0
    held: int = 0


Moves = Iterator[tuple[str, State]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """A mutant replaces one of these."""

    stored_progress: Callable[[History, str | None], SinkProgress | None] = core.stored_progress
    row_to_find: Callable[[History, SinkProgress | None], RowId | None] = core.row_to_find
    verdict: Callable[[SinkProgress | None, str, SinkProgress | None], CommitVerdict] = core.verdict
    is_atomic: bool = True
    checks_snapshot: bool = True
    holds_after_commit: bool = True
    keeps_offered_files: bool = True
    stops_at_gap: bool = True
    commits_before_gap: bool = True
    looks_before_gap: bool = True


@cache
def _progress(
    token: int, place: int = 0, sequence: int = 0, first: int | None = None
) -> SinkProgress:
    return SinkProgress(
        channel="c",
        subscription="s",
        payloads="binary",
        commit=str(token),
        sequence=sequence,
        places=(PartitionPosition(1, place, 0, -1, -1, 1),),
        first_row=None if first is None else RowId(0, first, 0, first),
    )


class SinkModel(Model[State]):
    """The channel has ``end`` messages, and a sink has made the table's first, empty commit."""

    def __init__(
        self,
        rules: Rules,
        events: Events,
        *,
        sinks: int = 2,
        end: int = 2,
        allow_gaps: bool = False,
    ) -> None:
        self._sinks = (Sink(),) * sinks
        self._rules, self._events, self._end, self._allow_gaps = rules, events, end, allow_gaps
        self._stored = cache(self._read_progress)

    def starts(self) -> list[State]:
        first = core.encode(_progress(1, 0, 1))
        return [State(Table((Snapshot(1, first),), first), self._events, self._sinks)]

    def canonical(self, state: State) -> State:
        is_sorted = state.sinks[0] <= state.sinks[-1]
        return state if is_sorted else state._replace(sinks=state.sinks[::-1])

    def _read_progress(self, table: Table) -> SinkProgress | None:
        """Return None if a sink would refuse the table, because its positions are unknown."""
        history = [(one.sequence, one.summary) for one in table.history]
        try:
            stored = self._rules.stored_progress(history, table.in_property)
        except InvalidRequest:
            return None
        row = self._rules.row_to_find(history, stored)
        is_found = row is None or any(one >= row.seq for one in table.history[0].rows)
        return stored if is_found else None

    def _was_rolled_back(self, state: State) -> bool:
        return state.left.rollbacks < self._events.rollbacks

    def fault(self, state: State) -> str | None:
        current, stored = state.table.history[0], self._stored(state.table)
        if len(set(current.rows)) < len(current.rows):
            return "the table has a message twice"
        if current.files & state.deleted:
            return "the table refers to a deleted file"
        if stored is None:
            return None if self._was_rolled_back(state) else "the positions are lost"
        owed = range(state.start if self._allow_gaps else 0, stored.places[0].seq)
        return None if set(owed) <= set(current.rows) else "the positions have skipped a message"

    def is_finished(self, state: State) -> bool:
        """Return whether the table has all messages, or a sink has a reason to refuse it."""
        stored = self._stored(state.table)
        if stored is None:
            return True
        place = stored.places[0].seq
        return place == self._end or (place < state.start and not self._allow_gaps)

    def moves(self, state: State) -> Moves:
        for at, sink in enumerate(state.sinks):
            for move, after, changed in self._of_sink(state, sink):
                sinks = (*state.sinks[:at], changed, *state.sinks[at + 1 :])
                yield f"sink {at} {move}", after._replace(sinks=sinks)
        yield from self._of_catalog(state)
        yield from self._of_tools(state)
        yield from self._of_channel(state)

    # --- a sink ---

    def _of_sink(self, state: State, sink: Sink) -> Iterator[tuple[str, State, Sink]]:
        if sink.phase is not Phase.OPEN and state.left.kills:
            left = state.left._replace(kills=state.left.kills - 1)
            # A kill deletes no file, so it can do no harm that a cancellation cannot.
            yield "is stopped", self._closed(state, sink)._replace(left=left), Sink()
        reading = sink._replace(phase=Phase.READ)
        match sink.phase:
            case Phase.OPEN if stored := self._stored(state.table):
                yield "opens", state, Sink(Phase.REWIND, int(stored.commit), stored.places[0].seq)
            case Phase.REWIND:
                is_refused = sink.place < min(state.start, state.held)
                held = state.held if is_refused else sink.place
                yield "sets the subscription", state._replace(held=held), reading
            case Phase.READ:
                yield from self._read(state, sink)
            case Phase.COMMIT:
                yield self._commit(state, sink)
            case Phase.HOLD:
                held = max(state.held, sink.place)
                yield "moves the subscription", state._replace(held=held), reading

    def _read(self, state: State, sink: Sink) -> Iterator[tuple[str, State, Sink]]:
        if sink.is_due:
            held = state.held if self._rules.holds_after_commit else max(state.held, sink.place)
            committing = sink._replace(phase=Phase.COMMIT, token=self._new_token(state))
            yield "finishes its file", state._replace(held=held), committing
        if sink.place < state.start:
            if self._allow_gaps or not (sink.is_due and self._rules.commits_before_gap):
                yield self._meet_gap(state, sink)
        elif sink.place < self._end:
            messages = (*sink.messages, sink.place)
            after = sink._replace(place=sink.place + 1, messages=messages, is_due=True)
            yield f"reads message {sink.place}", state, after

    def _new_token(self, state: State) -> int:
        """Return a token that nothing refers to. Reusing the others keeps the model small."""
        table = state.table
        texts = [table.in_property, *(one.summary for one in table.history if one.summary)]
        used = {int(core.decode(text).commit) for text in texts} | state.deleted
        used.update(*(one.files for one in table.history))
        used.update(*((one.base, one.token) for one in state.sinks))
        used.update(commit.token for _, commit in state.requests)
        return next(token for token in count(1) if token not in used)

    def _verdict(self, state: State, sink: Sink) -> CommitVerdict:
        stored = self._stored(state.table)
        if stored is None:
            return CommitVerdict.START_OVER
        return self._rules.verdict(_progress(sink.base), str(sink.token), stored)

    def _meet_gap(self, state: State, sink: Sink) -> tuple[str, State, Sink]:
        if self._rules.looks_before_gap and self._verdict(state, sink) is CommitVerdict.START_OVER:
            return "starts over at a gap", state, Sink()
        if self._allow_gaps or not self._rules.stops_at_gap:
            return "passes a gap", state, sink._replace(place=state.start, is_due=True)
        move = "a sink stops at a gap"
        if sink.place in state.table.history[0].rows:
            raise Broken("a sink reports a gap that the table does not have", move=move)
        if sink.messages:
            raise Broken("a sink drops the last copy of a message", move=move)
        return "stops at a gap", state, Sink()

    def _commit(self, state: State, sink: Sink) -> tuple[str, State, Sink]:
        match self._verdict(state, sink):
            case CommitVerdict.DONE:
                return "finds its commit", state, Sink(Phase.HOLD, sink.token, sink.place)
            case CommitVerdict.START_OVER:
                return "starts over", self._closed(state, sink), Sink()
        base = self._stored(state.table)
        earlier = base.first_row.seq if base and base.first_row else None
        commit = Commit(sink.token, sink.place, sink.messages, next(iter(sink.messages), earlier))
        after = state._replace(
            requests=state.requests | {(state.table.history[0].sequence, commit)}
        )
        return "sends its commit", after, sink._replace(has_offered=True)

    def _closed(self, state: State, sink: Sink) -> State:
        """Return the state after a sink has deleted its file. Only offered ones are tracked."""
        if sink.has_offered and not self._rules.keeps_offered_files:
            return state._replace(deleted=state.deleted | {sink.token})
        return state

    # --- everybody else ---

    def _of_catalog(self, state: State) -> Moves:
        table = state.table
        current, sequence = table.history[0], table.last_sequence + 1
        for request in sorted(state.requests):
            expected, commit = request
            if expected != current.sequence and self._rules.checks_snapshot:
                continue
            text = core.encode(_progress(commit.token, commit.place, sequence, commit.first))
            rows, files = current.rows + commit.messages, current.files | {commit.token}
            after = state._replace(requests=state.requests - {request})
            added = self._with_snapshot(after, Snapshot(sequence, text, rows, files))
            whole = added._replace(table=added.table._replace(in_property=text))
            yield f"the commit of {commit.messages} arrives", whole
            if not self._rules.is_atomic:
                part = self._with_snapshot(after, Snapshot(sequence, None, rows, files))
                yield f"the file with {commit.messages} arrives without its positions", part

    def _with_snapshot(self, state: State, snapshot: Snapshot) -> State:
        table = Table((snapshot, *state.table.history), state.table.in_property, snapshot.sequence)
        # The requests on their way name the same sequence number, so the catalog refuses them.
        requests = frozenset() if self._rules.checks_snapshot else state.requests
        return state._replace(table=table, requests=requests)

    def _of_tools(self, state: State) -> Moves:
        table, left = state.table, state.left
        history = table.history
        if left.compactions:
            compacted = Snapshot(table.last_sequence + 1, None, history[0].rows)
            after = state._replace(left=left._replace(compactions=left.compactions - 1))
            yield "the table is compacted", self._with_snapshot(after, compacted)
        if len(history) > 1:
            yield "a snapshot expires", state._replace(table=table._replace(history=history[:-1]))
        for steps in range(1, len(history)) if left.rollbacks else ():
            after = state._replace(
                table=table._replace(history=history[steps:]),
                left=left._replace(rollbacks=left.rollbacks - 1),
            )
            yield f"the table is rolled back to snapshot {history[steps].sequence}", after

    def _of_channel(self, state: State) -> Moves:
        after = state._replace(start=state.start + 1)
        if state.start < state.held:
            move = f"retention removes message {state.start}"
            if state.start not in state.table.history[0].rows and not self._was_rolled_back(state):
                raise Broken("retention removes a message that the table lacks", move=move)
            yield move, after
        elif state.left.trims and state.start < self._end:
            left = state.left._replace(trims=state.left.trims - 1)
            yield f"a trim removes message {state.start}", after._replace(left=left)


def _only_in_summary(history: History, _in_property: str | None) -> SinkProgress | None:
    return core.stored_progress(history, None)


def _only_in_property(_history: History, in_property: str | None) -> SinkProgress | None:
    return None if in_property is None else core.decode(in_property)


def _no_row(_history: History, _stored: SinkProgress | None) -> RowId | None:
    return None


def _despite_other_sinks(
    _base: SinkProgress | None, commit: str, stored: SinkProgress | None
) -> CommitVerdict:
    return core.verdict(stored, commit, stored)


def _without_looking(
    _base: SinkProgress | None, _commit: str, _stored: SinkProgress | None
) -> CommitVerdict:
    return CommitVerdict.TRY


_KILL, _TRIM = Events(kills=1), Events(trims=2)
_TOOLS = Events(compactions=1, rollbacks=1)
_WORLDS = {
    "two sinks and a kill": partial(SinkModel, Rules(), _KILL),
    "two sinks, one message and other tools": partial(SinkModel, Rules(), _TOOLS, end=1),
    "one sink, a kill and other tools": partial(
        SinkModel, Rules(), _TOOLS._replace(kills=1), sinks=1
    ),
    "two sinks and trims": partial(SinkModel, Rules(), _TRIM),
    "two sinks that may pass gaps": partial(SinkModel, Rules(), _TRIM, allow_gaps=True),
}
_MUTANTS = {
    "files and positions are committed separately": (Rules(is_atomic=False), _KILL),
    "a commit is repeated on top of a newer snapshot": (Rules(checks_snapshot=False), _KILL),
    "a sink ignores the commits of another": (Rules(verdict=_despite_other_sinks), _KILL),
    "a commit with an unknown outcome is sent again": (Rules(verdict=_without_looking), _KILL),
    "positions are only in the summary": (Rules(stored_progress=_only_in_summary), _TOOLS),
    "positions are only in the property": (Rules(stored_progress=_only_in_property), _TOOLS),
    "the property counts without the rows of its commit": (Rules(row_to_find=_no_row), _TOOLS),
    "the subscription moves before the commit": (Rules(holds_after_commit=False), _KILL),
    "a sink deletes the files that it has offered": (Rules(keeps_offered_files=False), _KILL),
    "a sink passes a gap without permission": (Rules(stops_at_gap=False), _TRIM),
    "a sink stops at a gap before it commits": (Rules(commits_before_gap=False), _TRIM),
    "a sink stops at a gap without looking at the table": (Rules(looks_before_gap=False), _KILL),
}

SINKS = cases.Part(
    name="stream-sinks",
    worlds=(
        *(cases.World(name=n, make=m, goal=SinkModel.is_finished) for n, m in _WORLDS.items()),
        cases.World(
            name="two sinks, two messages and other tools",
            make=partial(SinkModel, Rules(), _TOOLS),
            goal=SinkModel.is_finished,
            is_large=True,
        ),
    ),
    mutants=tuple(
        cases.Mutant(name=name, make=partial(SinkModel, *arguments))
        for name, arguments in _MUTANTS.items()
    ),
)
