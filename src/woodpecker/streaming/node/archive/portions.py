"""Divides a log into portions, and finds those that are due. ``core/archive/timing.py`` has the rules."""

from collections import deque

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.archive import timing
from woodpecker.streaming.core.archive.rules import needed_from, uncopied_bytes
from woodpecker.streaming.node.archive.rounds import Goal
from woodpecker.streaming.node.leader import PchannelLeader


@dataclass(frozen=True, slots=True, kw_only=True)
class _Portion:
    """The part of the log from the seq ``begin``, which was its end at ``begun_ms``, up to a goal."""

    begin: int
    begun_ms: float
    goal: Goal
    size_bytes: int


class Portions:
    """Notes the end of one leader's log from time to time, and keeps the notes until they are due.

    Attributes:
        goal: the end of the newest portion that is due, or None if none has been yet.
    """

    def __init__(self, leader: PchannelLeader) -> None:
        self.goal: Goal | None = None
        self._leader = leader
        self._fold = leader.sequencer.fold
        self._young: deque[_Portion] = deque()
        # The time, the end of the log and its written bytes when the newest goal was noted.
        self._noted_ms, self._noted_seq, self._noted_bytes = float("-inf"), 0, 0
        self._full_seq = 0  # the end of the newest portion that has the full size

    @property
    def round_objects(self) -> int:
        """How many objects the next round may fill."""
        leader = self._leader
        if leader.disk.room.is_short:
            return 1
        return timing.round_objects(len(self._fold.uncopied), self._buffered(), leader.settings)

    @property
    def full_bytes(self) -> int:
        """The size of a busy log's portion."""
        round_bytes = self.round_objects * self._leader.settings.archive_object_bytes
        return timing.portion_bytes(len(self._fold.uncopied), round_bytes)

    def advance_by_clock(self) -> None:
        """Note the end of the log unless that was done recently, and take the goal that is due."""
        fold, settings = self._fold, self._leader.settings
        # Timers may fire a moment early, which must not cost a whole interval.
        now_ms = self._leader.runtime.monotonic_ms() + settings.archive_interval_ms / 10
        slices = self._leader.archive.figures.unsettled_slices
        if fold.uncopied and now_ms >= self._noted_ms + timing.round_interval_ms(slices, settings):
            self._note()
        self._take_due(now_ms)

    def advance_by_size(self) -> None:
        """Note the end of the log if it has grown by a portion, and take the goal that is due."""
        leader, fold = self._leader, self._fold
        new_bytes = leader.written_bytes - self._noted_bytes
        if fold.uncopied and new_bytes >= self.full_bytes:
            self._note()
        # A slow log is left to the clock, because each round costs requests.
        if self._young and self._young[0].goal.seq <= self._full_seq:
            self._take_due(leader.runtime.monotonic_ms())

    def advance_by_space(self, step_bytes: int) -> None:
        """Make so much due that less than a step of the log is left uncopied."""
        leader, figures = self._leader, self._leader.archive.figures
        new_bytes = leader.written_bytes - self._noted_bytes
        young_bytes = new_bytes + sum(portion.size_bytes for portion in self._young)
        # An earlier leader, or a transaction that was open, may have left messages behind.
        is_left_behind = (
            not figures.has_due
            and figures.backlog_bytes >= young_bytes + step_bytes
            and leader.runtime.monotonic_ms() >= self._noted_ms + timing.FOLLOWER_MS
        )
        if self._fold.uncopied and (is_left_behind or new_bytes >= step_bytes):
            self._note()
            young_bytes = sum(portion.size_bytes for portion in self._young)
        while self._young and (is_left_behind or young_bytes >= step_bytes):
            young_bytes -= self._young[0].size_bytes
            self._take_oldest()

    def advance_to_end(self) -> int:
        """Make the whole log due, and return its end."""
        self._note()
        while self._young:
            self._take_oldest()
        return self._noted_seq

    def advance_to(self, goal: Goal) -> None:
        """Make a goal due at once, unless a later one is."""
        if self.goal is None or self.goal.seq <= goal.seq:
            self._young.clear()
            self.goal = goal

    def _note(self) -> None:
        leader, fold = self._leader, self._fold
        goal = Goal.of(fold, leader.runtime.monotonic_ms())
        size_bytes = leader.written_bytes - self._noted_bytes
        # The first portion includes what earlier leaders have left.
        if not self._noted_seq:
            size_bytes = max(size_bytes, uncopied_bytes(fold))
        if size_bytes >= self.full_bytes:
            self._full_seq = goal.seq
        begin = max(self._noted_seq, needed_from(fold))
        self._young.append(
            _Portion(begin=begin, begun_ms=self._noted_ms, goal=goal, size_bytes=size_bytes)
        )
        self._noted_ms, self._noted_seq = goal.noted_ms, goal.seq
        self._noted_bytes = leader.written_bytes

    def _take_due(self, now_ms: float) -> None:
        """Make the newest portion that is old enough, or will soon leave memory, the goal."""
        leader, tail = self._leader, self._buffered()
        while self._young:
            portion = self._young[0]
            age_ms = now_ms - portion.goal.noted_ms
            is_old = age_ms >= leader.settings.archive_min_age_ms
            is_early = portion.goal.seq <= self._full_seq and timing.is_due_early(
                portion.begin, age_ms, tail
            )
            if not (is_old or is_early):
                return
            self._take_oldest()

    def _take_oldest(self) -> None:
        leader, portion = self._leader, self._young.popleft()
        self.goal = portion.goal
        age_ms = leader.runtime.monotonic_ms() - portion.begun_ms
        leader.archive.figures.became_due(
            portion.goal.seq,
            portion.size_bytes,
            timing.stay_ms(portion.begin, age_ms, self._buffered()),
            (self.round_objects - 1) * leader.settings.archive_object_bytes,
        )

    def _buffered(self) -> timing.Buffered:
        return self._leader.tail.describe(self._leader.sequencer.acked)
