"""The server side of a Produce stream."""

import asyncio
import sys
from collections.abc import Callable
from dataclasses import field, replace

from msgspec import structs

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.scheduler import Kind
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming import frames
from woodpecker.streaming.auth.requests import own_name, strip_user_prefix
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.access.shares import Writer
from woodpecker.streaming.core.batch_meta import Data
from woodpecker.streaming.core.queues.delays import NOT_STORED
from woodpecker.streaming.core.read.filters import Common
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.tables.producers import Result
from woodpecker.streaming.core.write import conditions as condition_rules
from woodpecker.streaming.core.write.admission import (
    Admit,
    Asked,
    Refuse,
    Repeat,
    ceded,
    judge,
    open_txn,
    too_large,
    write_refusal,
)
from woodpecker.streaming.core.write.credit import usual_credit
from woodpecker.streaming.core.write.orders import (
    AttachedAs,
    aborts_before_grant,
    attach,
    grant,
    granted,
)
from woodpecker.streaming.core.write.producer_names import (
    PRODUCER_MAX_CHARS,
    channel_of,
    in_channel,
    name_of,
)
from woodpecker.streaming.core.write.recent_keys import RecentKeys
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.outbox import FRAME_BYTES
from woodpecker.streaming.node.read.log_batch import ENTRY_OVERHEAD_BYTES, Ephemeral
from woodpecker.streaming.node.sequencer import Answer, ClockReading, Rejected, moved
from woodpecker.streaming.node.served_stream import ServedStream
from woodpecker.streaming.node.write import conditional
from woodpecker.streaming.node.write.columns import (
    Prepared,
    missing_key,
    prepare,
    preparing,
)
from woodpecker.streaming.node.write.frame_memory import FrameReservation
from woodpecker.streaming.ports import Stream

# The usual limit for one stream's unanswered requests, and that for its unsent responses.
CREDIT_BYTES = 16 << 20
LATER_MS = 100
# A batch takes about this long on the event loop, and a microsecond more for so many bytes.
BATCH_US, BYTES_PER_US = 60, 256
ATTACH_US = 60
GROWING = Refusal(kind=ErrorCode.LATER, message="partitions are being added", after_ms=LATER_MS)
STAND_IN_S = 0.3  # well below the shortest keep-alive of a transaction


@dataclass(frozen=True, slots=True, kw_only=True)
class _Session:
    """A producer that is attached to this stream."""

    producer: str
    epoch: int
    writer: Writer
    delays: conditional.Delays = field(default_factory=conditional.Delays)


