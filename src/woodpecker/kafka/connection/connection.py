"""The connection of one Kafka client: its turns, the order of its responses, and its end."""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import field
from functools import partial
from itertools import islice
from math import inf
from operator import attrgetter
from typing import Protocol, cast

from msgspec import Struct

from woodpecker.base.host.sockets import has_hung_up, keep_alive, read_rest, reset, unsent_bytes
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Account, Kind, Scheduler
from woodpecker.base.runtime.scope import Scope
from woodpecker.kafka.connection.frame_reader import BUFFER_BYTES, Call, FrameReader
from woodpecker.kafka.connection.limit_log import LimitLog
from woodpecker.kafka.connection.produce_calls import Envelope, ProduceCall
from woodpecker.kafka.connection.request_costs import (
    AT_ONCE_US,
    REQUEST_US,
    TURN_US,
    cost_us,
    kind_of,
    next_turn,
    produced_us,
)
from woodpecker.kafka.connection.request_memory import RequestMemory
from woodpecker.kafka.connection.request_shares import OWN_BYTES, Held, RequestShares
from woodpecker.kafka.connection.response_memory import ResponseMemory
from woodpecker.kafka.connection.session import KafkaConnectionState
from woodpecker.kafka.connection.tls_stream import TlsStream
from woodpecker.kafka.wire.bare import BARE, write_token
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.frames import Request, UnknownVersion, write_response
from woodpecker.kafka.wire.tables import Malformed, Part
from woodpecker.streaming.node.stalls import Client

# One connection may hold this much in unanswered requests, if the budget of all has room for it. It
# may hold more while all together stay below this plus the memory that the logs have borrowed.
HELD_MAX_BYTES = 48 << 20
# Requests other than Produce can have large responses, so they count as so large that only this many
# fit. Reading also pauses when this many requests of any kind have not started.
HELD_MAX_COUNT = 1000
# A connection that waits for its turn is read until it holds this much, which spares most of them
# the system calls to pause and resume.
READ_AHEAD_BYTES = 128 << 10
# This limits the waiting batches with acks=0 of all disconnected clients together. A small
# budget lowers it to its part for requests, but not below what one connection may hold.
ORPHANED_MAX_BYTES = 256 << 20
# A client that sends no request within this time is dropped, so that it keeps nobody out.
FIRST_REQUEST_S = 30.0
# A closing connection waits this long for its responses. By then, clients have given them up.
CLOSING_S = 30.0
# A connection stays open this long after its last response. kafka-python 2 discards responses that
# it reads together with the end of the connection, and sends their batches again.
LINGER_S = 0.5
# A client that reads nothing for this long is disconnected, because its responses hold memory.
UNREAD_MS = 30_000
# A client that has had no response for this long waits for the store, whatever its settings.
STALLED_S = 2.0
# A connection remembers the refused batches of this many producers and partitions, so that no later
# batch overtakes them. Beyond that it is closed, which keeps the order too.
REFUSED_MAX_COUNT = 100_000
PROBE_S = 15  # the silence after which TCP keepalive checks that the client still exists
# These requests wait for other clients, and so do not delay the end of their connection.
OPEN_ENDED = frozenset({"Fetch", "ShareFetch", "JoinGroup", "SyncGroup"})
NOT_OFFERED = (
    "it is not supported, so the connection is closed; let the client negotiate its versions, "
    "or set them to those in `woodpecker docs from-kafka`"
)

_SIZE = attrgetter("size")
_log = logging.getLogger("woodpecker.kafka")


class Last(Struct, frozen=True):
    """Wraps a response after which the connection is closed."""

    answer: object


class HangUp(Exception):
    """Closes the connection, because no response would tell the client what is wrong."""


Answer = Callable[[Request], Awaitable[object]]
"""Handles any request but Produce, and returns the body of its response or ``Last``."""

AtOnce = Callable[[Request], object]
"""Does the same if that needs no wait, and otherwise returns None."""


