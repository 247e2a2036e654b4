"""All requests that have arrived are read before a connection ends, also while reading is paused."""

import asyncio
import select
import socket
import ssl
import struct
import threading
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import pytest
from tests.kit.servers.certificates import make_certificates
from tests.unit.kafka.service_kit import API_OF, batch, produce_request

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.scheduler import Kind, Scheduler
from woodpecker.kafka.connection import connection, tls_stream
from woodpecker.kafka.connection.connection import KafkaConnection, Shared
from woodpecker.kafka.connection.tls_stream import Handshakes, TlsStream
from woodpecker.kafka.wire.frames import versions_offered, write_request
from woodpecker.kafka.wire.session_api import ApiVersionsRequest

pytestmark = pytest.mark.skipif(not hasattr(select, "POLLRDHUP"), reason="it needs Linux's sockets")
PATIENCE_S = 10
COUNT = 500


def frame_of(request):
    api = API_OF[type(request)]
    return write_request(api.key, api.usual, 1, "test", request)


UNACKNOWLEDGED = frame_of(produce_request("t", batch(bytes(1_000)), acks=0))
ACKNOWLEDGED = frame_of(produce_request("t", batch(bytes(1_000))))


class Handlers:
    """Counts the batches, and holds up every request until it is released."""

    def __init__(self):
        self.written = 0
        self.released = asyncio.Event()

    def of(self, session):
        self.notify = session.producers.notify
        return self.answer, lambda _: None, self

    async def answer(self, request):
        await self.released.wait()
        return versions_offered(request)

    def begin_turn(self):
        pass

    def start(self, call):
        if self.released.is_set():
            self._write(call)
        asyncio.get_running_loop().call_soon(self.notify)
        return self.released.is_set()

    async def start_after_waits(self, call):
        await self.released.wait()
        self._write(call)

    def _write(self, call):
        call.outcomes = []
        self.written += 1

    def response(self, call):
        # Like the real handler, it has no response for a request that has not started.
        return None if call.outcomes is None else []


async def until(is_done):
    async with asyncio.timeout(PATIENCE_S):
        while not is_done():
            await asyncio.sleep(0.001)


@pytest.fixture(scope="module")
def contexts(tmp_path_factory):
    files = make_certificates(tmp_path_factory.mktemp("tls"))
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(files.server_certificate_file, files.server_key_file)
    server.num_tickets = 0  # Closing a socket with unread bytes would reset the connection.
    return server, ssl.create_default_context(cafile=files.ca_file)


@pytest.fixture(params=["plain", "tls"])
def tls(request, contexts):
    return contexts if request.param == "tls" else (None, None)


@asynccontextmanager
async def connected(tls):
    """A blocking client of a server whose socket can hold all that the tests send."""
    handlers = Handlers()
    shared = Shared(runtime=SystemRuntime(), handlers_for=handlers.of)
    listener = socket.create_server(("127.0.0.1", 0))
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
    address = listener.getsockname()
    accept = partial(KafkaConnection, shared, "")
    if tls[0]:
        accept = partial(TlsStream, tls[0], accept, shared.received, Handshakes(shared.scheduler))
    server = await asyncio.get_running_loop().create_server(accept, sock=listener)

    def connect():
        plain = socket.create_connection(address, PATIENCE_S)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return tls[1].wrap_socket(plain, server_hostname="127.0.0.1") if tls[1] else plain

    try:
        with await asyncio.to_thread(connect) as client:
            await until(lambda: shared.connections)
            (served,) = shared.connections
            yield SimpleNamespace(client=client, served=served, handlers=handlers, shared=shared)
    finally:
        for one in list(shared.connections):
            one.abort()
        server.close()
        await asyncio.sleep(0)


async def pause(link, monkeypatch, first):
    """Make the server stop reading, behind requests that wait."""
    monkeypatch.setattr(connection, "HELD_MAX_COUNT", 1)
    link.client.sendall(first * 3)
    await until(lambda: not link.served._is_reading)


def reset(client):
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()


async def written_in_the_end(link):
    link.handlers.released.set()
    await until(lambda: not link.shared.connections)
    return link.handlers.written


async def test_a_client_that_announces_the_end_of_tls_gets_the_same_back(contexts):
    async with connected(contexts) as link:
        link.client.sendall(UNACKNOWLEDGED * 50)
        (await asyncio.to_thread(link.client.unwrap)).close()
        assert await written_in_the_end(link) == 50


async def test_a_large_response_arrives_whole(tls, monkeypatch):
    response = bytes(range(251)) * 20_000
    monkeypatch.setattr(connection, "write_response", lambda *_: [response[:9], response[9:]])
    async with connected(tls) as link:
        link.handlers.released.set()
        link.client.sendall(frame_of(ApiVersionsRequest()))
        with link.client.makefile("rb") as stream:
            assert await asyncio.to_thread(stream.read, len(response)) == response