class ProduceStream(ServedStream[frames.ProduceDown, frames.ProduceUp]):
    """Serves one Produce stream, which carries any number of one client's producers to a pchannel.

    Frames are handled one at a time. Each batch is judged, sequenced and queued for the writer
    without an await in between [C5]. All waiting happens before that: while too many bytes of the
    stream are unanswered, no further frame is handled, and a large batch is prepared in steps.
    """

    def __init__(
        self,
        leader: PchannelLeader,
        stream: Stream[frames.ProduceDown, frames.ProduceUp],
        memory: FrameReservation | None = None,
    ) -> None:
        super().__init__(leader, stream, "Produce")
        self._memory = memory
        self._sessions: dict[int, _Session] = {}
        self._unanswered_bytes = 0
        self._usual_bytes = usual_credit(CREDIT_BYTES, queue_bytes=leader.settings.queue_bytes)
        self._credit_bytes = self._usual_bytes
        # The credit is reviewed at each response that leaves more than this unanswered.
        self._reviewed_from_bytes = self._usual_bytes // 2
        self._answered = asyncio.Event()
        self._is_closing = False
        self._is_queued = False
        self._standing_in: asyncio.TimerHandle | None = None
        self._quotas, self._reserved = leader.context.quotas, leader.reservations.by_vcid
        self._client = object()  # stands for this stream in the shares of a rate, which outlive it
        self._work = WorkBudget(self._scheduler)
        self._awaiting_proof: list[Answer] = []  # refusals that wait for a proof of ownership
        self._proving: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Serve until the stream ends."""
        settings = self._leader.settings
        ready = frames.ProduceReady(
            credit_bytes=self._usual_bytes,
            rate_bytes_s=self._leader.rate.frame_value,
            batch_max_bytes=settings.batch_max_bytes,
            message_max_bytes=settings.message_max_bytes,
            judges_conditions=True,
            guards_keys=True,
            knows_delays=True,
        )
        if self._memory is not None:
            self._memory.on_delay = self._keep_all_alive
        try:
            await self._run(ready)
        finally:
            if self._memory is not None:
                self._memory.on_delay = int
            if self._standing_in is not None:
                self._standing_in.cancel()
            self._reviewed_from_bytes = sys.maxsize
            self._leader.credits.forget(self._client)
            await self._scope.close()

    # --- notifications from the leader ---

    def leave(self, last: frames.Moved) -> None:
        """End the stream after the leader has stopped and has answered all that it could."""
        if self._unanswered_bytes:
            # The outcome of the remaining requests is unknown, and a cut tells the client so.
            self._stream.cut()
        super().leave(last)

    def tell_rate(self, rate_bytes_s: int) -> None:
        """Notify the client of the rate at which its producers may send from now on."""
        self._outbox.put(frames.Rate(rate_bytes_s=rate_bytes_s))

    # --- receiving ---

    async def _receive_all(self) -> None:
        receive = self._receiver()
        while (frame := await receive()) is not None:
            if self._take_at_once(frame):
                # An idle stream must not keep its last frame, which may be large.
                del frame
                continue
            while self._unanswered_bytes > self._credit_bytes:
                self._answered.clear()
                await self._answered.wait()
                # The client may have sent this within a credit that has since shrunk.
                self._keep_all_alive()
            # A client that does not read its responses must not make the outbox grow.
            await self._outbox.wait_below(CREDIT_BYTES)
            match frame:
                case frames.Batch():
                    await self._batch_after_waits(frame)
                case frames.ConditionalBatch():
                    await self._conditional_batch(frame)
                case frames.Attach():
                    await self._take_turn(Kind.OTHER, ATTACH_US)
                    self._attach(frame)
                case frames.KeepAlive():
                    self._keep_alive(frame)
                case frames.Close():
                    self._is_closing = True
            del frame
            if self._is_closing:
                break
        self._is_closing = True
        self._close_if_answered()

    def _take_at_once(self, frame: frames.ProduceUp) -> bool:
        leader = self._leader
        if (
            type(frame) is not frames.Batch
            or not (self._scheduler.has_room or self._prepaid_us)
            or self._unanswered_bytes > self._credit_bytes
            or self._outbox.size_bytes >= CREDIT_BYTES
            or self._channel_authorizer.problem(Action.WRITE, leader.sequencer.fold, frame.vcid)
        ):
            return False
        prepared, now = prepare(frame.messages, leader.settings), leader.sequencer.read_clock()
        if (
            prepared is None
            or not leader.has_room(prepared.cost_bytes, now)
            or not self._start_at_once(Kind.PRODUCE, _cost_us(prepared))
        ):
            return False
        self._batch(frame, prepared, now, None)
        return True

    async def _batch_after_waits(self, batch: frames.Batch) -> None:
        leader, authorizer = self._leader, self._channel_authorizer
        prepared = prepare(batch.messages, leader.settings) or await self._prepare(batch.messages)
        await conditional.check_keys(leader, batch.vcid, prepared, self._work)
        await self._take_turn(Kind.PRODUCE, _cost_us(prepared))
        fold = leader.sequencer.fold
        if authorizer.is_undecided(Action.WRITE, fold, batch.vcid):
            await authorizer.look_up(leader.context.catalog, fold, batch.vcid)
        await leader.wait_for_room(prepared.cost_bytes)
        denied = authorizer.problem(Action.WRITE, fold, batch.vcid)
        self._batch(batch, prepared, leader.sequencer.read_clock(), denied)

    async def _conditional_batch(self, frame: frames.ConditionalBatch) -> None:
        leader, authorizer, conditions = self._leader, self._channel_authorizer, frame.conditions
        batch, fold = frame.without_conditions(), leader.sequencer.fold
        prepared = prepare(batch.messages, leader.settings) or await self._prepare(batch.messages)
        prepared.problem = prepared.problem or condition_rules.malformed(
            conditions, len(batch.messages), prepared.cost_bytes
        )
        await self._take_turn(Kind.PRODUCE, _cost_us(prepared) + conditional.time_us(conditions))
        await authorizer.look_up(leader.context.catalog, fold, batch.vcid)
        unagreed = None
        if not (prepared.problem or self._denial_of_conditions(batch.vcid)):
            unagreed = await conditional.seek_agreement(leader, frame)
            await conditional.check_keys(leader, batch.vcid, prepared, self._work)
        await leader.wait_for_room(prepared.cost_bytes)
        denied = self._denial_of_conditions(batch.vcid)
        asked = conditional.Conditional(frame, unagreed or GROWING)
        self._batch(batch, prepared, leader.sequencer.read_clock(), denied, asked)

    def _denial_of_conditions(self, vcid: int) -> Refusal | None:
        authorizer, fold = self._channel_authorizer, self._leader.sequencer.fold
        if denied := authorizer.problem(Action.WRITE, fold, vcid):
            return denied
        unread = authorizer.problem(Action.READ, fold, vcid)
        return unread and conditional.without_read(unread)

    async def _prepare(self, messages: frames.Messages) -> Prepared:
        steps = preparing(messages, self._leader.settings)
        while (prepared := self._work.attempt(steps)) is None:
            self._keep_all_alive()
            await self._work.spend(0)
        return prepared

    async def _take_turn(self, kind: Kind, cost_us: int) -> None:
        if self._start_at_once(kind, cost_us):
            return
        self._is_queued = True
        if self._standing_in is None and self._leader.sequencer.fold.open:
            self._stand_in()
        await self._wait_for_turn(kind, cost_us)
        self._is_queued = False

    def _stand_in(self) -> None:
        """Keep its transactions from expiring because of the scheduler's queue."""
        self._keep_all_alive()
        later = asyncio.get_running_loop().call_later
        self._standing_in = later(STAND_IN_S, self._stand_in) if self._is_queued else None

    def _keep_all_alive(self) -> None:
        """Stand in for the client's signs of life, which wait behind a batch that is delayed here."""
        if opened := self._leader.sequencer.fold.open:
            own = {(session.producer, session.epoch) for session in self._sessions.values()}
            for txn, found in opened.items():
                if (found.producer, found.epoch) in own:
                    self._leader.timers.touch(txn)

    def _close_if_answered(self) -> None:
        if self._is_closing and not self._unanswered_bytes:
            self._outbox.end(frames.Closed())

    def _reply(
        self, session: int, sequence: int, cost: int, say: Callable[[], frames.ProduceDown]
    ) -> Answer:
        """Count a batch or Attach as unanswered and return the callback that answers it.

        The callback sends the frame that ``say`` returns, or the refusal that it is called with.
        """
        cost += FRAME_BYTES
        self._unanswered_bytes += cost

        def answer(refusal: Refusal | None) -> None:
            self._unanswered_bytes -= cost
            if self._unanswered_bytes > self._reviewed_from_bytes:
                self._review_credit()
            self._outbox.put(say() if refusal is None else _refused(session, sequence, refusal))
            if self._unanswered_bytes + cost > self._usual_bytes:
                self._answered.set()
            if self._is_closing:
                self._close_if_answered()

        return answer

    def _review_credit(self) -> None:
        """Tell the client if its credit has changed."""
        leader = self._leader
        credit_bytes = leader.credits.review(
            self._client, self._unanswered_bytes, self._usual_bytes,
            written_bytes=leader.written_bytes, is_slowed=bool(leader.rate.frame_value),
        )  # fmt: skip
        self._reviewed_from_bytes = self._usual_bytes // 2 if credit_bytes is None else -1
        if by_bytes := (credit_bytes or self._usual_bytes) - self._credit_bytes:
            self._credit_bytes += by_bytes
            self._outbox.put(frames.Credit(size_bytes=by_bytes))

    def _refuse(self, session: int, sequence: int, refusal: Refusal, cost: int = 0) -> None:
        """Queue a refusal behind the responses to all earlier requests."""
        refused = _refused(session, sequence, refusal)
        self._leader.sequencer.after_all(self._reply(session, sequence, cost, lambda: refused))

    def _refuse_if_owner(self, session: int, sequence: int, refuse: Refuse, cost: int = 0) -> None:
        """Refuse a request, proving ownership first if the reason is that something is missing.

        A replaced leader has a stale fold and must not report that something does not exist [C7].
        """
        if not refuse.needs_proof:
            self._refuse(session, sequence, refuse.refusal, cost)
            return
        sender = self._sessions.get(session)

        def say() -> frames.BatchRefused:
            refusal = refuse.refusal
            # Acks do not wait for the proof. A client takes its session for lost if it is then
            # asked for a batch that was acknowledged.
            if refusal.kind is ErrorCode.GAP and sender is not None:
                known = self._leader.sequencer.fold.sessions.get(sender.producer)
                if known is not None and known.epoch == sender.epoch:
                    refusal = replace(refusal, expected=min(sequence, known.last_sequence + 1))
            return _refused(session, sequence, refusal)

        answer = self._reply(session, sequence, cost, say)

        def settled(instead: Refusal | None) -> None:
            if instead is not None:
                answer(instead)
                return
            self._awaiting_proof.append(answer)
            if self._proving is None:
                self._proving = self._scope.background(self._prove(), "prove refusals")

        self._leader.sequencer.after_all(settled)

    async def _prove(self) -> None:
        while self._awaiting_proof:
            doubts, self._awaiting_proof = self._awaiting_proof, []
            refusal = None
            try:
                await self._leader.prove()
            except Refused as error:
                refusal = error.refusal
                if refusal.kind is not ErrorCode.MOVED:
                    refusal = Refusal(
                        kind=ErrorCode.LATER, message=refusal.message, after_ms=LATER_MS
                    )
            for answer in doubts:
                answer(refusal)
        self._proving = None

    # --- batches ---

    def _batch(
        self, batch: frames.Batch, prepared: Prepared, now: ClockReading, denied: Refusal | None,
        conditions: conditional.Conditional | None = None,
    ) -> None:  # fmt: skip
        """Judge, sequence, fold and submit a batch in one step [C5]. This is the hot path."""
        leader, cost, count = self._leader, prepared.cost_bytes, len(batch.messages.payloads)
        size = cost - ENTRY_OVERHEAD_BYTES * count
        session = self._sessions.get(batch.session)
        malformed = prepared.problem
        if prepared.letters_of:
            malformed = malformed or leader.context.authorizer.forgery(
                prepared.letters_of, self._channel_authorizer.principal
            )
        if prepared.has_delays and not malformed:
            malformed = NOT_STORED if batch.ephemeral else leader.queues.delay_problem
        if session is None or denied or leader.refusal or batch.sequence < 0 or batch.ephemeral:
            if problem := self._problem(batch, size, denied, malformed):
                self._refuse(batch.session, batch.sequence, problem, cost)
            else:
                self._ephemeral(structs.replace(batch, messages=prepared.messages), size, cost)
            return
        sequencer, vcid = leader.sequencer, batch.vcid
        fold, tick = sequencer.fold, sequencer.tick_at(now)
        if vcid in fold.policies and fold.policies[vcid].compact:
            malformed = malformed or missing_key(batch, leader.settings)
        asked, pressure = (
            _asked(batch, session, count, size, prepared.type),
            leader.pressure_on(vcid, session.writer, size),
        )
        judged = judge(fold, asked, tick=tick, pressure=pressure, settings=leader.settings)
        if type(judged) is Admit and malformed is None:
            if conditions is None and vcid not in fold.key_guards and vcid not in self._reserved:
                self._write(batch, judged, prepared, now, session)
            else:
                self._write_by_keys(batch, judged, prepared, now, session, conditions)
        elif isinstance(judged, Repeat):
            # A duplicate gets its first result even if it is malformed now [C4].
            leader.counts.repeat()
            ack = _ack(batch, judged.result)
            answer = self._reply(batch.session, batch.sequence, cost, lambda: ack)
            sequencer.after_all(answer, is_repeat=True)
        elif malformed is not None:
            self._refuse(batch.session, batch.sequence, malformed, cost)
        elif isinstance(judged, Refuse):
            leader.counts.refused(judged.refusal)
            self._refuse_if_owner(batch.session, batch.sequence, judged, cost)

    def _write_by_keys(
        self, batch: frames.Batch, admit: Admit, prepared: Prepared, now: ClockReading, by: _Session,
        conditions: conditional.Conditional | None,
    ) -> None:  # fmt: skip
        """Write an admitted batch as far as its conditions, a guard and reservations allow."""
        left = conditional.judge_keys(self._leader, batch, admit, prepared, by.delays, conditions)
        if isinstance(left, Refuse):
            self._refuse_if_owner(batch.session, batch.sequence, left, prepared.cost_bytes)
            return
        self._write(batch, *left, now, by)
        if left[0] is not admit:
            self._leader.key_tables.count_verdicts(by.producer)

    def _problem(
        self, batch: frames.Batch, size: int, denied: Refusal | None, malformed: Refusal | None
    ) -> Refusal | None:
        """Return why a batch is refused before its session is looked at, if it is."""
        leader = self._leader
        if batch.session not in self._sessions:
            text = f"session {batch.session} was not attached"
            return Refusal(kind=ErrorCode.INVALID, message=text)
        if denied is not None:
            return denied
        if batch.ephemeral:
            largest = max(map(len, batch.messages.payloads), default=0)
            return malformed or too_large(size, largest, leader.settings) or leader.refusal
        if batch.sequence < 0:
            return Refusal(kind=ErrorCode.INVALID, message=f"sequence {batch.sequence}: from 0 on")
        return leader.refusal

    def _write(
        self, batch: frames.Batch, admit: Admit, prepared: Prepared, now: ClockReading, by: _Session
    ) -> None:
        leader, data = self._leader, admit.data
        sequencer, size = leader.sequencer, data.size_bytes

        def say() -> frames.Ack:
            leader.counts.ack(1, size, (sequencer.settled_us - now.monotonic_us) / 1000)
            return ack

        answer = self._reply(batch.session, batch.sequence, prepared.cost_bytes, say)
        tables = leader.key_tables
        table = tables.current(admit.vcid) if admit.vcid in tables.by_vcid else None
        try:
            meta = sequencer.write(admit, prepared, now, answer)
            self._quotas.wrote(leader.name, sequencer.fold, batch.vcid, size, by.writer)
        except WoodpeckerError as error:
            refusal = _refusal_of(error, leader)
            sequencer.after_all(lambda _: answer(refusal))
            return
        if table is not None:
            tables.tell(RecentKeys.note, table, meta, prepared.messages.keys, sequencer.fold.open)
        ack = _ack(batch, sequencer.fold.sessions[data.producer].results[-1])
        if data.number >= 0 and isinstance(written := meta.column.body, Data):
            leader.timers.wrote(written)

    def _ephemeral(self, batch: frames.Batch, size: int, cost: int) -> None:
        """Assign a tick to an ephemeral batch and deliver it once earlier batches are durable.

        The batch is never written to the log.
        """
        leader, sequencer = self._leader, self._leader.sequencer
        if refusal := write_refusal(sequencer.fold, batch.vcid):
            refuse = Refuse(refusal=refusal, rests_on=sequencer.fold.next_seq)
            self._refuse_if_owner(batch.session, batch.sequence, refuse, cost)
            return
        writer = self._sessions[batch.session].writer
        if refusal := self._quotas.admit_ephemeral(sequencer.fold, batch.vcid, size, writer):
            leader.counts.refused(refusal)
            self._refuse(batch.session, batch.sequence, refusal, cost)
            return
        tick = self._unpersisted_tick(batch.session, batch.sequence, cost)
        if tick is None:
            return
        count = len(batch.messages)
        ack = frames.Ack(
            session=batch.session, sequence=batch.sequence, seq=-1, tick=tick, count=count
        )

        def show() -> frames.Ack:
            ephemeral = Ephemeral(
                vcid=batch.vcid,
                tick=tick,
                seq=sequencer.acked,
                messages=batch.messages,
                common=Common(batch.messages),
                size_bytes=cost,
            )
            leader.show_ephemeral(ephemeral)
            return ack

        sequencer.after_all(self._reply(batch.session, batch.sequence, cost, show), tick=tick)

    def _unpersisted_tick(self, session: int, sequence: int, cost: int = 0) -> int | None:
        """Return a tick for something that is not written, or send a refusal and return None."""
        try:
            tick = self._leader.sequencer.unpersisted_tick()
        except WoodpeckerError as error:
            self._refuse(session, sequence, _refusal_of(error, self._leader), cost)
            return None
        if tick is None:
            self._refuse(session, sequence, moved("this owner leaves"), cost)
        return tick

    # --- sessions ---

    def _attach(self, frame: frames.Attach) -> None:
        sequencer = self._leader.sequencer
        if frame.producer:
            frame = replace(
                frame, producer=own_name(self._channel_authorizer.principal, frame.producer)
            )
        if self._leader.refusal is not None:
            self._refuse(frame.session, -1, self._leader.refusal)
        elif refusal := ceded(sequencer.fold, frame.vcid or channel_of(frame.producer)):
            self._refuse(frame.session, -1, refusal)
        elif len(name_of(frame.producer)) > PRODUCER_MAX_CHARS:
            text = f"a producer id of {len(frame.producer)} characters; the limit is {PRODUCER_MAX_CHARS}"
            self._refuse(frame.session, -1, Refusal(kind=ErrorCode.INVALID, message=text))
        elif frame.producer and frame.epoch < 0:
            self._grant(frame)
        elif frame.producer:
            found = attach(sequencer.fold, frame.producer, frame.epoch)
            if isinstance(found, Refuse):
                self._refuse_if_owner(frame.session, -1, found)
            else:
                self._attached(frame.session, found)
        else:
            self._grant_anonymous(frame)

    def _grant(self, frame: frames.Attach) -> None:
        """Grant a named producer its next epoch. The response waits until the grant is durable."""
        sequencer = self._leader.sequencer
        fold, producer = sequencer.fold, frame.producer
        if frame.vcid > 0:
            producer = in_channel(name_of(producer), frame.vcid)
        body = grant(fold, producer, tick=sequencer.next_tick)
        if isinstance(body, Refuse):
            self._refuse(frame.session, -1, body.refusal)
            return
        try:
            for abort in aborts_before_grant(fold, producer):
                sequencer.write_entry(abort, vcid=fold.open[abort.txn].vcid)
            sequencer.write_entry(body)
        except WoodpeckerError as error:
            self._refuse(frame.session, -1, _refusal_of(error, self._leader))
            return
        self._leader.timers.decided()
        self._attached(frame.session, granted(fold, producer))

    def _grant_anonymous(self, frame: frames.Attach) -> None:
        """Create a producer id in memory only. The producer's first batch records it in the log."""
        tick = self._unpersisted_tick(frame.session, -1)
        if tick is None:
            return
        seq = self._leader.sequencer.fold.next_seq
        producer = own_name(self._channel_authorizer.principal, self._leader.runtime.token())
        fresh = AttachedAs(producer=producer, epoch=0, next_sequence=0, rests_on=seq)
        self._attached(frame.session, fresh, tick)

    def _attached(self, session: int, found: AttachedAs, grant_tick: int = -1) -> None:
        writer = Writer(self._client, session)
        self._sessions[session] = _Session(
            producer=found.producer, epoch=found.epoch, writer=writer
        )
        said = frames.Attached(
            session=session,
            producer=strip_user_prefix(self._channel_authorizer.principal, found.producer),
            epoch=found.epoch,
            next_sequence=found.next_sequence,
            grant_tick=grant_tick,
        )
        answer = self._reply(session, -1, 0, lambda: said)
        self._leader.sequencer.after_all(answer, tick=grant_tick if grant_tick >= 0 else None)
        if len(self._sessions) > self._leader.settings.sessions_per_pchannel:
            # Clients do not report finished sessions. Closing the stream drops them all, and the
            # client attaches the live ones to a new stream.
            self._is_closing = True
            self._close_if_answered()

    def _keep_alive(self, frame: frames.KeepAlive) -> None:
        session = self._sessions.get(frame.session)
        if session is None:
            return
        fold = self._leader.sequencer.fold
        txn = open_txn(fold, session.producer, frame.txn_number)
        if txn is not None and fold.open[txn].epoch == session.epoch:
            self._leader.timers.touch(txn)


