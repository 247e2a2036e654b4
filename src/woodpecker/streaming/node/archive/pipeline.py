"""Runs rounds that overlap: one gathers while several upload, and all are recorded in order [C430]."""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, aclosing

from woodpecker.base.runtime.scope import Scope
from woodpecker.log.formats.compression import code_of
from woodpecker.log.upkeep.space import LogSpace
from woodpecker.streaming.core.archive import pacing, timing
from woodpecker.streaming.core.archive.overlap import Unrecorded
from woodpecker.streaming.core.archive.pacing import Work
from woodpecker.streaming.core.memory import Purpose
from woodpecker.streaming.node.archive.linked_files import NotLinked
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.streaming.node.archive.portions import Portions
from woodpecker.streaming.node.archive.rounds import Goal, Round
from woodpecker.streaming.node.archive.scan import LogScan
from woodpecker.streaming.node.archive.starts import Starts
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.memory import WorkReservation

LOOKS_PER_DELAY = 12

_log = logging.getLogger("woodpecker.streaming")


class Pipeline:
    """Copies one leader's log up to the goal of ``portions``, which may move meanwhile.

    Args:
        on_recorded: is called after each round.

    Attributes:
        recorded_seq: the seq that the last recorded round has reached.
    """

    def __init__(
        self,
        leader: PchannelLeader,
        starts: Starts,
        portions: Portions,
        on_recorded: Callable[[], None],
    ) -> None:
        self.recorded_seq = 0
        self._gathered: Goal | None = None  # the last goal that rounds have reached
        self._leader = leader
        self._starts = starts
        self._portions = portions
        self._on_recorded = on_recorded
        self._figures = leader.archive.figures
        self._scope = Scope(leader.runtime)
        self._in_flight: deque[asyncio.Task[None]] = deque()
        self._uploads = 0
        self._allowed_uploads = 0  # until the first has ended
        self._has_failed = False
        self._changed = asyncio.Event()
        self._options_ms = float("-inf")  # when the log's options were last read

    def wake(self) -> None:
        """Note that the goal may have moved."""
        if self._next_goal() is not None:
            self._changed.set()

    async def wait_for_work(self) -> None:
        """Return once something is due."""
        while self._next_goal() is None:
            await self._wait()

    async def run(self) -> None:
        """Run rounds until all that is due is recorded.

        Raises: Refused, WoodpeckerError: a round failed, and the later ones were given up.
        """
        fetching = self._leader.context.archive_budget.fetching
        while True:
            try:
                async with aclosing(LogScan(self._leader, fetching)) as scan:
                    return await self._run(scan)
            except NotLinked as error:
                _log.info("%s: %s", self._leader.name, error)

    async def _run(self, scan: LogScan) -> None:
        in_flight, unrecorded = self._in_flight, Unrecorded(self._leader.sequencer.fold)
        try:
            while (goal := self._next_goal()) is not None or in_flight:
                may_upload = self._uploads < self._most_uploads and not self._has_failed
                if in_flight and in_flight[0].done():
                    in_flight.popleft().result()
                elif goal is not None and may_upload and unrecorded.has_room(len(in_flight)):
                    await self._begin_round(goal, scan, unrecorded)
                else:
                    await self._wait()
        except Exception:
            self._gathered, self._allowed_uploads = None, 1
            raise
        finally:
            await self._scope.clear()
            in_flight.clear()
            self._has_failed = False
            self._figures.gathered(self.recorded_seq)

    @property
    def _most_uploads(self) -> int:
        has_backlog = self._figures.reread_bytes > 0
        return self._allowed_uploads or pacing.first_uploads(has_backlog=has_backlog)

    def _next_goal(self) -> Goal | None:
        goal = self._portions.goal
        return None if goal is self._gathered else goal

    async def _wait(self) -> None:
        self._changed.clear()
        await self._changed.wait()

    async def _begin_round(self, goal: Goal, scan: LogScan, unrecorded: Unrecorded) -> None:
        """Gather a round, and start the task that finishes it."""
        leader, budget = self._leader, self._leader.context.archive_budget
        await self._follow_options()
        if leader.sequencer.acked < goal.seq:
            await leader.settled()
        pace = ArchivePace(leader.runtime, budget, Work.COPYING)
        with ExitStack() as stack:
            round_ = stack.enter_context(Round(leader, self._starts, pace, goal, unrecorded))
            object_bytes = leader.settings.archive_object_bytes
            reservation = await leader.context.budget.memory.acquire(
                Purpose.ARCHIVING, self._portions.round_objects * object_bytes
            )
            upload = stack.enter_context(ExitStack())
            upload.callback(reservation.release)
            await self._gather(round_, scan, reservation)
            reservation.shrink()
            objects = math.ceil(reservation.size_bytes / object_bytes)
            # A segment takes more rounds than may upload at once, and these wait for its end.
            if not round_.has_links:
                self._uploads += objects
                upload.callback(self._end_upload, objects)
            held = stack.pop_all()

        def on_done(_: object) -> None:
            held.close()
            self._figures.rounds -= 1
            self._changed.set()

        self._figures.rounds += 1
        previous = self._in_flight[-1] if self._in_flight else None
        work = self._finish(round_, objects, upload, previous)
        self._in_flight.append(self._scope.task(work, f"a round of {leader.name}"))
        # Unlike a `finally` in the task, this also runs if it is cancelled before its first step.
        self._in_flight[-1].add_done_callback(on_done)

    async def _gather(self, round_: Round, scan: LogScan, memory: WorkReservation) -> None:
        try:
            await self._leader.disk.check_round()
            await round_.gather(scan, memory)
        except Exception:
            # Otherwise the rounds before a damaged block would be given up at every attempt.
            await asyncio.gather(*self._in_flight, return_exceptions=True)
            raise
        self._figures.gathered(round_.end_seq)
        if round_.end_seq >= round_.goal.seq:
            self._gathered = round_.goal

    async def _finish(
        self, round_: Round, objects: int, upload: ExitStack, previous: asyncio.Task[None] | None
    ) -> None:
        leader, now_ms = self._leader, self._leader.runtime.monotonic_ms
        with upload:
            try:
                await round_.link()
                begun_ms, at_once = now_ms(), self._most_uploads
                await round_.upload(at_once)
            except Exception:
                # Later rounds could not be recorded, so none begins while earlier ones finish.
                self._has_failed = True
                raise
            self._allowed_uploads = pacing.uploads_after(
                self._most_uploads,
                (now_ms() - begun_ms) / math.ceil(objects / at_once),
                is_local=bool(leader.disk.directory),
            )
        if previous is not None:
            await previous
        await self._wait_for_followers(round_)
        await round_.record()
        self.recorded_seq = round_.end_seq
        self._figures.recorded(round_.end_seq, round_.read_bytes)
        self._on_recorded()

    async def _wait_for_followers(self, round_: Round) -> None:
        """Delay the record while consumers may still find its messages in memory.

        In a flood they leave sooner, and waiting longer would use up the rounds that may be in flight.
        """
        leader, most_ms = self._leader, timing.FOLLOWER_MS / LOOKS_PER_DELAY
        # Until the record, the messages take their space twice.
        while not leader.disk.room.is_tight:
            tail = leader.tail.describe(leader.sequencer.acked)
            age_ms = leader.runtime.monotonic_ms() - round_.goal.noted_ms
            delay_ms = timing.record_delay_ms(round_.end_seq, age_ms, tail, leader.settings)
            if delay_ms:
                await leader.runtime.sleep_ms(min(delay_ms, most_ms))
            if delay_ms <= most_ms:
                return

    def _end_upload(self, objects: int) -> None:
        self._uploads -= objects
        self._changed.set()

    async def _follow_options(self) -> None:
        leader, now_ms = self._leader, self._leader.runtime.monotonic_ms()
        if now_ms - self._options_ms >= leader.settings.archive_interval_ms / 2:
            leader.archive.compression = code_of(await LogSpace(leader.writer).compression())
            self._options_ms = now_ms
