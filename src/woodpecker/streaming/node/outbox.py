"""The queue of outgoing frames of one stream."""

import asyncio
import logging
from collections import Counter, deque
from typing import Any

from woodpecker.streaming.auth.authorizer import PRINCIPAL, Principal
from woodpecker.streaming.core.memory import Line, Usage
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.node.memory import MemoryBudget, Reservation
from woodpecker.streaming.ports import CONNECTION, BufferedStream, PromptStream, Stream

_Cost = tuple[Line[Reservation], int, Usage]  # which part holds how much of a frame, and for whom

FRAME_BYTES = 256  # the approximate size of a frame that carries no data

_log = logging.getLogger("woodpecker.streaming")


class Outbox[Frame]:
    """Queues a stream's frames without blocking, while one task sends them in order.

    A small frame skips the queue and the task if the stream takes it at once.

    The outbox has no size limit of its own. Its users bound it, through the credit of consumers and
    the in-flight batches of producers. All but a small backlog counts in the node's budget until
    the network has taken it.
    """

    def __init__(self, stream: Stream[Frame, Any], memory: MemoryBudget | None = None) -> None:
        self.memory = memory or MemoryBudget()
        self.usage = self.memory.new_usage()
        self._small_bytes = self.memory.small_bytes
        self._buffered = stream if isinstance(stream, BufferedStream) else None
        self._counted = 0  # the number of frames that count in the budget
        self._held = Counter[Line[Reservation]]()
        principal = PRINCIPAL.get(None) or Principal()
        self._client = self.memory.stalls.client(principal.host)
        self._peer = principal.who.user, CONNECTION.get() or "this process"
        self._sending_bytes = 0
        self._stream = stream
        self._frames: deque[tuple[Frame, int, _Cost | None]] = deque()
        self._wake = asyncio.Event()
        self._room = asyncio.Event()
        self._offer = stream.offer if isinstance(stream, PromptStream) else None
        self._is_ending = self._is_idle = False
        self.size_bytes = 0

    def put(self, frame: Frame, size_bytes: int = FRAME_BYTES, usage: Usage | None = None) -> None:
        """Queue a frame, or drop it if the stream has ended. ``usage`` replaces that of the stream."""
        if self._is_ending or (
            self._is_idle
            and size_bytes <= self._small_bytes
            and self._offer is not None
            and self._offer(frame)
        ):
            return
        self._is_idle = False
        self.size_bytes += size_bytes
        cost = None
        if self.size_bytes > self._small_bytes:
            self._count(cost := self._cost_of(size_bytes, usage or self.usage), 1)
        self._frames.append((frame, size_bytes, cost))
        self._wake.set()

    @property
    def backlog(self) -> int:
        """The number of frames that are waiting to be sent."""
        return len(self._frames)

    def end(self, *last: Frame) -> None:
        """Queue ``last`` and accept no more frames. Queued frames are still sent. Idempotent."""
        for frame in last:
            self.put(frame)
        self._is_ending = True
        self._wake.set()

    async def wait_below(self, size_bytes: int) -> None:
        """Wait until fewer than ``size_bytes`` are queued or the stream ends.

        Senders that can wait call this, to leave room for those that cannot.
        """
        while self.size_bytes >= size_bytes and not self._is_ending:
            self._room.clear()
            await self._room.wait()

    async def run(self) -> None:
        """Send frames until ``end`` or until the peer disconnects. Later frames are dropped."""
        try:
            while self._frames or not self._is_ending:
                if not self._frames:
                    self._is_idle = True
                    self._wake.clear()
                    await self._wake.wait()
                    continue
                await self._send_first()
        except Refused:  # the stream was cut, which the peer handles on its own
            pass
        finally:
            while self._frames:
                if (cost := self._frames.pop()[2]) is not None:
                    self._count(cost, -1)
            self._is_ending = True
            self._room.set()

    async def _send_first(self) -> None:
        frame, size_bytes, cost = self._frames.popleft()
        self._sending_bytes = size_bytes
        if self._counted:
            self._watch()
        try:
            await self._stream.send(frame)
            del frame
            if size_bytes > self._small_bytes and self._buffered is not None:
                await self._buffered.drain()
        finally:
            if cost is not None:
                self._count(cost, -1)
        self.size_bytes -= size_bytes
        self._room.set()

    def _cost_of(self, size_bytes: int, usage: Usage) -> _Cost:
        line, cost_bytes = self.memory.cost_of(size_bytes)
        # The part that admitted the messages must also hold them, or it would admit ever more.
        if usage.is_ahead and line is self.memory.responses:
            line = self.memory.light
        return line, cost_bytes, usage

    def _count(self, cost: _Cost, sign: int) -> None:
        line, cost_bytes, usage = cost
        self.memory.add(line, sign * cost_bytes, usage)
        self._held[line] += sign * cost_bytes
        self._counted += sign
        if not self._counted:
            self.memory.stalls.unwatch(self._drop_unread)
        elif self._counted == sign:
            self._watch()

    def _watch(self) -> None:
        self.memory.stalls.watch(
            self._drop_unread,
            self._held.__getitem__,
            self._unsent_bytes,
            self._sending_bytes,
            self._client,
        )

    def _unsent_bytes(self) -> int | None:
        # With nothing unsent, the frame is still being encoded.
        return None if self._buffered is None else self._buffered.unsent_bytes() or None

    def _drop_unread(self) -> None:
        user, address = self._peer
        _log.warning(
            "the stream of %s at %s is closed: it is not read, and others wait for its memory",
            f"user {user}" if user else "the client", address,
        )  # fmt: skip
        self._stream.cut()
