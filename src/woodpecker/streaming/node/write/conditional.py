"""Carries out the rules of conditions, guards and reservations for a batch on a Produce stream."""

from contextlib import suppress
from dataclasses import replace
from itertools import batched
from math import ceil

from msgspec import Struct

from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import WoodpeckerError
from woodpecker.observability.names import Counter
from woodpecker.streaming import frames
from woodpecker.streaming.core.features import KEY_GUARDS
from woodpecker.streaming.core.refusals import CONDITIONAL, ErrorCode, Refusal, Refused
from woodpecker.streaming.core.tables.producers import Result
from woodpecker.streaming.core.write import conditions as rules
from woodpecker.streaming.core.write import key_guards
from woodpecker.streaming.core.write.admission import Admit, Refuse
from woodpecker.streaming.core.write.condition_columns import BELOW_LEVEL, Conditions
from woodpecker.streaming.core.write.reservations import hashes_of
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.log_batch import ENTRY_OVERHEAD_BYTES
from woodpecker.streaming.node.write.columns import FEW_VALUES, Prepared, part_of

CONDITION_US = 3
# The batches that a client had in flight behind a delayed one have waited as long as that.
WAITING_TOGETHER = 16


class Delays(Struct):
    """Since when reservations have delayed a session's batches from ``sequence`` on [C1264]."""

    sequence: int = -WAITING_TOGETHER
    since_ms: float = 0.0


class Conditional(Struct, frozen=True):
    """A batch with conditions, and what it is told if its partitions have not agreed by now."""

    frame: frames.ConditionalBatch
    unagreed: Refusal


async def level_refusal(leader: PchannelLeader, frame: frames.ConditionalBatch) -> Refusal | None:
    """Return a refusal if a batch needs guards, and the log cannot hold them yet [C49]."""
    try:
        is_early = frame.needs_agreement and not await leader.has_level(KEY_GUARDS)
    except WoodpeckerError as error:
        return leader.refusal or Refusal(kind=ErrorCode.LATER, message=str(error))
    return BELOW_LEVEL if is_early else None


async def seek_agreement(leader: PchannelLeader, frame: frames.ConditionalBatch) -> Refusal | None:
    """Bring about the agreement that a permitted batch needs, or return why it is missing [C1239]."""
    fold, vcid, count = leader.sequencer.fold, frame.vcid, frame.divided_by
    if not frame.needs_agreement:
        is_due = frame.is_whole_channel and fold.features >= KEY_GUARDS
        if is_due and (record := key_guards.lone_guard(fold, vcid)):
            # Its conditions hold without that record, so the next batch may try again.
            with suppress(Refused):
                leader.write_record(record, vcid=vcid)
        return None
    if key_guards.is_agreed(fold, vcid, count):
        return None
    if refusal := await level_refusal(leader, frame) or key_guards.order_refusal(fold, vcid, count):
        return refusal
    return await leader.key_agreements.ask(vcid, fold.vchannels[vcid].name, count)


async def check_keys(
    leader: PchannelLeader, vcid: int, prepared: Prepared, work: WorkBudget
) -> None:
    """Check the keys of a large batch in steps, so that ``judge_keys`` need not."""
    guard, keys = leader.sequencer.fold.key_guards.get(vcid), prepared.messages.keys
    if guard is not None and guard.count > 1 and len(keys) > FEW_VALUES:
        for some in batched(keys, FEW_VALUES, strict=False):
            if key_guards.first_stray(some, guard.number, guard.count):
                return
            await work.spend(key_guards.work_of(some))
        prepared.guarded_for = guard.count


def judge_keys(
    leader: PchannelLeader, batch: frames.Batch, admit: Admit, prepared: Prepared, delays: Delays,
    conditional: Conditional | None,
) -> tuple[Admit, Prepared] | Refuse:  # fmt: skip
    """Return what is to be written of an admitted batch. Write it before the next await [C5]."""
    fold, vcid = leader.sequencer.fold, admit.vcid
    frame = None if conditional is None else conditional.frame
    if refusal := _refusal(leader, vcid, prepared, conditional):
        leader.counts.refused(refusal)
        return Refuse(refusal=refusal, rests_on=fold.next_seq)
    now_ms = since_ms = leader.runtime.monotonic_ms()
    # A batch with conditions says itself how old its calls are, so it inherits nothing.
    if 0 <= batch.sequence - delays.sequence < (1 if frame else WAITING_TOGETHER):
        since_ms = delays.since_ms
    began_ms = since_ms - (max(frame.waited_ms, 0) if frame else 0)
    if vcid in leader.reservations.by_vcid and len(prepared.messages):
        delay_ms = leader.reservations.delay_ms(
            vcid, admit.data.producer, hashes_of(prepared.messages.keys), began_ms=began_ms,
            since_ms=since_ms, now_ms=now_ms,
        )  # fmt: skip
        if delay_ms:
            if since_ms == now_ms:
                delays.sequence, delays.since_ms = batch.sequence, now_ms
            leader.counts.add(Counter.STREAM_RESERVATIONS, result="delayed")
            text = "a key is reserved for a call of transact that has lost several times"
            later = Refusal(kind=ErrorCode.LATER, message=text, after_ms=ceil(delay_ms))
            return Refuse(refusal=later)
    return (admit, prepared) if frame is None else _decide(leader, admit, prepared, frame, began_ms)


