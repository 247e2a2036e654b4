"""HTTP of one process: metrics, health, status, and a site for people. In threads, so that it answers (503) even
when the event loop hangs: that is what health checks are for.

Bounded: a few connections at a time, each with a short time for a whole request. When all places are taken, the
oldest connection that has not asked for anything makes room. What the site answers has places of its own, so that
probes get their answer whoever else is silent, slow or looking at the site.
Made of the standard library's server, which speaks HTTP/1.1 well enough for probes, scrapers and browsers. Probes
need no login, and ``process.py`` decides what metrics and status show without one.
"""

import asyncio
import concurrent.futures
import logging
import math
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, nullcontext, suppress
from dataclasses import field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Protocol

from woodpecker.base.host.sockets import keep_alive
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.thread_starts import no_thread, try_to_start
from woodpecker.errors import Unavailable
from woodpecker.server.http_tls import HttpTls

CONNECTIONS = 16
SITE_CONNECTIONS = 64  # at most so many are answered by the site at once
BODY_MAX_BYTES = 64 << 10
REQUEST_TIMEOUT_S = 5.0  # to send a request, and for the next one on the same connection
PROBE_S, DEAD_MS = 15, 30_000  # for streams, whose readers send nothing
LOOP_TIMEOUT_S = 2.0  # the loop has to answer within this
BUSY = b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"

_CLOCK = SystemRuntime()
_log = logging.getLogger("woodpecker.http")


@dataclass(frozen=True, slots=True, kw_only=True)
class Page:
    """One answer."""

    body: bytes
    status: int = 200
    content_type: str = "text/plain; charset=utf-8"
    headers: Mapping[str, str] = field(default_factory=dict)


class Chunks(Protocol):
    """Parts of an answer as they come. Used and closed in the thread of the connection."""

    def __iter__(self) -> Iterator[bytes]:
        """Each is sent at once."""

    def close(self) -> object:
        """The reader has left, or there is no more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stream:
    """An answer that goes on until its reader leaves, or ``chunks`` end."""

    chunks: Chunks
    content_type: str
    headers: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """What a site is asked. ``path``: as it was sent; ``headers``: by name in lower case."""

    method: str
    path: str
    query: str
    headers: Mapping[str, str]
    body: bytes = b""
    is_tls: bool = False


class Site(Protocol):
    """Answers all paths that are no page."""

    def answer(self, request: Request) -> Page | Stream:
        """Called in the thread of the connection. Raises nothing."""


Look = Callable[[str], Callable[[], Page]]
"""Takes the ``Authorization`` header, and looks at the process in its loop, quickly.

