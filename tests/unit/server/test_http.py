"""The HTTP server of a process: what it answers, and what cannot hurt it."""

import asyncio
import socket
import threading
import time
import urllib.error
import urllib.request
from contextlib import ExitStack

import pytest

from woodpecker.base.security.credentials import parse_address
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.server import http
from woodpecker.server.http import HttpServer, Page


def _look(page: Page):
    return lambda _: lambda: page


def _boom() -> Page:
    raise ValueError("a bug")


PAGES = {
    "/fine": _look(Page(body=b"fine\n")),
    "/ill": _look(Page(status=503, body=b"ill\n", content_type="text/x")),
    "/bug": lambda _: _boom,
}


@pytest.fixture
async def server():
    server = HttpServer(("127.0.0.1", 0), PAGES)
    yield server
    await server.close()


def _get(server: HttpServer, path: str, method: str = "GET") -> tuple[int, bytes, str]:
    request = urllib.request.Request(f"http://{server.address}{path}", method=method)
    try:
        with urllib.request.urlopen(request, timeout=10) as reply:
            return reply.status, reply.read(), reply.headers["Content-Type"]
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read(), error.headers["Content-Type"]


async def _ask(server: HttpServer, path: str, method: str = "GET") -> tuple[int, bytes, str]:
    return await asyncio.to_thread(_get, server, path, method)


async def test_pages_by_path(server: HttpServer) -> None:
    assert await _ask(server, "/fine?x=1") == (200, b"fine\n", "text/plain; charset=utf-8")
    assert await _ask(server, "/ill") == (503, b"ill\n", "text/x")
    assert await _ask(server, "/fine", "HEAD") == (200, b"", "text/plain; charset=utf-8")
    status, body, _ = await _ask(server, "/none")
    assert (status, body) == (404, b"not found; there are: /bug /fine /ill\n")


async def test_it_only_reads(server: HttpServer) -> None:
    for method in ("POST", "PUT", "DELETE"):
        assert (await _ask(server, "/fine", method))[0] == 501


async def test_a_bug_in_a_page_is_its_answer_and_the_next_one_is_served(server, caplog) -> None:
    assert await _ask(server, "/bug") == (
        500,
        b"a bug: see the log\n",
        "text/plain; charset=utf-8",
    )
    assert "HTTP /bug failed" in caplog.text
    assert (await _ask(server, "/fine"))[0] == 200


async def test_a_loop_that_hangs_is_told(server: HttpServer, monkeypatch) -> None:
    monkeypatch.setattr(http, "LOOP_TIMEOUT_S", 0.05)
    answers: list[tuple[int, bytes, str]] = []
    asker = threading.Thread(target=lambda: answers.append(_get(server, "/fine")))
    asker.start()
    while not answers:  # the loop does nothing else meanwhile
        time.sleep(0.01)
    asker.join()
    assert answers[0][:2] == (503, b"the event loop does not answer\n")


async def test_who_is_silent_or_slow_makes_room_for_who_asks(server: HttpServer) -> None:
    host, port = parse_address(server.address, "address")
    with ExitStack() as strangers:
        for _ in range(3 * http.CONNECTIONS):
            silent = strangers.enter_context(socket.create_connection((host, port)))
            silent.sendall(b"GET /fine HTTP/1.1\r\nX-Slow: ")
            assert (await _ask(server, "/fine"))[0] == 200


async def test_those_who_look_on_have_so_many_places_and_leave_probes_theirs(monkeypatch) -> None:
    monkeypatch.setattr(http, "SITE_CONNECTIONS", 4)
    ended = threading.Event()

    class Endless:
        def __iter__(self):
            yield b"begun"
            ended.wait(30)

        def close(self) -> None:
            pass

    class Site:
        def answer(self, request: http.Request) -> http.Stream:
            return http.Stream(chunks=Endless(), content_type="text/event-stream")

    server = HttpServer(("127.0.0.1", 0), PAGES, Site())
    host, port = parse_address(server.address, "address")
    try:
        with ExitStack() as lookers:
            answers = []
            for _ in range(40):
                one = lookers.enter_context(socket.create_connection((host, port), timeout=10))
                one.sendall(b"GET /api HTTP/1.1\r\nHost: x\r\n\r\n")
                answers.append(await asyncio.to_thread(one.recv, 12))
            assert answers == [b"HTTP/1.1 200"] * 4 + [b"HTTP/1.1 503"] * 36
            assert (await _ask(server, "/fine"))[0] == 200
    finally:
        ended.set()
        await server.close()


