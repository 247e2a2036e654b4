"""The worlds and states of the model of work queues."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from msgspec.structs import replace

from woodpecker.streaming.core.queues.deliveries import Deliveries
from woodpecker.streaming.core.queues.records import QueueRecord, QueueRow, QueueSettings
from woodpecker.streaming.core.queues.rules import FREE_DEATHS, Lock, Waiting, WorkerTerms
from woodpecker.streaming.core.tables.queues import QueueTable

Offsets = frozenset[int]
GAP = -1  # in place of a key: the offset holds a marker or an aborted message
NOBODY = -1
NO_ENGINE = -1
LATER_MS = 2  # delays and all waits end then
TWICE = QueueSettings(max_deliveries=2, dead_letters="failed")


class Engine(Deliveries):
    """Ends all waits at one time, and gives all dead letters the same reason and count.

    It isolates suspects at their second death, because the deaths in between add nothing new.
    """

    def _come_back(self, first: int, end: int, waiting: Waiting) -> None:
        if (suspicion := waiting.suspicion) is not None:
            suspicion = replace(suspicion, deaths=max(suspicion.deaths, FREE_DEATHS))
        super()._come_back(first, end, replace(waiting, suspicion=suspicion))

    def end_of_wait(self, now_ms: int) -> int:
        return LATER_MS

    def _reject(self, first: int, end: int, lock: Lock, reason: str) -> None:
        super()._reject(first, end, replace(lock, deliveries=1), "")


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """A world, and the rules that a mutant replaces.

    Attributes:
        keys: the key of each message that the channel will ever have.
        delayed: the offsets of the messages that were sent with a delay.
        returns: how often a message may come back, by a nack, a rejection or a lost lock.
        limit: the most unfinished messages that the queue takes in.
    """

    keys: tuple[int | None, ...] = (None, None)
    delayed: tuple[int, ...] = ()
    settings: QueueSettings = TWICE
    workers: tuple[WorkerTerms, ...] = (WorkerTerms(), WorkerTerms())
    returns: int = 1
    takeovers: int = 1
    resets: int = 0
    limit: int = 9
    starts_late: bool = False  # the queue is created while the messages are being written
    deliveries: type[Engine] = Engine
    table: type[QueueTable] = QueueTable
    opens_before_start: bool = False
    ignores_generations: bool = False
    confirms_early: bool = False
    sends_letters_early: bool = False
    finishes_before_letter: bool = False


class State(NamedTuple):
    """The log, its current leader, and what the workers and the checks know.

    The sets of offsets and ``holders`` are about the generation of the leader's engine.

    Attributes:
        end: the offset after the channel's last durable message.
        row: the queue as the durable records describe it.
        engine: the number of the leader's ``Deliveries`` in ``Engines``.
        writing: the records in flight, each with the acknowledgements that it confirms.
        start: the offset at which the workers were told that the queue starts.
        seen: each generation and offset that any leader has given to any worker.
        holders: by offset, the worker that the current leader has granted the lock.
        acked: acknowledgements that the leader has accepted. ``confirmed`` are those it answered.
        letters: the messages that are durable in the dead-letter channel, or may be dropped.
        is_later: the time of the delayed messages has come.
        is_calm: from now on nothing fails, and workers acknowledge what they hold.
    """

    end: int
    returns: int
    takeovers: int
    resets: int
    holders: tuple[int, ...]
    row: QueueRow | None = None
    engine: int = NO_ENGINE
    writing: tuple[tuple[QueueRecord, Offsets], ...] = ()
    start: int | None = None
    seen: frozenset[tuple[int, int]] = frozenset()
    acked: Offsets = frozenset()
    confirmed: Offsets = frozenset()
    letters: Offsets = frozenset()
    is_later: bool = False
    is_calm: bool = False


class Engines:
    """Numbers each distinct ``Deliveries``, so that a state holds an int and a step runs only once."""

    def __init__(self) -> None:
        self._all: list[Deliveries] = []
        self._numbers: dict[object, int] = {}
        self._steps: dict[object, tuple[int, Any]] = {}

    def __getitem__(self, number: int) -> Deliveries:
        return self._all[number]

    def add(self, engine: Deliveries) -> int:
        """Return the number of an engine, which must not change any more."""
        number = self._numbers.setdefault(engine.state(), len(self._all))
        if number == len(self._all):
            self._all.append(engine)
        return number

    def step(self, number: int, action: Callable[..., Any], *args: object) -> tuple[int, Any]:
        """Call ``action`` with a copy of an engine. Return the copy's number and the result."""
        key = (number, action, args)
        found = self._steps.get(key)
        if found is None:
            engine = self._all[number].copy()
            result = action(engine, *args)
            # A time that is too early is harmless, and would only make equal states differ.
            engine.due_ms = 0
            engine.expire(0)
            found = self._steps[key] = (self.add(engine), result)
        return found
