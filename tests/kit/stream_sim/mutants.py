"""Bugs planted in the drivers and rules of streaming (see ``tests.kit.sim.mutants``)."""

import asyncio
from collections.abc import Generator
from dataclasses import replace
from typing import Any

from msgspec import structs
from tests.kit.sim.mutants import Patches, mutant

from woodpecker.log.rules import transitions
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.client.read import consumer as client_consumer
from woodpecker.streaming.client.write.in_flight import Draft
from woodpecker.streaming.coordinator.broadcasting import BroadcastManager
from woodpecker.streaming.core.access.permissions import Permissions
from woodpecker.streaming.core.archive import freeing
from woodpecker.streaming.core.batch_meta import BatchMeta, Delete, Records
from woodpecker.streaming.core.channels import broadcasts
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.read import assembly
from woodpecker.streaming.core.read.assembly import Assembly
from woodpecker.streaming.core.read.tail_buffer import TailBuffer
from woodpecker.streaming.core.records import CheckpointsRecord
from woodpecker.streaming.core.splits.cutting import cutting_child
from woodpecker.streaming.core.splits.slots import Cession
from woodpecker.streaming.core.subscriptions.acks import Acks
from woodpecker.streaming.core.tables.producers import ProducerTable
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.core.write import admission, orders
from woodpecker.streaming.core.write.kafka_admission import Again
from woodpecker.streaming.core.write.ticks import Ticks
from woodpecker.streaming.node import leader, questions, splitting, unary_requests
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read import starts
from woodpecker.streaming.node.sequencer import Sequencer
from woodpecker.streaming.node.subscriptions.registry import Subscriptions
from woodpecker.streaming.node.upkeep import checkpoints, retention
from woodpecker.streaming.node.upkeep import offset_index as index
from woodpecker.streaming.node.upkeep.scheduler import Upkeep
from woodpecker.streaming.node.write.transaction_timeouts import Timers

STREAM = "stream"


@mutant("a batch is acknowledged when it is durable", STREAM)
def stream_acks_when_sequenced() -> Patches:
    hand_over = Sequencer._hand_over

    def hasty(self: Any, turn: Any, *more: Any) -> None:
        answers, turn.answers = turn.answers, []
        hand_over(self, turn, *more)
        for answer in answers:
            asyncio.get_running_loop().call_soon(answer, None)

    return [(Sequencer, "_hand_over", hasty)]


@mutant("a repeat gets the first result", STREAM)
def stream_repeats_are_new() -> Patches:
    known = admission._known

    def forgetful(session: Any, asked: Any) -> Any:
        verdict = known(session, asked)
        return None if isinstance(verdict, admission.Repeat) else verdict

    return [
        (admission, "_known", forgetful),
        (ProducerTable, "mismatch", lambda *_: None),
    ]


@mutant("a signal lies below the first thing in flight", STREAM)
def stream_signals_what_is_in_flight() -> Patches:
    return [(Ticks, "signal", lambda self, _: self.last)]


@mutant("a reader attaches at first or above", STREAM)
def stream_attaches_one_below() -> Patches:
    attach = TailBuffer.attach

    def near(self: Any, seq: int) -> int | None:
        return attach(self, self.first if seq == self.first - 1 else seq)

    return [(TailBuffer, "attach", near)]


@mutant("suppressed is by effective position", STREAM)
def stream_suppresses_by_own_seq() -> Patches:
    hold = Assembly._hold

    def skips(self: Any, txn: Any, meta: BatchMeta, size_bytes: int, content: Any) -> None:
        hold(self, txn, meta, size_bytes, content)
        if meta.seq < self._start.seq:
            txn.pieces.pop()

    deliver = Assembly._delivered

    def counted(self: Any, delivery: Any) -> Any:
        if delivery.is_txn and not delivery.is_joined:
            count = sum(piece.meta.messages for piece in delivery.pieces)
            delivery = structs.replace(delivery, count=count)
        return deliver(self, delivery)

    return [(Assembly, "_hold", skips), (Assembly, "_delivered", counted)]


