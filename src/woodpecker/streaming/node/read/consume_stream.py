"""The server side of a Consume stream."""

import asyncio
import logging
from collections.abc import Iterable
from dataclasses import field, replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.scheduler import Kind
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming import frames
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.values import EndForm, Position
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.consumer import ServedConsumer
from woodpecker.streaming.node.read.starts import begin_of, checked_channel, may_have_gap
from woodpecker.streaming.node.refusals import refusal_from
from woodpecker.streaming.node.served_stream import ServedStream
from woodpecker.streaming.ports import Stream

LEAST_CREDIT_BYTES = 16 << 10  # the credit available to a consumer even if the stream has none left
MOST_BACKLOG = 10_000  # with more frames than this in the outbox, Progress is dropped
FULL_MS = 1_000
_FOREIGN = "foreign "

_log = logging.getLogger("woodpecker.streaming")

PROGRESS_MS = 1000.0  # the interval of Progress frames when no data flows
SUBSCRIBE_US, PROGRESS_US = 200, 100  # the time of each on the event loop


@dataclass(slots=True, kw_only=True, eq=False)
class _ConsumerState:
    """The state of one consumer on the stream. ``consumer`` is None while it is starting."""

    wish: frames.Subscribe
    counted: tuple[int, str]  # the key under which quotas count it
    consumer: ServedConsumer | None = None
    task: asyncio.Task[None] | None = None
    seat: int = 0  # its number in the leader's TailListeners
    credit: int = 0  # credit that arrived before it started
    told: int = -1  # messages sent as of the last round of Progress
    seen: int = 0  # messages sent as of the last poll
    position: Position = field(default=Position(-1))  # the last position reported


def room_problem(leader: PchannelLeader, on_stream: int) -> Refusal | None:
    """Return the refusal if a stream with so many consumers, or its leader, has no room for more."""
    settings, here = leader.settings, leader.consumers
    if on_stream >= settings.consumers_per_stream:
        text = f"{on_stream} consumers are on this stream, which is the limit: close some, or open another client"
        return Refusal(kind=ErrorCode.INVALID, message=text)
    if here >= settings.consumers_per_pchannel:
        text = f"{leader.name} has {here} consumers, which is the limit; try again later"
        return Refusal(kind=ErrorCode.LATER, message=text, after_ms=FULL_MS)
    return None


def as_foreign(hello: frames.ConsumeHello) -> frames.ConsumeHello:
    """Mark the hello of a client in another language, also for a child that it is forwarded to."""
    return replace(hello, instance=_FOREIGN + hello.instance) if hello.instance else hello


