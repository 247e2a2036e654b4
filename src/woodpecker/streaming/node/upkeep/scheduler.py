"""Schedules a leader's background work: clock, timeouts, rates, checkpoints and retention."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import chain

from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.waves import both
from woodpecker.errors import WoodpeckerError
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.rules.store_errors import kind_of
from woodpecker.log.write.writer import pacer_of
from woodpecker.observability.names import Counter
from woodpecker.streaming.core.access.grants import possible_topic
from woodpecker.streaming.core.archive.checkpoint_pace import is_affordable
from woodpecker.streaming.core.memory import Purpose, part_bytes
from woodpecker.streaming.core.records import CheckpointsRecord
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.write import rates
from woodpecker.streaming.core.write.session_room import room_of
from woodpecker.streaming.frames import RetentionHolder
from woodpecker.streaming.node.archive.archiver import Archiver
from woodpecker.streaming.node.archive.slowing import SlowedTopics
from woodpecker.streaming.node.holders import find_holders, has_passed_replica, resume_removals
from woodpecker.streaming.node.holds import count_unadopted
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.figures import keep_measuring_queues
from woodpecker.streaming.node.upkeep.checkpoints import (
    name_of,
    sweep_checkpoints,
    write_checkpoint,
)
from woodpecker.streaming.node.upkeep.disk_watch import DiskWatch
from woodpecker.streaming.node.upkeep.freeing import Freeing
from woodpecker.streaming.node.upkeep.retention import Retention, layout_of
from woodpecker.streaming.node.upkeep.scrubbing import Scrubbing
from woodpecker.streaming.node.write.pressure import loads_of, spacing_bytes

LOOK_MS = 1000.0
SUBSCRIPTIONS_MS = 30_000.0
NAMED_HOLDERS = 5
MOST_PASSED = 100
NAMED_WITH_LETTERS = 32
SLICE_ROW_BYTES = 100
# In a bucket, a checkpoint is also due once the number of channels has changed by this many, and
# by this share. Channels are created in small blocks, each of which costs a successor a request.
UNSAVED_CHANNELS, UNSAVED_SHARE = 512, 1 / 16

_log = logging.getLogger("woodpecker.streaming")


class Upkeep:
    """Runs the background tasks of one leader. Stop it before closing the leader.

    Args:
        on_lost: called once if the leader ends without being asked to.
        replayed: the number of entries that the leader found after the newest checkpoint.
    """

    def __init__(
        self, leader: PchannelLeader, on_lost: Callable[[], None], *, replayed: int
    ) -> None:
        self._leader = leader
        self._on_lost = on_lost
        # A term record alone is not worth a checkpoint, which leaves a revision in etcd.
        self._idle_seq = 0 if replayed else leader.sequencer.fold.next_seq
        self._saved_seq = 0  # the seq of the newest checkpoint that this leader wrote
        self._saved_bytes = 0
        self._first_seq = leader.sequencer.fold.next_seq
        self._unsaved_from = self._first_seq - replayed, leader.runtime.monotonic_ms()
        self._saved_channels = len(leader.sequencer.fold.vchannels)
        # The size of the newest checkpoint. It is estimated until this leader has written one.
        self._checkpoint_bytes = SLICE_ROW_BYTES * leader.sequencer.fold.archives.count_slices()
        # The highest seq that a leftover checkpoint can have, or None once all have been swept.
        self._leftover_seq: int | None = leader.sequencer.fold.next_seq - 1
        self._changed_ms: float | None = None  # when unsaved changes were first noticed
        self._retention = Retention(leader)
        self._freeing = Freeing(leader, self._retention, self._save_checkpoint, self._may_free)
        self.bytes_s = self.uncheckpointed_bytes = 0
        self.holders: tuple[RetentionHolder, ...] = ()
        self.passed_replicas: set[int] = set()
        leader.starts.watchers.append(self._look_for_passed_replica)
        self.unadopted = 0
        self._cursor_lag = 0  # in entries
        self._said = ""  # the last error logged by _save, so that it is not logged again
        self._count_sessions(None)
        # No leader may serve without its upkeep.
        self._scope = Scope(leader.runtime, on_failure=leader.sequencer.end_after_bug)
        self._saving: asyncio.Task[None] | None = None
        self._slowed = SlowedTopics(leader)
        self._archiver = Archiver(leader)
        self._disk = DiskWatch(leader, self._freeing.unneeded, self._hurry)
        self.scrubbing = Scrubbing(leader, self._archiver, self._freeing)
        self._start_tasks()

    def _start_tasks(self) -> None:
        leader, archiver = self._leader, self._archiver
        self._start(leader.timers.run, "transaction timers")
        self._start(self._run, "upkeep")
        self._start(archiver.keep_checking, "archive checks")
        self._start(archiver.keep_following, "archive portions")
        self._start(archiver.keep_copying, "archive rounds")
        self._start(archiver.keep_merging, "archive merges")
        self._start(archiver.keep_compacting, "compactions")
        self._start(archiver.keep_short_lags, "compaction lags")
        self._start(self._tend_subscriptions, "subscriptions")
        self._start(self._freeing.keep_deleting, "deletions")
        self._start(self.scrubbing.run, "scrubbing")
        self._start(self._disk.run, "disk")
        self._scope.loop(self._watch, f"end of {leader.name}")
        if not leader.counts.is_silent:
            self._start(partial(keep_measuring_queues, leader), "queue metrics")

    async def stop(self) -> None:
        """Cancel all tasks and stop counting the pchannel's stored bytes and sessions."""
        await self._scope.close()
        self._leader.archive.figures.close()
        self._leader.disk.close()
        self._leader.context.quotas.forget(self._leader.name)
        self._leader.context.sessions.forget(self._leader.name)

    async def write_checkpoint(self) -> CheckpointsRecord | None:
        """Save the current fold once it is acknowledged. Return None if nothing has changed.

        Raises: Refused, WoodpeckerError: the checkpoint was not saved.
        """
        leader = self._leader
        fold = leader.sequencer.fold.copy()
        # The fold already contains the batches that are still in flight.
        written = leader.written_bytes + leader.sequencer.queued_bytes
        if fold.next_seq == self._saved_seq:
            return None
        leader.index.cut(fold)
        await leader.settled()
        safe = (await layout_of(leader)).safe
        token = leader.runtime.token()
        await leader.index.save(fold, token=token)
        name = name_of(fold.next_seq, token)
        writing = write_checkpoint(
            leader.context.records,
            leader.log,
            leader.runtime,
            fold,
            name,
            is_first=not self._saved_seq,
            safe=safe,
            on_leftovers=self._sweep_again,
        )
        # A handover waits for this call, so the deletion does not precede the upload.
        record, _ = await both(writing, leader.index.drop_trimmed(leader.earliest))
        self._saved_seq, self._saved_bytes = fold.next_seq, written
        self._saved_channels = len(fold.vchannels)
        self._unsaved_from = fold.next_seq, leader.runtime.monotonic_ms()
        self._checkpoint_bytes = record.checkpoints[0].size
        leader.counts.add(Counter.STREAM_CHECKPOINTS)
        return record

    def _sweep_again(self) -> None:
        self._leftover_seq = self._leader.sequencer.fold.next_seq

    def _start(self, work: Callable[[], Awaitable[None]], what: str) -> None:
        async def until_the_end() -> None:
            try:
                await work()
            except Refused, WoodpeckerError:
                # The end of the leader fails whatever waits for it.
                if self._leader.refusal is None:
                    raise

        self._scope.background(until_the_end(), f"{what} of {self._leader.name}")

    async def _watch(self) -> None:
        await self._leader.ended.wait()
        self._on_lost()

    async def _run(self) -> None:
        leader = self._leader
        before = leader.written_bytes
        while True:
            await leader.runtime.sleep_ms(LOOK_MS)
            leader.sequencer.adjust_clock(leader.context.clock.agreed_us)
            self.bytes_s, before = leader.written_bytes - before, leader.written_bytes
            self.uncheckpointed_bytes = leader.written_bytes - self._saved_bytes
            # No checkpoint can cover the last second yet, so that says nothing about their speed.
            overdue_bytes = self.uncheckpointed_bytes - self.bytes_s
            loads = loads_of(leader, overdue_bytes, self._checkpoint_bytes)
            leader.set_rate(rates.step(leader.rate, loads, measured_bytes_s=self.bytes_s))
            leader.sweep_sessions()
            self._count_sessions(leader.session_room)
            self._show()
            self._slowed.look()
            self._disk.wake_if_on_disk()
            if leader.counts.messages_s:
                leader.context.archive_budget.note_producer(leader.runtime.monotonic_ms() + LOOK_MS)
            await leader.context.quotas.count_stored_bytes(
                leader.name, leader.sequencer.fold, leader.earliest, leader.sequencer.age_clock_us,
                leader.subscriptions.lowest,
            )  # fmt: skip
            self._save_if_due()

    def _hurry(self) -> None:
        self._archiver.hurry()
        self._save_if_due()

    def _save_if_due(self) -> None:
        if self._saving is None and (
            self._is_save_due() or self._retention.is_due() or self._freeing.is_due()
        ):
            leader = self._leader
            self._saving = self._scope.background(self._save(), f"checkpoint of {leader.name}")

    def with_dead_letters(self) -> tuple[str, ...]:
        """Name one partition of each of the first few channels whose queues may have letters.

        A queue that has given up no job comes last. It has letters only if it was created again.
        """
        fold, names = self._leader.sequencer.fold, dict[str, str]()
        failed = (key for key, row in fold.queues.items() if row.dead)
        for vcid, _ in chain(failed, fold.queues):
            if channel := fold.vchannels.get(vcid):
                names.setdefault(possible_topic(channel.name) or channel.name, channel.name)
                if len(names) == NAMED_WITH_LETTERS:
                    break
        return tuple(names.values())

    def _look_for_passed_replica(self, vcid: int) -> None:
        if len(self.passed_replicas) < MOST_PASSED and has_passed_replica(self._leader, vcid):
            self.passed_replicas.add(vcid)

    async def _tend_subscriptions(self) -> None:
        """Finish the migration of the subscriptions to the log, and measure what they hold."""
        leader, subscriptions = self._leader, self._leader.subscriptions
        needs_positions = not leader.counts.is_silent
        while True:
            try:
                await subscriptions.finish_migration()
                if needs_positions:
                    await subscriptions.load()
                    needs_positions = False
                self.unadopted = count_unadopted(leader)
                await resume_removals(leader)
                self.passed_replicas.clear()
                for vcid in {vcid for vcid, _ in leader.sequencer.fold.holds}:
                    self._look_for_passed_replica(vcid)
                self.holders = tuple((await find_holders(leader))[:NAMED_HOLDERS])
            except (WoodpeckerError, Refused) as error:
                if leader.refusal is None:
                    _log.warning("%s: cannot read or migrate subscriptions: %s", leader.name, error)
            if not leader.counts.is_silent:
                self._cursor_lag = subscriptions.largest_lag()
            await leader.runtime.sleep_ms(SUBSCRIPTIONS_MS)

    def _count_sessions(self, room_before: int | None) -> None:
        leader = self._leader
        leader.session_room = leader.context.sessions.report(
            leader.name,
            len(leader.sequencer.fold.kafka_sessions),
            part_bytes(leader.settings.budget_bytes, Purpose.SESSIONS),
            room_before,
        )

    def _show(self) -> None:
        leader = self._leader
        leader.archive.figures.count()
        leader.key_tables.recount_verdicts()
        leader.counts.tell()
        if not leader.counts.is_silent:
            leader.counts.show_archive(leader.archive.figures, leader.archive.written_bytes)
            leader.counts.show_disk(leader.disk.status, leader.disk.reserve_bytes)
            leader.counts.show_credit(leader.credits.extra_bytes)
            leader.counts.show_recent_keys(leader.key_tables.size)
            leader.counts.show_outlines(leader.outlines.size)
            leader.counts.show(
                leader.sequencer.fold,
                leader.sequencer.ticks,
                leader.rate,
                now_us=leader.runtime.now_us(),
                unsaved_bytes=self.uncheckpointed_bytes,
                checkpoint_bytes=self._checkpoint_bytes,
                cursor_lag=self._cursor_lag,
                tail=leader.listeners.count - leader.reading,
                catchup=leader.reading,
            )
            fold = leader.sequencer.fold
            leader.counts.show_sessions(
                len(fold.kafka_sessions), room_of(fold, leader.session_room)
            )

    def _is_save_due(self) -> bool:
        leader, settings = self._leader, self._leader.settings
        if leader.sequencer.fold.next_seq in (self._saved_seq, self._idle_seq):
            self._changed_ms = None
            return False
        if self._changed_ms is None:
            self._changed_ms = leader.runtime.monotonic_ms()
        paced_bytes = spacing_bytes(self._checkpoint_bytes)
        is_old = leader.runtime.monotonic_ms() - self._changed_ms >= settings.checkpoint_age_ms
        return (
            self.uncheckpointed_bytes >= max(settings.checkpoint_bytes, paced_bytes)
            or (is_old and self._is_affordable())
            or self._has_many_unsaved_channels()
        )

    def _is_affordable(self) -> bool:
        leader, fold = self._leader, self._leader.sequencer.fold
        seq, saved_ms = self._unsaved_from
        return is_affordable(
            len(fold.vchannels),
            entries=fold.next_seq - seq,
            size_bytes=self.uncheckpointed_bytes,
            age_ms=leader.runtime.monotonic_ms() - saved_ms,
            settings=leader.settings,
        )

    def _may_free(self) -> bool:
        """Return whether a trim is worth its checkpoints. Removed messages never wait for that."""
        leader = self._leader
        # Nothing says what earlier leaders have removed.
        removal_end = max(leader.sequencer.fold.changes.removal_end, self._first_seq)
        return removal_end > leader.earliest or leader.disk.room.is_short or self._is_affordable()

    def _has_many_unsaved_channels(self) -> bool:
        leader, saved = self._leader, self._saved_channels
        unsaved = abs(len(leader.sequencer.fold.vchannels) - saved)
        is_many = unsaved >= max(UNSAVED_CHANNELS, saved * UNSAVED_SHARE)
        return is_many and pacer_of(leader.writer).writes_objects

    async def _save_checkpoint(self) -> None:
        try:
            record = await self.write_checkpoint()
        except WoodpeckerError, Refused:
            # The object may have been written without being recorded.
            self._sweep_again()
            raise
        self._changed_ms = None
        if record is None or self._leftover_seq is None:
            return
        # A sweep reaches only below the older checkpoint, so it repeats until that one is past.
        is_past = record.checkpoints[-1].seq > self._leftover_seq
        if await sweep_checkpoints(self._leader.log, record) and is_past:
            self._leftover_seq = None

    async def _save(self) -> None:
        leader = self._leader
        try:
            await leader.follow_level()
            try:
                if self._is_save_due():
                    await self._save_checkpoint()
            except WoodpeckerError:
                # Deleting needs no new checkpoint, and may make the room for one.
                if leader.disk.room.is_tight:
                    await self._free()
                raise
            await self._free()
            self._said = ""
        except (WoodpeckerError, Refused) as error:
            if isinstance(error, StaleMetadata):
                await leader.context.stamps.report(str(error))
            reason = kind_of(error)
            if reason != self._said:
                _log.warning(
                    "%s: a checkpoint or trim failed and will be retried: %s", leader.name, error
                )
            self._said = reason
            await leader.runtime.sleep_ms(LOOK_MS if leader.disk.room.is_tight else 5 * LOOK_MS)
        finally:
            self._saving = None

    async def _free(self) -> None:
        await self._retention.apply()
        if self._freeing.is_due():
            await self._freeing.step()
        await self._leader.drop_trimmed()
