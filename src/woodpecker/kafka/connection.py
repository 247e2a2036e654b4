"""The connection of one Kafka client: framing, the order of responses, and backpressure."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Any, cast

from msgspec import Struct

from woodpecker.host.sockets import keep_alive
from woodpecker.kafka.limit_log import LimitLog
from woodpecker.kafka.ports import Outcome
from woodpecker.kafka.session import KafkaConnectionState
from woodpecker.kafka.wire.bare import BARE, is_token, read_token, write_token
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.frames import SIZE, Request, UnknownVersion, read_request, write_response
from woodpecker.kafka.wire.oversized import OversizedRequest
from woodpecker.kafka.wire.records_api import ProduceRequest
from woodpecker.kafka.wire.tables import Malformed, Part
from woodpecker.runtime.runtime import Runtime

FRAME_MAX_BYTES = 32 << 20
# Each connection may hold this much in unanswered requests before reading pauses. It may hold more
# while all connections together stay below this plus the memory that the logs have borrowed.
HELD_MAX_BYTES = 48 << 20
# A Produce request counts with its size and this much for its objects.
PRODUCE_OVERHEAD_BYTES = 2 << 10
# Other requests can have large responses, so they count as so large that only this many fit.
HELD_MAX_COUNT = 1000
# This limits the waiting batches with acks=0 of all disconnected clients together.
ORPHANED_MAX_BYTES = 256 << 20
# A client that sends no request within this time is dropped, so that it keeps nobody out.
FIRST_REQUEST_S = 30.0
# A client that reads nothing for this long is disconnected, because its responses hold memory.
UNREAD_MS = 30_000
PROBE_S = 15  # the silence after which TCP keepalive checks that the client still exists
BUFFER_BYTES = 256 << 10  # shared by all connections
KEPT_BYTES = 64 << 10  # the smallest buffer for an incomplete frame
GROWTH = 4
NOT_OFFERED = (
    "it is not supported, so the connection is closed; let the client negotiate its versions, "
    "or set them to those in docs/from-kafka.md"
)

_log = logging.getLogger("woodpecker.kafka")


class Later(Struct, frozen=True):
    """Defers a response: ``answer`` builds it once all of ``waits`` are done."""

    waits: Iterator[Outcome | asyncio.Task[Any]]
    answer: Callable[[], object]


class Last(Struct, frozen=True):
    """Wraps a response after which the connection is closed."""

    answer: object


class Silence:
    """Stands in for the response to a request that gets none, such as Produce with acks=0."""


class HangUp(Exception):
    """Closes the connection, because no response would tell the client what is wrong."""


Answer = Callable[[Request], Awaitable[object]]


class _Slot(Struct, eq=False):
    """Holds a response's place in the send order. ``parts`` is None until it is ready."""

    size: int
    parts: list[Part] | None = None


