"""Dead letters return to a queue whose leader may be replaced. The table and the rules are real.

Workers are honest here, because ``model.py`` covers those that are not. They keep running their
jobs through a change of leader, and reclaim them before anything else is delivered.

What must hold:

- Two jobs of one key never run at once, and no job runs twice at once.
- A job that was redriven is not finished before a worker has run it again.
- From every state, the workers can finish everything.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from tests.kit.model.checker import Broken, Model
from tests.kit.stream_model.queues import steps
from tests.kit.stream_model.queues.state import LATER_MS, Engine, Engines
from tests.kit.stream_model.queues.steps import NAME, VCID

from woodpecker.streaming.core.queues.records import (
    Disposition,
    QueueProgress,
    QueueRecord,
    QueueRow,
    QueueSettings,
    ReopenJobs,
)
from woodpecker.streaming.core.queues.rules import WorkerTerms
from woodpecker.streaming.core.tables.queues import QueueTable, is_finished

WORKER = 0  # it stands for all workers, because it runs any number of jobs at once


class State(NamedTuple):
    """The log, its leader, and the jobs of the workers.

    Attributes:
        owed: the jobs that no worker has acknowledged since they were written or redriven.
    """

    end: int
    row: QueueRow
    engine: int
    letters: frozenset[int]
    owed: frozenset[int]
    running: frozenset[int] = frozenset()
    writing: QueueProgress | None = None
    takeovers: int = 1
    nacks: int = 1


class RedriveModel(Model[State]):
    """The first ``letters`` of the messages with these keys begin as dead letters."""

    def __init__(
        self, keys: tuple[int | None, ...], letters: int, *, is_ordered: bool = True,
        deliveries: type[Engine] = Engine, table: type[QueueTable] = QueueTable,
    ) -> None:  # fmt: skip
        self.keys = keys
        self._letters = letters
        self._settings = QueueSettings(is_ordered=is_ordered, dead_letters="failed")
        self._deliveries = deliveries
        self._table = table
        self._engines = Engines()

    def starts(self) -> list[State]:
        row = QueueRow(settings=self._settings, generation=1, first=self._letters)
        letters = frozenset(range(self._letters))
        return [State(self._letters, row, self._engine_for(row, 0), letters, frozenset())]

    def fault(self, state: State) -> str | None:
        if any(is_finished(state.row, offset) for offset in state.owed):
            return "a job is finished that no worker has acknowledged"
        return None

    def moves(self, state: State) -> Iterator[tuple[Any, State]]:
        step, engine = self._engines.step, self._engines[state.engine]
        if state.end < len(self.keys):
            yield (
                "a job is written",
                state._replace(end=state.end + 1, owed=state.owed | {state.end}),
            )
        if engine.next_unread < state.end:
            number, _ = step(state.engine, _read_all, self.keys[: state.end])
            yield "the leader reads", state._replace(engine=number)
        if state.writing is not None:
            row = self._applied(state.row, state.writing)
            number, _ = step(state.engine, steps.confirm, state.writing)
            yield "a record is durable", state._replace(row=row, engine=number, writing=None)
        elif engine.has_progress:
            number, record = step(state.engine, steps.gather)
            yield "the leader writes a record", state._replace(engine=number, writing=record)
        for offset in sorted(state.letters):
            yield f"{offset} is redriven", self._redriven(state, offset)
        if state.takeovers:
            yield "the leader is replaced", self._replaced(state)
        yield from self._worker_moves(state)

    def _worker_moves(self, state: State) -> Iterator[tuple[Any, State]]:
        step = self._engines.step
        number, granted = step(state.engine, steps.deliver, WORKER, 1)
        for offset in granted:
            move, key = f"{offset} is delivered", self.keys[offset]
            if offset in state.running:
                raise Broken("a job runs twice at once", move=move)
            is_keyed = self._settings.is_ordered and key is not None
            if is_keyed and any(self.keys[other] == key for other in state.running):
                raise Broken("two jobs of one key run at once", move=move)
            yield move, state._replace(engine=number, running=state.running | {offset})
        for offset in sorted(state.running):
            after = state._replace(running=state.running - {offset})
            number, _ = step(state.engine, steps.say, WORKER, Disposition.ACK, offset, 0)
            yield f"{offset} is done", after._replace(engine=number, owed=state.owed - {offset})
            if state.nacks:
                number, _ = step(state.engine, steps.say, WORKER, Disposition.NACK, offset, 0)
                yield f"{offset} fails", after._replace(engine=number, nacks=state.nacks - 1)

    def _applied(self, row: QueueRow, record: QueueRecord) -> QueueRow:
        table = self._table()
        table[VCID, NAME] = row
        table.apply(record, 1, {VCID})
        return table[VCID, NAME]

    def _redriven(self, state: State, offset: int) -> State:
        """The record is durable at once, because nothing is delivered until it is."""
        job = offset, self.keys[offset] if self._settings.is_ordered else None
        record = ReopenJobs(channel=VCID, name=NAME, behind=state.end, jobs=(job,))
        row = self._applied(state.row, record)
        number, _ = self._engines.step(state.engine, self._deliveries.reopen, row, record)
        letters, owed = state.letters - {offset}, state.owed | {offset}
        return state._replace(row=row, engine=number, letters=letters, owed=owed)

    def _engine_for(self, row: QueueRow, inherited_end: int) -> int:
        engine = self._deliveries(row, inherited_end=inherited_end, reclaim_until_ms=LATER_MS)
        engine.attach(WORKER, WorkerTerms())
        engine.expire(LATER_MS)
        return self._engines.add(engine)

    def _replaced(self, state: State) -> State:
        number = self._engine_for(state.row, state.end)
        for offset in sorted(state.running):
            number, _ = self._engines.step(number, steps.reclaim, WORKER, offset, len(self.keys))
        return state._replace(engine=number, writing=None, takeovers=state.takeovers - 1)


def _read_all(engine: Engine, keys: tuple[int | None, ...]) -> None:
    first = engine.next_unread
    engine.admit(first, len(keys), keys=keys[first:])


def is_drained(model: RedriveModel, state: State) -> bool:
    """Return whether every letter was redriven, and every job is finished."""
    return not (state.letters or state.row.redriven) and state.row.first == len(model.keys)
