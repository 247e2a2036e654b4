"""The lifecycle that the client's Consume and Work streams share."""

import asyncio
from abc import ABC, abstractmethod
from functools import partial
from typing import Self

from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Closed
from woodpecker.streaming.client.connection.failures import ROUTING, as_error
from woodpecker.streaming.client.connection.lane_group import LaneGroup
from woodpecker.streaming.client.connection.routing import Route, pause_ms
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.queues.worker import Worker
from woodpecker.streaming.client.read.consumer import Consumer
from woodpecker.streaming.client.wakeup import Wakeup
from woodpecker.streaming.core.refusals import LOGIN_OVER, Refusal
from woodpecker.streaming.frames import MapEntry
from woodpecker.streaming.ports import PromptStream, Stream


class ReceivingLane[Reader: Consumer | Worker, Up, Down](ABC):
    """Keeps one stream to a pchannel's leader for as long as it has readers: consumers or workers."""

    linger_ms = 0.0  # how long the stream outlasts its last reader
    # These frames do not wake the receiving task, which would cost more than they do.
    prompt_frames: tuple[type, ...] = ()

    def __init__(self, env: Environment, pchannel: str, group: LaneGroup[Self]) -> None:
        self._env = env
        self._pchannel = pchannel
        self._group: LaneGroup[Self] = group
        self._route = Route(env.routing, env.runtime, pchannel)
        self._readers: dict[int, Reader] = {}
        self._dirty: dict[int, None] = {}  # readers that may have frames to send
        self._paused: dict[int, float] = {}  # when refused readers may try again
        self._gone: list[int] = []  # removed readers that the leader still knows
        self._wakeup = Wakeup()
        self._scope = Scope(env.runtime)
        self._task: asyncio.Task[None] | None = None
        self._ending: asyncio.TimerHandle | None = None

    @abstractmethod
    async def _follow(self) -> None:
        """Connect to each leader in turn, greet it, and call ``_exchange``."""

    @abstractmethod
    async def _send(self, stream: Stream[Up, Down]) -> None:
        """Send frames as they become due, until the stream fails."""

    @abstractmethod
    def _take(self, frame: Down, entry: MapEntry) -> None:
        """Handle one frame from the leader. Raises: Refused: the leader has ended the stream."""

    async def close(self) -> None:
        """End all readers and the stream, because the client is closing."""
        for reader in self._readers.values():
            reader.end(Closed("this client was closed: connect again"))
        self._task = None
        await self._scope.clear()

    def wake(self, reader: Reader) -> None:
        """Notify the sender that this reader may have frames to send."""
        if reader.number in self._readers:
            self._dirty[reader.number] = None
            self._wakeup.wake()
        elif lane := self._group.carrier(reader.number):
            lane.wake(reader)

    def leave(self, reader: Reader) -> None:
        """Remove a reader if it is still there. Removing the last one ends the stream."""
        if reader.number in self._readers:
            self._group.forget(reader.number)
            self._remove(reader)
        elif lane := self._group.carrier(reader.number):
            lane.leave(reader)

    def hand_over(self, number: int, to: Self) -> None:
        """Give a reader to another lane, where it resumes as after a broken stream."""
        reader = self._readers[number]
        self._remove(reader)
        to.carry(reader)
        if reader.is_on:
            reader.on_detached()

    def carry(self, reader: Reader) -> None:
        """Take a reader that the group has placed here. The first one starts the stream."""
        self._readers[reader.number] = reader
        if self._ending is not None:
            self._ending.cancel()
        if self._task is None:
            self._task = self._scope.loop(self._follow, f"receive from {self._pchannel}")
            self._task.add_done_callback(self._on_done)
        self.wake(reader)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        # ``asyncio.run`` cancels all tasks at its end, and then waits for whoever closes a reader.
        if task is self._task and task.cancelled():
            self._task = None
            for reader in list(self._readers.values()):
                reader.end(Closed("this client's task was cancelled: connect again"))

    def _on_stream_end(self, refusal: Refusal) -> None:
        """End all readers if no further stream can be opened, since they have no deadline."""
        if refusal.reason == LOGIN_OVER:
            for reader in list(self._readers.values()):
                reader.end(as_error(refusal, "receive messages"))

    def _remove(self, reader: Reader) -> None:
        del self._readers[reader.number]
        self._dirty.pop(reader.number, None)
        self._paused.pop(reader.number, None)
        if reader.is_on:
            self._gone.append(reader.number)
            self._wakeup.wake()
        if self._readers or self._task is None:
            return
        if self.linger_ms:
            self._ending = self._task.get_loop().call_later(self.linger_ms / 1000, self._end_stream)
        else:
            self._end_stream()

    def _end_stream(self) -> None:
        if self._task is not None:
            self._task.cancel()
            self._task = None

    async def _exchange(self, stream: Stream[Up, Down], entry: MapEntry) -> None:
        """Send and receive until the stream ends, after which the leader knows no reader."""
        self._dirty = dict.fromkeys(self._readers)
        sender = Scope(self._env.runtime, on_failure=lambda _: stream.cut())
        sender.background(self._send(stream), f"ask {self._pchannel}")
        receive = stream.receive
        if self.prompt_frames and isinstance(stream, PromptStream):
            receive = partial(stream.receive_or_pass, partial(self._take_at_once, entry))
        try:
            while (frame := await receive()) is not None:
                self._take(frame, entry)
        finally:
            self._gone.clear()
            for reader in self._readers.values():
                if reader.is_on:
                    reader.on_detached()
            await sender.close()

    def _take_at_once(self, entry: MapEntry, frame: Down) -> bool:
        if type(frame) not in self.prompt_frames:
            return False
        try:
            self._take(frame, entry)
        except Exception:  # noqa: BLE001  the receiving task meets the same error, and ends the stream
            return False
        return True

    def _pause(self, reader: Reader, refusal: Refusal, entry: MapEntry) -> None:
        """Let a refused reader try again after a backoff."""
        reader.attempt += 1
        pause = max(pause_ms(reader.attempt, self._env.runtime.random()), refusal.after_ms)
        self._paused[reader.number] = self._env.runtime.monotonic_ms() + pause
        if refusal.kind in ROUTING:
            self._env.routing.report(entry, refusal.kind)
        self.wake(reader)

    def _resume_paused(self, now_ms: float) -> None:
        for number in [number for number, at_ms in self._paused.items() if at_ms <= now_ms]:
            del self._paused[number]
            self._dirty[number] = None
