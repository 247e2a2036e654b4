"""The queue of outgoing frames of one stream."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any, Generic, TypeVar

from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.ports import PromptStream, Stream

Frame = TypeVar("Frame")

FRAME_BYTES = 256  # the approximate size of a frame that carries no data


class Outbox(Generic[Frame]):
    """Queues a stream's frames without blocking, while one task sends them in order.

    A frame skips the queue and the task if the stream takes it at once.

    The outbox has no size limit of its own. Its users bound it, through the credit of consumers and
    the in-flight batches of producers.
    """

    def __init__(self, stream: Stream[Frame, Any]) -> None:
        self._stream = stream
        self._frames: deque[tuple[Frame, int]] = deque()
        self._wake = asyncio.Event()
        self._room = asyncio.Event()
        self._offer = stream.offer if isinstance(stream, PromptStream) else None
        self._is_ending = self._is_idle = False
        self.size_bytes = 0

    def put(self, frame: Frame, size_bytes: int = FRAME_BYTES) -> None:
        """Queue a frame, or drop it if the stream has ended."""
        if self._is_ending or (self._is_idle and self._offer is not None and self._offer(frame)):
            return
        self._is_idle = False
        self._frames.append((frame, size_bytes))
        self.size_bytes += size_bytes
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
                frame, size_bytes = self._frames.popleft()
                await self._stream.send(frame)
                self.size_bytes -= size_bytes
                self._room.set()
        except Refused:  # the stream was cut, which the peer handles on its own
            self._frames.clear()
        finally:
            self._is_ending = True
            self._room.set()
