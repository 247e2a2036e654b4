"""The client's Consume stream to the leader of one pchannel."""

from __future__ import annotations

from functools import partial
from typing import Self

from woodpecker.streaming.client.connection.failures import HANDLED, as_error
from woodpecker.streaming.client.connection.following import follow_owner, greet, moved
from woodpecker.streaming.client.connection.lane_group import LaneGroup
from woodpecker.streaming.client.connection.receiving_lane import ReceivingLane
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.read.consumer import Asked, Consumer, share_of
from woodpecker.streaming.core.access.quotas import QUOTA
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.frames import (
    AskProgress,
    Close,
    Closed,
    ConsumeDown,
    ConsumeHello,
    ConsumeReady,
    ConsumerEnded,
    ConsumerRefused,
    ConsumeUp,
    Credit,
    Data,
    Grown,
    MapEntry,
    Moved,
    Progress,
    Started,
    Unsubscribe,
)
from woodpecker.streaming.ports import Stream


class ConsumeLane(ReceivingLane[Consumer, ConsumeUp, ConsumeDown]):
    """Receives for any number of this client's consumers of one pchannel, on one stream.

    Each consumer knows its next position. After a broken stream, a ``Moved`` frame or a newer
    leader in the map, it subscribes again at that position, so there is no gap and no repeat. The
    stream is read continuously, and only credit limits how much arrives.
    """

    def __init__(self, env: Environment, pchannel: str, group: LaneGroup[Self]) -> None:
        super().__init__(env, pchannel, group)
        self._asks_progress = False

    def open(self, asked: Asked, credit_bytes: int | None) -> Consumer:
        """Add a consumer to the lane that holds its partition."""
        number, lane = self._group.place(self._pchannel, asked.vcid)
        consumer = Consumer(number, asked, lane.window_for(credit_bytes))
        lane.carry(consumer)
        return consumer

    def window_for(self, credit_bytes: int | None) -> int:
        """Return how much of the wanted credit one more consumer gets on this stream."""
        settings = self._env.settings
        others = self._readers.values()
        return share_of(
            credit_bytes or settings.credit_bytes,
            sum(other.window_bytes for other in others),
            len(others),
            settings.stream_credit_bytes,
        )

    def ask_progress(self, vcid: int) -> None:
        """Ask the leader of a partition to report its progress at once."""
        if (lane := self._group.holding(self._pchannel, vcid)) is self:
            self._asks_progress = True
            self._wakeup.wake()
        else:
            lane.ask_progress(vcid)

    # --- the stream to the current leader ---

    async def _follow(self) -> None:
        await follow_owner(
            self._env, self._route, lambda at: at.consume(), self._talk, self._on_stream_end
        )

    async def _talk(self, stream: Stream[ConsumeUp, ConsumeDown], entry: MapEntry) -> None:
        hello = partial(ConsumeHello, instance=self._env.instance)
        await greet(self._env, stream, entry, hello, ConsumeReady)
        await self._exchange(stream, entry)

    async def _send(self, stream: Stream[ConsumeUp, ConsumeDown]) -> None:
        while True:
            frame, pause_ms = self._next_frame()
            if frame is None:
                await self._wakeup.wait(pause_ms)
                continue
            try:
                await stream.send(frame)
            except Refused:
                # The receiving task notices the failure too.
                return

    def _next_frame(self) -> tuple[ConsumeUp | None, float | None]:
        """Return the next frame to send, or None and the delay after which to check again."""
        if self._gone:
            return Unsubscribe(consumer=self._gone.pop(0)), None
        now_ms = self._env.runtime.monotonic_ms()
        self._resume_paused(now_ms)
        while self._dirty:
            number = next(iter(self._dirty))
            del self._dirty[number]
            consumer = self._readers[number]
            if consumer.is_over:
                continue
            if consumer.is_on:
                size_bytes = consumer.due_credit()
                if size_bytes:
                    return Credit(consumer=number, size_bytes=size_bytes), None
            elif number not in self._paused and consumer.has_room:
                return consumer.subscribe(), None
        if self._asks_progress:
            self._asks_progress = False
            return AskProgress(), None
        return None, min(self._paused.values()) - now_ms if self._paused else None

    def _take(self, frame: ConsumeDown, entry: MapEntry) -> None:
        match frame:
            case Moved() | Close() | Closed():
                raise Refused(moved(entry))
            case Progress():
                self._route.worked()
                for number in frame.consumers or list(self._readers):
                    consumer = self._on(number)
                    if consumer is not None and consumer.has_started:
                        consumer.on_progress(frame)
            case Data() | Started() | Grown() | ConsumerEnded() | ConsumerRefused():
                consumer = self._on(frame.consumer)
                if consumer is not None:
                    self._give(consumer, frame, entry)

    def _give(
        self,
        consumer: Consumer,
        frame: Data | Started | Grown | ConsumerEnded | ConsumerRefused,
        entry: MapEntry,
    ) -> None:
        match frame:
            case Data():
                self._route.worked()
                consumer.on_data(frame)
            case Started():
                consumer.on_started(frame)
            case Grown():
                consumer.cuts = frame.cuts
            case ConsumerEnded():
                consumer.end(None)
            case ConsumerRefused():
                self._on_refused(consumer, frame.refusal, entry)

    def _on(self, number: int) -> Consumer | None:
        consumer = self._readers.get(number)
        return consumer if consumer is not None and consumer.is_on else None

    def _on_refused(self, consumer: Consumer, refusal: Refusal, entry: MapEntry) -> None:
        """End this one consumer, or schedule it to subscribe again.

        If the leader is gone, the other consumers learn that from the map or the end of the stream.
        """
        consumer.on_detached()
        # After a reconnect, the quota may still count this consumer's previous subscription.
        is_back = refusal.reason == QUOTA and consumer.next is not None
        if refusal.kind not in HANDLED and not is_back:
            # The leader no longer knows the name of a deleted channel.
            is_gone = refusal.kind is ErrorCode.GONE and consumer.channel
            what = f"consuming {consumer.channel!r}" if is_gone else "consuming"
            consumer.end(as_error(refusal, what))
            return
        self._pause(consumer, refusal, entry)