def _refusal(
    leader: PchannelLeader, vcid: int, prepared: Prepared, conditional: Conditional | None
) -> Refusal | None:
    fold = leader.sequencer.fold
    if conditional is not None:
        frame = conditional.frame
        if refusal := rules.misplaced(fold, vcid, leader.history, frame.conditions):
            return refusal
        if frame.needs_agreement and not key_guards.is_agreed(fold, vcid, frame.divided_by):
            return conditional.unagreed
    guard = fold.key_guards.get(vcid)
    if guard is None or guard.count == prepared.guarded_for:
        return None
    stray = key_guards.first_stray(prepared.messages.keys, guard.number, guard.count)
    topic = fold.vchannels[vcid].topic
    return (
        key_guards.stray_refusal(topic, guard, stray, key_guards.NATIVE_ADVICE) if stray else None
    )


def without_read(denied: Refusal) -> Refusal:
    """Return the refusal for a writer who may not read, and would learn of keys from verdicts."""
    if denied.kind is not ErrorCode.DENIED:
        return denied
    text = f"a write with unchanged_since also needs the permission to read: {denied.message}"
    return replace(denied, message=text, reason=CONDITIONAL)


def time_us(conditions: Conditions) -> int:
    """Return about how long it takes to judge these conditions."""
    return CONDITION_US * len(conditions.firsts) + len(conditions.reads)


def _decide(
    leader: PchannelLeader, admit: Admit, prepared: Prepared, frame: frames.ConditionalBatch,
    began_ms: float,
) -> tuple[Admit, Prepared]:  # fmt: skip
    messages, vcid, conditions = prepared.messages, admit.vcid, frame.conditions
    table, keys = leader.key_tables.current(vcid), messages.keys or [b""] * len(messages)
    verdicts = rules.judge_calls(
        leader.sequencer.fold, vcid, leader.history, table, conditions, keys
    )
    unproven = sum(seq < 0 for _, seq, _ in verdicts)
    for result, count in (
        ("written", len(conditions.firsts) - len(verdicts)),
        ("conflict", len(verdicts) - unproven),
        ("unproven", unproven),
    ):
        leader.counts.add(Counter.STREAM_CONDITIONS, count, result=result)
    if frame.waited_ms > 0 and 0 <= frame.urgent < len(conditions.firsts):
        hashes, producer = (
            hashes_of(rules.keys_of_call(conditions, frame.urgent, keys)),
            admit.data.producer,
        )
        leader.reservations.release(vcid, producer, hashes)
        # A conflict without a cause would not be prevented by delaying anybody.
        if frame.reserve_ms > 0 and any(at == frame.urgent and seq >= 0 for at, seq, _ in verdicts):
            is_granted = leader.reservations.grant(
                vcid, producer, hashes, began_ms=began_ms, length_ms=frame.reserve_ms,
                now_ms=leader.runtime.monotonic_ms(),
            )  # fmt: skip
            result = "granted" if is_granted else "declined"
            leader.counts.add(Counter.STREAM_RESERVATIONS, result=result)
    if not verdicts:
        return admit, prepared
    kept = rules.kept_messages(conditions, verdicts, len(messages))
    left = part_of(prepared, kept)
    size_bytes = left.cost_bytes - ENTRY_OVERHEAD_BYTES * len(kept)
    admit = rules.with_verdicts(
        admit, verdicts, count=len(kept), size_bytes=size_bytes, type_=left.type
    )
    return admit, left


def conflict_ack(batch: frames.Batch, result: Result) -> frames.ConflictAck:
    """Return the response to a batch that had conflicts."""
    numbers, seqs, indexes = zip(*rules.verdicts_in(result.conflicts), strict=True)
    return frames.ConflictAck(
        session=batch.session, sequence=batch.sequence, seq=result.seq, tick=result.tick,
        count=result.count, low=result.low, conflicts=numbers, conflict_seqs=seqs,
        conflict_indexes=indexes,
    )  # fmt: skip
