"""The queue of outgoing frames of one stream."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, deque
from typing import Any, Generic, TypeVar

from woodpecker.streaming.auth.authorizer import PRINCIPAL, Principal
from woodpecker.streaming.core.memory import Line
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.node.memory import MemoryBudget, Reservation
from woodpecker.streaming.ports import CONNECTION, BufferedStream, PromptStream, Stream

Frame = TypeVar("Frame")

FRAME_BYTES = 256  # the approximate size of a frame that carries no data

_log = logging.getLogger("woodpecker.streaming")


class Outbox(Generic[Frame]):
    """Queues a stream's frames without blocking, while one task sends them in order.

    A small frame skips the queue and the task if the stream takes it at once.

    The outbox has no size limit of its own. Its users bound it, through the credit of consumers and
    the in-flight batches of producers. All but a small backlog counts in the node's budget until
    the network has taken it.
    """

    def __init__(self, stream: Stream[Frame, Any], memory: MemoryBudget | None = None) -> None:
        self.memory = memory or MemoryBudget()
        self._small_bytes = self.memory.small_bytes
        self._buffered = stream if isinstance(stream, BufferedStream) else None
        self._counted = 0  # the number of frames that count in the budget
        self._held = Counter[Line[Reservation]]()
        principal = PRINCIPAL.get(None) or Principal()
        self._client = self.memory.client(principal.host)
        self._peer = principal.who.user, CONNECTION.get() or "this process"
        self._sending_bytes = 0
        self._stream = stream
        self._frames: deque[tuple[Frame, int, bool]] = deque()
        self._wake = asyncio.Event()
        self._room = asyncio.Event()
        self._offer = stream.offer if isinstance(stream, PromptStream) else None
        self._is_ending = self._is_idle = False
        self.size_bytes = 0

    def put(self, frame: Frame, size_bytes: int = FRAME_BYTES) -> None:
        """Queue a frame, or drop it if the stream has ended."""
        if self._is_ending or (
            self._is_idle
            and size_bytes <= self._small_bytes
            and self._offer is not None
            and self._offer(frame)
        ):
            return
        self._is_idle = False
        self.size_bytes += size_bytes
        if is_counted := self.size_bytes > self._small_bytes:
            self._count(size_bytes, 1)
        self._frames.append((frame, size_bytes, is_counted))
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
                _, size_bytes, is_counted = self._frames.pop()
                if is_counted:
                    self._count(size_bytes, -1)
            self._is_ending = True
            self._room.set()

    async def _send_first(self) -> None:
        frame, size_bytes, is_counted = self._frames.popleft()
        self._sending_bytes = size_bytes
        if self._counted:
            self._watch()
        try:
            await self._stream.send(frame)
            del frame
            if size_bytes > self._small_bytes and self._buffered is not None:
                await self._buffered.drain()
        finally:
            if is_counted:
                self._count(size_bytes, -1)
        self.size_bytes -= size_bytes
        self._room.set()

    def _count(self, size_bytes: int, sign: int) -> None:
        line, cost_bytes = self.memory.cost_of(size_bytes)
        self.memory.add(line, sign * cost_bytes)
        self._held[line] += sign * cost_bytes
        self._counted += sign
        if not self._counted:
            self.memory.unwatch(self._drop_unread)
        elif self._counted == sign:
            self._watch()

    def _watch(self) -> None:
        self.memory.watch(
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
