"""Schedules a leader's work on the archive."""

from __future__ import annotations

import asyncio
import logging
import re
from collections import deque
from collections.abc import Awaitable, Callable

from woodpecker.client.space import LogSpace
from woodpecker.codec.compression import code_of
from woodpecker.errors import WoodpeckerError
from woodpecker.observability.names import Counter
from woodpecker.streaming.core.archive.merging import round_interval_ms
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


class Archiver:
    """Has two loops, so that copying continues during a long merge or compaction.

    Both run by the clock, also when nothing is written. They make no request unless there is work,
    except to look for a raised feature level while the log is below that of the archive.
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
        self._young: deque[tuple[float, Goal]] = deque()  # each with the time it is old enough
        self._noted_ms = float("-inf")  # when the newest goal was noted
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
                await self._attempt("copying", self._copy)
                await self._attempt("expiring", self._starts.drop_expired_slices)
                self._checked.set()
                has_backlog = self._goal is not None and "copying" not in self._said
            if not has_backlog:
                await runtime.sleep_ms(max(until_ms - runtime.monotonic_ms(), 0))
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

    async def _copy(self) -> None:
        """Run rounds until the goal is reached, or for one interval if there is a backlog."""
        leader, runtime = self._leader, self._leader.runtime
        self._advance_goal()
        if self._goal is None:
            return
        await leader.settled()
        leader.archive.compression = code_of(await LogSpace(leader.writer).compression())
        until_ms = runtime.monotonic_ms() + leader.settings.archive_interval_ms
        while self._goal is not None and runtime.monotonic_ms() < until_ms:
            async with leader.context.archive_budget.copying:
                reached = await Round(leader, self._starts, self._copy_pace, self._goal).run()
            leader.archive.figures.copied(reached)
            if reached >= self._goal.seq:
                self._goal = None

    def _advance_goal(self) -> None:
        """Note the end of the log, and make the newest note that is old enough the goal."""
        fold, settings = self._leader.sequencer.fold, self._leader.settings
        # Timers may fire a moment early, which must not cost a whole interval.
        now_ms, slack_ms = self._leader.runtime.monotonic_ms(), settings.archive_interval_ms / 10
        if fold.uncopied and now_ms + slack_ms >= self._noted_ms + round_interval_ms(
            fold, settings
        ):
            self._noted_ms = now_ms
            self._young.append((now_ms + settings.archive_min_age_ms, Goal.of(fold)))
        while self._young and self._young[0][0] <= now_ms + slack_ms:
            self._goal = self._young.popleft()[1]
            self._leader.archive.figures.became_due(self._goal.seq)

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
