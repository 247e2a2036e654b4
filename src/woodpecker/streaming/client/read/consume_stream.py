"""The client's Consume stream to the leader of one pchannel."""

from functools import partial
from typing import Self

from woodpecker.streaming.client.connection.failures import HANDLED, as_error
from woodpecker.streaming.client.connection.following import follow_owner, greet, moved
from woodpecker.streaming.client.connection.lane_group import LaneGroup
from woodpecker.streaming.client.connection.receiving_lane import ReceivingLane
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.read.consumer import Asked, Consumer
from woodpecker.streaming.client.read.windows import Windows, share_of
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
        self._asking: dict[int, None] = {}  # the consumers that want to be told their progress
        self._windows = Windows(env.settings.stream_credit_bytes)

    def open(self, asked: Asked, credit_bytes: int | None) -> Consumer:
        """Add a consumer to the lane that holds its partition."""
        number, lane = self._group.place(self._pchannel, asked.vcid)
        wanted_bytes = credit_bytes or self._env.settings.credit_bytes
        consumer = Consumer(number, asked, lane.share_for(wanted_bytes), wanted_bytes)
        lane.carry(consumer)
        return consumer

    def share_for(self, wanted_bytes: int) -> int:
        """Return how much of the wanted credit one more consumer gets on this stream."""
        others = self._readers.values()
        granted_bytes = sum(other.share_bytes for other in others)
        return share_of(wanted_bytes, granted_bytes, len(others), self._windows.shared_bytes)

    def ask_progress(self, consumer: Consumer) -> None:
        """Ask the leader to report a consumer's progress at once."""
        if consumer.number in self._readers:
            self._asking[consumer.number] = None
            self._wakeup.wake()
        elif lane := self._group.carrier(consumer.number):
            lane.ask_progress(consumer)

    def _remove(self, reader: Consumer) -> None:
        self._windows.take_back(reader)
        self._asking.pop(reader.number, None)
        super()._remove(reader)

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
                if consumer.has_used_up_window():
                    changed = [*self._windows.on_used_up(consumer, now_ms), consumer]
                    self._dirty |= dict.fromkeys(each.number for each in changed)
                elif (credit := consumer.due_credit()) is not None:
                    return credit, None
            elif number not in self._paused and consumer.has_room:
                return consumer.subscribe(), None
        if self._asking:
            asking, self._asking = tuple(self._asking), {}
            return AskProgress(consumers=asking if len(asking) < len(self._readers) else ()), None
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
                consumer.on_ended(frame)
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


class RangeLane(ConsumeLane):
    """The lane for reads that have an end.

    They often follow each other, as the partitions of a table do. A new stream would cost each of
    them more than a thousand messages.
    """

    linger_ms = 250.0
