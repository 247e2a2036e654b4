"""Encodes a batch once for all the consumers that follow its channel."""

import asyncio
from collections.abc import Generator
from dataclasses import replace

from woodpecker.streaming.frames import Data
from woodpecker.streaming.message_columns import StoredPayloads
from woodpecker.streaming.transport.direct import Encoded
from woodpecker.streaming.transport.grpc_frames import FrameCodec
from woodpecker.streaming.transport.grpc_wire import with_consumer

# A smaller frame is quickly encoded again, and a larger one is too much to keep outside the budget.
LEAST_BYTES, MOST_BYTES = 16 << 10, 4 << 20
KEPT_S = 0.1


class _Encoding:
    """A frame, and its bytes or the steps that lead to them."""

    def __init__(self, frame: Data, codec: FrameCodec) -> None:
        self.frame = frame
        self._codec = codec
        self._made = codec.encode_or_steps(frame)

    def fits(self, frame: Data) -> bool:
        own = self.frame
        return frame.messages is own.messages and replace(frame, consumer=own.consumer) == own

    def to(self, consumer: int) -> bytes | Generator[int, None, bytes]:
        if not isinstance(made := self._made, bytes):
            return self._steps(consumer)
        return made if consumer == self.frame.consumer else with_consumer(made, consumer)

    def _steps(self, consumer: int) -> Generator[int, None, bytes]:
        while not isinstance(made := self._made, bytes):
            try:
                work = next(made)
            except StopIteration as end:
                # After an error, the steps end without a result, and each stream must meet it.
                self._made = end.value or self._codec.encode_or_steps(self.frame)
            else:
                yield work
        return made if consumer == self.frame.consumer else with_consumer(made, consumer)


class SharedData:
    """The encoder of a server's Consume streams, which keeps its last large frame for a moment.

    One frame is enough, because a batch is handed to all its consumers before the next one.
    """

    def __init__(self, codec: FrameCodec) -> None:
        self._codec = codec
        self._last: _Encoding | None = None
        self._timer: asyncio.TimerHandle | None = None

    def encode(self, frame: object) -> Encoded | Generator[int, None, bytes]:
        """Do the same as ``FrameCodec.encode_or_steps``."""
        if type(frame) is Data and type(frame.messages.payloads) is StoredPayloads:
            # It comes from the archive, so no other consumer gets the same frame.
            return self._codec.encode_stored(frame, frame.messages.payloads)
        if type(frame) is not Data or not LEAST_BYTES <= frame.cost_bytes <= MOST_BYTES:
            return self._codec.encode_or_steps(frame)
        if self._last is None or not self._last.fits(frame):
            # The new frame can then reuse the memory of the old one.
            self._last = None
            self._last = _Encoding(frame, self._codec)
            if self._timer is None:
                self._timer = asyncio.get_running_loop().call_later(KEPT_S, self.forget)
        return self._last.to(frame.consumer)

    def forget(self) -> None:
        """Drop the frame."""
        if self._timer is not None:
            self._timer.cancel()
        self._last = self._timer = None
