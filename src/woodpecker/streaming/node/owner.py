"""Drives the state machine in ``core/cluster/owner.py``, which opens and closes a pchannel on this node."""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from typing import Any

from woodpecker import Log, LogWriter
from woodpecker.base.host.garbage import GARBAGE
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import (
    Conflict,
    Corrupt,
    LogEnded,
    NotFound,
    NotWritten,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.read.retry_budget import Patience
from woodpecker.log.rules.staleness import StaleMetadata, stale_error
from woodpecker.log.upkeep.space import LogSpace
from woodpecker.observability import names
from woodpecker.observability.names import Counter, Histogram
from woodpecker.streaming.codec.records import PCHANNELS
from woodpecker.streaming.core.backup.history import History
from woodpecker.streaming.core.cluster import owner as machine
from woodpecker.streaming.core.cluster.owner import STOPPED_FOR_SPLIT, Event, SplitState, State
from woodpecker.streaming.core.cluster.traffic import LogTraffic
from woodpecker.streaming.core.features import LEVEL, level_problem
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.splits.layout import LayoutRecord, splits_of
from woodpecker.streaming.core.splits.slots import Cession
from woodpecker.streaming.core.write.session_room import SESSION_BYTES
from woodpecker.streaming.core.write.ticks import minutes_ahead
from woodpecker.streaming.frames import BlockedLetters, PchannelStatus
from woodpecker.streaming.metadata.features import find_level
from woodpecker.streaming.node.archive.slowing import NAMED_TOPICS
from woodpecker.streaming.node.journal_proofs import wait_for_old_lease
from woodpecker.streaming.node.leader import NodeContext, PchannelLeader
from woodpecker.streaming.node.read.lineage import open_lineage
from woodpecker.streaming.node.splitting import Splitting, delete_cancelled_children, settled_layout
from woodpecker.streaming.node.told_clock import MOST_JUMP_US
from woodpecker.streaming.node.upkeep.checkpoints import (
    ReplayProgress,
    fold_rest,
    in_steps,
    load_checkpoint,
)
from woodpecker.streaming.node.upkeep.forks import load_history, save_fork
from woodpecker.streaming.node.upkeep.offset_index import OffsetIndex
from woodpecker.streaming.node.upkeep.restore import Restoring
from woodpecker.streaming.node.upkeep.scheduler import Upkeep
from woodpecker.streaming.requests.erasure import ScrubLog, ScrubState
from woodpecker.streaming.requests.splits import Portion

RETRY_MS = 500.0
KEPT_WRITE_FAULTS = 3
PATIENCE_MS = 30_000.0  # how long an opening retries while a store is unreachable
PROOF_PATIENCE_MS = 5_000.0
SLICE_MEMORY_BYTES = 1_000

_log = logging.getLogger("woodpecker.streaming")


class CannotOpen(Exception):
    """The pchannel cannot be opened. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class _Examine:
    """The effect of checking who owns the log after the writer ended. It yields ``WriterEnded``."""


_Effect = machine.Effect | _Examine
_REASONS: dict[type[Event], str] = {
    machine.AssignAsked: "released",
    machine.ReleaseAsked: "released",
    machine.WriterEnded: "lost",
    machine.Broke: "failed",
}
# This member may be the only one that cannot read the log, so it lets another one try.
_REPLAYING = Patience(limit_ms=PATIENCE_MS, outwaits_outages=False)
_RESTING = (State.IDLE, State.CLOSED, State.FAILED)


def _check_splits(pchannel: str, fold: Fold, layout: LayoutRecord) -> None:
    """Raise StaleMetadata if a log has ceded partitions in a split that the layout lacks [C453]."""
    for cession in fold.ceded[len(splits_of(layout, pchannel)) :]:
        raise stale_error(
            f"the split of {pchannel} into {cession.child} is unknown", where=pchannel
        )


class PchannelOwner:
    """Opens and closes one pchannel on this node to match the newest Assign or Release request.

    The state machine in ``core/cluster/owner.py`` decides what to do. One task carries out its effects in
    order, and a Stop effect cancels the effect in progress. While the pchannel is open, a
    ``PchannelLeader`` serves it.

    Args:
        log_name: the name of the log that stores the pchannel.
        on_change: called when ``status`` may have changed.
        find_blocked: returns the dead letters that a leader's queues cannot send.
    """

    def __init__(
        self,
        context: NodeContext,
        name: str,
        log_name: str,
        on_change: Callable[[], None],
        find_blocked: Callable[[PchannelLeader], Sequence[BlockedLetters]],
    ) -> None:
        self.name = name
        self.log_name = log_name
        self.machine = machine.OwnerState()
        self.leader: PchannelLeader | None = None  # set while it is starting, serving or closing
        # Why the last few openings could not write to the log. Empty once one has.
        self.write_faults: deque[str] = deque(maxlen=KEPT_WRITE_FAULTS)
        # Why the store or a disk has failed the opening, until one succeeds. Damage does not count.
        self.fault = ""
        # What has ended the writer or holds up the opening, in this term.
        self._cause = ""
        self._context = context
        self._on_change = on_change
        self._find_blocked = find_blocked
        self._progress = ReplayProgress()
        self._unsaved = 0  # entries after the checkpoint that the leader started from
        self._opening_ms = 0.0
        self._level = LEVEL  # the feature level in force
        self.pin = ""  # the mode that the log is pinned to, once its record has been read
        self._has_record = True  # assumed until the pchannel's record has been read
        self._checkpoint: Fold | None = None  # loaded before the previous leader is fenced
        self._log: Log | None = None
        self._log_id = ""  # as the record of the pchannel names it
        self._writer: LogWriter | None = None
        self._upkeep: Upkeep | None = None
        self._splitting: Splitting | None = None
        self._cleanup: asyncio.Task[None] | None = None
        self._effects: deque[_Effect] = deque()
        self._wake = asyncio.Event()
        self._rested = asyncio.Event()
        self._scope = Scope(context.runtime)
        self._work: asyncio.Task[Event | None] | None = None
        self._task = self._scope.loop(self._run, f"owner of {name}")
        self._task.add_done_callback(lambda _: self._rested.set())

    # --- requests from the coordinator ---

    def assign(self, term: int) -> None:
        """Ask to serve the pchannel in ``term``. An older or equal term is ignored."""
        self._tell(machine.AssignAsked(term=term))

    def release(self, term: int) -> None:
        """Ask to stop serving the pchannel in ``term`` or any earlier term."""
        self._tell(machine.ReleaseAsked(term=term))

    def halt(self, reason: str) -> None:
        """Stop opening or serving at once, without a last record or checkpoint [C452]."""
        if self.machine.state is State.SERVING:
            now_ms = int(self._context.runtime.monotonic_ms())
            self._tell(machine.WriterEnded(is_mine=False, monotonic_ms=now_ms))
        else:
            self._tell(machine.Broke(reason=reason))

    def scrub(self, request: ScrubLog) -> ScrubState:
        """Answer for the serving leader. Raises: Unavailable, InvalidRequest."""
        if self._upkeep is None:
            raise Unavailable(f"the leader of {self.name} is still starting: try again")
        return self._upkeep.scrubbing.answer(request)

    async def split(self, portions: Sequence[Portion]) -> None:
        """Split the log of the serving leader, or wait for the split that it has begun.

        Raises: Refused: the split has failed, or may have. InvalidRequest.
        """
        assert self.leader is not None
        if self._upkeep is None:
            raise Unavailable(f"the leader of {self.name} is still starting: try again")
        if self._splitting is None or self._split_state is SplitState.NONE:
            self._splitting = Splitting(self.leader, self._upkeep, portions, self._on_change)
            self._on_change()
        await self._splitting.wait()

    async def rested(self) -> None:
        """Wait until the pchannel is neither opening, serving nor closing, or its task has ended.

        ``asyncio.run`` cancels all tasks when one of them calls ``sys.exit``. Nothing changes the
        state after that, and ``close`` has to stop the leader.
        """
        while self.machine.state not in _RESTING and not self._task.done():
            self._rested.clear()
            await self._rested.wait()

    @property
    def serving(self) -> PchannelLeader | None:
        """The leader that is serving now, if there is one."""
        if self._splitting is not None and self._split_state in STOPPED_FOR_SPLIT:
            return None
        return self.leader if self.machine.state is State.SERVING else None

    @property
    def _split_state(self) -> SplitState:
        return SplitState.NONE if self._splitting is None else self._splitting.state

    @property
    def is_unknown(self) -> bool:
        """Whether the pchannel has no record and is at rest, so this owner can be discarded."""
        return not self._has_record and self.machine.state in _RESTING

    @property
    def status(self) -> PchannelStatus:
        """The status that is reported to coordinators."""
        now, leader = self.machine, self.leader
        status = PchannelStatus(
            pchannel=self.name,
            term=now.term or now.wanted,
            state=now.state,
            done_bytes=self._progress.done,
            total_bytes=self._progress.total,
            reason=self._reason,
            bytes_s=0.0 if self._upkeep is None else float(self._upkeep.bytes_s),
            lag_ms=0 if leader is None else (leader.sequencer.oldest_unacked_us or 0) // 1000,
            memory_bytes=0 if leader is None else leader.memory_bytes,
            vchannels=0 if leader is None else len(leader.sequencer.fold.vchannels),
            vchannels_limit=self._context.settings.vchannels_per_pchannel,
            messages_s=0 if leader is None else leader.counts.messages_s,
            delivered_s=0 if leader is None else leader.counts.delivered_s,
            ticks_ahead_min=0
            if leader is None
            else minutes_ahead(leader.sequencer.clock_us, self._context.runtime.now_us()),
        )
        if leader is None:
            return status
        archive = leader.archive.figures
        return replace(
            status,
            archive_bytes=archive.stored_bytes,
            archive_backlog_bytes=archive.backlog_bytes,
            archive_lag_ms=archive.lag_ms,
            slowed_channels=tuple(archive.slowed_topics[:NAMED_TOPICS]),
            slowed_count=len(archive.slowed_topics),
            slowed_bytes_s=archive.slowed_bytes_s,
            slowed_by_disk=archive.slowed_by_disk,
            disk=leader.disk.status,
            holders=() if self._upkeep is None else self._upkeep.holders,
            unadopted=0 if self._upkeep is None else self._upkeep.unadopted,
            passed_replicas=() if self._upkeep is None else sorted(self._upkeep.passed_replicas),
            with_dead_letters=() if self._upkeep is None else self._upkeep.with_dead_letters(),
            blocked_letters=() if self.serving is None else self._find_blocked(leader),
            splits=len(leader.layout.splits),
            split_state=self._split_state,
            revision=leader.sequencer.acked + leader.earliest,
        )

    @property
    def _reason(self) -> str:
        """Why the log takes no writes, in the store's own words if there are any."""
        reason = self.machine.reason
        if self._cause and reason in ("", machine.WRITER_ENDED):
            return self._cause
        return reason or ("" if self.leader is None else self.leader.sequencer.refused)

    @property
    def waited_ms(self) -> float:
        """For how long the opening, or else the oldest unacknowledged write, has been waiting."""
        if self.leader is not None:
            return (self.leader.sequencer.oldest_unacked_us or 0) / 1000
        is_opening = self.machine.state in (State.OPENING, State.REPLAYING)
        return self._context.runtime.monotonic_ms() - self._opening_ms if is_opening else 0.0

    @property
    def traffic(self) -> LogTraffic | None:
        """What the log has received and served in the last second, or None if it was idle."""
        if self.leader is None or self._upkeep is None:
            return None
        traffic = self.leader.counts.last_second
        return None if traffic.is_idle else traffic

    async def close(self) -> None:
        """Stop at once, in any state. Acknowledged data is safe.

        For a graceful shutdown, call ``release`` first.
        """
        await self._scope.close()
        await self._stop_leader(graceful=False)

    # --- the state machine ---

    def _tell(self, event: Event) -> None:
        term = self.machine.term
        self.machine, effect = machine.step(self.machine, event)
        if self.machine.term != term or isinstance(effect, machine.Serve):
            self._cause = ""
        if isinstance(effect, machine.ReadRecord):
            self._opening_ms = self._context.runtime.monotonic_ms()
        reason = _REASONS.get(type(event))
        if isinstance(effect, machine.Stop) and reason is not None:
            self._context.observer.count(Counter.STREAM_TERM_CHANGES, reason=reason)
        if effect is not None:
            self._effects.append(effect)
            if isinstance(effect, machine.Stop) and self._work is not None:
                self._work.cancel()
            self._wake.set()
        if self.machine.state in _RESTING:
            self._rested.set()
        self._on_change()

    async def _run(self) -> None:
        while True:
            while not self._effects:
                self._wake.clear()
                await self._wake.wait()
            effect = self._effects.popleft()
            name = f"{type(effect).__name__} of {self.name}"
            self._work = self._scope.task(self._carry_out(effect), name)
            outcome = (await asyncio.gather(self._work, return_exceptions=True))[0]
            self._work = None
            if isinstance(outcome, Exception):
                _log.error("%s failed", name, exc_info=outcome)
                self._tell(machine.Broke(reason=f"internal error: {outcome!r}"))
                if isinstance(effect, machine.Stop):
                    self._tell(machine.Stopped())
            elif outcome is not None and not isinstance(outcome, BaseException):
                self._tell(outcome)

    async def _carry_out(self, effect: _Effect) -> Event | None:
        try:
            match effect:
                case machine.ReadRecord(term=term):
                    return await self._retry_while_unavailable(lambda: self._read_record(term))
                case machine.OpenWriter(term=term):
                    return await self._retry_while_unavailable(lambda: self._open_writer(term))
                case machine.Replay(term=term):
                    return await self._replay(term)
                case machine.Serve():
                    self._serve()
                case machine.Stop(graceful=graceful):
                    await self._stop_leader(graceful=graceful)
                    return machine.Stopped()
                case _Examine():
                    return await self._check_ownership()
        except CannotOpen as error:
            _log.error("%s cannot be opened: %s", self.name, error)
            if isinstance(cause := error.__cause__, StaleMetadata):
                await self._context.stamps.report(str(cause))
            elif isinstance(cause, Corrupt):
                self._context.observer.event(names.Event.CORRUPT, log=self.name, where=cause.where)
                self.fault = ""
            elif cause is not None:
                self.fault = str(error)
            return machine.Broke(reason=str(error))
        return None

    async def _retry_while_unavailable(self, work: Callable[[], Awaitable[Event]]) -> Event:
        """Run ``work``, retrying for up to 30 s while a store is unreachable. Raises: CannotOpen."""
        runtime = self._context.runtime
        until_ms, has_warned = runtime.monotonic_ms() + PATIENCE_MS, False
        while True:
            try:
                return await work()
            except Unavailable as error:
                self.fault = self._cause = str(error)
                if runtime.monotonic_ms() >= until_ms:
                    raise CannotOpen(str(error)) from error
                if not has_warned:
                    has_warned = True
                    _log.warning("%s cannot be opened yet; retrying: %s", self.name, error)
            except WoodpeckerError as error:
                raise CannotOpen(str(error)) from error
            await runtime.sleep_ms(RETRY_MS)

    # --- opening ---

    async def _read_record(self, term: int) -> Event:
        """Check the assignment, the feature level and the clock, and load the checkpoint.

        All of this happens before the previous leader is fenced.
        """
        context = self._context
        seen, self._level = await asyncio.gather(
            context.records.load(PCHANNELS.key(self.name)), find_level(context.records)
        )
        record = seen.record
        self._has_record = record is not None
        owner = None if record is None else record.owner
        is_mine = (
            record is not None
            and owner is not None
            and (record.term, owner.node, owner.incarnation)
            == (term, context.node, context.incarnation)
        )
        if record is None or not is_mine:
            return machine.RecordRead(is_mine=False, term=0 if record is None else record.term)
        self.log_name, self.pin, self._log_id = record.log, record.mode, record.log_id
        context.stamps.assignment = record
        if problem := level_problem(self._level):
            raise CannotOpen(problem)
        log, _ = await asyncio.gather(
            context.client.open_log(self.log_name), context.stamps.check()
        )
        self._log = log
        self._checkpoint = await load_checkpoint(context.records, log, context.runtime)
        self._check_clock()
        return machine.RecordRead(is_mine=True, term=term)

    def _check_clock(self) -> None:
        """Raise CannotOpen if this node's clock has just jumped, because no term may start from it."""
        if jumped_us := self._context.clock.jumped_us:
            raise CannotOpen(
                f"this node's clock has just jumped by {jumped_us / 1e6:.0f} s: it cannot become a leader until the "
                "coordinators have checked its clock"
            )

    async def _open_writer(self, term: int) -> Event:
        assert self._log is not None
        # If another program has filled the disk, this frees the room for a new segment.
        await self._context.disks.lend_if_exhausted("")
        try:
            self._writer = await self._log.open_writer(claim=(term, self._context.incarnation))
        except (Conflict, LogEnded, NotFound) as error:
            _log.warning("%s: the log refuses term %d: %s", self.name, term, error)
            return machine.ClaimRefused()
        return machine.WriterOpened()

    async def _replay(self, term: int) -> Event:
        """Fold the log up to its end, create the leader and write the term record."""
        assert self._log is not None
        assert self._writer is not None
        fold = self._checkpoint or Fold()
        self._checkpoint = None
        self._progress = ReplayProgress()
        try:
            is_other_log = self._log.log_id != self._log_id
            await wait_for_old_lease(self._context, self._writer, is_other_log=is_other_log)
            earliest, history, layout = await asyncio.gather(
                self._log.earliest(),
                load_history(self._log),
                settled_layout(self._context.records, self.name),
            )
            has_loss = LogSpace(self._writer).ends_at_loss
            if has_loss:
                restoring = Restoring(self._context.records, self._context.runtime)
                await restoring.rewind_after_loss(self._log)
            # The previous leader kept running until it was fenced, and it may have trimmed the log
            # past the checkpoint that was loaded.
            if has_loss or fold.next_seq < earliest:
                fold = await load_checkpoint(
                    self._context.records, self._log, self._context.runtime
                )
            lineage = await open_lineage(self._context.client, layout, self.name, self._log)
            if lineage.ancestors:
                earliest = await lineage.earliest()
            index = OffsetIndex(self._log, fold, lineage)
            end = self._writer.next_seq
            await fold_rest(self._log, fold, end, self._progress, index, patience=_REPLAYING)
            _check_splits(self.name, fold, layout)
            if has_loss:
                fork = await save_fork(self._log, fold, term, is_loss=True)
                history = History((*history.forks, fork))
        except WoodpeckerError as error:
            raise CannotOpen(str(error)) from error
        # The leader indexes the fold, so the rows that children have taken must go first [C205].
        cessions = [split.cession for split in splits_of(layout, self.name)[len(fold.ceded) :]]
        for cession in cessions:
            await in_steps(self._context.runtime, fold.ceding(cession))
        # Check again, because folding takes time.
        self._check_clock()
        self._warn_if_ahead(fold)
        self._context.layouts.note(layout)
        leader = self.leader = PchannelLeader(
            self._context,
            self.name,
            term,
            self._log,
            self._writer,
            fold,
            index,
            earliest,
            self._level,
            history,
            layout,
        )
        return await self._record_term(leader, cessions)

    def _warn_if_ahead(self, fold: Fold) -> None:
        ahead_us = fold.last_tick - self._context.runtime.now_us()
        if ahead_us > MOST_JUMP_US:
            _log.error(
                "%s: its ticks are %d s ahead of this node's clock: an earlier leader's clock was ahead",
                self.name,
                ahead_us // 1_000_000,
            )

    async def _record_term(self, leader: PchannelLeader, cessions: Sequence[Cession]) -> Event:
        # A log's first records after a split deserve a checkpoint, even if it then stays idle.
        is_new_child = 0 < leader.lineage.first_seq == leader.sequencer.fold.next_seq
        self._unsaved = self._progress.total + len(cessions) + is_new_child
        try:
            await leader.record_term(cessions)
        except WoodpeckerError as error:
            _log.warning("%s: its term record was not written: %s", self.name, error)
            self.fault = str(error)
            self.write_faults.append(self.fault)
            return await self._check_ownership()
        self.fault = ""
        self.write_faults.clear()
        return machine.TermRecorded()

    def _serve(self) -> None:
        assert self.leader is not None
        observer, now_ms = self._context.observer, self._context.runtime.monotonic_ms()
        observer.observe(Histogram.STREAM_OPEN, now_ms - self._opening_ms)
        observer.count(Counter.STREAM_TERM_CHANGES, reason="opened")
        self._upkeep = Upkeep(self.leader, self._lost, replayed=self._unsaved)
        if self.leader.layout.cancelled:
            work = delete_cancelled_children(self.leader)
            self._cleanup = self._scope.background(work, f"unused children of {self.name}")
        self._on_change()

    def _lost(self) -> None:
        """Schedule an ownership check after the leader has ended without being asked to."""
        self._effects.append(_Examine())
        self._wake.set()

    async def _check_ownership(self) -> Event:
        """Check whether the manifest still shows this node's claim.

        If the store does not answer in time, assume that it does. The claim is checked again when
        the log is reopened [C24].
        """
        runtime = self._context.runtime
        until_ms = runtime.monotonic_ms() + PROOF_PATIENCE_MS
        is_mine = True
        while self._writer is not None:
            try:
                is_mine = await self._writer.still_owner()
                break
            except NotFound:
                is_mine = False
                break
            except WoodpeckerError:
                if runtime.monotonic_ms() >= until_ms:
                    break
            await runtime.sleep_ms(RETRY_MS)
        if ended := self.fault or (self.leader and self.leader.sequencer.ended):
            self._cause = f"{machine.WRITER_ENDED}: {ended}"
        return machine.WriterEnded(is_mine=is_mine, monotonic_ms=int(runtime.monotonic_ms()))

    # --- stopping ---

    async def _stop_leader(self, *, graceful: bool) -> None:
        """Stop the leader and drop all of its state [C29]. Errors from the stores are ignored."""
        leader, writer, upkeep = self.leader, self._writer, self._upkeep
        if leader is not None:
            leader.stop_admitting("this owner leaves")
        if self._splitting is not None:
            await self._splitting.stop()
            graceful = graceful and self._split_state not in STOPPED_FOR_SPLIT
        if self._cleanup is not None:
            await cancel_and_wait(self._cleanup)
        if upkeep is not None:
            await upkeep.stop()
        if graceful and leader is not None:
            await self._within_patience(self._leave(leader, upkeep))
        if writer is not None:
            await self._within_patience(writer.close())
        if leader is not None:
            leader.sequencer.end(NotWritten("this owner leaves"))
            leader.leave(max(self.machine.wanted, leader.term))
            await leader.close()
            fold = leader.sequencer.fold
            GARBAGE.size_bytes += SLICE_MEMORY_BYTES * fold.archives.count_slices()
            GARBAGE.size_bytes += SESSION_BYTES * len(fold.kafka_sessions)
        self.leader = self._writer = self._upkeep = self._log = None
        self._splitting = self._cleanup = None
        self._progress = ReplayProgress()

    async def _leave(self, leader: PchannelLeader, upkeep: Upkeep | None) -> None:
        """Write the close record, then save a checkpoint and close the writer concurrently."""
        await leader.record_close()
        if upkeep is None:
            return  # it has never served
        await asyncio.gather(
            upkeep.write_checkpoint(), leader.writer.close(), return_exceptions=True
        )

    async def _within_patience(self, work: Coroutine[Any, Any, Any]) -> None:
        """Run a shutdown step for at most ``release_timeout_ms`` and ignore its failure.

        The coordinator waits no longer than that, and the next leader's fence stops this writer.
        """
        with contextlib.suppress(WoodpeckerError, Refused, TimeoutError):
            async with asyncio.timeout(self._context.settings.release_timeout_ms / 1000):
                await work
