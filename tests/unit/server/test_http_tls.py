"""The HTTP port with ``--http-tls on``: what it serves, and what a broken client cannot do to it."""

import asyncio
import json
import logging
import socket
import ssl
import struct
import threading
from contextlib import ExitStack, suppress
from urllib.request import Request

import pytest
from tests.kit.servers.certificates import make_certificates

from woodpecker.base.host.direct_http import StatusError, open_directly
from woodpecker.base.security.credentials import Access, parse_address
from woodpecker.base.security.tls import client_context
from woodpecker.server import http
from woodpecker.server.http import HttpServer, Page, Stream
from woodpecker.server.http_tls import HttpTls

PAGES = {"/fine": lambda _: lambda: Page(body=b"fine\n")}
PATIENCE_S = 30


class Site:
    def __init__(self):
        self.is_released = threading.Event()

    def answer(self, request):
        if request.path == "/events":
            return Stream(chunks=self._events(), content_type="text/event-stream")
        return Page(body=json.dumps([request.is_tls, len(request.body)]).encode())

    def _events(self):
        yield b"first"
        self.is_released.wait(PATIENCE_S)
        yield b"last"


class Port:
    """A server that has a CA, as members do, and its clients, which have no certificate."""

    def __init__(self, directory):
        files = make_certificates(directory)
        self.trust = client_context(Access(tls_ca=files.ca_file))
        self.site = Site()
        access = Access(
            tls_ca=files.ca_file,
            tls_cert=files.server_certificate_file,
            tls_key=files.server_key_file,
        )
        self.server = HttpServer(("127.0.0.1", 0), PAGES, self.site, HttpTls(access))

    async def ask(self, path="/fine", body=None, scheme="https"):
        def ask():
            request = Request(f"{scheme}://{self.server.address}{path}", body)
            tls = self.trust if scheme == "https" else None
            try:
                with open_directly(request, timeout_s=PATIENCE_S, tls=tls) as reply:
                    return reply.status, reply.read()
            except StatusError as error:
                return error.code, error.body

        return await asyncio.to_thread(ask)

    def connect(self):
        return socket.create_connection(parse_address(self.server.address, "address"), PATIENCE_S)

    def open_events(self):
        connection = self.trust.wrap_socket(
            self.connect(), server_hostname="localhost", suppress_ragged_eofs=False
        )
        connection.sendall(b"GET /events HTTP/1.1\r\n\r\n")
        while not connection.recv(4096).endswith(b"first"):
            pass
        return connection

    def client_hello(self):
        sent = ssl.MemoryBIO()
        with suppress(ssl.SSLWantReadError):
            self.trust.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="localhost").do_handshake()
        return sent.read()


@pytest.fixture
async def port(tmp_path):
    port = Port(tmp_path)
    yield port
    port.site.is_released.set()
    await port.server.close()


async def test_pages_and_the_site_need_no_client_certificate(port):
    assert await port.ask() == (200, b"fine\n")
    assert await port.ask("/api", bytes(60_000)) == (200, b"[true, 60000]")
    assert (await port.ask("/api", bytes(1 << 20)))[0] == 413


async def test_a_stream_arrives_in_parts_and_ends_cleanly(port):
    with port.open_events() as connection:
        port.site.is_released.set()
        assert [connection.recv(100), connection.recv(100)] == [b"last", b""]


async def test_a_replaced_certificate_is_used_and_a_damaged_one_is_not(port, tmp_path, caplog):
    files = make_certificates(tmp_path, authority="another authority")
    with pytest.raises(OSError, match="CERTIFICATE_VERIFY_FAILED"):
        await port.ask()
    port.trust = client_context(Access(tls_ca=files.ca_file))
    assert (await port.ask())[0] == 200
    files.server_certificate_file.write_text("half a file")
    assert [(await port.ask())[0] for _ in range(3)] == [200] * 3
    assert caplog.text.count("cannot be reloaded") == 1


@pytest.mark.deep
async def test_broken_clients_delay_nobody_and_are_not_logged(port, caplog, capsys):
    caplog.set_level(logging.INFO)
    advice = 400, b"this port uses TLS: connect with https://\n"
    assert await port.ask(scheme="http") == advice
    assert await port.ask("/api", bytes(1 << 20), scheme="http") == advice
    hello = port.client_hello()
    beginnings = b"", hello[:20], hello, b"\x16nonsense"
    for sent in beginnings:
        for is_reset in (False, True):
            with port.connect() as leaving:
                leaving.sendall(sent)
                leaving.setsockopt(
                    socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_reset, 0)
                )
        assert (await port.ask())[0] == 200
    with ExitStack() as stalled:
        for number in range(http.CONNECTIONS + 3):
            stalled.enter_context(port.connect()).sendall(beginnings[number % 3])
            assert (await port.ask())[0] == 200
    assert (caplog.text, capsys.readouterr().err) == ("", "")


async def test_a_handshake_has_its_time_as_a_whole(port, monkeypatch):
    monkeypatch.setattr(http, "REQUEST_TIMEOUT_S", 0.1)

    async def dribble(slow):
        # This announces 16 KiB, of which a byte arrives more often than any single read times out.
        slow.sendall(b"\x16\x03\x01\x40\x00")
        for _ in range(PATIENCE_S * 100):
            slow.sendall(b"\x01")
            await asyncio.sleep(0.01)

    with port.connect() as slow, pytest.raises(ConnectionError):
        await dribble(slow)


async def test_a_full_server_sends_nothing_unencrypted(port, monkeypatch):
    monkeypatch.setattr(http, "CONNECTIONS", 0)
    with port.connect() as connection:
        assert connection.recv(100) == b""
