"""A restored job is acknowledged, in its queue, or among the dead letters [C133].

The backup notes the tail of the queue's log, copies the dead-letter channel, and then the queue.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial, reduce
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.streaming.core.backup.restoring import with_letters_unsent
from woodpecker.streaming.core.queues.records import (
    QueueProgress,
    QueueRow,
    QueueSettings,
    Rejection,
)
from woodpecker.streaming.core.queues.spans import missing
from woodpecker.streaming.core.tables.queues import progressed

JOBS = range(2)
EMPTY = QueueRow(settings=QueueSettings(dead_letters="failed"), generation=1, first=0)
_progress = partial(QueueProgress, channel=1, name="q", generation=1)


class State(NamedTuple):
    """The queue's log and the dead letters, and what the backup has taken of them so far."""

    log: tuple[QueueProgress, ...] = ()
    letters: frozenset[int] = frozenset()
    tail: int | None = None
    copied: frozenset[int] | None = None


def _records_of(job: int) -> tuple[QueueProgress, QueueProgress, QueueProgress]:
    """Return the records that finish the job, reject it, and report its dead letter."""
    span, rejected = ((job, job + 1),), ((job, job + 1, Rejection(1, "")),)
    return _progress(finished=span), _progress(rejected=rejected), _progress(dead=span)


@dataclass(frozen=True, kw_only=True)
class LettersModel(Model[State]):
    """Two jobs. Mutants replace the fields."""

    restore: Callable[[QueueRow, Iterable[QueueProgress]], QueueRow] = with_letters_unsent
    notes_tail_first: bool = True

    def starts(self) -> list[State]:
        return [State()]

    def tell(self, before: State, move: str, after: State) -> str:
        return move

    def fault(self, state: State) -> str | None:
        if state.tail is None or state.copied is None:
            return None
        row = self.restore(reduce(progressed, state.log, EMPTY), state.log[state.tail :])
        for job in JOBS:
            is_acked, is_rejected, _ = (one in state.log for one in _records_of(job))
            is_finished = job < row.first or not missing(row.finished, job, job + 1)
            if is_finished and not is_acked and job not in state.copied:
                return f"job {job} is lost"
            if not is_finished and (
                is_acked or (is_rejected and missing(row.rejected, job, job + 1))
            ):
                return f"job {job} runs again"
        return None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if state.tail is None:
            yield "the backup notes the tail", state._replace(tail=len(state.log))
        if state.copied is None and (state.tail is not None or not self.notes_tail_first):
            yield "it copies the dead letters", state._replace(copied=state.letters)
        for job in JOBS:
            acked, rejected, dead = _records_of(job)
            if acked in state.log or dead in state.log:
                continue
            if rejected not in state.log:
                yield f"job {job} is acknowledged", state._replace(log=(*state.log, acked))
                yield f"job {job} is rejected", state._replace(log=(*state.log, rejected))
            elif job not in state.letters:
                yield f"letter {job} is sent", state._replace(letters=state.letters | {job})
            else:
                yield f"job {job} is finished", state._replace(log=(*state.log, dead))
