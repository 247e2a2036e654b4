"""How large a log's archive is and how far its rounds are behind, for metrics and ``status``."""

from __future__ import annotations

from collections import deque

from woodpecker.runtime.runtime import Runtime
from woodpecker.streaming.core.archive.kept import size_of
from woodpecker.streaming.core.archive.rules import is_archived
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.node.archive.damage import DamagedSlices

COUNT_EVERY_MS = 5_000.0  # counting looks at every object and every channel that is being written


class ArchiveFigures:
    """The figures of one leader. The sizes are those of the last call of ``count``.

    Attributes:
        stored_bytes: the size of the objects that the fold lists. An object that several logs
            use after a split is divided among them.
        dead_bytes: the part of them that no slice uses any more.
        backlog_bytes: the size of the messages that are not copied yet, including young ones.
        damaged_slices: the number of slices that merging or compaction could not read.
    """

    def __init__(self, fold: Fold, runtime: Runtime, damaged: DamagedSlices) -> None:
        self.stored_bytes = self.dead_bytes = self.backlog_bytes = self.damaged_slices = 0
        self._damaged = damaged
        self._fold = fold
        self._runtime = runtime
        self._counted = (-1, float("-inf"))  # the fold's seq and the time
        self._due: deque[tuple[int, float]] = deque()  # each seq with the time it became due

    @property
    def lag_ms(self) -> int:
        """For how long the oldest uncopied messages have been due for copying."""
        return int(self._runtime.monotonic_ms() - self._due[0][1]) if self._due else 0

    def became_due(self, seq: int) -> None:
        """Note that the log is old enough to be copied up to ``seq``."""
        self._due.append((seq, self._runtime.monotonic_ms()))

    def copied(self, seq: int) -> None:
        """Note that rounds have reached ``seq``."""
        while self._due and self._due[0][0] <= seq:
            self._due.popleft()

    def count(self) -> None:
        """Update the sizes, unless nothing has changed or they were counted a moment ago."""
        fold, now_ms = self._fold, self._runtime.monotonic_ms()
        seq, counted_ms = self._counted
        self.damaged_slices = self._damaged.count()
        if seq == fold.next_seq or now_ms < counted_ms + COUNT_EVERY_MS or not is_archived(fold):
            return
        self._counted = fold.next_seq, now_ms
        objects = fold.archive_objects.values()
        self.stored_bytes = sum(
            one.size_bytes * one.live_bytes // one.used_bytes for one in objects
        )
        self.dead_bytes = self.stored_bytes - sum(one.live_bytes for one in objects)
        self.backlog_bytes = sum(size_of(fold.kept.get(vcid, ())) for vcid in fold.uncopied)
