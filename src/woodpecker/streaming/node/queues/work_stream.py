"""The server side of a Work stream."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from functools import partial

from msgspec import structs

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.scheduler import Kind
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming import frames, work_frames
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.queues.records import Disposition, QueueSettings
from woodpecker.streaming.core.queues.rules import Blame, Loss
from woodpecker.streaming.core.queues.spans import Range
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.message_columns import joined_columns
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.chunks import Handout
from woodpecker.streaming.node.queues.queue import STEP_RANGES, AttachedWorker
from woodpecker.streaming.node.read.consume_stream import room_problem
from woodpecker.streaming.node.refusals import refusal_from
from woodpecker.streaming.node.served_stream import ServedStream
from woodpecker.streaming.ports import Stream
from woodpecker.streaming.work_frames import Jobs, WorkDown, WorkerEnded, WorkUp

# A worker gets this much at a time, and only while less than this waits in the stream's outbox.
# Both get smaller when memory is short.
BURST_BYTES = 2 << 20
RETRY_MS = 1_000.0
# New credit waits at most this long for the confirmation that was asked for in the same frame. On a
# fast disk, the confirmation and the next jobs then share one packet and wake the worker only once.
CREDIT_WAIT_S = 0.003
# A worker that asks after every job is mostly waiting for the answer, and so has no use for the next
# job yet. Its second packet would slow a busy machine, until nearly all confirmations came too late.
ASKING_CREDIT_WAIT_S = 0.02
FEED_US = 150  # the time of a delivery on the event loop, and of its acknowledgement

_OfWorker = work_frames.Settle | work_frames.Demand | work_frames.Running


@dataclass(slots=True, kw_only=True, eq=False)
class _Seat:
    """The state of one worker on the stream."""

    number: int
    worker: AttachedWorker
    counted: tuple[int, str]  # the key under which quotas count it
    level: int  # the log's feature level when it was last checked as a user of its queue
    total: int = 0  # its newest Demand
    sent: int = 0  # messages since it joined
    asked: int = 0  # the number of its newest Settle that wants an answer
    left_bytes: int = 0  # of its burst
    credit_timer: asyncio.TimerHandle | None = None  # set while new credit waits

    def stop_timer(self) -> None:
        """Cancel the timer of the waiting credit, if there is one."""
        if self.credit_timer is not None:
            self.credit_timer.cancel()
            self.credit_timer = None


def _loss_of(frame: work_frames.Settle) -> Loss | None:
    """Return how the program ended, if the frame returns messages that it left unfinished."""
    if not frame.is_closing or frame.disposition is not Disposition.NACK:
        return None
    return Loss.CRASHED if frame.has_crashed else Loss.CLOSED


class WorkStream(ServedStream[WorkDown, WorkUp]):
    """Serves one Work stream, which carries any number of one client's workers of a pchannel.

    The queues decide who gets what. This class checks permissions and quotas, and translates frames.
    """

    def __init__(self, leader: PchannelLeader, stream: Stream[WorkDown, WorkUp]) -> None:
        super().__init__(leader, stream, "Work")
        self._seats: dict[int, _Seat] = {}
        self._starved: dict[int, None] = {}  # workers that wait for a turn or for the outbox
        self._has_starved = asyncio.Event()
        self._most_bytes = leader.settings.stream_credit_bytes  # in the outbox

    async def run(self) -> None:
        """Serve until the stream ends. Whatever its workers then hold is delivered again."""
        leader = self._leader
        self._scope.background(self._feed_starved(), "feed a Work stream")
        stop_watching = leader.context.authorizer.watch(self._recheck_permissions)
        try:
            await self._run(work_frames.WorkReady(term=leader.term))
        finally:
            stop_watching()
            self._remove_all()
            await self._scope.close()

    # --- receiving ---

    async def _receive_all(self) -> None:
        receive = self._receiver()
        while (frame := await receive()) is not None:
            # A client that does not read its responses must not make the outbox grow.
            await self._outbox.wait_below(self._most_bytes)
            if isinstance(frame, work_frames.Join):
                await self._join(frame)
            elif isinstance(frame, work_frames.Leave):
                await self._leave(frame)
            elif isinstance(frame, frames.Close):
                break
            elif type(frame) is work_frames.Settle and len(frame.offsets) > STEP_RANGES:
                await self._settle_in_steps(frame)
            elif isinstance(frame, _OfWorker):
                self._serve(frame)
        await self._close()

    def _take_at_once(self, frame: WorkUp) -> bool:
        if not isinstance(frame, _OfWorker) or self._outbox.size_bytes >= self._most_bytes:
            return False
        if type(frame) is work_frames.Settle and len(frame.offsets) > STEP_RANGES:
            return False
        self._serve(frame)
        return True

    def _serve(self, frame: _OfWorker) -> None:
        if (seat := self._seats.get(frame.worker)) is None:
            return
        try:
            if type(frame) is work_frames.Settle:
                self._settle(seat, frame, ranges_of(frame.offsets), _loss_of(frame))
            elif type(frame) is work_frames.Demand:
                seat.total = frame.total
                self._feed(seat)
            elif type(frame) is work_frames.Running:
                if frame.generation == seat.worker.queue.generation:
                    blame = Blame.EVERYTHING if frame.is_alone else Blame.EXPIRY
                    seat.worker.blame(frame.offset, blame)
                self._outbox.put(work_frames.RunningNoted(worker=seat.number))
        except Refused as error:
            self._end(seat, error.refusal)

    async def _close(self) -> None:
        """Confirm what was settled, and then end the stream."""
        queues = [seat.worker.queue for seat in self._seats.values()]
        self._remove_all()
        for queue in queues:
            await queue.durable()
        self._outbox.end(frames.Closed())

    # --- joining and leaving ---

    async def _join(self, frame: work_frames.Join) -> None:
        leader, number = self._leader, frame.worker
        if number in self._seats:
            text = f"worker {number} has joined twice: give each worker a number of its own"
            self._end(self._seats[number], Refusal(kind=ErrorCode.INVALID, message=text))
            return
        try:
            await self._channel_authorizer.look_up(
                leader.context.catalog, leader.sequencer.fold, frame.vcid
            )
            self._check_permission(frame.vcid, frame.name)
            queue = await leader.queues.open(frame.vcid, frame.name)
            # The permission may have been revoked during the wait.
            self._channel_authorizer.use_subscription(leader, frame.vcid, frame.name)
            quotas, fold = leader.context.quotas, leader.sequencer.fold
            if refusal := quotas.consumer_problem(fold, frame.vcid) or room_problem(
                leader, len(self._seats)
            ):
                raise Refused(refusal)
            worker = queue.attach(
                partial(self._deliver, number),
                partial(self._ended, number),
                reports_running=frame.reports_running,
            )
        except Refused as error:
            self._say_ended(number, error.refusal)
            return
        except WoodpeckerError as error:
            self._say_ended(number, refusal_from(error))
            return
        counted = quotas.joined(fold, frame.vcid)
        seat = self._seats[number] = _Seat(
            number=number, worker=worker, counted=counted, level=fold.features
        )
        leader.consumers += 1
        channel = fold.vchannels.get(frame.vcid)
        await self._admit(seat, frame, channel.tick if channel else 0)

    async def _admit(self, seat: _Seat, frame: work_frames.Join, created_tick: int) -> None:
        queue = seat.worker.queue
        try:
            async for held in self._steps(ranges_of(frame.held)):
                seat.worker.reclaim(frame.generation, held)
        except Refused as error:
            self._end(seat, error.refusal)
            return
        self._outbox.put(
            work_frames.Joined(
                worker=seat.number,
                generation=queue.generation,
                ack_wait_ms=queue.settings.ack_wait_ms,
                created_tick=created_tick,
            )
        )
        seat.worker.on_drained = partial(self._outbox.put, work_frames.Drained(worker=seat.number))
        if queue.vcid in self._leader.sequencer.fold.finished:
            queue.wake()

    async def _leave(self, frame: work_frames.Leave) -> None:
        if (seat := self._seats.get(frame.worker)) is None:
            return
        seat.total = 0
        seat.worker.set_credit(0)
        try:
            async for held in self._steps(seat.worker.held_ranges() if seat.worker.held else ()):
                seat.worker.settle(Disposition.RELEASE, held)
        except Refused as error:
            self._end(seat, error.refusal)
        if self._remove(seat):
            seat.worker.queue.when_durable(partial(self._say_ended, seat.number))

    async def _steps(self, ranges: Sequence[Range]) -> AsyncIterator[Sequence[Range]]:
        """Yield a few ranges at a time, and let others run in between."""
        for at in range(0, len(ranges), STEP_RANGES):
            if at:
                await self._leader.runtime.sleep_ms(0)
            yield ranges[at : at + STEP_RANGES]

    def _check_permission(self, vcid: int, name: str) -> None:
        fold = self._leader.sequencer.fold
        if refusal := self._channel_authorizer.subscription_problem(
            Action.USE_SUBSCRIPTION, fold, vcid, name
        ):
            raise Refused(refusal)

    def _recheck_permissions(self) -> None:
        """After permissions have changed, end the workers that may no longer read."""
        for seat in list(self._seats.values()):
            try:
                self._check_permission(seat.worker.queue.vcid, seat.worker.queue.name)
            except Refused as error:
                seat.worker.release_all()
                self._end(seat, error.refusal)

    def _ended(self, number: int, refusal: Refusal) -> None:
        if seat := self._seats.get(number):
            self._end(seat, refusal)

    def _end(self, seat: _Seat, refusal: Refusal) -> None:
        if self._remove(seat):
            self._say_ended(seat.number, refusal)

    def _say_ended(self, number: int, refusal: Refusal | None) -> None:
        self._outbox.put(WorkerEnded(worker=number, refusal=refusal))

    def _remove(self, seat: _Seat) -> bool:
        """Detach a worker, and return whether it was still there."""
        if self._seats.get(seat.number) is not seat:
            return False
        del self._seats[seat.number]
        self._starved.pop(seat.number, None)
        self._leader.consumers -= 1
        self._leader.context.quotas.left(seat.counted)
        seat.stop_timer()
        seat.worker.detach()
        return True

    def _remove_all(self) -> None:
        for seat in list(self._seats.values()):
            self._remove(seat)

    # --- settling ---

    async def _settle_in_steps(self, frame: work_frames.Settle) -> None:
        if (seat := self._seats.get(frame.worker)) is None:
            return
        ranges, loss = ranges_of(frame.offsets), _loss_of(frame)
        # Only the last step asks for the confirmation and brings new credit.
        silent, done = structs.replace(frame, number=0, total=0), 0
        try:
            seat.worker.checked([ranges[0], ranges[-1]])
            while len(ranges) - done > STEP_RANGES:
                self._settle(seat, silent, ranges[done : done + STEP_RANGES], loss)
                done += STEP_RANGES
                await self._leader.runtime.sleep_ms(0)
            self._settle(seat, frame, ranges[done:], loss)
        except Refused as error:
            self._end(seat, error.refusal)

    def _settle(
        self, seat: _Seat, frame: work_frames.Settle, ranges: Sequence[Range], loss: Loss | None
    ) -> None:
        if self._leader.sequencer.fold.features != seat.level:
            # The worker joined before owners were recorded, and may stay for a long time.
            queue = seat.worker.queue
            self._channel_authorizer.use_subscription(self._leader, queue.vcid, queue.name)
            seat.level = self._leader.sequencer.fold.features
        if loss is None:
            seat.worker.settle(
                frame.disposition,
                ranges,
                generation=frame.generation,
                delay_ms=frame.delay_ms,
                reason=frame.reason,
            )
        elif frame.generation == seat.worker.queue.generation:
            seat.worker.abandon(loss, ranges)
        may_wait = frame.disposition is Disposition.ACK and frame.total > seat.total
        waits = may_wait and frame.number and seat.credit_timer is None
        if frame.total:
            seat.total = frame.total
        if waits:
            wait_s = ASKING_CREDIT_WAIT_S if 0 < seat.asked == frame.number - 1 else CREDIT_WAIT_S
            seat.credit_timer = asyncio.get_running_loop().call_later(wait_s, self._feed, seat)
        if frame.number:
            seat.asked = frame.number
            seat.worker.queue.when_durable(partial(self._confirm, seat, frame.number))
        if frame.total and not waits:
            self._feed(seat)

    def _confirm(self, seat: _Seat, number: int, refusal: Refusal | None) -> None:
        if refusal is None:
            self._outbox.put(work_frames.Settled(worker=seat.number, number=number))
            if seat.credit_timer is not None:
                self._feed(seat)
        elif refusal.kind is not ErrorCode.LATER:
            self._end(seat, refusal)
        elif number == seat.asked and seat.worker.ended is None:
            # The queue writes it again by itself, and the worker keeps its locks meanwhile.
            self._scope.background(self._confirm_later(seat, number), "confirm acknowledgements")

    async def _confirm_later(self, seat: _Seat, number: int) -> None:
        await self._leader.runtime.sleep_ms(RETRY_MS)
        seat.worker.queue.when_durable(partial(self._confirm, seat, number))

    # --- delivering ---

    def _feed(self, seat: _Seat, *, has_turn: bool = False) -> None:
        """Give the queue the worker's credit, unless the outbox or the process is full.

        Only new jobs wait for a turn, so no lock expires behind the server's own queue.
        """
        if seat.credit_timer is not None:
            seat.stop_timer()
        credit = max(0, seat.total - seat.sent)
        burst_bytes = min(BURST_BYTES, self._outbox.memory.portion_bytes)
        if credit and (
            self._outbox.size_bytes >= burst_bytes
            or not (has_turn or self._start_at_once(Kind.JOBS, FEED_US))
        ):
            self._starve(seat)
            credit = 0
        seat.left_bytes = burst_bytes
        seat.worker.set_credit(credit, burst_bytes)

    def _starve(self, seat: _Seat) -> None:
        self._starved[seat.number] = None
        self._has_starved.set()

    async def _feed_starved(self) -> None:
        while True:
            await self._has_starved.wait()
            burst_bytes = min(BURST_BYTES, self._outbox.memory.portion_bytes)
            await self._outbox.wait_below(burst_bytes)
            if self._outbox.size_bytes >= burst_bytes:  # the stream is ending
                return
            if self._starved and not self._start_at_once(Kind.JOBS, FEED_US):
                await self._wait_for_turn(Kind.JOBS, FEED_US)
            # One at a time, so that a worker that starves again goes to the back of the line.
            if (number := next(iter(self._starved), None)) is None:
                self._has_starved.clear()
            else:
                del self._starved[number]
                self._feed(self._seats[number], has_turn=True)

    def _deliver(self, number: int, handouts: Sequence[Handout]) -> None:
        seat = self._seats[number]
        frame = _jobs_of(number, handouts, seat.worker.queue.settings)
        seat.sent += len(frame.offsets)
        seat.left_bytes -= frame.size_bytes
        self._outbox.put(frame, frame.size_bytes, seat.worker.queue.usage)
        if seat.left_bytes <= 0:
            self._starve(seat)


def _jobs_of(worker: int, handouts: Sequence[Handout], settings: QueueSettings) -> Jobs:
    """Put handouts into one frame, so that a worker that takes batches gets them all at once."""
    offsets: list[int] = []
    delivery_counts: list[int] = []
    seqs: list[int] = []
    ticks: list[int] = []
    indexes: list[int] = []
    suspects, columns, size_bytes = [], [], 0
    for handout in handouts:
        part = handout.outgoing()
        offsets += range(handout.first, handout.end)
        delivery_counts += [handout.deliveries] * (handout.end - handout.first)
        if part.indexes or indexes:
            indexes += [0] * (len(seqs) - len(indexes))
            indexes += part.indexes or [0] * len(part.seqs)
        seqs += part.seqs
        ticks += part.ticks
        columns.append(part.messages)
        size_bytes += handout.cost_bytes
        if handout.suspicion and handout.suspicion.is_alone:
            suspects.append(handout.first)
    return Jobs(
        worker=worker,
        generation=handouts[0].generation,
        ack_wait_ms=settings.ack_wait_ms,
        max_deliveries=settings.max_deliveries,
        suspects=suspects,
        offsets=offsets,
        delivery_counts=delivery_counts,
        messages=columns[0] if len(columns) == 1 else joined_columns(columns),
        seqs=seqs,
        ticks=ticks,
        indexes=indexes,
        size_bytes=size_bytes,
    )


def ranges_of(offsets: Sequence[int]) -> list[Range]:
    """Return offsets, which may repeat and have any order, as sorted half-open ranges."""
    if len(offsets) == 1:
        return [(offsets[0], offsets[0] + 1)]
    unique = sorted(set(offsets))
    if not unique:
        return []
    first, last = unique[0], unique[-1]
    if last - first + 1 == len(unique):
        return [(first, last + 1)]
    ranges, end = [], first
    for offset in unique:
        if offset != end:
            ranges.append((first, end))
            first = offset
        end = offset + 1
    ranges.append((first, end))
    return ranges
