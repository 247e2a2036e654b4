"""Counts the timestamps of an input that the log's policy stores differently."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from woodpecker.cli.common.output import counted
from woodpecker.log.entry import NO_TIME, Entry
from woodpecker.log.rules.timestamps import stamp


class ChangedTimestamps:
    """Follows the entries that are appended with the rule that the writer applies to them."""

    def __init__(self, policy: str, previous_us: int, now_us: Callable[[], int]) -> None:
        self._policy = policy
        self._previous_us = previous_us
        self._now_us = now_us
        self._raised = 0
        self._lowered = 0

    @property
    def count(self) -> int:
        """The number of entries whose own timestamp is not the stored one."""
        return self._raised + self._lowered

    def follow(self, entries: Sequence[bytes | Entry]) -> None:
        """Take in the next batch. Raises: InvalidRequest: the policy refuses a timestamp."""
        clock_us = self._now_us()
        for entry in entries:
            given = entry.timestamp_us if isinstance(entry, Entry) else NO_TIME
            self._previous_us = stored = stamp(
                self._policy,
                previous_us=self._previous_us,
                supplied_us=None if given == NO_TIME else given,
                clock_us=clock_us,
            )
            if given != NO_TIME:
                self._raised += stored > given
                self._lowered += stored < given

    def explain(self) -> str:
        """Say how many were changed and why."""
        changed = f"changed {counted(self.count, 'timestamp')}"
        if self._policy == "arrival":
            return f"{changed}: this log has --timestamps arrival, which stores the time of arrival"
        raised = f"raised {self._raised} to that of the entry before, since time never goes back in a log"
        lowered = f"lowered {self._lowered} to one hour from now, and no later entry will get an earlier time"
        reasons = [
            text for text, count in ((raised, self._raised), (lowered, self._lowered)) if count
        ]
        return f"{changed}: {'; '.join(reasons)}. A log with --timestamps exact changes none"