class ConsumeStream(ServedStream[frames.ConsumeDown, frames.ConsumeUp]):
    """Serves one Consume stream, which carries any number of one client's consumers of a pchannel.

    Each ``ServedConsumer`` sends its own data. This class receives the client's frames and reports
    Progress: in one frame for all consumers at the tail, and separately for each one that lags.
    """

    def __init__(
        self,
        leader: PchannelLeader,
        stream: Stream[frames.ConsumeDown, frames.ConsumeUp],
        instance: str = "",
    ) -> None:
        super().__init__(leader, stream, "Consume")
        # If a client does not say which of the streams are its own, each counts singly.
        self._program = instance or object()
        # The frames of any other client may be limited to gRPC's default of 4 MiB [C800].
        self._takes_large_frames = bool(instance) and not instance.startswith(_FOREIGN)
        self._states: dict[int, _ConsumerState] = {}
        self._credit_bytes = 0  # the sum over all consumers
        self._told_ms = leader.runtime.monotonic_ms()
        self._telling: asyncio.Task[None] | None = None
        self._is_quick = False  # True once a consumer wants tick signals or has an end bound

    async def run(self) -> None:
        """Serve until the stream ends."""
        self._tell_from_now_on()
        stop_watching = self._leader.context.authorizer.watch(self._recheck_permissions)
        try:
            await self._run(frames.ConsumeReady(term=self._leader.term))
        finally:
            stop_watching()
            await self._scope.close()
            await self._end_all()
            # A consumer that began in the meantime has restarted the task.

    # --- receiving ---

    async def _receive_all(self) -> None:
        most_bytes = self._leader.settings.stream_credit_bytes
        while (frame := await self._stream.receive()) is not None:
            match frame:
                case frames.Subscribe():
                    # A client that does not read its responses must not make the outbox grow.
                    await self._outbox.wait_below(most_bytes)
                    if not self._start_at_once(Kind.GROUP, SUBSCRIBE_US):
                        await self._wait_for_turn(Kind.GROUP, SUBSCRIBE_US)
                    leader = self._leader
                    await self._channel_authorizer.look_up(
                        leader.context.catalog, leader.sequencer.fold, frame.vcid
                    )
                    self._subscribe(frame)
                case frames.Credit():
                    self._credit(frame)
                case frames.Unsubscribe(consumer=number):
                    self._unsubscribe(number)
                case frames.AskProgress(consumers=numbers) if numbers:
                    self._tell(filter(None, map(self._states.get, dict.fromkeys(numbers))))
                case frames.AskProgress():
                    self._tell_all()
                case frames.Close():
                    break
        self._outbox.end(frames.Closed())

    def _credit(self, frame: frames.Credit) -> None:
        state = self._states.get(frame.consumer)
        if state is None:
            return
        if frame.window_bytes > 0:
            self._credit_bytes -= state.wish.credit_bytes
            state.wish = replace(state.wish, credit_bytes=self._grant(frame.window_bytes))
            if state.consumer is not None:
                state.consumer.resize(state.wish.credit_bytes)
        if state.consumer is None:
            state.credit += frame.size_bytes
        else:
            state.consumer.add_credit(frame.size_bytes, is_paused=frame.is_paused)

    def _grant(self, wanted_bytes: int) -> int:
        """Take credit from what the stream has left. The node may send less than the client allows."""
        left = self._leader.settings.stream_credit_bytes - self._credit_bytes
        granted = min(wanted_bytes, max(left, LEAST_CREDIT_BYTES))
        self._credit_bytes += granted
        return granted

    def _subscribe(self, wish: frames.Subscribe) -> None:
        refusal = self._problem_of(wish)
        if refusal is not None:
            self._outbox.put(frames.ConsumerRefused(consumer=wish.consumer, refusal=refusal))
            return
        wish = replace(wish, credit_bytes=self._grant(wish.credit_bytes))
        counted = self._leader.context.quotas.joined(self._leader.sequencer.fold, wish.vcid)
        state = self._states[wish.consumer] = _ConsumerState(wish=wish, counted=counted)
        self._leader.consumers += 1
        name = f"begin a consumer of {self._leader.name}"
        state.task = self._scope.background(self._begin(state), name)

    def _recheck_permissions(self) -> None:
        """After permissions have changed, refuse the consumers that may no longer read."""
        for state in list(self._states.values()):
            refusal = self._may_read(state.wish.vcid)
            if refusal is None:
                continue
            if state.consumer is not None:
                state.consumer.refuse(refusal)
            elif state.task is not None:
                state.task.cancel()
                self._refuse(state, refusal)

    def _may_read(self, vcid: int) -> Refusal | None:
        return self._channel_authorizer.problem(Action.READ, self._leader.sequencer.fold, vcid)

    def _problem_of(self, wish: frames.Subscribe) -> Refusal | None:
        fold = self._leader.sequencer.fold
        if refusal := self._may_read(wish.vcid):
            return refusal
        if refusal := self._leader.context.quotas.consumer_problem(fold, wish.vcid):
            return refusal
        if wish.consumer in self._states:
            text = f"consumer {wish.consumer} already exists: use another number"
            return Refusal(kind=ErrorCode.INVALID, message=text)
        if wish.credit_bytes <= 0:
            text = f"consumer {wish.consumer}: credit of {wish.credit_bytes} bytes is too small to deliver anything"
            return Refusal(kind=ErrorCode.INVALID, message=text)
        end = Position(wish.stop.value, wish.stop.index, term=wish.stop.term)
        cut_off = self._leader.history.refusal_of_end(end)
        return cut_off or room_problem(self._leader, len(self._states))

    async def _begin(self, state: _ConsumerState) -> None:
        wish, leader = state.wish, self._leader
        try:
            channel = await checked_channel(leader, wish.vcid, wish.stop)
            begin = await begin_of(leader, wish.vcid, wish.start)
            has_gap = await may_have_gap(leader, wish.vcid, wish.start)
            if wish.stop.form is EndForm.TAIL:
                # A replaced leader's tail would end the consumer too early.
                await leader.prove()
        except Refused as error:
            self._refuse(state, error.refusal)
            return
        except WoodpeckerError as error:
            self._refuse(state, refusal_from(error))
            return
        except Exception as error:  # noqa: BLE001  the client is told, the log says why
            _log.exception("a consumer of %s could not begin", leader.name)
            text = f"it could not start because of an internal error: {error!r}"
            self._refuse(state, Refusal(kind=ErrorCode.UNKNOWN, message=text))
            return
        if self._states.get(wish.consumer) is not state:
            return
        state.task = None
        consumer = state.consumer = ServedConsumer(
            leader, self._outbox, state.wish, begin, self._ended,
            program=self._program, takes_large_frames=self._takes_large_frames,
        )  # fmt: skip
        tail = leader.position
        if not consumer.has_stop:
            tail = max(leader.subscriptions.before_own_records(tail), begin.position)
        self._outbox.put(
            frames.Started(
                consumer=wish.consumer,
                position=begin.position,
                tail=tail,
                may_have_gap=has_gap,
                marks_ends=wish.joins,
                created_tick=channel.tick,
                cuts=leader.sequencer.fold.growths.of(wish.vcid),
            )
        )
        state.seat = leader.listeners.join(consumer)
        if state.credit:
            consumer.add_credit(state.credit)
        consumer.start()
        if (consumer.wants_ticks or consumer.has_stop) and not self._is_quick:
            self._is_quick = True
            self._tell_from_now_on()

    def _refuse(self, state: _ConsumerState, refusal: Refusal) -> None:
        if self._states.get(state.wish.consumer) is state:
            self._forget(state.wish.consumer)
            self._outbox.put(frames.ConsumerRefused(consumer=state.wish.consumer, refusal=refusal))

    def _unsubscribe(self, number: int) -> None:
        state = self._states.get(number)
        if state is None:
            return
        if state.consumer is not None:
            position = state.consumer.progress() or state.position
            state.consumer.end(frames.ConsumerEnded(consumer=number, position=position))
            return
        if state.task is not None:
            state.task.cancel()
        self._forget(number)
        self._outbox.put(frames.ConsumerEnded(consumer=number, position=state.position))

    def _ended(self, consumer: ServedConsumer) -> None:
        state = self._forget(consumer.number)
        self._leader.listeners.leave(consumer, state.seat)

    def _forget(self, number: int) -> _ConsumerState:
        state = self._states.pop(number)
        self._credit_bytes -= state.wish.credit_bytes
        self._leader.consumers -= 1
        self._leader.context.quotas.left(state.counted)
        return state

    async def _end_all(self) -> None:
        for number, state in list(self._states.items()):
            if state.consumer is not None:
                await state.consumer.close()
            elif number in self._states:
                self._forget(number)

    # --- progress ---

    def _tell_from_now_on(self) -> None:
        """Start or restart the task that reports progress, at the interval that is needed now."""
        if self._telling is not None:
            self._telling.cancel()
        name = "progress of a Consume stream"
        self._telling = self._scope.background(self._tell_progress(), name)

    async def _tell_progress(self) -> None:
        runtime = self._leader.runtime
        while True:
            idle_ms = self._leader.settings.idle_signal_ms
            await runtime.sleep_ms(idle_ms if self._is_quick else PROGRESS_MS)
            kind = Kind.FOLLOW if self._is_quick else Kind.EMPTY_ANSWER
            await self._scheduler.turn(kind, PROGRESS_US + len(self._states))
            consumers = [p.consumer for p in self._states.values() if p.consumer is not None]
            if any(consumer.has_stop for consumer in consumers):
                self._check_stops(consumers)
            is_due = runtime.monotonic_ms() - self._told_ms >= PROGRESS_MS
            is_idle = self._is_idle()
            if is_due:
                self._tell_all()
            elif is_idle:
                self._tell(state for state in self._states.values() if state.wish.ticks)

    def _check_stops(self, consumers: list[ServedConsumer]) -> None:
        signal = self._leader.signal()
        for consumer in consumers:
            if consumer.has_stop:
                consumer.check_stop(signal)

    def _is_idle(self) -> bool:
        """Return whether no consumer has sent anything since the previous call."""
        is_idle = True
        for state in self._states.values():
            if state.consumer is not None and state.seen != state.consumer.sent:
                state.seen, is_idle = state.consumer.sent, False
        return is_idle

    def _tell_all(self) -> None:
        self._told_ms = self._leader.runtime.monotonic_ms()
        self._tell(self._states.values())

    def _tell(self, states: Iterable[_ConsumerState]) -> None:
        """Send Progress for consumers at the tail, and for others that were sent no new data."""
        if not (begun := [state for state in states if state.consumer is not None]):
            return
        current, tick, position = [], self._leader.signal(), self._leader.position
        for state in begun:
            consumer = state.consumer
            assert consumer is not None
            if consumer.is_at_tail and consumer.progress() is not None:
                current.append(state.wish.consumer)
                state.position = position
            elif state.told == consumer.sent:
                self._tell_one(state, consumer)
            state.told = consumer.sent
        if current:
            to_all = len(current) == len(self._states)
            self._put_progress(position, tick, () if to_all else tuple(current))

    def _tell_one(self, state: _ConsumerState, consumer: ServedConsumer) -> None:
        position = consumer.progress()
        if position is not None and position != state.position:
            state.position = position
            self._put_progress(position, consumer.last_tick, (state.wish.consumer,))

    def _put_progress(self, position: Position, tick: int, consumers: tuple[int, ...]) -> None:
        if self._outbox.backlog > MOST_BACKLOG:
            # The client is not reading, and more Progress frames would only fill the outbox.
            return
        self._outbox.put(
            frames.Progress(
                position=position,
                tick=tick,
                proof_age_ms=self._leader.proof_age_ms,
                consumers=consumers,
            )
        )