async def test_a_request_has_its_time_as_a_whole(server: HttpServer, monkeypatch) -> None:
    monkeypatch.setattr(http, "REQUEST_TIMEOUT_S", 0.2)
    host, port = parse_address(server.address, "address")

    def dribble() -> None:
        with socket.create_connection((host, port)) as slow:
            slow.sendall(b"GET /fine HTTP/1.1\r\nX-Slow: ")
            while True:
                slow.sendall(b"x")
                time.sleep(0.02)

    with pytest.raises(ConnectionError):
        await asyncio.wait_for(asyncio.to_thread(dribble), 30)


async def test_without_a_place_it_says_so(server: HttpServer, monkeypatch) -> None:
    monkeypatch.setattr(http, "CONNECTIONS", 0)
    assert (await _ask(server, "/fine"))[0] == 503


@pytest.mark.parametrize(
    "sent",
    [
        b"\x00\xff\r\n\r\n",
        b"GET /fine\r\n\r\n",
        b"GET " + b"x" * 70_000 + b" HTTP/1.1\r\n\r\n",
        b"",
    ],
)
async def test_nonsense_ends_the_connection_and_nothing_else(server: HttpServer, sent) -> None:
    host, port = parse_address(server.address, "address")
    with socket.create_connection((host, port)) as connection:
        connection.sendall(sent)
        connection.shutdown(socket.SHUT_WR)
        await asyncio.to_thread(connection.recv, 100)
    assert (await _ask(server, "/fine"))[0] == 200


async def test_a_body_is_not_taken_for_a_second_request(server: HttpServer) -> None:
    host, port = parse_address(server.address, "address")
    body = b"GET /ill HTTP/1.1\r\nHost: x\r\n\r\n"
    head = f"GET /fine HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n".encode()
    with socket.create_connection((host, port)) as connection:
        connection.sendall(head + body)
        received = b""
        while part := await asyncio.to_thread(connection.recv, 4096):
            received += part
    assert received.count(b"HTTP/1.1 ") == 1


async def test_a_body_that_is_too_large_gets_413() -> None:
    class Site:
        def answer(self, request: http.Request) -> Page:
            return Page(body=b"%d" % len(request.body))

    def post(size: int) -> tuple[int, bytes]:
        try:
            with urllib.request.urlopen(f"http://{server.address}/api", bytes(size), 10) as reply:
                return reply.status, reply.read()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read()

    server = HttpServer(("127.0.0.1", 0), PAGES, Site())
    try:
        assert await asyncio.to_thread(post, 64 << 10) == (200, b"65536")
        for size in ((64 << 10) + 1, 10 << 20):
            status, text = await asyncio.to_thread(post, size)
            assert (status, b"at most 65536" in text) == (413, True)
    finally:
        await server.close()


async def test_a_taken_port_is_an_error_with_advice(server: HttpServer) -> None:
    with pytest.raises(Unavailable, match="choose another --http"):
        HttpServer(parse_address(server.address, "address"), PAGES)


def test_addresses() -> None:
    assert parse_address("host:1", "--listen") == ("host", 1)
    assert parse_address("[::1]:80", "--listen") == ("::1", 80)
    for bad in ("host", "host:", ":1", "host:x", "host:70000", "host:-1", ""):
        with pytest.raises(InvalidRequest, match="use HOST:PORT"):
            parse_address(bad, "--listen")


async def test_responses_are_not_delayed_and_silent_peers_are_probed(server: HttpServer) -> None:
    reader, writer = await asyncio.open_connection(*parse_address(server.address, "address"))
    writer.write(b"GET /fine HTTP/1.1\r\n\r\n")
    await reader.readuntil(b"fine\n")
    (accepted,) = server._server._open
    nodelay = accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
    keepalive = accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    writer.close()
    assert nodelay
    assert keepalive
