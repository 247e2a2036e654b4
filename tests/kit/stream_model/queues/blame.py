"""One program runs good and bad jobs in any order, and any number at once. The rules are real.

Unlike ``model.py``, this model has no log, but it knows which of its messages the program has
started. The program is restarted whenever it ends.

What must hold:

- A good job is never given up [C140].
- A clean close makes no suspect.
- From every state, the good jobs can be finished and the bad ones given up, even beside a job that
  never ends.
"""

from collections.abc import Callable, Iterator
from enum import Enum, auto
from typing import NamedTuple

from tests.kit.model.checker import Broken, Model
from tests.kit.stream_model.queues import steps
from tests.kit.stream_model.queues.state import Engine, Engines, Offsets

from woodpecker.streaming.core.queues.deliveries import NEVER, Deliveries
from woodpecker.streaming.core.queues.records import Disposition, QueueRow, QueueSettings
from woodpecker.streaming.core.queues.rules import Blame, Lock, Loss, WorkerTerms
from woodpecker.streaming.core.queues.spans import Ranges, merged

WORKER = 0
NONE: Offsets = frozenset()


class JobKind(Enum):
    """What happens when a job runs."""

    GOOD = auto()
    CRASHES = auto()
    HANGS = auto()
    ENDLESS = auto()  # it keeps extending its lock


class BlameState(NamedTuple):
    """The leader's engine, and what has become of the jobs.

    Attributes:
        accidents: how many more times the program may close, be killed or lose its connection.
        is_alone: the program has reported that it runs one job alone, and starts no other.
    """

    engine: int
    accidents: int
    running: Offsets = NONE
    is_alone: bool = False
    finished: Offsets = NONE
    dead: Offsets = NONE


Moves = Iterator[tuple[str, BlameState]]


class BlameModel(Model[BlameState]):
    """Explores one queue. An endless job must be the first, and runs from the start."""

    def __init__(
        self,
        jobs: tuple[JobKind, ...],
        *,
        limit: int = 1,
        accidents: int = 2,
        reports_running: bool = True,
        deliveries: type[Engine] = Engine,
    ) -> None:
        self.jobs = jobs
        self._reports_running = reports_running
        self._engines = Engines()
        settings = QueueSettings(max_deliveries=limit)
        engine = deliveries(QueueRow(settings=settings, generation=1, first=0))
        engine.attach(WORKER, WorkerTerms(reports_running=reports_running))
        engine.admit(0, len(jobs))
        running = steps.deliver(engine, WORKER, 1) if jobs[0] is JobKind.ENDLESS else ()
        self._start = BlameState(self._engines.add(engine), accidents, frozenset(running))

    def starts(self) -> list[BlameState]:
        return [self._start]

    def fault(self, state: BlameState) -> str | None:
        if any(self.jobs[offset] in (JobKind.GOOD, JobKind.ENDLESS) for offset in state.dead):
            return "a job is given up that has never failed"
        return None

    def tell(self, before: BlameState, move: object, after: BlameState) -> str:
        return str(move)

    def moves(self, state: BlameState) -> Moves:
        yield "time passes", self._after(state, steps.wait)
        for credit in (1, len(self.jobs)):
            yield f"the worker asks for {credit}", self._after(state, steps.deliver, WORKER, credit)
        for first, end, lock in self._engines[state.engine].locked:
            for offset in range(first, end):
                if offset in state.running:
                    yield from self._ends(state, offset, is_suspect=_is_alone(lock))
                elif not state.is_alone:
                    yield (
                        f"job {offset} starts",
                        self._started(state, offset, is_suspect=_is_alone(lock)),
                    )
        if state.accidents:
            yield from self._accidents(state._replace(accidents=state.accidents - 1))

    def _started(self, state: BlameState, offset: int, *, is_suspect: bool) -> BlameState:
        is_alone = is_suspect and self._reports_running and not state.running
        if is_alone:
            state = self._after(state, Deliveries.blame, WORKER, offset, Blame.EVERYTHING)
        return state._replace(running=state.running | {offset}, is_alone=is_alone)

    def _ends(self, state: BlameState, offset: int, *, is_suspect: bool) -> Moves:
        over = state._replace(running=state.running - {offset}, is_alone=False)
        match self.jobs[offset]:
            case JobKind.GOOD:
                yield (
                    f"job {offset} is done",
                    self._after(over, steps.say, WORKER, Disposition.ACK, offset, 0),
                )
            case JobKind.HANGS:
                blame = Blame.EXPIRY if is_suspect and self._reports_running else None
                yield f"job {offset} times out", self._after(over, _time_out, offset, blame)
            case JobKind.CRASHES:
                yield f"job {offset} raises an exception", self._closed(state, Loss.CRASHED)
                yield f"job {offset} kills the program", self._after(_idle(state), _disconnect, ())

    def _accidents(self, state: BlameState) -> Moves:
        closed = self._closed(state, Loss.CLOSED)
        if self._engines[closed.engine].suspects > self._engines[state.engine].suspects:
            raise Broken("a clean close makes a suspect", move="the program closes cleanly")
        yield "the program closes cleanly", closed
        # For a worker that reports nothing, a suspect counts as running as soon as it is sent.
        locked = self._engines[state.engine].locked
        kept = _ranges(state.running) if self._reports_running else merged(locked)
        yield "the worker reconnects", self._after(state, _disconnect, kept)
        if self._reports_running and not state.is_alone:
            yield "the program is killed", self._after(_idle(state), _disconnect, ())

    def _closed(self, state: BlameState, loss: Loss) -> BlameState:
        return self._after(_idle(state), _close, _ranges(state.running), loss)

    def _after(self, state: BlameState, action: Callable[..., object], *args: object) -> BlameState:
        number, _ = self._engines.step(state.engine, action, *args)
        number, record = self._engines.step(number, steps.gather)
        return state._replace(
            engine=number,
            finished=state.finished.union(*(range(*one) for one in record.finished)),
            dead=state.dead.union(*(range(*one) for one in record.dead)),
        )


def is_settled(model: BlameModel, state: BlameState) -> bool:
    """Return whether every job that can end is finished or given up."""
    return len(state.finished | state.dead) == len(model.jobs) - model.jobs.count(JobKind.ENDLESS)


def _is_alone(lock: Lock) -> bool:
    return lock.suspicion is not None and lock.suspicion.is_alone


def _idle(state: BlameState) -> BlameState:
    return state._replace(running=NONE, is_alone=False)


def _ranges(offsets: Offsets) -> Ranges:
    return merged((offset, offset + 1) for offset in offsets)


def _time_out(engine: Deliveries, offset: int, blame: Blame | None) -> None:
    steps.say(engine, WORKER, Disposition.EXTEND, offset, steps.SOON_MS)
    if blame is not None:
        engine.blame(WORKER, offset, blame)
    engine.expire(steps.SOON_MS)


def _close(engine: Deliveries, running: Ranges, loss: Loss) -> None:
    engine.abandon(WORKER, running, loss)
    engine.settle(WORKER, Disposition.RELEASE, [(0, NEVER)], 0)


def _disconnect(engine: Deliveries, reclaimed: Ranges) -> None:
    steps.reconnect(engine, WORKER)
    engine.reclaim(WORKER, reclaimed, 0, room=0)
