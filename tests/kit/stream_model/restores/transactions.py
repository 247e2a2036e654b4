"""A backup has a transaction whole or not at all, and has every earlier commit [C220] [C221].

A producer commits transactions that write to two logs and are coordinated in a third. The backup
reads the tails one at a time. A restored store is judged by what its coordinator would do.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.streaming.core.backup.ends import Stage, Step, extended

COORDINATOR, PARTITIONS = "c", ("a", "b")
# The tail of one partition is read before the coordinator's, and that of the other after it.
LOGS = ("a", "c", "b")

Extend = Callable[[Mapping[str, int], Sequence[Step]], Mapping[str, int]]


def _steps_of(number: int) -> Iterator[Step]:
    """Yield a transaction's records in order. It has two in each log."""
    for stage in Stage:
        for log in PARTITIONS if stage in (Stage.WRITE, Stage.MARKER) else (COORDINATOR,):
            yield Step(log, 2 * number + 1 + (stage >= Stage.MARKER), (1, number), stage)


class State(NamedTuple):
    """The number of records so far, and the tails that the backup has read, in order."""

    written: int = 0
    tails: tuple[int, ...] = ()


HISTORY = (*_steps_of(0), *_steps_of(1))


@dataclass(frozen=True, kw_only=True)
class TransactionsModel(Model[State]):
    """Mutants replace the fields. The rounds are counted from 0."""

    extend: Extend = extended
    first_examined: int = 0
    last_examined: int = 2
    lag: int = 0  # how many of the newest records a tail may miss

    def starts(self) -> list[State]:
        return [State()]

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if len(state.tails) == 3 * len(LOGS):
            return
        if state.written < len(HISTORY):
            step = HISTORY[state.written]
            yield f"{step.log} gets a {step.stage.name}", state._replace(written=state.written + 1)
        log = LOGS[len(state.tails) % len(LOGS)]
        tail = sum(step.log == log for step in HISTORY[: state.written])
        for seen in range(max(0, tail - self.lag), tail + 1):
            yield f"the tail of {log} is {seen}", state._replace(tails=(*state.tails, seen))

    def fault(self, state: State) -> str | None:
        if len(state.tails) < 3 * len(LOGS):
            return None
        rounds = [dict(zip(LOGS, state.tails[n * len(LOGS) :], strict=False)) for n in range(3)]
        low, high = rounds[self.first_examined], rounds[self.last_examined]
        examined = [step for step in HISTORY if low[step.log] < step.end <= high[step.log]]
        ends = self.extend(rounds[1], examined)
        for number in range(2):
            steps = list(_steps_of(number))
            copied = {(step.log, step.stage) for step in steps if step.end <= ends[step.log]}
            shown = [_is_shown(log, copied) for log in PARTITIONS]
            if any(shown) and not all(shown):
                return f"transaction {number} is restored in part"
            decision = next(step for step in steps if step.stage is Stage.DECISION)
            if decision.end <= rounds[0][COORDINATOR] and not any(shown):
                return f"transaction {number} is lost"
        return None


def _is_shown(log: str, copied: set[tuple[str, Stage]]) -> bool:
    is_ending = (COORDINATOR, Stage.DECISION) in copied
    is_ending &= (COORDINATOR, Stage.COMPLETION) not in copied
    return (log, Stage.WRITE) in copied and (is_ending or (log, Stage.MARKER) in copied)


def ignoring(stage: Stage) -> Extend:
    """Return a faulty rule that overlooks the records of one stage."""
    return lambda ends, steps: extended(ends, [step for step in steps if step.stage is not stage])