What it returns makes the page of that in another thread.
"""


class HttpServer:
    """Serves ``pages`` by path, and ``site`` beside them, on ``address`` from the running loop's process until ``close``.

    With ``tls``, it serves HTTPS only.
    """

    def __init__(
        self,
        address: tuple[str, int],
        pages: Mapping[str, Look],
        site: Site | None = None,
        tls: HttpTls | None = None,
    ) -> None:
        try:
            self._server = _Server(address, pages, site, tls, asyncio.get_running_loop())
        except (OSError, OverflowError) as error:
            raise Unavailable(
                f"HTTP cannot listen on {address[0]}:{address[1]}: {error}; choose another --http"
            ) from error
        self._thread = threading.Thread(
            target=self._server.serve_forever, args=(0.1,), name="woodpecker-http", daemon=True
        )
        if not try_to_start(self._thread):
            self._server.server_close()
            raise no_thread("HTTP")

    @property
    def address(self) -> str:
        """``host:port`` it really listens on."""
        host, port = self._server.server_address[:2]
        return f"[{host!s}]:{port}" if ":" in str(host) else f"{host!s}:{port}"

    async def close(self) -> None:
        """Stop listening; requests under way get their answers or are cut."""
        await asyncio.to_thread(self._server.shutdown)
        self._server.server_close()
        self._server.cut_site()


class _Server(ThreadingHTTPServer):
    daemon_threads = True
    block_on_close = False
    request_queue_size = CONNECTIONS

    def __init__(
        self,
        address: tuple[str, int],
        pages: Mapping[str, Look],
        site: Site | None,
        tls: HttpTls | None,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.pages = pages
        self.site = site
        self.tls = tls
        self._loop = loop
        self._lock = threading.Lock()
        # By connection: until when a whole request must be there; inf: it is being answered.
        self._open: dict[Any, float] = {}
        self._at_site: set[Any] = set()
        self.address_family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        super().__init__(address, _Handler)

    def process_request(self, request: Any, client_address: Any) -> None:  # noqa: ANN401
        """One thread per connection, while there are threads to have."""
        with self._lock:
            if len(self._open) >= CONNECTIONS:
                self._make_room()
            has_room = len(self._open) < CONNECTIONS
            if has_room:
                self._open[request] = _until()
        if not has_room:
            # A handshake could stall this thread, so a TLS client only sees the connection close.
            if self.tls is None:
                with suppress(OSError):
                    request.sendall(BUSY)
            self.shutdown_request(request)
            return
        try:
            super().process_request(request, client_address)
        except RuntimeError:  # no thread could be started
            self._open.pop(request, None)
            raise

    def process_request_thread(self, request: Any, client_address: Any) -> None:  # noqa: ANN401
        """In the connection's thread."""
        try:
            super().process_request_thread(request, client_address)
        finally:
            with self._lock:
                self._open.pop(request, None)
                self._at_site.discard(request)

    def _make_room(self) -> None:
        """The oldest connection that has not asked for anything goes."""
        silent = next((request for request, end_s in self._open.items() if end_s < math.inf), None)
        if silent is not None:
            del self._open[silent]
            _break(silent)

    def service_actions(self) -> None:
        """Every now and then: who sends a request byte by byte has no more time than others."""
        with self._lock:
            now_s = _now_s()
            for request in [request for request, end_s in self._open.items() if end_s < now_s]:
                _break(request)

    def begin(self, request: Any) -> None:  # noqa: ANN401
        """A whole request is there. Raises: ConnectionAbortedError: it had to make room meanwhile."""
        with self._lock:
            if request not in self._open:
                raise ConnectionAbortedError
            self._open[request] = math.inf

    def lead_to_site(self, request: Any) -> bool:  # noqa: ANN401
        """Its place is free for others while the site answers. Returns: whether the site has a place for it."""
        with self._lock:
            if len(self._at_site) >= SITE_CONNECTIONS:
                return False
            del self._open[request]
            self._at_site.add(request)
            return True

    def cut_site(self) -> None:
        """Streams end with the server."""
        with self._lock:
            for request in self._at_site:
                _break(request)

    def end(self, request: Any) -> None:  # noqa: ANN401
        """It was answered; the next one may come."""
        with self._lock:
            if request in self._open or request in self._at_site:
                self._at_site.discard(request)
                self._open[request] = _until()

    def handle_error(self, request: Any, client_address: Any) -> None:  # noqa: ANN401
        """A peer that goes away is no news."""
        _log.debug("HTTP connection from %s broke", client_address, exc_info=True)

    def look(self, look: Look, shown: str) -> Callable[[], Page]:
        """Run ``look`` in the loop. Raises: TimeoutError: the loop does not answer."""

        async def call() -> Callable[[], Page]:
            return look(shown)

        try:
            future = asyncio.run_coroutine_threadsafe(call(), self._loop)
        except RuntimeError as error:  # the loop is closed
            raise TimeoutError from error
        try:
            return future.result(LOOP_TIMEOUT_S)
        except concurrent.futures.TimeoutError, concurrent.futures.CancelledError:
            future.cancel()
            raise TimeoutError from None


