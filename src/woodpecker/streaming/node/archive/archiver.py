"""Schedules a leader's work on the archive."""

from __future__ import annotations

import asyncio
import logging
import re
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial

from woodpecker.client.space import LogSpace
from woodpecker.codec.compression import code_of
from woodpecker.errors import WoodpeckerError
from woodpecker.lazy_dataclasses import dataclass
from woodpecker.observability.names import Counter
from woodpecker.streaming.core.archive import timing
from woodpecker.streaming.core.archive.rules import is_archived
from woodpecker.streaming.core.features import ARCHIVE
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.metadata.features import KnownLevel
from woodpecker.streaming.node.archive.compactor import Compactor
from woodpecker.streaming.node.archive.merging import Merger
from woodpecker.streaming.node.archive.pace import ArchivePace, Share
from woodpecker.streaming.node.archive.rounds import Goal, Round
from woodpecker.streaming.node.archive.starts import Starts
from woodpecker.streaming.node.leader import PchannelLeader

_log = logging.getLogger("woodpecker.streaming")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Portion:
    """The part of the log from the seq ``begin`` up to a goal that was noted at ``noted_ms``."""

    begin: int
    goal: Goal
    noted_ms: float


class Archiver:
    """Has two loops, so that copying continues during a long merge or compaction.

    Both run by the clock, also when nothing is written, and a busy log is copied in between too.
    They make no request unless there is work, except to look for a raised feature level while the
    log is below that of the archive.
    """

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._starts = Starts(leader)
        budget = leader.context.archive_budget
        if budget.level is None:
            every_ms = leader.settings.archive_interval_ms / 4
            budget.level = KnownLevel(leader.context.records, leader.runtime, every_ms)
        self._level = budget.level
        self._copy_pace = self._new_pace(budget.copying_share)
        self._merger = Merger(leader, self._new_pace(budget.tidying_share))
        self._compactor = Compactor(leader, self._new_pace(budget.tidying_share))
        self._young: deque[_Portion] = deque()
        # The time, the end of the log and its written bytes when the newest goal was noted.
        self._noted_ms, self._noted_bytes = float("-inf"), 0
        self._noted_seq = leader.sequencer.acked
        self._full_seq = 0  # the end of the newest portion that was noted for its size
        self._goal: Goal | None = None
        self._checked = asyncio.Event()  # set after each check of age and size
        self._said: dict[str, str] = {}  # the last error of each step, so that it is logged once

    async def keep_copying(self) -> None:
        """Copy messages into the archive and raise starts, until cancelled."""
        leader, runtime = self._leader, self._leader.runtime
        while True:
            until_ms = runtime.monotonic_ms() + leader.settings.archive_interval_ms
            has_backlog = False
            if is_archived(leader.sequencer.fold):
                self._advance_by_clock()
                await self._attempt("copying", partial(self._copy, until_ms))
                await self._attempt("expiring", self._starts.drop_expired_slices)
                self._checked.set()
                has_backlog = self._goal is not None and "copying" not in self._said
            if not has_backlog:
                await self._follow_producers(until_ms)
            level = leader.sequencer.fold.features
            if level < ARCHIVE and level < await self._level.get():
                await self._attempt("following the feature level", leader.follow_level)

    async def keep_tidying(self) -> None:
        """Merge and compact slices after each check of age and size, until cancelled."""
        while True:
            await self._checked.wait()
            self._checked.clear()
            await self._attempt("merging", self._merger.run)
            await self._attempt("compacting", self._compactor.run)

    async def _follow_producers(self, until_ms: float) -> None:
        """Copy each portion of a busy log as it becomes due, until the interval is over."""
        leader, now_ms = self._leader, self._leader.runtime.monotonic_ms
        look_ms = leader.settings.archive_interval_ms / timing.LOOKS_PER_INTERVAL
        while (left_ms := until_ms - now_ms()) > look_ms and "copying" not in self._said:
            try:
                async with asyncio.timeout((left_ms - look_ms) / 1000):
                    await leader.sequencer.next_write()
            except TimeoutError:
                break
            await leader.runtime.sleep_ms(look_ms)
            if is_archived(leader.sequencer.fold):
                self._advance_by_size()
                await self._attempt("copying", partial(self._copy, until_ms))
        await leader.runtime.sleep_ms(max(until_ms - now_ms(), 0))

    async def _copy(self, until_ms: float) -> None:
        """Run rounds until the goal is reached or, if there is a backlog, the interval is over."""
        leader = self._leader
        if self._goal is not None:
            leader.archive.compression = code_of(await LogSpace(leader.writer).compression())
        while (goal := self._goal) is not None:
            if leader.sequencer.acked < goal.seq:
                await leader.settled()
            async with leader.context.archive_budget.copying:
                reached = await Round(leader, self._starts, self._copy_pace, goal).run()
            leader.archive.figures.copied(reached)
            if reached >= goal.seq:
                self._goal = None
            if leader.runtime.monotonic_ms() >= until_ms:
                return
            self._advance_by_size()

    def _advance_by_clock(self) -> None:
        """Note the end of the log unless that was done recently, and take the goal that is due."""
        fold, settings = self._leader.sequencer.fold, self._leader.settings
        # Timers may fire a moment early, which must not cost a whole interval.
        now_ms = self._leader.runtime.monotonic_ms() + settings.archive_interval_ms / 10
        if fold.uncopied and now_ms >= self._noted_ms + timing.round_interval_ms(fold, settings):
            self._note()
        self._take_due(now_ms)

    def _advance_by_size(self) -> None:
        """Note the end of the log if it has grown by a portion, and take the goal that is due."""
        leader, fold = self._leader, self._leader.sequencer.fold
        new_bytes = leader.written_bytes - self._noted_bytes
        if fold.uncopied and new_bytes >= timing.portion_bytes(fold, leader.settings):
            self._note()
            self._full_seq = self._noted_seq
        # A slow log is left to the clock, because each round costs requests.
        if self._young and self._young[0].goal.seq <= self._full_seq:
            self._take_due(leader.runtime.monotonic_ms())

    def _note(self) -> None:
        leader = self._leader
        goal, self._noted_ms = Goal.of(leader.sequencer.fold), leader.runtime.monotonic_ms()
        self._young.append(_Portion(begin=self._noted_seq, goal=goal, noted_ms=self._noted_ms))
        self._noted_seq, self._noted_bytes = goal.seq, leader.written_bytes

    def _take_due(self, now_ms: float) -> None:
        """Make the newest portion that is old enough, or about to leave memory, the goal."""
        leader, settings = self._leader, self._leader.settings
        tail, count = leader.tail.describe(leader.sequencer.acked), 0
        for number, one in enumerate(self._young, 1):
            age_ms = now_ms - one.noted_ms
            is_old = age_ms >= settings.archive_min_age_ms
            if is_old or timing.is_due_early(one.begin, age_ms, tail, settings):
                count = number
        for _ in range(count):
            self._goal = self._young.popleft().goal
            leader.archive.figures.became_due(self._goal.seq)

    async def _attempt(self, what: str, step: Callable[[], Awaitable[None]]) -> None:
        """Run one step. If it fails, log that, and leave it to the next interval."""
        try:
            await step()
        except (WoodpeckerError, Refused) as error:
            # Compare errors without their numbers, because names and sizes differ each time.
            reason = re.sub(r"[0-9a-f]*\d[0-9a-f]*", "", str(error))
            if self._said.get(what) != reason and self._leader.refusal is None:
                name = self._leader.name
                _log.warning("%s: %s failed and will be retried: %s", name, what, error)
            self._said[what] = reason
            self._leader.counts.add(Counter.BACKGROUND_ERRORS, job="archive")
        else:
            self._said.pop(what, None)

    def _new_pace(self, share: Share) -> ArchivePace:
        leader = self._leader
        return ArchivePace(
            leader.runtime,
            leader.context.archive_budget,
            share,
            is_busy=lambda: leader.counts.messages_s > 0,
            is_late=lambda: leader.archive.figures.lag_ms > leader.settings.archive_interval_ms / 2,
        )