@mutant("reading begins at low", STREAM)
def stream_reads_from_the_position() -> Patches:
    def late(start: Position, *, earliest: int) -> int:
        return max(earliest, start.seq)

    return [(starts, "read_from", late), (assembly, "read_from", late)]


@mutant("a consumer goes on at its index within a transaction", STREAM)
def stream_client_forgets_the_index() -> Patches:
    start_at = vars(client_consumer)["start_at"]

    def rough(position: Position, **more: Any) -> Any:
        return replace(start_at(position, **more), index=0)

    return [(client_consumer, "start_at", rough)]


@mutant("done never passes the unacknowledged", STREAM)
def stream_done_is_what_was_handed_out() -> Patches:
    return [(Acks, "done", property(lambda self: self._reached))]


@mutant("a checkpoint holds sessions and transactions", STREAM)
def stream_checkpoints_without_sessions() -> Patches:
    encode = vars(checkpoints)["encoding"]

    def poor(fold: Fold) -> Generator[None, None, bytes]:
        fold = fold.copy()
        fold.sessions.clear()
        fold.open.clear()
        work: Generator[None, None, bytes] = encode(fold)
        return work

    return [(checkpoints, "encoding", poor)]


@mutant("what became of a batch that was under way when its stream ended is unknown", STREAM)
def stream_client_takes_cut_for_unwritten() -> Patches:
    return [(Draft, "was_cut", property(lambda _: False, lambda *_: None))]


@mutant("a refusal waits for what it rests on, and for a proof of ownership", STREAM)
def stream_refuses_at_once() -> Patches:
    return [(admission, "_resting", lambda _, refusal: admission.Refuse(refusal=refusal))]


@mutant("a commit that comes again is answered as before", STREAM)
def stream_judges_the_transaction_first() -> Patches:
    known = admission._known

    def strict(session: Any, asked: Any) -> Any:
        verdict = known(session, asked)
        is_new = asked.number < 0 or not asked.commit or not isinstance(verdict, admission.Repeat)
        return verdict if is_new else admission._not_open(session, asked)

    return [(admission, "_known", strict)]


@mutant("after its Delete nothing is written into a channel", STREAM)
def stream_writes_into_what_is_deleted() -> Patches:
    apply = Fold.apply

    def keeps(self: Any, meta: BatchMeta) -> None:
        channel = self.vchannels.get(meta.column.vcid)
        apply(self, meta)
        if isinstance(meta.column.body, Delete) and channel is not None:
            self.vchannels[meta.column.vcid] = channel

    return [(Fold, "apply", keeps)]


@mutant("a log takes a broadcast once", STREAM)
def stream_broadcasts_repeats() -> Patches:
    def naive(_: Fold, vcid: int, broadcast: Any) -> Any:
        return orders.Write(body=broadcast, vcid=vcid)

    return [(unary_requests, "judge_broadcast", naive)]


@mutant("the floor is the lowest unfinished broadcast", STREAM)
def stream_broadcast_floor_is_too_high() -> Patches:
    return [(broadcasts, "floor", lambda counters: counters.next_broadcast)]


@mutant("a new coordinator finds what is unfinished before it takes anything", STREAM)
def stream_broadcasts_are_not_resumed() -> Patches:
    async def hasty(self: Any) -> None:
        await self._ids.fence()
        self._is_ready = True

    return [(BroadcastManager, "_rebuild", hasty)]


@mutant("a barrier waits for the lower ones that are not ready", STREAM)
def stream_barriers_overtake() -> Patches:
    return [(broadcasts, "sendable", lambda waiting: [one for one in waiting if one.is_ready])]


@mutant("an ephemeral message waits for what is in flight", STREAM)
def stream_ephemerals_overtake() -> Patches:
    after_all = Sequencer.after_all

    def at_once(self: Any, answer: Any, *, tick: int | None = None, **more: Any) -> None:
        if tick is not None and self.ended is None:
            answer(None)
        else:
            after_all(self, answer, tick=tick, **more)

    return [(Sequencer, "after_all", at_once)]


@mutant("who answers what an owner alone knows proves that it is the owner", STREAM)
def stream_owners_prove_nothing() -> Patches:
    async def believed(_: Any) -> None:
        pass

    return [(PchannelLeader, "prove", believed)]


