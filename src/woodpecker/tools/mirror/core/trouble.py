"""Decides when a problem stops a topic, and when the topic is tried again.

A broker that is starting or lagging can deny a topic, or report an end that is too low. So a
problem only pauses its topic, until a later look finds the same kind of problem again.
"""

import math
import re
from dataclasses import field

from woodpecker.base.lazy_dataclasses import dataclass

CONFIRM_MS = 5_000
RECHECK_MS = 60_000
# A look that reads whole partitions is repeated more rarely.
PAUSE_PER_LOOK = 10
LONGEST_PAUSE_MS = 3_600_000


@dataclass(slots=True)
class Trouble:
    """The problems of one topic since it was last copied successfully.

    Attributes:
        reason: Why the topic is stopped, or "" while no problem is confirmed.
        is_open: Whether the last look has not come to a result yet, or needs a second one.
        due_ms: When the next look may begin.
    """

    reason: str = ""
    is_open: bool = True
    due_ms: float = -math.inf
    _look_ms: float | None = None
    _found_ms: dict[str, float] = field(default_factory=dict)

    @classmethod
    def stored(cls, reason: str) -> Trouble:
        """Return the trouble that an earlier copier has confirmed, with a look due at once."""
        return cls(reason, _found_ms={_kind_of(reason): -math.inf})

    def look(self, now_ms: float) -> None:
        """Record that the topic is being tried."""
        self.is_open = True
        if self._look_ms is None:
            self._look_ms = now_ms

    def find(self, problem: str, now_ms: float) -> None:
        """Record the problem with which a look has ended."""
        first_ms = self._found_ms.setdefault(_kind_of(problem), now_ms)
        took_ms = 0 if self._look_ms is None else now_ms - self._look_ms
        self._look_ms, self.is_open = None, now_ms < first_ms + CONFIRM_MS
        if self.is_open:
            self.due_ms = first_ms + CONFIRM_MS
        else:
            self.reason = problem
            self.due_ms = now_ms + min(max(RECHECK_MS, PAUSE_PER_LOOK * took_ms), LONGEST_PAUSE_MS)

    def mentions(self, *phrases: str) -> bool:
        """Return whether any of the problems had one of these phrases, which contain no digits."""
        return any(phrase in kind for kind in self._found_ms for phrase in phrases)


def is_same_kind(problem: str, other: str) -> bool:
    """Return whether two problems differ only in their partitions, offsets or counts."""
    return _kind_of(problem) == _kind_of(other)


def _kind_of(problem: str) -> str:
    return re.sub(r"\d+", "", problem)
