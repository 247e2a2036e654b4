"""A partition's steps towards the agreement that every key is in its own partition [C1239]."""

from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.streaming.core.features import KEY_GUARDS
from woodpecker.streaming.core.queues.records import QueueSettings
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.tables.key_guards import GuardKeys
from woodpecker.streaming.core.write import key_guards as rules
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.chunks import Chunk
from woodpecker.streaming.node.queues.source import read_stretch
from woodpecker.streaming.requests import Done
from woodpecker.streaming.requests.keys import GuardPartition, GuardStep

CHECK_MS = 500.0  # of one request; the next one continues where it has stopped
_COMMITTED = QueueSettings(is_committed=True)


async def guard_partition(leader: PchannelLeader, request: GuardPartition) -> Done:
    """Take one step, and answer once it is durable.

    Raises: Refused: LATER until the step is finished; INVALID for a stray key; CONDITION, GONE.
    """
    fold, vcid, step = leader.sequencer.fold, request.vcid, request.step
    await leader.require_level(KEY_GUARDS, "a condition of the whole channel's producer")
    if refusal := rules.order_refusal(fold, vcid, request.partitions):
        raise Refused(refusal)
    if step is not GuardStep.CHECK:
        wanted = GuardKeys(
            number=request.number, count=request.partitions, is_agreed=step is GuardStep.AGREE
        )
        if record := rules.record_for(fold, vcid, wanted):
            leader.write_record(record, vcid=vcid)
    if step is GuardStep.GUARD_AND_CHECK and rules.has_unseen_keys(fold, vcid):
        raise _later("a transaction that began before the check of its keys is still open")
    await leader.settled()
    if step in (GuardStep.CHECK, GuardStep.GUARD_AND_CHECK):
        await _check(leader, request)
    await leader.prove()
    return Done()


async def _check(leader: PchannelLeader, request: GuardPartition) -> None:
    """Read the acknowledged messages that this leader has not yet found free of stray keys."""
    fold, vcid, checked = leader.sequencer.fold, request.vcid, leader.key_agreements.checked
    key, clock = (vcid, request.partitions), leader.runtime.monotonic_ms
    until_ms, work = clock() + CHECK_MS, WorkBudget(leader.context.scheduler)
    end = leader.sequencer.acked_offset(vcid)
    while (first := max(checked.get(key, 0), rules.checked_from(fold, vcid))) < end:
        if clock() >= until_ms:
            raise _later(f"{end - first:,} messages of partition {request.number} are left to read")
        stretch = await read_stretch(leader, vcid, _COMMITTED, (first, end))
        for chunk in stretch.chunks:
            if (stray := await _stray_in(chunk, request, work)) is not None:
                checked[key] = max(first, chunk.offset)
                await leader.prove()
                refusal = rules.existing_stray(
                    request.topic, request.number, request.partitions, stray, checked[key]
                )
                raise Refused(refusal)
        checked[key] = max(checked.get(key, 0), stretch.end)


async def _stray_in(chunk: Chunk, request: GuardPartition, work: WorkBudget) -> bytes | None:
    offset = chunk.offset
    while offset < chunk.end:
        part = await work.run(chunk.unpack(offset))
        for first, end in part.present:
            keys = part.cut(first, end).messages.keys
            if stray := rules.first_stray(keys, request.number, request.partitions):
                return stray
            await work.spend(rules.work_of(keys))
        offset = part.end
    chunk.forget_unpacked()
    return None


def _later(why: str) -> Refused:
    return Refused(Refusal(kind=ErrorCode.LATER, message=why))
