"""Tells from the counts of a process's scheduler whether it is full, and with what.

A process is full if, on average, some turn was waiting, and the waits were long. Both are needed,
because one slow turn or many short waits also occur in a process that keeps up.
"""

from collections.abc import Mapping
from typing import NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass

WINDOW_MS = 10_000
LONG_WAIT_MS = 100
# These answers are meant to wait, and take only the time that is left over.
PATIENT_KIND = "empty_answer"


class TurnCounts(NamedTuple):
    """What one kind of work has had since the process started."""

    work_us: int
    waits: int
    waited_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Overload:
    """A process whose clients wait for their turns.

    Attributes:
        wait_ms: the mean wait of the kind of work that waits longest.
        kind, percent: the kind that takes the most time, and its part of all work.
    """

    wait_ms: int
    kind: str
    percent: int


def overload_between(
    before: Mapping[str, TurnCounts], after: Mapping[str, TurnCounts], passed_ms: float
) -> Overload | None:
    """Return the overload of a period, if on average somebody was waiting, and waits were long."""
    work_us, wait_ms = dict[str, int](), 0.0
    for kind, new in after.items():
        old = before[kind]
        work_us[kind] = new.work_us - old.work_us
        if kind != PATIENT_KIND and (waited_ms := new.waited_ms - old.waited_ms) >= passed_ms:
            wait_ms = max(wait_ms, waited_ms / (new.waits - old.waits))
    if wait_ms < LONG_WAIT_MS:
        return None
    kind = max(work_us, key=work_us.__getitem__)
    percent = 100 * work_us[kind] // max(sum(work_us.values()), 1)
    return Overload(wait_ms=round(wait_ms), kind=kind, percent=percent)
