"""Frees the space of what a pchannel no longer needs. ``core/archive/freeing.py`` has the rules."""

from collections.abc import Awaitable, Callable
from dataclasses import replace

from woodpecker.log.rules.space import Layout
from woodpecker.log.upkeep.space import LogSpace
from woodpecker.streaming.codec.records import CHECKPOINTS
from woodpecker.streaming.core.archive.freeing import (
    Plan,
    Waiting,
    is_roll_due,
    keeps_old_reserve,
    plan,
)
from woodpecker.streaming.core.archive.rules import (
    has_archive,
    is_archived,
    may_have_objects,
    needed_from,
)
from woodpecker.streaming.core.batch_meta import Limit
from woodpecker.streaming.core.records import CheckpointsRecord
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.upkeep.checkpoints import in_steps, mark_archive
from woodpecker.streaming.node.upkeep.dead_objects import DeadObjects
from woodpecker.streaming.node.upkeep.retention import Retention, layout_of
from woodpecker.streaming.node.upkeep.sharing import FamilyNeeds, OwnNeeds

SHORT_DISK_EVERY_MS = 500.0  # between steps, while much waits to be freed


class Freeing:
    """Trims one leader's log behind its archive, and deletes the objects that are dead.

    The log frees only whole segments, and only behind two checkpoints. So this also closes segments
    and writes empty records, in logs without an archive too. It asks nothing of the store while
    there is nothing to free, apart from the hourly sweep.

    Args:
        checkpoint: saves a checkpoint. It must never run concurrently with ``step``, or it might
            drop the checkpoint on which a trim relies [C59].
        may_checkpoint: returns False while a checkpoint would cost more than a trim is worth.
    """

    def __init__(
        self,
        leader: PchannelLeader,
        retention: Retention,
        checkpoint: Callable[[], Awaitable[object]],
        may_checkpoint: Callable[[], bool],
    ) -> None:
        self._leader = leader
        self._retention = retention
        self._checkpoint = checkpoint
        self._may_checkpoint = may_checkpoint
        self._checkpointing_for = 0  # the trim whose first checkpoint has been written
        self._needs = OwnNeeds(leader)
        self.family = FamilyNeeds(leader)
        self._dead = DeadObjects(leader, self.family)
        self._next_ms = leader.runtime.monotonic_ms() + leader.settings.free_interval_ms
        self._next_sweep_ms = 0.0
        self._stepped_ms = float("-inf")
        self._marked = (False, False)
        self._news_end = 0
        self._seen_end = 0  # the end of the log, as last seen or written here
        self._done: Waiting | None = None  # what was waiting when nothing more could be freed
        self._in_the_way: tuple[int, float] | None = None  # an open segment, and since when
        self._urged_end = 0  # the next step waits for nothing, because the log below this must go

    def is_due(self) -> bool:
        """Return whether it is time for a step, and whether it could achieve anything."""
        if self._marked < self._marks():
            return True
        now_ms = self._leader.runtime.monotonic_ms()
        if now_ms >= self._stepped_ms + SHORT_DISK_EVERY_MS and self._is_hurried():
            return True
        if now_ms < self._next_ms:
            return False
        waiting = self._waiting()
        if self._is_sweep_due() or waiting.unnamed_at or self._are_reports_due():
            return True
        if self._dead.has_work or (waiting.unneeded and waiting != self._done):
            return True
        self._next_ms = now_ms + self._leader.settings.free_interval_ms
        return False

    def urge(self, end: int) -> None:
        """Make a step due that does not wait to close a segment, so that the log below a seq goes."""
        self._urged_end, self._news_end, self._done = end, max(self._news_end, end), None
        self._hurry()

    def sweep_soon(self) -> None:
        """Have the next step list the archive, and ask what the other logs of a split still need."""
        self._next_sweep_ms = 0.0
        self._hurry()

    def has_reported(self, seq: int) -> bool:
        """Whether the other logs of a split can read what this one needed when it ended at a seq."""
        return self._needs.has_published(seq)

    def unneeded(self) -> int:
        """Return the seq below which nobody needs the log."""
        fold = self._leader.sequencer.fold
        if not may_have_objects(fold):
            return self._retention.unneeded
        unneeded = needed_from(fold) if self._follows_archive() else self._retention.unneeded
        return min(fold.low, unneeded)

    def _is_hurried(self) -> bool:
        """Return whether the disk is short, and a step of it waits to be sealed or freed."""
        disk = self._leader.disk
        if not disk.room.is_short:
            return False
        if may_have_objects(self._leader.sequencer.fold):
            self._dead.notice()
        unused_bytes = self._leader.archive.figures.unused_bytes
        # Only a step learns that segments were sealed, and until then room is reserved for them.
        waiting_bytes = max(
            disk.spent_bytes(self.unneeded()) + unused_bytes, disk.layout.unsealed_bytes
        )
        return waiting_bytes >= disk.room.step_bytes

    async def step(self) -> None:
        """Free what may go now, and prepare for the rest. Raises: Refused, WoodpeckerError."""
        leader = self._leader
        self._stepped_ms = leader.runtime.monotonic_ms()
        self._next_ms = self._stepped_ms + leader.settings.free_interval_ms
        urged_end, self._urged_end = self._urged_end, 0
        if is_hurried := self._is_hurried():
            await leader.disk.make_room_for_records()
        has_slices, _ = marks = self._marks()
        if self._marked < marks:
            await self._mark()
        if self._is_sweep_due():
            await self._sweep()
        elif self._are_reports_due():
            await self.family.read()
            await in_steps(leader.runtime, self._dead.noticing_returned())
        await in_steps(leader.runtime, self._dead.noticing())
        waiting, follows_archive = self._waiting(), has_slices and self._follows_archive()
        await leader.settled()
        stored = await leader.context.records.load(CHECKPOINTS.key(leader.log.log_id))
        record = stored.record or CheckpointsRecord()
        layout = await layout_of(leader)
        if may_have_objects(leader.sequencer.fold):
            self._dead.release(layout.safe)
            await self._needs.publish(layout.safe)
        waiting = self._with_unsafe(waiting)
        steps = plan(layout, record, waiting, is_archived=follows_archive)
        if steps.trim_to:
            await self._retention.trim(steps.trim_to, passes_subscriptions=True)
        self._roll_if_due(layout, steps, is_hurried=is_hurried, is_urged=bool(urged_end))
        if keeps_old_reserve(record, urged_end, layout.trim_point) or (
            steps.needs_checkpoint and (urged_end or self._is_worth_checkpoints(steps.free_to))
        ):
            await self._advance_checkpoints(record)
        self._done = None if steps.free_to or steps.needs_roll else waiting

    async def keep_deleting(self) -> None:
        """List and delete objects as the steps ask for it, until cancelled [C550]."""
        await self._dead.run(self._hurry)

    def _hurry(self) -> None:
        self._next_ms = self._leader.runtime.monotonic_ms()

    def _is_sweep_due(self) -> bool:
        leader = self._leader
        is_time = leader.runtime.monotonic_ms() >= self._next_sweep_ms
        return is_time and may_have_objects(leader.sequencer.fold)

    def _are_reports_due(self) -> bool:
        return self.family.is_due(keeps_objects=self._dead.has_lent)

    def _waiting(self) -> Waiting:
        fold = self._leader.sequencer.fold
        if fold.next_seq > self._seen_end:
            self._news_end = self._seen_end = fold.next_seq
        if not may_have_objects(fold):
            return Waiting(unneeded=self._retention.unneeded, news_end=self._news_end)
        self._dead.notice()
        self._needs.notice()
        waiting = Waiting(
            unneeded=self.unneeded(), news_end=self._news_end, trim_limit=self.family.trim_limit
        )
        return self._with_unsafe(waiting)

    def _follows_archive(self) -> bool:
        """Return False if ``Retention`` trims: with no archive, or once it has passed a partial one."""
        fold = self._leader.sequencer.fold
        if not has_archive(fold):
            return False
        return is_archived(fold) or needed_from(fold) >= self._retention.unneeded

    def _with_unsafe(self, waiting: Waiting) -> Waiting:
        """Add the deletions and the report that wait for more of the log to become safe."""
        return replace(
            waiting,
            unnamed_at=max(self._dead.unnamed_at, self._needs.waits_for),
            dead_bytes=self._dead.size_bytes + self._needs.released_bytes,
        )

    def _marks(self) -> tuple[bool, bool]:
        fold = self._leader.sequencer.fold
        return has_archive(fold), is_archived(fold)

    async def _mark(self) -> None:
        """Tell backup programs [C61] and whoever seals the log that it has an archive."""
        leader = self._leader
        _, is_short_lived = marks = self._marks()
        await mark_archive(leader.context.records, leader.log)
        if is_short_lived:
            await LogSpace(leader.writer).mark_short_lived()
        self._marked = marks

    async def _sweep(self) -> None:
        """Look for leftover objects."""
        leader = self._leader
        self._dead.request_sweep()
        fold = leader.sequencer.fold
        if fold.parent or fold.ceded:
            layout = await self.family.update_shared_bytes()
            await in_steps(leader.runtime, self._dead.noticing_returned())
            await self._needs.check_stored(layout)
        self._next_sweep_ms = leader.runtime.monotonic_ms() + leader.settings.sweep_interval_ms

    def _roll_if_due(
        self, layout: Layout, steps: Plan, *, is_hurried: bool, is_urged: bool
    ) -> None:
        if not steps.needs_roll:
            self._in_the_way = None
            return
        now_ms, settings = self._leader.runtime.monotonic_ms(), self._leader.settings
        if self._in_the_way is None or self._in_the_way[0] != layout.open_from:
            self._in_the_way = (layout.open_from, now_ms)
        room = self._leader.disk.room
        if is_roll_due(
            steps.waiting_bytes,
            now_ms - self._in_the_way[1],
            roll_bytes=room.step_bytes if is_hurried else settings.free_roll_bytes,
            patience_ms=0 if is_urged else settings.free_patience_ms,
        ):
            self._leader.writer.roll()

    def _is_worth_checkpoints(self, free_to: int) -> bool:
        """A trim needs two checkpoints, and the second does not wait again."""
        if self._leader.earliest >= self._checkpointing_for:
            if not self._may_checkpoint():
                return False
            self._checkpointing_for = free_to
        return True

    async def _advance_checkpoints(self, record: CheckpointsRecord) -> None:
        """Save a checkpoint, after an empty record if the newest one is at the end of the log."""
        sequencer = self._leader.sequencer
        if record.checkpoints and record.checkpoints[0].seq >= sequencer.fold.next_seq:
            meta = sequencer.write_entry(Limit())
            if meta.seq == self._seen_end:
                self._seen_end = meta.end
        await self._checkpoint()
