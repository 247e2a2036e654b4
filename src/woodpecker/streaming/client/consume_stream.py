"""The client's Consume stream to the leader of one pchannel."""

from __future__ import annotations

import asyncio
from itertools import count

from woodpecker import errors
from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.streaming.client.consumer import Asked, Consumer, share_of
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.failures import HANDLED, ROUTING, as_error
from woodpecker.streaming.client.following import follow_owner, greet, moved
from woodpecker.streaming.client.routing import Route, pause_ms
from woodpecker.streaming.client.wakeup import Wakeup
from woodpecker.streaming.core.quotas import QUOTA
from woodpecker.streaming.core.refusals import Refusal, Refused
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
    MapEntry,
    Moved,
    Progress,
    Started,
    Unsubscribe,
)
from woodpecker.streaming.ports import Stream


class ConsumeLane:
    """Receives for any number of this client's consumers of one pchannel, on one stream.

    Each consumer knows its next position. After a broken stream, a ``Moved`` frame or a newer
    leader in the map, it subscribes again at that position, so there is no gap and no repeat. The
    stream is read continuously, and only credit limits how much arrives.
    """

    def __init__(self, env: Environment, pchannel: str) -> None:
        self._env = env
        self._pchannel = pchannel
        self._route = Route(env.routing, env.runtime, pchannel)
        self._consumers: dict[int, Consumer] = {}
        self._numbers = count(1)
        self._dirty: dict[int, None] = {}  # consumers that may have a frame to send
        self._paused: dict[int, float] = {}  # when refused consumers may subscribe again
        self._gone: dict[int, None] = {}  # consumers to unsubscribe
        self._asks_progress = False
        self._wakeup = Wakeup()
        self._task: asyncio.Task[None] | None = None

    @property
    def reason(self) -> str:
        """Why the leader cannot be reached, for error messages."""
        met = self._route.refusal
        return "it has no known leader" if met is None else met.message

    # --- opening and closing consumers ---

    def open(self, asked: Asked, credit_bytes: int | None) -> Consumer:
        """Add a consumer. The first one starts the stream."""
        settings = self._env.settings
        others = self._consumers.values()
        window = share_of(
            credit_bytes or settings.credit_bytes,
            sum(other.window_bytes for other in others),
            len(others),
            settings.stream_credit_bytes,
        )
        consumer = Consumer(next(self._numbers), asked, window)
        self._consumers[consumer.number] = consumer
        if self._task is None:
            work = self._follow()
            self._task = self._env.runtime.spawn(work, f"consume from {self._pchannel}")
        self.wake(consumer)
        return consumer

    def leave(self, consumer: Consumer) -> None:
        """Remove a consumer if it is still there. Removing the last one ends the stream."""
        if self._consumers.pop(consumer.number, None) is None:
            return
        self._dirty.pop(consumer.number, None)
        self._paused.pop(consumer.number, None)
        if consumer.is_on:
            self._gone[consumer.number] = None
            self._wakeup.wake()
        if not self._consumers and self._task is not None:
            self._task.cancel()
            self._task = None

    async def close(self) -> None:
        """End all consumers and the stream, because the client is closing."""
        for consumer in self._consumers.values():
            consumer.end(errors.Closed("this client was closed: connect again"))
        task, self._task = self._task, None
        await cancel_and_wait(task)

    def wake(self, consumer: Consumer) -> None:
        """Notify the sender that this consumer may have to grant credit or to subscribe."""
        if consumer.number in self._consumers:
            self._dirty[consumer.number] = None
            self._wakeup.wake()

    def ask_progress(self) -> None:
        """Ask the leader to report its progress at once."""
        self._asks_progress = True
        self._wakeup.wake()

    # --- the stream to the current leader ---

    async def _follow(self) -> None:
        await follow_owner(self._env, self._route, lambda at: at.consume(), self._talk)

    async def _talk(self, stream: Stream[ConsumeUp, ConsumeDown], entry: MapEntry) -> None:
        hello = ConsumeHello(
            pchannel=self._pchannel,
            term=entry.term,
            incarnation=entry.incarnation,
            client=self._env.name,
        )
        ready = await greet(stream, hello, entry)
        if not isinstance(ready, ConsumeReady):
            raise Refused(moved(entry))
        self._dirty = dict.fromkeys(self._consumers)
        sender = self._env.runtime.spawn(self._send(stream), f"ask {self._pchannel}")
        try:
            while (frame := await stream.receive()) is not None:
                self._take(frame, entry)
        finally:
            sender.cancel()
            self._gone.clear()
            for consumer in self._consumers.values():
                consumer.is_on = False
            await asyncio.gather(sender, return_exceptions=True)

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
        for number in self._gone:
            del self._gone[number]
            return Unsubscribe(consumer=number), None
        now_ms = self._env.runtime.monotonic_ms()
        for number in [number for number, at_ms in self._paused.items() if at_ms <= now_ms]:
            del self._paused[number]
            self._dirty[number] = None
        while self._dirty:
            number = next(iter(self._dirty))
            del self._dirty[number]
            consumer = self._consumers[number]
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
                for number in frame.consumers or list(self._consumers):
                    consumer = self._on(number)
                    if consumer is not None and consumer.has_started:
                        consumer.on_progress(frame)
            case Data() | Started() | ConsumerEnded() | ConsumerRefused():
                consumer = self._on(frame.consumer)
                if consumer is not None:
                    self._give(consumer, frame, entry)

    def _give(
        self,
        consumer: Consumer,
        frame: Data | Started | ConsumerEnded | ConsumerRefused,
        entry: MapEntry,
    ) -> None:
        match frame:
            case Data():
                self._route.worked()
                consumer.on_data(frame)
            case Started():
                consumer.on_started(frame)
            case ConsumerEnded():
                consumer.end(None)
            case ConsumerRefused():
                self._on_refused(consumer, frame.refusal, entry)

    def _on(self, number: int) -> Consumer | None:
        consumer = self._consumers.get(number)
        return consumer if consumer is not None and consumer.is_on else None

    def _on_refused(self, consumer: Consumer, refusal: Refusal, entry: MapEntry) -> None:
        """End this one consumer, or schedule it to subscribe again.

        If the leader is gone, the other consumers learn that from the map or the end of the stream.
        """
        consumer.is_on = False
        # After a reconnect, the quota may still count this consumer's previous subscription.
        is_back = refusal.reason == QUOTA and consumer.next is not None
        if refusal.kind not in HANDLED and not is_back:
            consumer.end(as_error(refusal, "consuming"))
            return
        consumer.attempt += 1
        pause = pause_ms(consumer.attempt, self._env.runtime.random())
        now_ms = self._env.runtime.monotonic_ms()
        self._paused[consumer.number] = now_ms + max(pause, refusal.after_ms)
        if refusal.kind in ROUTING:
            self._env.routing.report(entry, refusal.kind)
        self.wake(consumer)