def _cost_us(prepared: Prepared) -> int:
    return BATCH_US + prepared.cost_bytes // BYTES_PER_US


def _asked(batch: frames.Batch, session: _Session, count: int, size: int, type_: str) -> Asked:
    messages = batch.messages
    return Asked(
        producer=session.producer,
        epoch=session.epoch,
        sequence=batch.sequence,
        vcid=batch.vcid,
        count=count,
        size_bytes=size,
        largest_bytes=max(map(len, messages.payloads), default=0),
        number=batch.txn_number,
        begin=batch.begin,
        commit=batch.commit,
        abort=batch.abort,
        join=batch.join,
        keep_alive_ms=batch.keep_alive_ms,
        grant_tick=batch.grant_tick,
        type=type_,
        divided_by=batch.divided_by,
    )


def _ack(batch: frames.Batch, result: Result) -> frames.Ack:
    if result.conflicts:
        return conditional.conflict_ack(batch, result)
    return frames.Ack(
        session=batch.session,
        sequence=batch.sequence,
        seq=result.seq,
        tick=result.tick,
        count=result.count,
        low=result.low,
    )


def _refused(session: int, sequence: int, refusal: Refusal) -> frames.BatchRefused:
    return frames.BatchRefused(session=session, sequence=sequence, refusal=refusal)


def _refusal_of(error: WoodpeckerError, leader: PchannelLeader) -> Refusal:
    """Return the refusal for a batch that the sequencer did not accept."""
    if isinstance(error, Rejected):
        return error.refusal
    return leader.refusal_of_write(error, LATER_MS)
