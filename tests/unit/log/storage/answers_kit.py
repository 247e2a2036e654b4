"""A small HTTP server on loopback that gives the answers a test asks for, and remembers the requests."""

import hashlib
import http.server
import ssl
import threading
from collections.abc import Callable
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

# In an answer's headers, this stands for the ETag that S3 gives the request's body.
MD5 = "md5 of the body"


@dataclass(frozen=True, kw_only=True)
class Request:
    """As received; names of headers in lower case."""

    method: str
    path: str
    headers: dict[str, str]
    body: bytes


@dataclass(frozen=True, kw_only=True)
class Answer:
    """What goes back."""

    status: int = 200
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)


class Answers:
    """``answer`` decides; ``requests`` is what came."""

    def __init__(self, answer: Callable[[Request], Answer]) -> None:
        self.answer = answer
        self.requests: list[Request] = []
        self.endpoint = ""

    def take(self, request: Request) -> Answer:
        self.requests.append(request)
        return self.answer(request)


def etag_of(body: bytes) -> str:
    return f'"{hashlib.md5(body, usedforsecurity=False).hexdigest()}"'


@contextmanager
def serving(answer: Callable[[Request], Answer], tls: ssl.SSLContext | None = None):
    """Serve until the block ends."""
    answers = Answers(answer)

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def handle_any(self) -> None:
            body = self.rfile.read(int(self.headers.get("content-length") or 0))
            headers = {name.lower(): value for name, value in self.headers.items()}
            request = Request(method=self.command, path=self.path, headers=headers, body=body)
            given = answers.take(request)
            self.send_response_only(given.status)
            length = given.headers.get("content-length", str(len(given.body)))
            for name, value in (given.headers | {"content-length": length}).items():
                self.send_header(name, etag_of(body) if value == MD5 else value)
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(given.body)

        do_GET = do_PUT = do_POST = do_HEAD = do_DELETE = handle_any  # noqa: N815

        def handle(self) -> None:
            # A client that has run out of time closes its connection.
            with suppress(ConnectionError):
                super().handle()

        def log_message(self, *_: object) -> None:
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads = True
    server.socket.listen(128)
    if tls is not None:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02})
    thread.start()
    answers.endpoint = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
    try:
        yield answers
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


def refusal(status: int, code: str, message: str = "said the service") -> Answer:
    """An error as S3 and Azure write them."""
    text = f'<?xml version="1.0"?><Error><Code>{code}</Code><Message>{message}</Message></Error>'
    return Answer(status=status, body=text.encode(), headers={"content-type": "application/xml"})