class KafkaConnection(asyncio.BufferedProtocol):
    """Reads one client's requests and sends the responses in the same order, in bounded memory.

    Requests start one after the other. A handler that only waits for the log returns ``Later``, so
    a producer can have many requests in flight. All responses that become ready in one turn of the
    event loop are sent in one write. If no other request is pending, a response is sent at once.

    A producer with acks=0 may disconnect as soon as it has sent its batches. Those that have not
    started by then, for example because of a quota, are still written.

    Args:
        answer_for: Builds the request handler for a session. The handler returns the body of a
            response, ``Later``, ``Last`` or ``Silence``.
        received: The receive buffer that all connections of an event loop share. Only an incomplete
            frame is copied out of it, so idle clients need no buffer of their own.
        borrowed_bytes: Returns ``Partitions.borrowed_bytes``.
    """

    def __init__(
        self,
        answer_for: Callable[[KafkaConnectionState], Answer],
        runtime: Runtime,
        listener: str,
        connections: dict[KafkaConnection, None],
        received: bytearray,
        borrowed_bytes: Callable[[], int] = lambda: 0,
        limit_log: LimitLog | None = None,
    ) -> None:
        self.session = KafkaConnectionState(listener=listener, host="")
        self._answer = answer_for(self.session)
        self._runtime = runtime
        self._connections = connections
        self._borrowed_bytes = borrowed_bytes
        self._limit_log = limit_log or LimitLog()
        self._received = self._buffer = received
        self._filled = 0
        self._oversized: OversizedRequest | None = None
        self._beginning: Request | None = None
        self._requests: deque[tuple[Request, int]] = deque()
        self._slots: deque[_Slot] = deque()
        self._held = 0
        self._idle_ms = 0
        self._is_flushing = False
        self._is_reading = True
        self._is_last = False
        self._is_lost = False
        self._is_dismissed = False  # the server closed the connection, not the client
        self._more = asyncio.Event()
        self._writable = asyncio.Event()
        self._worker: asyncio.Task[None] | None = None
        self._transport: asyncio.Transport | None = None

    # --- asyncio callbacks ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        peer = transport.get_extra_info("peername")
        self.session.host = str(peer[0]) if peer else ""
        self.session.is_private = transport.get_extra_info("ssl_object") is not None
        subject = (transport.get_extra_info("peercert") or {}).get("subject", ())
        self.session.certified = tuple(
            value for part in subject for key, value in part if key == "commonName"
        )
        keep_alive(transport.get_extra_info("socket"), after_s=PROBE_S, dead_ms=UNREAD_MS)
        self._writable.set()
        self._connections[self] = None
        self._start_worker()

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_lost = True
        self.session.idle_partitions.close()
        self.session.read_turns.reader.leave()
        self.session.share_session.close(is_clean=False)
        self.session.on_close()
        self._requests = deque(one for one in self._requests if _is_unacknowledged(one[0]))
        is_writing = self._beginning is not None and _is_unacknowledged(self._beginning)
        if self._is_dismissed or not (self._requests or is_writing) or not self._may_stay():
            self._leave()
            return
        self._writable.set()
        if not is_writing:
            self._start_worker()

    def _may_stay(self) -> bool:
        """Return whether there is memory for the batches of one more disconnected client."""
        if sum(one.orphaned_bytes for one in self._connections) <= ORPHANED_MAX_BYTES:
            return True
        _log.warning(
            "Kafka client %r at %s has left, and its waiting batches with acks=0 are dropped: "
            "such batches already take more than %d bytes",
            self.session.client, self.session.host, ORPHANED_MAX_BYTES,
        )  # fmt: skip
        return False

    @property
    def orphaned_bytes(self) -> int:
        """The size of the requests that are still held after the client has disconnected."""
        return self._held if self._is_lost else 0

    def _start_worker(self) -> None:
        if self._worker is not None:
            self._worker.cancel()
        self._worker = self._runtime.spawn(self._work(), "kafka serve")
        self._worker.add_done_callback(self._done)

    def _leave(self) -> None:
        self._connections.pop(self, None)
        for task in self.session.tasks:
            task.cancel()
        if self._worker is not None:
            # Responses that wait for the log finish by themselves.
            self._worker.cancel()

    def pause_writing(self) -> None:
        """Start no further requests while the client is not reading its responses."""
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def get_buffer(self, sizehint: int) -> memoryview:
        return memoryview(self._buffer)[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        """Parse and queue every complete frame in the buffer."""
        self._filled += nbytes
        self._idle_ms = 0
        try:
            begin = self._skip(0)
            while self._filled - begin >= SIZE.size:
                size = self._size_at(begin)
                if size - SIZE.size > FRAME_MAX_BYTES:
                    self._oversized = OversizedRequest(size - SIZE.size, FRAME_MAX_BYTES)
                    begin = self._skip(begin + SIZE.size)
                    continue
                if self._filled - begin < size:
                    break
                self._take(memoryview(self._buffer)[begin + SIZE.size : begin + size])
                begin += size
        except UnknownVersion as error:
            self._refuse(error)
            return
        except Malformed as error:
            self._hang_up(error)
            return
        self._make_room(begin)
        if self._is_reading and self._transport is not None and self._is_full:
            self._is_reading = False
            self._transport.pause_reading()

    # --- reading ---

    def _size_at(self, begin: int) -> int:
        (size,) = SIZE.unpack_from(self._buffer, begin)
        if size < 8:
            raise Malformed(f"a request of {size} bytes")
        return int(size) + SIZE.size

    def _skip(self, begin: int) -> int:
        """Consume the bytes of an oversized request, if one is arriving. Return where they end."""
        if self._oversized is None:
            return begin
        end = begin + self._oversized.feed(memoryview(self._buffer)[begin : self._filled])
        if self._oversized.is_complete:
            self._queue(self._oversized.request(), self._oversized.kept_bytes)
            self._oversized = None
        return end

    def _take(self, frame: memoryview) -> None:
        if self.session.is_bare and is_token(frame):
            request = read_token(frame, self.session.client)
        else:
            request = read_request(frame)
        self._queue(request, len(frame))

    def _queue(self, request: Request, size: int) -> None:
        is_produce = isinstance(request.body, ProduceRequest)
        size += PRODUCE_OVERHEAD_BYTES if is_produce else HELD_MAX_BYTES // HELD_MAX_COUNT
        self._requests.append((request, size))
        self._held += size
        self._more.set()

    @property
    def _is_full(self) -> bool:
        if self._held <= HELD_MAX_BYTES:
            return False
        held = sum(one._held for one in self._connections)  # noqa: SLF001  of the same class
        return held > HELD_MAX_BYTES + self._borrowed_bytes()

    def _make_room(self, begin: int) -> None:
        """Keep the bytes of an incomplete frame in a private buffer.

        The buffer grows as bytes arrive, so that a client cannot reserve memory just by announcing
        a large frame.
        """
        rest = self._filled - begin
        if not rest:
            self._buffer = self._received
        elif self._buffer is self._received or begin or rest == len(self._buffer):
            kept = memoryview(self._buffer)[begin : self._filled]
            whole = self._size_at(begin) if rest >= SIZE.size else 0
            self._buffer = bytearray(max(KEPT_BYTES, min(whole, GROWTH * rest)))
            self._buffer[:rest] = kept
        self._filled = rest

    # --- responding ---

    async def _work(self) -> None:
        try:
            async with asyncio.timeout(FIRST_REQUEST_S):
                await self._more.wait()
        except TimeoutError:
            self.close()
            return
        try:
            while True:
                while not self._requests:
                    if self._is_lost:
                        self._connections.pop(self, None)
                        return
                    self._more.clear()
                    await self._more.wait()
                if not self._writable.is_set():
                    await self._writable.wait()
                request, size = self._requests.popleft()
                self.session.client, self.session.version = request.client, request.version
                self.session.too_large = request.too_large
                slot = _Slot(size)
                self._slots.append(slot)
                self._beginning = request
                answer = await self._answer(request)
                self._beginning = None
                if isinstance(answer, Later):
                    self._finish(slot, request, answer)
                else:
                    self._fill(slot, request, answer)
                    # Yield, so that other connections run and a client that does not read is
                    # noticed.
                    await self._runtime.sleep_ms(0)
        except HangUp as error:
            self._hang_up(error)

    def _finish(self, slot: _Slot, request: Request, later: Later, _: object = None) -> None:
        """Fill the slot once all waits are done.

        This uses callbacks, because a task for each request would cost more than parsing it.
        """
        for future in later.waits:
            if not future.done():
                future.add_done_callback(partial(self._finish, slot, request, later))
                return
        try:
            self._fill(slot, request, later.answer())
        except HangUp as error:
            self._hang_up(error)
        except asyncio.CancelledError:  # the process is shutting down
            self.close()
        except Exception as bug:  # noqa: BLE001  a bug closes only this connection
            self._fail(bug)

    def _fill(self, slot: _Slot, request: Request, body: object) -> None:
        if isinstance(body, Last):
            body, self._is_last = body.answer, True
        if request.version == BARE:
            slot.parts = write_token(body)
        else:
            slot.parts = [] if isinstance(body, Silence) else write_response(request, body)
        if self._is_flushing:
            return
        # No other response could share the write, so there is no reason to wait.
        if len(self._slots) == 1 and not self._requests:
            self._flush()
        else:
            self._is_flushing = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        """Send the responses that are ready, up to the first one that is not."""
        self._is_flushing = False
        parts: list[Part] = []
        while self._slots and self._slots[0].parts is not None:
            slot = self._slots.popleft()
            # An empty last part makes asyncio in Python 3.12 and 3.13 spin forever (gh-155888).
            parts += filter(None, slot.parts or ())
            self._held -= slot.size
        if self._transport is None or self._transport.is_closing():
            return
        if parts:
            self._transport.writelines(parts)
        if self._is_last:
            self.close()
        if not self._is_reading and not self._is_full:
            self._is_reading = True
            self._transport.resume_reading()

    # --- closing ---

    def count_idle(self, passed_ms: int) -> int:
        """Add to the time without any received byte or pending response, and return that time."""
        is_busy = self._requests or self._slots
        self._idle_ms = 0 if is_busy else self._idle_ms + passed_ms
        return self._idle_ms

    def _refuse(self, unknown: UnknownVersion) -> None:
        """Close the connection, as Kafka does. Such a client reconnects and tries again at once."""
        self.session.client, now_ms = unknown.client, self._runtime.monotonic_ms()
        error = Error.UNSUPPORTED_VERSION
        self._limit_log.write_any(now_ms, self.session, unknown.request, error, NOT_OFFERED)
        self.close()

    def _hang_up(self, error: Exception) -> None:
        _log.warning("Kafka client %s at %s: %s", self.session.client, self.session.host, error)
        self.close()

    def close(self) -> None:
        """Close the connection after sending what has already been written to it."""
        self._dismiss()
        if self._transport is not None:
            self._transport.close()

    def abort(self) -> None:
        """Close the connection at once and discard unsent data."""
        self._dismiss()
        if self._transport is not None:
            self._transport.abort()

    def _dismiss(self) -> None:
        self._is_dismissed = True
        if self._is_lost:
            self._leave()

    def _done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (bug := task.exception()) is not None:
            self._fail(bug)

    def _fail(self, bug: BaseException) -> None:
        _log.error("an answer to a Kafka client failed", exc_info=bug)
        self.close()


def _is_unacknowledged(request: Request) -> bool:
    return isinstance(request.body, ProduceRequest) and request.body.acks == 0