class Producing(Protocol):
    """Handles the Produce requests of one connection. ``api/produce.py`` describes the methods."""

    def begin_turn(self) -> None: ...
    def start(self, call: ProduceCall) -> bool: ...
    async def start_after_waits(self, call: ProduceCall) -> None: ...
    def response(self, call: ProduceCall) -> list[Part] | None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Shared:
    """Holds what the connections of one server have in common.

    Attributes:
        connections: Those that are open, in a fixed order, so that a simulation is repeatable.
    """

    runtime: Runtime
    handlers_for: Callable[[KafkaConnectionState], tuple[Answer, AtOnce, Producing]]
    refuses_clients: Callable[[], bool] = lambda: False
    budget: RequestShares = field(default_factory=RequestShares)
    limit_log: LimitLog = field(default_factory=LimitLog)
    connections: dict[KafkaConnection, None] = field(default_factory=dict)
    scheduler: Scheduler = field(default_factory=Scheduler)
    received: memoryview = field(default_factory=lambda: memoryview(bytearray(BUFFER_BYTES)))
    envelopes: dict[bytes, Envelope] = field(default_factory=dict)


class KafkaConnection(asyncio.BufferedProtocol):
    """Starts one client's requests in turns and sends the responses in order, in bounded memory.

    Requests start one after the other, and a task exists only while one of them has to wait. A
    Produce request counts as started once the log has its batches, so many can be in flight. Any
    other request counts as started when it ends, or calls ``session.free_connection``. A
    connection that has used up its turn is not read until its next one. All responses that become
    ready together are sent in one write.

    A producer with acks=0 may disconnect as soon as it has sent its batches. Those that have not
    started by then, for example because of a quota, are still written.
    """

    def __init__(self, shared: Shared, listener: str) -> None:
        self._memory = shared.budget.memory
        self._responses = ResponseMemory(self._memory, str)
        self.session = KafkaConnectionState(listener=listener, host="", responses=self._responses)
        self._responses.next.name = self.session.describe
        self._client = Client()
        self._arriving: RequestMemory | None = None  # for a large request that is incomplete
        self._shared = shared
        self._answer, self._at_once, self._producing = shared.handlers_for(self.session)
        self._reader = FrameReader(
            self.session, shared.received, shared.envelopes, HELD_MAX_BYTES // HELD_MAX_COUNT
        )
        self._waiting: deque[Call | ProduceCall] = deque()
        self._started: deque[Call | ProduceCall] = deque()  # until their responses are sent
        self._current: Call | ProduceCall | None = None  # the last of those, while it is handled
        self._scope = Scope(shared.runtime)
        self._handler: asyncio.Task[None] | None = None
        self._held = 0
        self._turn_us = TURN_US  # what is left of its turn
        self._account = Account()
        self._idle_ms = 0
        self._is_in_line = self._is_flushing = False
        self._is_reading = self._is_writable = True
        self._is_closing = False  # by the server's decision
        self._is_dismissed = False  # because the member stops or steps aside
        self._has_served = False  # any request but ApiVersions and Produce
        self._is_lost = self.has_produced = False
        self._is_counted = False  # by the budget
        self._deadline: asyncio.TimerHandle | None = None  # for the first request, or for closing
        self._transport: asyncio.Transport | None = None
        self._now_s: Callable[[], float] = float
        self._answered_s = -inf

    # --- asyncio callbacks ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        peer = transport.get_extra_info("peername")
        self.session.host = str(peer[0]) if peer else ""
        self._client = self._memory.stalls.client(self.session.host)
        self.session.is_private = transport.get_extra_info("ssl_object") is not None
        subject = (transport.get_extra_info("peercert") or {}).get("subject", ())
        self.session.certified = tuple(
            value for part in subject for key, value in part if key == "commonName"
        )
        keep_alive(transport.get_extra_info("socket"), after_s=PROBE_S, dead_ms=UNREAD_MS)
        self._shared.connections[self] = None
        self.session.producers.watchers.append(self._flush_soon)
        self.session.free_connection = self._free
        self.session.heartbeats.unanswered = self._unanswered
        loop = asyncio.get_running_loop()
        self._now_s, self._deadline = loop.time, loop.call_later(FIRST_REQUEST_S, self.close)
        if self._shared.refuses_clients():
            # Nothing may be answered meanwhile. After ApiVersions, librdkafka would send its first
            # Metadata request here, and a consumer that loses it may not join its group for minutes.
            self._is_closing = self._is_dismissed = True
            loop.call_soon(self._close_now)

    def connection_lost(self, exc: Exception | None) -> None:
        transport, self._transport = self._transport, None
        if transport is not None and not self._is_closing:
            # Nothing starts until the requests that need a response have been taken out below.
            self._is_writable = False
            receiver = transport if isinstance(transport, TlsStream) else self
            read_rest(transport.get_extra_info("socket"), receiver)
        self._is_lost = self._is_writable = True
        self._shared.budget.release(self)
        self._cancel_deadline()
        self._reader.discard()
        self._release_arriving()
        self._release_sent()
        self.session.idle_partitions.close()
        self.session.read_turns.reader.leave()
        self.session.share_session.close(is_clean=False)
        self.session.on_close()
        if self._current is not None and not _is_unacknowledged(self._current):
            self._cancel_handler()
        self._waiting = deque(filter(_is_unacknowledged, self._waiting))
        self._started = deque(filter(_is_unacknowledged, self._started))
        self._held = sum(call.size for call in (*self._waiting, *self._started))
        if self._is_closing or not self._held or not self._may_stay():
            self._leave()
        else:
            self._end_turn()

    def _may_stay(self) -> bool:
        """Return whether there is memory for the batches of one more disconnected client."""
        most_bytes = min(ORPHANED_MAX_BYTES, max(HELD_MAX_BYTES, self._memory.requests.limit_bytes))
        if self._shared.budget.orphaned_bytes + self._held <= most_bytes:
            self._shared.budget.note_orphaned(self, self._held)
            self._memory.fit_caches()
            return True
        if self._waiting or self._current is not None:
            _log.warning(
                "Kafka client %r at %s has left, and its waiting batches with acks=0 are dropped: "
                "such batches already take more than %d bytes",
                self.session.client, self.session.host, most_bytes,
            )  # fmt: skip
        return False

    @property
    def handler(self) -> asyncio.Task[None] | None:
        """The task of the request that has to wait, if there is one."""
        return self._handler

    def produce_calls(self, most: int) -> list[ProduceCall]:
        """Return the oldest Produce requests in flight, or none if the server holds the client back."""
        if not self._started or self._waiting or self._handler or not self._is_reading:
            return []
        if self._now_s() - self._answered_s > STALLED_S:
            return []
        calls = islice(self._started, most)
        return [call for call in calls if type(call) is ProduceCall and call.envelope.acks]

    def pause_writing(self) -> None:
        """Start no further requests while the client is not reading its responses."""
        self._is_writable = False

    def resume_writing(self) -> None:
        self._is_writable, self._answered_s = True, self._now_s()
        self._release_sent()
        self._end_turn()
        if self._is_closing:
            self._flush_soon()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._reader.free_space()

    def buffer_updated(self, nbytes: int) -> None:
        """Queue every complete request, and take a turn at once if the server has time for it."""
        # Unread bytes would turn the end of the connection into a reset, which can lose responses.
        if self._is_closing:
            return
        self._idle_ms = 0
        try:
            self._held += (complete_bytes := self._reader.read(nbytes, self._waiting))
        except UnknownVersion as error:
            self._refuse(error)
        except Malformed as error:
            self._hang_up(error)
        else:
            if self._deadline is not None and self._waiting:
                self._cancel_deadline()
            if self._shared.scheduler.has_room and not self._is_in_line:
                self._take_turn()
            else:
                self._end_turn()
            if self._reader.large_bytes or self._arriving:
                self._follow_arriving(is_new=complete_bytes > 0)

    # --- memory ---

    def _follow_arriving(self, *, is_new: bool) -> None:
        if is_new:
            self._release_arriving()
        if self._arriving is None and (self._reader.large_bytes or not self._is_reading):
            self._regulate_reading()

    def _may_receive(self) -> bool:
        """Reserve memory for the rest of a large request, and return whether it may be read."""
        if self._arriving is None:
            on_change = partial(asyncio.get_running_loop().call_soon, self._regulate_reading)
            self._arriving = RequestMemory(
                self._memory, self._reader, self._client, self.session.describe,
                on_change=on_change, on_stall=self._drop_silent,
            )  # fmt: skip
        return self._arriving.may_receive()

    def _release_arriving(self) -> None:
        if self._arriving is not None:
            self._arriving.release()
            self._arriving = None

    def _release_sent(self) -> None:
        """Return the memory of the responses once all have left, and watch the client until then."""
        if self._is_writable:
            self._memory.stalls.unwatch(self._drop_unread)
            if self._is_lost or not any(
                type(call) is Call and call.frame for call in self._started
            ):
                self._responses.sent()
        elif self._transport is not None:
            held_in, progress = self._responses.held_in, partial(unsent_bytes, self._transport)
            self._memory.stalls.watch(self._drop_unread, held_in, progress, client=self._client)

    def _drop_silent(self) -> None:
        self._hang_up(HangUp("its request has stalled, and others wait for that memory"))

    def _drop_unread(self) -> None:
        self._hang_up(HangUp("it does not read its responses, and others wait for that memory"))
        self.abort()

    # --- starting requests ---

    def _take_turn(self) -> None:
        self._is_in_line, self._turn_us = False, TURN_US
        try:
            if self._handler is None and (call := self._start_ready()) is not None:
                self._handler = self._scope.background(self._handle(call), "kafka serve")
        except Exception as bug:  # noqa: BLE001  a bug closes only this connection
            self._fail(bug)
        self._end_turn()

    def _start_ready(self) -> Call | ProduceCall | None:
        """Start requests until the turn is over, or return the first one that needs a task."""
        waiting, started, producing = self._waiting, self._started, self._producing
        scheduler, left_us, current = self._shared.scheduler, self._turn_us, None
        if waiting and type(waiting[0]) is ProduceCall:
            self.has_produced = True
            producing.begin_turn()
        while waiting and left_us > 0 and self._is_writable:
            started.append(call := waiting.popleft())
            if isinstance(call, Call):
                request, session = call.request, self.session
                session.client, session.version = request.client, request.version
                if (answer := self._at_once(request)) is not None:
                    scheduler.charge(kind_of(call, session), AT_ONCE_US, self._account)
                    self._fill(call, answer)
                    break
                scheduler.charge(kind_of(call, session), cost_us(call, session), self._account)
            else:
                left_us -= produced_us(call)
                if producing.start(call):
                    continue
                scheduler.charge(Kind.PRODUCE, REQUEST_US)
            self._current = current = call
            break
        if left_us < self._turn_us:
            scheduler.charge(Kind.PRODUCE, self._turn_us - left_us, self._account)
            self._turn_us = left_us
        return current

    async def _handle(self, call: Call | ProduceCall | None) -> None:
        """Handle a request that may have to wait, and after a Produce request the rest of the turn."""
        try:
            while type(call) is ProduceCall:
                self.session.client = call.envelope.header.client
                await self._producing.start_after_waits(call)
                self._current = None
                self._flush_soon()
                call = self._start_ready()
            if type(call) is Call:
                answer = await self._answer(call.request)
                # Otherwise it has freed the connection, and another request may be the current one.
                if self._current is call:
                    self._current = self._handler = None
                self._fill(call, answer)
        except Exception as error:  # noqa: BLE001  a bug closes only this connection
            self._give_up(error, call if type(call) is Call else None)
        if type(call) is not Call:
            self._handler = None
        self._end_turn()

    def _give_up(self, error: Exception, call: Call | None) -> None:
        """Close the connection, because a request will get no response."""
        is_current = call is None or self._current is call
        # Once later requests have started, no response can be left out.
        if is_current and isinstance(error, HangUp):
            self._forget_current()
            self._hang_up(error)
            self._flush_soon()
            return
        if is_current:
            self._current = self._handler = None
        self._fail(error, call)

    def _free(self) -> None:
        """Let later requests start as soon as the calling handler has to wait."""
        task = self._handler
        if task is asyncio.current_task() and task is not None:
            self.session.tasks.add(task)
            task.add_done_callback(self.session.tasks.discard)
            self._current = self._handler = None
            self._end_turn()

    def _end_turn(self) -> None:
        """Line up if there is more to do, and read only while the backlog can be cleared soon."""
        if (waiting := self._waiting) or self._turn_us <= 0:
            if self._handler is not None:
                self.session.empty_answer.hurry()
            elif self._is_writable and not self._is_in_line:
                self._is_in_line = True
                kind, turn_us = next_turn(waiting, self.session)
                self._shared.scheduler.join(kind, self._take_turn, self._account, turn_us)
            self._regulate_reading()
        elif self._is_in_line or not self._is_reading or self._held > OWN_BYTES:
            self._regulate_reading()

    def _regulate_reading(self) -> None:
        has_enough = self._is_in_line and (self._turn_us <= 0 or self._held > READ_AHEAD_BYTES)
        is_behind = not self._has_room() or has_enough or len(self._waiting) > HELD_MAX_COUNT
        if self._reader.large_bytes and self._transport is not None:
            if is_behind:
                # Others must not wait for a connection that is paused, perhaps by a quota.
                self._release_arriving()
            else:
                is_behind = not self._may_receive()
        should_read = self._is_closing or not is_behind
        transport = self._transport
        if should_read != self._is_reading and transport is not None and not transport.is_closing():
            self._is_reading = should_read
            (transport.resume_reading if should_read else transport.pause_reading)()

    def _has_room(self) -> bool:
        """Tell the budget what this connection holds, and return whether it has room for more."""
        if self._held <= OWN_BYTES or self._transport is None:
            if self._is_counted:
                self._is_counted = False
                self._shared.budget.release(self)
            return True
        self._is_counted = True
        waiting = sum(map(_SIZE, self._waiting), self._current.size if self._current else 0)
        return self._shared.budget.admits(self, Held(waiting, self._held - waiting), HELD_MAX_BYTES)

    # --- responding ---

    def _fill(self, call: Call, body: object) -> None:
        if type(body) is Last:
            body = body.answer
            self.close()
        request = call.request
        self._has_served = self._has_served or request.api.name != "ApiVersions"
        frame = write_token(body) if request.version == BARE else write_response(request, body)
        # An empty last part makes asyncio of the first 3.14 releases spin forever (gh-155888).
        call.frame = list(filter(None, frame))
        self._flush_soon()

    def _flush_soon(self) -> None:
        if self._is_flushing:
            return
        # No other response could share the write, so there is no reason to wait.
        if len(self._started) == 1 and not self._waiting:
            self._flush()
        else:
            self._is_flushing = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        """Send the responses that are ready, up to the first one that is not."""
        self._is_flushing = False
        started = self._started
        parts: list[Part] = []
        while started:
            call = started[0]
            try:
                frame = (
                    self._release(call, parts)
                    if isinstance(call, Call)
                    else self._producing.response(call)
                )
            except HangUp as error:
                self._hang_up(error)
                frame = []
            except Exception as bug:  # noqa: BLE001  a bug closes only this connection
                self._fail(bug, call)
                break
            if frame is None or not started:
                break
            parts += frame
            self._held -= started.popleft().size
        transport = self._transport
        if transport is None:
            if started or self._waiting:
                self._shared.budget.note_orphaned(self, self._held)
            else:
                self._leave()
        elif not transport.is_closing():
            if parts:
                transport.writelines(parts)
                self._answered_s = self._now_s()
                if self._responses.unsent:
                    self._release_sent()
            if self._is_closing and not started and self._is_writable:
                self.stop_answering()
            elif self._is_counted or not self._is_reading:
                self._regulate_reading()

    def _release(self, call: Call, earlier: list[Part]) -> list[Part] | None:
        """Return a response if it is ready. If it leaves with earlier ones, it has waited for them."""
        if earlier and call.frame:
            self.session.heartbeats.released(call.request, self._shared.runtime.monotonic_ms())
        return call.frame

    def _unanswered(self) -> list[Request]:
        """Return the requests whose responses the server delays, and not the client itself."""
        calls = (*self._started, *self._waiting) if self._is_writable else ()
        return [call.request for call in calls if type(call) is Call]

    # --- closing ---

    def count_idle(self, passed_ms: int) -> int:
        """Add to the time without any received byte or pending response, and return that time."""
        is_busy = self._waiting or self._started
        silent_ms = (self._now_s() - self._answered_s) * 1000
        self._idle_ms = 0 if is_busy else round(min(self._idle_ms + passed_ms, silent_ms))
        return self._idle_ms

    def look_after(self) -> None:
        """Notice what only reading from the client would show. Call this every few seconds."""
        transport = self._transport
        # A client that has given up sends its batches again, so those that wait here must not start.
        if not self._is_reading and transport and has_hung_up(transport.get_extra_info("socket")):
            transport.abort()
        if len(self.session.producers.refused) > REFUSED_MAX_COUNT and not self._is_closing:
            self._hang_up(HangUp("it has not sent very many refused batches again"))
        # The caches of a silent client would keep leaders that have ended.
        session = self.session
        has_caches = session.idle_partitions.watched or session.share_session.attached
        if has_caches and not any(type(call) is Call for call in self._started):
            session.idle_partitions.drop_outdated()
            session.share_session.detach_ended()

    def close(self) -> None:
        """Start no more requests, answer those that have begun, and then close the connection.

        A client sends again what was not answered, so a batch that was written must get its response.
        """
        if self._is_closing:
            return
        self._is_closing = True
        self._held -= sum(map(_SIZE, self._waiting))
        self._waiting.clear()
        self._reader.discard()
        self._release_arriving()
        self._cancel_deadline()
        current = self._current
        if current is not None and (type(current) is not Call or _is_open_ended(current)):
            self._cancel_handler()
        if self._transport is None or (not self._started and self._is_writable):
            self.stop_answering()
        else:
            self._deadline = asyncio.get_running_loop().call_later(CLOSING_S, self.stop_answering)
            self._regulate_reading()

    def dismiss(self) -> None:
        """Close the connection, and reset it if it has had no response besides ApiVersions.

        franz-go takes an orderly end at that point for a wrong setting of TLS or SASL, and fails its
        messages. After a reset, it tries again.
        """
        self._is_dismissed = True
        self.close()

    def stop_answering(self) -> None:
        """Close the connection as soon as the client has had time to read the responses so far."""
        self._is_closing = True
        self._cancel_handler()
        self._waiting.clear()
        self._started.clear()
        self._held = 0
        self._cancel_deadline()
        left_s = self._answered_s + LINGER_S - self._now_s()
        if self._transport is None or left_s <= 0:
            self._close_now()
        else:
            self._deadline = asyncio.get_running_loop().call_later(left_s, self._close_now)
            self._regulate_reading()

    def abort(self) -> None:
        """Close the connection at once and discard unsent data."""
        if self._transport is not None:
            self._transport.abort()
        self._close_now()

    def _close_now(self) -> None:
        self._is_closing = True
        self._waiting.clear()
        if self._is_lost:
            self._leave()
        elif self._transport is not None and not self._transport.is_closing():
            if self._is_dismissed and not (self._has_served or self.has_produced):
                reset(self._transport)
            else:
                self._transport.close()

    def _leave(self) -> None:
        """Drop everything that refers to this connection, so that no garbage collection is needed."""
        self._is_closing = True
        self._shared.connections.pop(self, None)
        self._shared.budget.note_orphaned(self, 0)
        self.session.producers.watchers = []
        self.session.free_connection = lambda: None
        self.session.heartbeats.unanswered = tuple
        self._responses.next.name = str
        for task in self.session.tasks:
            task.cancel()
        self._cancel_handler()
        self._waiting.clear()
        self._started.clear()

    def _cancel_handler(self) -> None:
        if self._handler is not None and self._current is not None:
            self._handler.cancel()
            self._forget_current()

    def _forget_current(self) -> None:
        """Take back the request that is being handled, which will get no response."""
        if self._current is not None:
            self._held -= self._started.pop().size
        self._current = self._handler = None

    def _cancel_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def _refuse(self, unknown: UnknownVersion) -> None:
        """Close the connection, as Kafka does. Such a client reconnects and tries again at once."""
        self.session.client, now_ms = unknown.client, self._shared.runtime.monotonic_ms()
        error = Error.UNSUPPORTED_VERSION
        self._shared.limit_log.write_any(now_ms, self.session, unknown.request, error, NOT_OFFERED)
        self.close()

    def _hang_up(self, error: Exception) -> None:
        _log.warning(
            "Kafka client %s at %s: %s", self.session.client, self.session.host, str(error)
        )
        self.close()

    def _fail(self, bug: BaseException, call: Call | ProduceCall | None = None) -> None:
        """Close the connection after the responses before ``call``, which is by default the newest."""
        _log.error("an answer to a Kafka client failed", exc_info=bug)
        started = self._started
        kept = started.index(call) if call is not None and call in started else len(started) - 1
        self.close()
        self._cancel_handler()
        while len(started) > max(kept, 0):
            self._held -= started.pop().size
        self._flush_soon()


def _is_unacknowledged(call: Call | ProduceCall) -> bool:
    return type(call) is ProduceCall and call.envelope.acks == 0


def _is_open_ended(call: Call) -> bool:
    return call.request.api.name in OPEN_ENDED
