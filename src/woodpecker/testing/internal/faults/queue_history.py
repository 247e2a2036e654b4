"""Judges the history that the workers of ``queue_worker.py`` have written."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from woodpecker.testing.internal.faults.queue_worker import (
    BEGAN,
    CONFIRMED,
    DEADLY,
    DONE,
    FAILING,
    REJECTED,
    STARTED,
)
from woodpecker.testing.violation import Violation

DOOMED = (FAILING, REJECTED, DEADLY)
# A sound job may have bad luck with each of its workers, but that must stay rare.
MOST_UNLUCKY, MOST_UNLUCKY_SHARE = 20, 0.02


@dataclass(frozen=True, slots=True)
class QueueJob:
    """A job that was sent. Its number is its place among all of them."""

    key: str
    kind: str


class History:
    """Takes the history's lines in order, and notes what must not have happened.

    A worker that has lost its lock may still run a job that it holds, so a late repeat proves
    nothing. A worker that started after the job was durably finished must never get it.

    Attributes:
        runs: how often each job was begun. successes: how often it was done.
        runs_by_language: how many jobs the workers in each language began.
    """

    def __init__(self, jobs: Sequence[QueueJob], *, is_ordered: bool) -> None:
        self.runs: Counter[int] = Counter()
        self.successes: Counter[int] = Counter()
        self.runs_by_language: Counter[str] = Counter()
        self._jobs = jobs
        self._is_ordered = is_ordered
        self._line = 0
        self._started_at: dict[str, int] = {}
        self._finished_at: dict[int, int] = {}
        self._revived: list[int] = []
        self._overtaken: list[int] = []

    def add(self, line: str) -> None:
        """Take the next line."""
        self._line += 1
        event, worker, *numbers = line.split()
        if event == STARTED:
            self._started_at[worker] = self._line
        for number in map(int, numbers):
            if event == BEGAN:
                self._began(worker, number)
            elif event == DONE:
                self.successes[number] += 1
            elif event == CONFIRMED:
                self._finished_at.setdefault(number, self._line)

    def _began(self, worker: str, number: int) -> None:
        self.runs[number] += 1
        self.runs_by_language[worker.partition("-")[0]] += 1
        if self._finished_at.get(number, self._line) < self._started_at[worker]:
            self._revived.append(number)
        if self._is_ordered and (before := self._predecessor(number)) is not None:
            self._finished_at.setdefault(before, self._line)
            if not self.successes[before]:
                self._overtaken.append(before)

    def _predecessor(self, number: int) -> int | None:
        key = self._jobs[number].key
        return next((n for n in reversed(range(number)) if self._jobs[n].key == key), None)

    def unfinished(self, count: int, dead: Collection[int]) -> list[int]:
        """Return those of the first ``count`` jobs that are neither done nor dead letters."""
        return [n for n in range(count) if not self.successes[n] and n not in dead]

    def unlucky(self, dead: Collection[int]) -> list[int]:
        """Return the dead letters that could have succeeded."""
        return [number for number in dead if self._jobs[number].kind not in DOOMED]

    def violations(self, count: int, dead: Collection[int]) -> Iterator[Violation]:
        """Judge the run, once the first ``count`` jobs have had time to finish."""
        wrong: dict[str, list[int]] = {}
        wrong["loss"] = self.unfinished(count, dead)
        wrong["delivered after it was finished"] = self._revived
        wrong["order"] = [number for number in self._overtaken if number not in dead]
        if len(self.unlucky(dead)) > max(MOST_UNLUCKY, MOST_UNLUCKY_SHARE * count):
            wrong["sound jobs among the dead letters"] = self.unlucky(dead)
        for rule, cases in wrong.items():
            if cases:
                yield Violation(rule=rule, text=f"{len(cases)} jobs, such as {cases[:5]}")
