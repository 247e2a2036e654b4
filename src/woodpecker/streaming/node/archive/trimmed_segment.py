"""Finds what a log with one channel must archive, so that its removed messages can go."""

from woodpecker.log.upkeep.space import LogSpace
from woodpecker.streaming.core.archive.purging import segment_patience_ms
from woodpecker.streaming.core.archive.retention import start_floor
from woodpecker.streaming.core.archive.rules import is_archived, needed_from
from woodpecker.streaming.node.archive.rounds import Goal
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.locating import low_at
from woodpecker.streaming.node.upkeep.checkpoints import mark_archive


class TrimmedSegment:
    """Watches the segment of one removed message until it can go, and then that of the newest."""

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._fold = leader.sequencer.fold
        self._space = LogSpace(leader.writer)
        self._watched = -1  # the seq of that message
        self._due_ms: float | None = None  # None once its segment can go
        self._needed = -1  # from where the log was needed when that segment was last looked up
        self._is_first_look = True

    def last_removed(self) -> int | None:
        """Return the seq of the last removed message, unless there is none or the log is archived."""
        for vcid, channel in () if is_archived(self._fold) else self._fold.vchannels.items():
            start = self._leader.starts.durable(vcid)
            if channel.trim_before and (start.offset or not start.is_exact):
                return start.removed_end.seq - (start.removed_end.index == 0)
        return None

    async def goal(self) -> Goal | None:
        """Return how far the log must be copied now, if at all. Raises: Refused, WoodpeckerError."""
        leader, now_ms = self._leader, self._leader.runtime.monotonic_ms()
        is_inherited, self._is_first_look = self._is_first_look, False
        if (last := self.last_removed()) is None:
            return None
        (vcid,) = self._fold.vchannels
        needed = max(leader.earliest, needed_from(self._fold))
        if self._due_ms is not None and (needed != self._needed or now_ms >= self._due_ms):
            end = await self._space.segment_end(self._watched)
            self._needed = needed
            if end is not None and end <= needed:
                self._due_ms = None
            elif now_ms >= self._due_ms:
                return await self._next_goal(vcid, needed)
        if self._due_ms is None and last > self._watched:
            wait_ms = segment_patience_ms(leader.settings, is_inherited=is_inherited)
            self._watched, self._due_ms = last, now_ms + wait_ms
        return None

    async def _next_goal(self, vcid: int, needed: int) -> Goal | None:
        leader = self._leader
        kept = await low_at(leader, max(needed, start_floor(self._fold)))
        first_end = await self._space.segment_end(needed)
        if first_end is not None and first_end <= kept:
            # Whole segments are about to be trimmed, and a round would read through them in vain.
            return None
        # A transaction that begins in the watched segment keeps it until its commit is copied too.
        end = await self._space.segment_end(
            max(self._watched, self._fold.archives.of(vcid).end_seq)
        )
        if end is None:
            leader.writer.roll()
            return None
        await mark_archive(leader.context.records, leader.log)
        low, now_ms = await low_at(leader, end), leader.runtime.monotonic_ms()
        return Goal(seq=end, low=low, offsets={vcid: 0}, noted_ms=now_ms, is_partial=True)