@pytest.mark.parametrize("sent", [b"", UNACKNOWLEDGED], ids=["nothing", "plain text"])
async def test_a_client_that_does_not_shake_hands_is_disconnected(contexts, sent, monkeypatch):
    monkeypatch.setattr(tls_stream, "HANDSHAKE_S", PATIENCE_S * 2 if sent else 0.01)
    received = memoryview(bytearray(10_000))
    accept = partial(TlsStream, contexts[0], pytest.fail, received, Handshakes(Scheduler()))
    async with await asyncio.get_running_loop().create_server(accept, "127.0.0.1", 0) as server:
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        writer.write(sent)
        await asyncio.wait_for(reader.read(), PATIENCE_S)
        assert reader.at_eof()
        writer.close()


async def test_a_burst_that_takes_many_turns_and_is_followed_by_the_end(tls):
    async with connected(tls) as link:
        link.handlers.released.set()
        await asyncio.to_thread(link.client.sendall, UNACKNOWLEDGED * COUNT)
        link.client.close()
        assert await written_in_the_end(link) == COUNT


@pytest.mark.parametrize("end", [socket.socket.close, reset])
async def test_a_connection_that_ends_behind_a_request_that_waits(tls, end, monkeypatch):
    async with connected(tls) as link:
        await pause(link, monkeypatch, UNACKNOWLEDGED)
        link.client.sendall(UNACKNOWLEDGED * 50)
        await asyncio.sleep(0.01)
        end(link.client)
        await asyncio.sleep(0.01)
        assert await written_in_the_end(link) == 3 + 50


async def test_a_response_that_cannot_be_sent_does_not_end_the_reading(tls, monkeypatch):
    async with connected(tls) as link:
        await pause(link, monkeypatch, frame_of(ApiVersionsRequest()))
        for _ in range(5):
            link.client.sendall(UNACKNOWLEDGED * 10)
            await asyncio.sleep(0.002)
        reset(link.client)
        assert await written_in_the_end(link) == 50


async def test_a_client_that_never_reads_its_responses(tls, monkeypatch):
    monkeypatch.setattr(connection, "write_response", lambda *_: [bytes(16 << 20)])
    async with connected(tls) as link:
        link.handlers.released.set()
        await pause(link, monkeypatch, frame_of(ApiVersionsRequest()))
        await until(lambda: not link.served._is_writable)
        link.client.sendall(UNACKNOWLEDGED * 50)
        reset(link.client)
        assert await written_in_the_end(link) == 50


async def test_batches_that_their_client_has_given_up_are_dropped_during_a_pause(tls, monkeypatch):
    """The client sends them again on its next connection, so they would be duplicates."""
    async with connected(tls) as link:
        await pause(link, monkeypatch, ACKNOWLEDGED)
        link.client.sendall(ACKNOWLEDGED + UNACKNOWLEDGED)
        link.client.close()
        await until(lambda: link.served.look_after() or link.served._is_lost)
        assert await written_in_the_end(link) == 1


async def test_a_wake_up_does_not_drop_the_waiting_batch_of_a_client_that_has_left(tls):
    async with connected(tls) as link:
        link.client.sendall(UNACKNOWLEDGED)
        link.client.close()
        await until(lambda: link.served._is_lost and link.served.handler)
        link.handlers.released.set()
        link.handlers.notify()
        assert await written_in_the_end(link) == 1


@pytest.mark.parametrize("has_left", [False, True])
async def test_a_hello_in_pieces_is_answered_unless_its_client_has_left(contexts, has_left):
    handshakes, is_free, hello = Handshakes(Scheduler()), threading.Event(), ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        contexts[1].wrap_bio(ssl.MemoryBIO(), hello, server_hostname="127.0.0.1").do_handshake()
    accept = partial(TlsStream, contexts[0], pytest.fail, memoryview(bytearray(50)), handshakes)
    handshakes.thread.put(partial(is_free.wait, PATIENCE_S))
    async with await asyncio.get_running_loop().create_server(accept, "127.0.0.1", 0) as server:
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        writer.write(hello.read())
        await until(lambda: any(one._early for one in handshakes.unfinished))
        if has_left:
            writer.close()
            await until(lambda: not handshakes.unfinished)
        is_free.set()
        await handshakes.thread.run(int)
        if has_left:
            assert not handshakes.scheduler.queues[Kind.HANDSHAKE].work_us
        else:
            assert await asyncio.wait_for(reader.read(1), PATIENCE_S) == b"\x16"  # a handshake
            writer.close()
            await until(lambda: not handshakes.unfinished)
    handshakes.thread.stop()