class _Handler(BaseHTTPRequestHandler):
    server: _Server
    protocol_version = "HTTP/1.1"
    timeout = REQUEST_TIMEOUT_S
    server_version = "woodpecker"
    sys_version = ""
    # Headers and body are separate writes, so the body would wait for a delayed ACK.
    disable_nagle_algorithm = True

    def __init__(self, accepted: socket.socket, peer: tuple[str, int], server: _Server) -> None:
        """Serve a connection. The handshake counts towards the time for its first request."""
        # The server knows the connection by this socket, which lies beneath any TLS.
        self._accepted = accepted
        accepted.settimeout(REQUEST_TIMEOUT_S)
        tls = server.tls
        with nullcontext(accepted) if tls is None else tls.secured(accepted) as connection:
            super().__init__(connection, peer, server)

    def setup(self) -> None:
        super().setup()
        keep_alive(self.connection, after_s=PROBE_S, dead_ms=DEAD_MS)

    def do_GET(self) -> None:
        self._answer(with_body=True)

    def do_HEAD(self) -> None:
        self._answer(with_body=False)

    def do_POST(self) -> None:
        if self.server.site is None or self._path in self.server.pages:
            self.send_error(501, "Unsupported method ('POST')")
            return
        self._answer(with_body=True)

    @property
    def _path(self) -> str:
        return self.path.partition("?")[0]

    def _answer(self, *, with_body: bool) -> None:
        site = self.server.site
        if site is None or self._path in self.server.pages:
            self.server.begin(self._accepted)
            if (
                self.headers.get("Content-Length", "0") != "0"
                or "Transfer-Encoding" in self.headers
            ):
                self.close_connection = True  # a body nobody reads must not be taken for a request
            self._send(self._page(self._path), with_body=with_body)
        elif (refusal := self._refusal_of_body()) is not None:
            self._refuse(refusal, with_body=with_body)
            return
        else:
            request = self._request()
            self.server.begin(self._accepted)
            if self.server.lead_to_site(self._accepted):
                self._send(site.answer(request), with_body=with_body)
            else:
                self._send(
                    Page(status=503, body=b"too many look at this process\n"), with_body=with_body
                )
        self.server.end(self._accepted)

    def _refusal_of_body(self) -> Page | None:
        length = self.headers.get("Content-Length", "0")
        if not (length.isascii() and length.isdigit() and len(length) < 20):
            return Page(status=400, body=b"Content-Length is not a number\n")
        if int(length) > BODY_MAX_BYTES:
            text = f"the request's body has {length} bytes; at most {BODY_MAX_BYTES} are accepted\n"
            return Page(status=413, body=text.encode())
        return None

    def _refuse(self, refusal: Page, *, with_body: bool) -> None:
        """Answer, then discard what still arrives until the request's time is up.

        Most clients send the whole body before they read, and would only see a broken pipe.
        """
        self.close_connection = True
        self._send(refusal, with_body=with_body)
        self.connection.shutdown(socket.SHUT_WR)
        while self.connection.recv(BODY_MAX_BYTES):
            pass

    def _request(self) -> Request:
        """Read the request's body, unless it has no stated length."""
        is_read = "Transfer-Encoding" not in self.headers
        if not is_read:
            self.close_connection = True
        return Request(
            method=self.command,
            path=self._path,
            query=self.path.partition("?")[2],
            headers={name.lower(): value for name, value in self.headers.items()},
            body=self.rfile.read(int(self.headers.get("Content-Length", "0"))) if is_read else b"",
            is_tls=self.server.tls is not None,
        )

    def _send(self, answer: Page | Stream, *, with_body: bool) -> None:
        if isinstance(answer, Stream):
            self.close_connection = True  # its end is the end of the connection
            with closing(answer.chunks) as chunks:
                self._send_head(answer, 200)
                for chunk in chunks:
                    self.wfile.write(chunk)
            return
        self._send_head(answer, answer.status, length=len(answer.body))
        if with_body:
            self.wfile.write(answer.body)

    def _send_head(self, answer: Page | Stream, status: int, length: int | None = None) -> None:
        self.send_response(status)
        self.send_header("Content-Type", answer.content_type)
        if length is not None:
            self.send_header("Content-Length", str(length))
        self.send_header("Cache-Control", "no-store")
        for name, value in answer.headers.items():
            self.send_header(name, value)
        if self.close_connection:
            self.send_header("Connection", "close")
        self.end_headers()

    def _page(self, path: str) -> Page:
        look = self.server.pages.get(path)
        if look is None:
            paths = " ".join(sorted(self.server.pages))
            return Page(status=404, body=f"not found; there are: {paths}\n".encode())
        try:
            return self.server.look(look, self.headers.get("Authorization", ""))()
        except TimeoutError:
            return Page(status=503, body=b"the event loop does not answer\n")
        except Exception:  # noqa: BLE001  whatever it is, the next request is served
            _log.exception("HTTP %s failed", path)
            return Page(status=500, body=b"a bug: see the log\n")

    def log_message(self, format: str, *args: object) -> None:
        """Requests are not logged."""


def _now_s() -> float:
    return _CLOCK.monotonic_ms() / 1000


def _until() -> float:
    return _now_s() + REQUEST_TIMEOUT_S


def _break(connection: socket.socket) -> None:
    """Its thread, which may wait for it, ends."""
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
