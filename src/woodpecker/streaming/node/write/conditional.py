"""Carries out the rules of ``core/write/conditions.py`` for a batch on a Produce stream."""

from dataclasses import replace

from woodpecker.observability.names import Counter
from woodpecker.streaming import frames
from woodpecker.streaming.core.refusals import CONDITIONAL, ErrorCode, Refusal
from woodpecker.streaming.core.tables.producers import Result
from woodpecker.streaming.core.write import conditions as rules
from woodpecker.streaming.core.write.admission import Admit
from woodpecker.streaming.core.write.condition_columns import Conditions
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.log_batch import ENTRY_OVERHEAD_BYTES
from woodpecker.streaming.node.write.columns import Prepared, part_of

CONDITION_US = 3


def without_read(denied: Refusal) -> Refusal:
    """Return the refusal for a writer who may not read, and would learn of keys from verdicts."""
    if denied.kind is not ErrorCode.DENIED:
        return denied
    text = f"a write with unchanged_since also needs the permission to read: {denied.message}"
    return replace(denied, message=text, reason=CONDITIONAL)


def time_us(conditions: Conditions) -> int:
    """Return about how long it takes to judge these conditions."""
    return CONDITION_US * len(conditions.firsts) + len(conditions.reads)


def decide(
    leader: PchannelLeader, admit: Admit, prepared: Prepared, conditions: Conditions
) -> tuple[Admit, Prepared]:
    """Return what is to be written of an admitted batch. Write it before the next await [C5]."""
    messages, vcid = prepared.messages, admit.vcid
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