@mutant("a term starts above the limit in the log", STREAM)
def stream_terms_start_at_the_clock() -> Patches:
    def bare(*, limit: int, last_tick: int, clock_us: int) -> int:
        del limit
        return max(last_tick + 1, clock_us)

    return [(leader, "start_of_term", bare)]


@mutant("what readers of the log do not see yet is not evicted", STREAM)
def stream_evicts_what_only_it_has() -> Patches:
    evict = TailBuffer.evict

    def careless(self: Any, *, visible: int, excess_bytes: int) -> int:
        del visible
        return evict(self, visible=1 << 60, excess_bytes=excess_bytes)

    return [(TailBuffer, "evict", careless)]


@mutant("the log is trimmed to the older checkpoint", STREAM)
def stream_trims_to_the_newer_checkpoint() -> Patches:
    trim_point = vars(retention)["trim_point"]

    def greedy(found: CheckpointsRecord, **more: Any) -> Any:
        return trim_point(CheckpointsRecord(checkpoints=found.checkpoints[:1] * 2), **more)

    return [(retention, "trim_point", greedy), (freeing, "trim_point", greedy)]


@mutant("subscriptions in the log hold their messages", STREAM)
def stream_subscriptions_hold_nothing() -> Patches:
    return [(Subscriptions, "lowest", lambda *_: None)]


@mutant("a checkpoint holds what is acknowledged", STREAM)
def stream_checkpoints_run_ahead() -> Patches:
    write, settled = Upkeep.write_checkpoint, PchannelLeader.settled
    writing: set[object] = set()

    # Other tasks must still wait, because some call it in a loop that would then never yield.
    async def unless_writing(self: Any) -> None:
        if asyncio.current_task() not in writing:
            await settled(self)

    async def at_once(self: Any) -> CheckpointsRecord | None:
        writing.add(task := asyncio.current_task())
        try:
            return await write(self)
        finally:
            writing.discard(task)

    return [(Upkeep, "write_checkpoint", at_once), (PchannelLeader, "settled", unless_writing)]


@mutant("a new owner gives open transactions their time anew", STREAM)
def stream_timers_are_not_armed_again() -> Patches:
    init = Timers.__init__

    def idle(self: Any, *of: Any, **more: Any) -> None:
        init(self, *of, **more)
        self._expiry.keep_only({})

    return [(Timers, "__init__", idle)]


@mutant("the log is opened under a claim", STREAM)
def stream_opens_without_a_claim() -> Patches:
    return [(transitions, "_claim_allows", lambda *_: True)]


@mutant("a repeat of a Kafka batch gets its first offset", STREAM)
def stream_kafka_repeats_are_new() -> Patches:
    judge = vars(questions)["validate_records"]

    def forgetful(fold: Fold, vcid: int, records: Records, **more: Any) -> Any:
        judged = judge(fold, vcid, records, **more)
        return records if isinstance(judged, Again) else judged

    return [(questions, "validate_records", forgetful)]


@mutant("the index never leads beyond an offset", STREAM)
def stream_index_leads_beyond() -> Patches:
    place = vars(index)["start_of_offset"]

    def far(span: Any, vcid: int, offset: int) -> Any:
        marks = span.marks_of(vcid)
        return (marks.seqs[-1], marks.offsets[-1]) if marks.seqs else place(span, vcid, offset)

    return [(index, "start_of_offset", far)]


@mutant("a right that was taken back ends", STREAM)
def stream_rights_are_for_ever() -> Patches:
    follow = Authorizer.follow

    def once(self: Any, rules: Any) -> None:
        if self.rules is None:
            follow(self, rules)

    return [(Authorizer, "follow", once)]


@mutant("rights are asked for", STREAM)
def stream_rights_are_not_asked_for() -> Patches:
    return [(Permissions, "allow", lambda *_: True)]


@mutant("a child gets its partitions' subscriptions", STREAM)
def stream_child_has_no_subscriptions() -> Patches:
    def incomplete(fold: Fold, cession: Cession) -> Generator[None, None, Fold]:
        child = yield from cutting_child(fold, cession)
        child.subscriptions.clear()
        return child

    return [(splitting, "cutting_child", incomplete)]
