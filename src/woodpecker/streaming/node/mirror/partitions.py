"""Appends to mirrored partitions, describes them, promotes them and reverts that."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from woodpecker.base.runtime.waves import together
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import Corrupt, WoodpeckerError
from woodpecker.streaming.codec.kafka_compression import TooLarge
from woodpecker.streaming.codec.kafka_records import (
    BadBatch,
    OpenBatch,
    check,
    may_be_too_large,
    refusal_of,
    with_span,
)
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.access.shares import Writer
from woodpecker.streaming.core.archive.expiry import first_tick, occupied_bytes
from woodpecker.streaming.core.batch_meta import (
    Gap,
    MirrorComplete,
    MirroredRecords,
    Promote,
    Revert,
)
from woodpecker.streaming.core.features import FINISHES
from woodpecker.streaming.core.mirror.health import decode
from woodpecker.streaming.core.mirror.reverting import judge_revert
from woodpecker.streaming.core.mirror.rules import (
    Copied,
    copy_refusal,
    cut_after_skip,
    judge_promotion,
    with_gaps,
)
from woodpecker.streaming.core.offsets import Offsets
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.tables.finishes import Finish
from woodpecker.streaming.core.tables.mirrors import LastCopy
from woodpecker.streaming.core.write.admission import PRESSED_MS, SPARED_SHARE, ceded, gone
from woodpecker.streaming.node.channel_authorizer import ChannelAuthorizer
from woodpecker.streaming.node.holders import follow_source
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.refusals import refusal_from
from woodpecker.streaming.requests import Done
from woodpecker.streaming.requests.base import DECLARED, members_only
from woodpecker.streaming.requests.mirror import (
    AppendMirrored,
    CopiedRange,
    DescribeMirrored,
    MirroredPartition,
    MirroredPartitions,
    PartitionRequest,
    PromotePartitions,
    RevertPartitions,
)

# A range waits this long for earlier ranges, for room and for quotas. Calls time out after 10 s.
PATIENCE_MS = 4_000
BATCHES_A_TURN = 100


class PartitionRequests:
    """Answers one request at a leader. Create it in the task that serves the caller."""

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._fold = leader.sequencer.fold
        self._caller = ChannelAuthorizer(leader.context.authorizer)
        self._spared_bytes = int(leader.settings.queue_bytes * SPARED_SHARE)
        self._until_ms = leader.runtime.monotonic_ms() + PATIENCE_MS
        self._has_written = False
        self._work = WorkBudget(leader.context.scheduler)

    async def answer(self, request: PartitionRequest) -> MirroredPartitions | Done:
        """Authorize and carry out a request. Raises: Refused, WoodpeckerError."""
        if isinstance(request, PromotePartitions):
            return await self._promote(request)
        if isinstance(request, RevertPartitions):
            return await self._revert(request)
        if isinstance(request, DescribeMirrored):
            await self._look_up(request.vcids)
            states = [self._with_size(self._state(vcid)) for vcid in request.vcids]
        else:
            await self._look_up([copied.vcid for copied in request.ranges])
            states = await together(self._append, request.ranges)
        await self._confirm()
        if self._leader.refusal is not None:
            raise Refused(self._leader.refusal)
        return MirroredPartitions(partitions=states)

    def _check_held(self, vcids: Sequence[int]) -> None:
        """Refuse the whole request if a split has taken a partition, so that it is routed again."""
        for vcid in vcids:
            if refusal := ceded(self._fold, vcid):
                raise Refused(refusal)

    async def _look_up(self, vcids: Sequence[int]) -> None:
        self._check_held(vcids)
        for vcid in vcids:
            await self._caller.look_up(self._leader.context.catalog, self._fold, vcid)

    async def _confirm(self) -> None:
        """Wait until what the fold has shown is durable [C6], and is known to be current [C7]."""
        await self._leader.settled()
        if not self._has_written:
            await self._leader.prove()

    def _state(self, vcid: int) -> MirroredPartition:
        fold = self._fold
        hidden = self._caller.problem(Action.SEE, fold, vcid)
        if vcid not in fold.vchannels or hidden is not None:
            return MirroredPartition(vcid=vcid, refusal=hidden or gone(vcid))
        offsets = fold.offsets.get(vcid, Offsets())
        last = fold.mirrors.get(vcid, fold.promoted_copies.get(vcid, LastCopy()))
        return MirroredPartition(
            vcid=vcid,
            start=offsets.start,
            end=offsets.next,
            is_mirrored=vcid in fold.mirrors,
            promoted_at=fold.promotions.get(vcid, -1),
            copied_ms=last.tick // 1000,
            complete_ms=last.health_code,
            leader_epoch=last.leader_epoch,
        )

    def _with_size(self, state: MirroredPartition) -> MirroredPartition:
        if state.start == state.end:
            return state
        size_bytes = occupied_bytes(self._fold, state.vcid, earliest=0)
        return replace(
            state, size_bytes=size_bytes, oldest_ms=first_tick(self._fold, state.vcid) // 1000
        )

    # --- appending ---

    async def _append(self, copied: CopiedRange) -> MirroredPartition:
        try:
            await self._copy(copied)
        except (Refused, WoodpeckerError) as error:
            refusal = error.refusal if isinstance(error, Refused) else refusal_from(error)
            # Moving the start needs a read, which can meet an outage or a trim of the log.
            if refusal.kind in (ErrorCode.UNAVAILABLE, ErrorCode.OUT_OF_RANGE):
                refusal = replace(refusal, kind=ErrorCode.LATER)
            return replace(self._state(copied.vcid), refusal=refusal)
        return self._state(copied.vcid)

    async def _copy(self, copied: CopiedRange) -> None:
        leader, fold, vcid = self._leader, self._fold, copied.vcid
        if vcid not in fold.vchannels:
            raise Refused(gone(vcid))
        for action in DECLARED[AppendMirrored].actions:
            if refusal := self._caller.problem(action, fold, vcid):
                raise Refused(refusal)
        records = await self._records_of(copied)
        await self._wait_until_admitted(vcid, copied.expected_end, 0)
        # The time follows the records that make it true [C195]. An empty copy lacks no deletion,
        # so its time follows the first record, in case the rest of the range is refused.
        needed = min(1, len(records)) if copied.expected_end <= copied.start else len(records)
        # A mark must be there before the hole to which it refers [C281].
        if not needed or decode(copied.complete_ms).is_marked:
            self._store_health(copied)
        for number, (offset, body, payload) in enumerate(records, 1):
            await self._wait_until_admitted(vcid, offset, len(payload))
            leader.write_record(body, vcid=vcid, payload=payload)
            if number == 1 and isinstance(body, Gap) and offset < copied.start:
                leader.starts.move(vcid, cut_after_skip(fold, vcid, copied.start))
            leader.context.quotas.wrote(leader.name, fold, vcid, len(payload), _writer_of(vcid))
            self._has_written = True
            if number == needed:
                self._store_health(copied)
            if number % BATCHES_A_TURN == 0:
                await leader.runtime.sleep_ms(0)
        start = min(copied.start, copied.end)
        if start > leader.starts.sequenced(vcid).offset:
            await leader.settled()
            await follow_source(leader, vcid, start)

    def _store_health(self, copied: CopiedRange) -> None:
        if copied.complete_ms > 0:
            record = MirrorComplete(complete_ms=copied.complete_ms)
            self._leader.write_record(record, vcid=copied.vcid)
            self._has_written = True

    async def _records_of(self, copied: CopiedRange) -> list[Copied]:
        batches = []
        for number, data in enumerate(copied.batches, 1):
            try:
                batches.append(await self._checked(data))
            except (BadBatch, Corrupt) as error:
                text = f"the batch at offset {int.from_bytes(data[:8])} cannot be copied: {error}"
                raise Refused(Refusal(kind=ErrorCode.INVALID, message=text)) from error
            if number % BATCHES_A_TURN == 0:
                await self._leader.runtime.sleep_ms(0)
        return with_gaps(batches, copied.expected_end, copied.end, copied.leader_epoch)

    async def _checked(self, data: bytes) -> Copied:
        """Validate a batch. The topic's limits do not apply, because the source has accepted it."""
        head = check(memoryview(data), allows_gaps=True)
        span = head.span
        try:
            if head.count < span:
                # Kafka's cleaner keeps a batch's last offset, but readers here expect a record at it.
                for part in OpenBatch(data).scan():
                    span = part.deltas[-1] + 1 if part else span
                    await self._work.spend(part.work)
            elif may_be_too_large(data, head):
                await self._work.run(OpenBatch(data).decompress())
        except Corrupt as error:
            # Readers can pass a damaged batch without gaps, so the mirror need not stop at it.
            if head.count < head.span or isinstance(error, TooLarge):
                raise refusal_of(error) from error
        body = MirroredRecords(
            count=span,
            size_bytes=len(data),
            newest_ms=max(head.newest_ms, -1),
            leader_epoch=head.leader_epoch,
        )
        payload = bytes(data) if span == head.span else with_span(data, span)
        return Copied(head.base_offset, body, payload)

    async def _wait_until_admitted(self, vcid: int, offset: int, size_bytes: int) -> None:
        """Return in the same step in which a record is admitted [C5]. Raises: Refused."""
        leader = self._leader
        while refusal := (
            leader.refusal
            or copy_refusal(self._fold, vcid, offset)
            or (self._pressure(vcid, size_bytes) if size_bytes else None)
        ):
            # Calls can overtake each other, so the range before this one may still arrive.
            is_early = refusal.kind is ErrorCode.CONDITION and refusal.actual < offset
            left_ms = self._until_ms - leader.runtime.monotonic_ms()
            if left_ms < 1 or not (is_early or refusal.kind is ErrorCode.LATER):
                raise Refused(refusal)
            with suppress(TimeoutError):
                async with asyncio.timeout(left_ms / 1000):
                    if is_early:
                        await leader.sequencer.next_write()
                    else:
                        await leader.runtime.sleep_ms(refusal.after_ms)
                        await leader.wait_for_room(size_bytes + self._spared_bytes)

    def _pressure(self, vcid: int, size_bytes: int) -> Refusal | None:
        leader, pressure = (
            self._leader,
            self._leader.pressure_on(vcid, _writer_of(vcid), size_bytes),
        )
        has_room = leader.has_room(size_bytes + self._spared_bytes, leader.sequencer.read_clock())
        if pressure.refusal is not None or (has_room and not pressure.is_rejecting):
            return pressure.refusal
        return Refusal(
            kind=ErrorCode.LATER,
            message=f"the log of {leader.name} is not accepting writes at the moment",
            after_ms=PRESSED_MS if pressure.is_rejecting else 0,
        )

    # --- promoting and reverting ---

    async def _promote(self, request: PromotePartitions) -> Done:
        if not self._caller.is_member:
            raise members_only()
        if request.finish:
            await self._leader.require_level(FINISHES, "finishing a channel")
        self._check_held(request.vcids)
        ends = dict(zip(request.vcids, request.ends, strict=False))
        judged = {vcid: judge_promotion(self._fold, vcid, ends.get(vcid)) for vcid in request.vcids}
        if request.finish and not request.dry_run:
            # It precedes the promotion, so that the partition is never writable.
            for vcid, record in judged.items():
                if isinstance(record, Promote) and vcid not in self._fold.finished:
                    self._leader.write_record(Finish(), vcid=vcid)
        return await self._write_all_or_none(judged, dry_run=request.dry_run)

    async def _revert(self, request: RevertPartitions) -> Done:
        if not self._caller.is_member:
            raise members_only()
        self._check_held(request.vcids)
        judged = {vcid: judge_revert(self._fold, vcid) for vcid in request.vcids}
        return await self._write_all_or_none(judged, dry_run=request.dry_run)

    async def _write_all_or_none(
        self, judged: Mapping[int, Promote | Revert | Refusal | None], *, dry_run: bool
    ) -> Done:
        """Write the records without awaiting first, so that the decisions still hold [C5]."""
        refusal = next(
            (judgement for judgement in judged.values() if isinstance(judgement, Refusal)), None
        )
        for vcid, record in judged.items():
            if isinstance(record, Promote | Revert) and refusal is None and not dry_run:
                self._leader.write_record(record, vcid=vcid)
                self._has_written = True
        await self._confirm()
        if refusal is not None:
            raise Refused(refusal)
        return Done()


def _writer_of(vcid: int) -> Writer:
    """Return who writes a copy. All copies together get the share of one client under a quota."""
    return Writer("mirrors", vcid)
