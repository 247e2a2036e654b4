"""How large a log's archive is and how far its rounds are behind, for pacing, metrics and ``status``."""

import math
from collections import deque
from collections.abc import Sequence

from msgspec import Struct

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.core.archive.pacing import Work, time_left_ms
from woodpecker.streaming.core.archive.rules import has_archive, is_archived, uncopied_bytes
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.node.archive.damage import DamagedSlices
from woodpecker.streaming.node.archive.pace import ArchiveBudget, Debt

COUNT_EVERY_MS = 5_000.0  # counting looks at every channel with uncopied messages
MOST_DUE = 1_024  # portions; any further ones count as part of the last


class _Due(Struct):
    seq: int
    since_ms: float
    size_bytes: int
    evicted_ms: float


class ArchiveFigures:
    """The figures of one leader. The sizes are those of the last call of ``count``.

    Attributes:
        stored_bytes: the size of the objects that the fold lists. An object that several logs
            use after a split is divided among them.
        dead_bytes: the part of them that no slice uses any more.
        unused_bytes: the size of the objects that await deletion.
        unreleased_bytes: what the slices use of linked files.
        linked_ends: the end of each segment that this leader has linked, until it is trimmed.
        slices: the number of slices that the fold lists.
        backlog_bytes: the size of the messages that are not copied yet, including young ones.
        damaged_slices: the number of slices that merging or compaction could not read.
        copying: what is due, and has not been gathered by a round.
        merging, compacting: what their last passes have found to do, and have not done.
        rounds: the number of rounds that have gathered their messages and are not recorded yet.
        copied_bytes: the messages that this leader's recorded rounds have read.
        reread_bytes: what its rounds have read from the store, because memory no longer had it.
        merged_bytes, is_merging_behind: what it has merged, and whether that is too little.
        unsettled_slices, old_slices: those that await a merge or join, and the backlog of old ones.
        slowed_topics, slowed_bytes_s: the topics that wait for copying, and the rate of each.
        slowed_by_disk: whether they wait for free space instead.
    """

    def __init__(
        self, fold: Fold, runtime: Runtime, damaged: DamagedSlices, budget: ArchiveBudget
    ) -> None:
        self.copying = Debt(budget, Work.COPYING)
        self.merging, self.compacting = Debt(budget, Work.MERGING), Debt(budget, Work.COMPACTING)
        self.rounds = self.copied_bytes = self.reread_bytes = self.slowed_bytes_s = 0
        self.merged_bytes, self.is_merging_behind = 0, False
        self.unsettled_slices = self.old_slices = 0
        self.slowed_topics: Sequence[str] = ()
        self.slowed_by_disk = False
        self.stored_bytes = self.dead_bytes = self.backlog_bytes = self.damaged_slices = 0
        self.slices = self.unused_bytes = self.unreleased_bytes = 0
        self.linked_ends: set[int] = set()
        self._damaged = damaged
        self._fold = fold
        self._runtime = runtime
        self._counted = (-1, float("-inf"))  # the fold's seq and the time
        self._release = (0, float("-inf"))  # its size, and when that was found
        self._due: deque[_Due] = deque()
        self._recorded_ms = runtime.monotonic_ms()
        self._gathered_seq = self._spared_bytes = 0

    @property
    def has_due(self) -> bool:
        """Whether a portion is due and not recorded yet."""
        return bool(self._due)

    @property
    def lag_ms(self) -> int:
        """For how long the oldest uncopied messages have been due for copying."""
        return int(self._runtime.monotonic_ms() - self._due[0].since_ms) if self._due else 0

    @property
    def stuck_ms(self) -> float:
        """For how long something has been due without any round being recorded."""
        return min(self.lag_ms, self._runtime.monotonic_ms() - self._recorded_ms)

    def became_due(
        self, seq: int, size_bytes: int, stay_ms: float = math.inf, spared_bytes: int = 0
    ) -> None:
        """Note that a portion of the log, which ends at ``seq``, is to be copied.

        Args:
            stay_ms: how much longer the tail buffer will have its first message.
            spared_bytes: by how much the log's rounds exceed one object. Such a round is due all at
                once, which does not mean that copying is behind.
        """
        now_ms = self._runtime.monotonic_ms()
        if len(self._due) < MOST_DUE:
            self._due.append(_Due(seq, now_ms, 0, now_ms + stay_ms))
        self._due[-1].seq = seq
        self._due[-1].size_bytes += size_bytes
        self._spared_bytes = spared_bytes
        self._set_debt()

    def gathered(self, seq: int) -> None:
        """Note where the next round begins, which after a failure is further back."""
        self._gathered_seq = seq
        self._set_debt()

    def _set_debt(self) -> None:
        waiting = [due for due in self._due if due.seq > self._gathered_seq]
        now_ms = self._runtime.monotonic_ms()
        self.copying.set(
            sum(due.size_bytes for due in waiting),
            spared_bytes=self._spared_bytes,
            evicted_ms=now_ms + time_left_ms((due.evicted_ms for due in waiting), now_ms),
        )

    def recorded(self, seq: int, read_bytes: int) -> None:
        """Note that a round has reached ``seq``."""
        self.copied_bytes += read_bytes
        self._recorded_ms = self._runtime.monotonic_ms()
        while self._due and self._due[0].seq <= seq:
            self._due.popleft()

    def close(self) -> None:
        """Take this leader's debts out of those of its node."""
        for debt in (self.copying, self.merging, self.compacting):
            debt.set(0)

    def release_bytes(self) -> int:
        """Return the most live bytes of any linked file. The search is too long for every call."""
        if (now_ms := self._runtime.monotonic_ms()) >= self._release[1] + COUNT_EVERY_MS:
            objects = self._fold.archive_objects.values()
            sizes = (obj.used_bytes for obj in objects if obj.is_linked)
            self._release = max(sizes, default=0), now_ms
        return self._release[0]

    def count(self, every_ms: float = COUNT_EVERY_MS) -> None:
        """Update the sizes, unless nothing has changed or they were counted a moment ago."""
        fold, now_ms = self._fold, self._runtime.monotonic_ms()
        seq, counted_ms = self._counted
        self.damaged_slices = self._damaged.count()
        if seq == fold.next_seq or now_ms < counted_ms + every_ms or not has_archive(fold):
            return
        self._counted = fold.next_seq, now_ms
        self.slices = fold.archives.count_slices()
        self.stored_bytes = fold.archive_objects.stored_bytes
        self.dead_bytes = self.stored_bytes - fold.archive_objects.live_bytes
        self.unreleased_bytes = fold.archive_objects.linked_bytes
        self.backlog_bytes = uncopied_bytes(fold) if is_archived(fold) else 0
