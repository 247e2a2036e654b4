"""One direction of a stream: a bounded queue of frames that can be closed, refused and cut."""

import asyncio
from collections import deque
from collections.abc import Callable

from woodpecker.streaming.core.refusals import Refused


class Pipe[Frame]:
    """A queue from the sending side of a stream to the receiving side. Use it on one event loop.

    Args:
        capacity: how many frames may wait. ``put`` blocks while the pipe is full.
        ended: creates the error that both sides get after ``cut``, and that ``put`` raises after
            ``close``.

    Attributes:
        handle: what the receiver has given to ``take``, for as long as it waits for a frame. A
            sender may call it with a frame, and need not add the frame if the result is True.
    """

    def __init__(self, capacity: int, ended: Callable[[], Refused]) -> None:
        self._capacity = capacity
        self._ended = ended
        self._loop = asyncio.get_running_loop()
        self._frames: deque[Frame] = deque()
        self._waiting: list[asyncio.Future[None]] = []
        self._turn = asyncio.Lock()  # frames of several senders go in the order in which they came
        self._senders = 0  # those that have to wait
        self._is_cut = False
        self._takes_more = True
        self._reason: Refused | None = None
        self._handled: asyncio.Event | None = None
        self.is_closed = False
        self.handle: Callable[[Frame], bool] | None = None

    @property
    def has_frames(self) -> bool:
        """Whether a frame is waiting to be taken."""
        return bool(self._frames)

    @property
    def has_room(self) -> bool:
        """Whether a frame can be added without waiting."""
        return self._takes_more and not self._senders and len(self._frames) < self._capacity

    def offer(self, frame: Frame) -> bool:
        """Add a frame if that needs no waiting, and return whether it was added."""
        if not self.has_room:
            return False
        self._append(frame)
        self.wake()
        return True

    def squeeze(self, frame: Frame) -> bool:
        """Do the same as ``offer``, but regardless of the capacity. The caller must bound this."""
        if not self._takes_more or self._senders:
            return False
        self._append(frame)
        self.wake()
        return True

    async def put(self, frame: Frame) -> None:
        """Add a frame once there is room. Raises: Refused(UNKNOWN): closed, refused or cut."""
        if self.offer(frame):
            return
        self._senders += 1
        try:
            async with self._turn:
                while self._takes_more and len(self._frames) >= self._capacity:
                    await self._change(None)
                if not self._takes_more:
                    raise self._ended()
                self._append(frame)
                self.wake()
        finally:
            self._senders -= 1

    async def wait_until_handled(self) -> None:
        """Wait until the receiver asks for more, or stops. Call this straight after ``put``."""
        self._handled = asyncio.Event()
        try:
            await self._handled.wait()
        finally:
            self._handled = None

    async def take(self, handle: Callable[[Frame], bool] | None = None) -> Frame | None:
        """Return the next frame, or None after the last one.

        Raises: Refused: the pipe was cut, or closed with a reason.
        """
        while not self._is_cut:
            wait_s = self._wait_s()
            if wait_s is None or wait_s > 0:
                if self._takes_more and not (self._frames or self._senders):
                    self.handle = handle
                    if self._handled is not None:
                        self._handled.set()
                try:
                    await self._change(wait_s)
                finally:
                    self.handle = None
            elif self._frames:
                frame = self._pop()
                if self._waiting:
                    self.wake()
                return frame
            elif self._reason is not None:
                raise self._reason
            else:
                return None
        raise self._ended()

    def close(self, reason: Refused | None = None) -> None:
        """Let ``take`` return None, or raise ``reason``, after the waiting frames.

        Only the first call has an effect.
        """
        if not self.is_closed:
            self.is_closed = True
            self._reason = reason
            self._takes_more = False
            self.wake()

    def refuse(self) -> None:
        """Drop the waiting frames and accept no more, because the receiver has stopped."""
        self._takes_more = False
        self._frames.clear()
        if self._handled is not None:
            self._handled.set()
        self.wake()

    def cut(self) -> None:
        """End both sides at once. Idempotent."""
        self._is_cut = self.is_closed = True
        self._reason = None  # Once raised, it refers to this pipe.
        self.refuse()

    def wake(self) -> None:
        """Make all waiting tasks check the pipe again."""
        self.handle = None
        for future in self._waiting:
            if not future.done():
                future.set_result(None)
        self._waiting.clear()

    # --- for a subclass that delays frames ---

    def _append(self, frame: Frame) -> None:
        self._frames.append(frame)

    def _pop(self) -> Frame:
        return self._frames.popleft()

    def _wait_s(self) -> float | None:
        """Return the time until a frame or the end can be taken, or None if that is unknown."""
        return 0 if self._frames or self.is_closed else None

    async def _change(self, wait_s: float | None) -> None:
        future: asyncio.Future[None] = self._loop.create_future()
        self._waiting.append(future)
        timer = None if wait_s is None else self._loop.call_later(wait_s, self.wake)
        try:
            await future
        finally:
            if timer is not None:
                timer.cancel()
