"""Cuts the bytes of one Kafka connection into requests."""

from collections import deque

from msgspec import Struct

from woodpecker.base.host.buffer_pool import BUFFERS
from woodpecker.kafka.connection.produce_calls import Envelope, KnownEnvelopes, ProduceCall, call_of
from woodpecker.kafka.connection.request_shares import OWN_BYTES
from woodpecker.kafka.connection.session import KafkaConnectionState
from woodpecker.kafka.wire.bare import is_token, read_token
from woodpecker.kafka.wire.frames import SIZE, Request, read_request
from woodpecker.kafka.wire.oversized import OversizedRequest
from woodpecker.kafka.wire.records_api import ProduceRequest
from woodpecker.kafka.wire.tables import Malformed, Part

FRAME_MIN_BYTES, FRAME_MAX_BYTES = 8, 32 << 20
BUFFER_BYTES = 256 << 10  # shared by all connections
KEPT_BYTES = 64 << 10  # the first buffer for an incomplete frame
GROWTH = 4
# From this size on, a frame's buffer ends with it. The frames after it then arrive in the shared
# buffer again, instead of each being copied into a new one.
LARGE_FRAME_BYTES = 8 << 10


class Call(Struct, eq=False):
    """Holds any request but Produce until its response is sent.

    Attributes:
        size: The memory that it counts with.
        sent_bytes: Its size on the wire.
        frame: The response, or None until it is ready.
    """

    request: Request
    size: int
    sent_bytes: int = 0
    frame: list[Part] | None = None


class FrameReader:
    """Receives the bytes of one connection, and decodes each complete frame.

    Args:
        shared: The receive buffer that all connections of an event loop share. Only an incomplete
            frame is copied out of it, so idle clients need no buffer of their own.
        call_bytes: What a request other than Produce counts with, beside its own size.

    Attributes:
        large_bytes: The size of the incomplete frame if that is above ``OWN_BYTES``, or else 0. It is
            also 0 until the first buffer is full, so that a mere announcement reserves nothing.
    """

    def __init__(
        self, session: KafkaConnectionState, shared: memoryview, envelopes: dict[bytes, Envelope],
        call_bytes: int,
    ) -> None:  # fmt: skip
        self._session = session
        self._shared = self._buffer = shared
        self._filled = self.large_bytes = 0
        self._known = KnownEnvelopes(envelopes)
        self._call_bytes = call_bytes
        self._oversized: OversizedRequest | None = None

    def free_space(self) -> memoryview:
        """Return where the next bytes go."""
        return self._buffer[self._filled :]

    def filled_bytes(self) -> int:
        """Return how much of the incomplete frame has arrived."""
        return self._filled

    @property
    def buffer_bytes(self) -> int:
        """The memory that the incomplete frame takes so far."""
        return len(self._buffer)

    def discard(self) -> None:
        """Drop an incomplete frame, because the connection takes no more requests."""
        self._buffer, self._filled, self._oversized = self._shared, 0, None
        self.large_bytes = 0

    def read(self, received_bytes: int, calls: deque[Call | ProduceCall]) -> int:
        """Append the requests that are complete now to ``calls``, and return their total size.

        Raises: Malformed, UnknownVersion.
        """
        data, filled = self._buffer, self._filled + received_bytes
        begin = total = 0
        while begin < filled:
            call: Call | ProduceCall | None
            if self._oversized is not None:
                begin += self._oversized.feed(data[begin:filled])
                if not self._oversized.is_complete:
                    break
                call = self._call_of(self._oversized.request(), self._oversized.kept_bytes)
                self._oversized = None
            else:
                if (body := begin + 4) > filled:
                    break
                (size,) = SIZE.unpack_from(data, begin)
                if size < FRAME_MIN_BYTES:
                    raise Malformed(f"a request of {size} bytes")
                if size > FRAME_MAX_BYTES:
                    self._oversized, begin = OversizedRequest(size, FRAME_MAX_BYTES), body
                    continue
                if (end := body + size) > filled:
                    break
                call, begin = self._known.find(data, body, end) or self._decode(data[body:end]), end
            calls.append(call)
            total += call.size
        if begin == filled:
            self._buffer, self._filled, self.large_bytes = self._shared, 0, 0
        else:
            self._keep(begin, filled)
        return total

    def _decode(self, frame: memoryview) -> Call | ProduceCall:
        if self._session.is_bare and is_token(frame):
            return self._call_of(read_token(frame, self._session.client), len(frame))
        request = read_request(frame)
        if type(request.body) is not ProduceRequest:
            return Call(request, len(frame) + self._call_bytes, len(frame))
        call = call_of(request, request.body, len(frame))
        self._known.learn(frame, call)
        return call

    def _call_of(self, request: Request, size: int) -> Call | ProduceCall:
        if type(request.body) is ProduceRequest:
            return call_of(request, request.body, size)
        return Call(request, size + self._call_bytes, size)

    def _keep(self, begin: int, filled: int) -> None:
        """Keep the bytes of an incomplete frame in a private buffer.

        The buffer grows as bytes arrive, so that a client cannot reserve memory just by announcing
        a large frame.
        """
        rest = self._filled = filled - begin
        if self._buffer is self._shared or begin or rest == len(self._buffer):
            kept = self._buffer[begin:filled]
            whole = SIZE.size + SIZE.unpack_from(kept)[0] if rest >= SIZE.size else 0
            self.large_bytes = whole if whole > OWN_BYTES and rest >= KEPT_BYTES else 0
            is_large = whole >= LARGE_FRAME_BYTES
            size = min(whole, max(KEPT_BYTES, GROWTH * rest)) if is_large else KEPT_BYTES
            # Only the bytes that have arrived are ever decoded [L61].
            self._buffer = BUFFERS.take(size) if size > KEPT_BYTES else memoryview(bytearray(size))
            self._buffer[:rest] = kept
