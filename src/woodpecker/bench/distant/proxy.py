"""The distant bucket as a delay in front of a real S3 server on this machine.

The proxy runs in a process of its own, with a thread for each connection. Requests pass unchanged, so
their signatures hold. The server's own time counts towards the delay: a response is held back until
the drawn time has passed.
"""

import asyncio
import json
import random
import re
import select
import socket
import socketserver
import sys
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import parse_qsl, urlencode, urlsplit

from woodpecker.bench.distant.distance import Distance, Traffic
from woodpecker.bench.processes import HOST, free_port, serving
from woodpecker.errors import InvalidRequest

BUFFER_BYTES = 1 << 20
HEAD_MAX_BYTES = 16 << 10
# No bucket has this name, so the request cannot be meant for the server.
TRAFFIC_REQUEST = b"GET /_traffic HTTP/1.1\r\n\r\n"
_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class DelayedBucket:
    """A running proxy. ``url`` is the store's URL with the proxy as its endpoint."""

    url: str
    port: int

    async def traffic(self) -> Traffic:
        """Return what all processes have asked so far. Subtract an earlier result for a span."""
        reader, writer = await asyncio.open_connection(HOST, self.port)
        try:
            writer.write(TRAFFIC_REQUEST)
            requests, sizes = json.loads(await reader.read())
        finally:
            writer.close()
        return Traffic(Counter(requests), Counter(sizes))


@asynccontextmanager
async def delayed(url: str, distance: Distance) -> AsyncIterator[DelayedBucket]:
    """Put a delay in front of the bucket at ``url``, for as long as the context lasts.

    Raises: InvalidRequest: the URL names no plain HTTP endpoint.
    """
    path, _, query = url.partition("?")
    options = dict(parse_qsl(query))
    server = urlsplit(options.get("endpoint", ""))
    if server.scheme != "http" or server.hostname is None:
        raise InvalidRequest(
            "a delay can only be put in front of a bucket whose URL has endpoint=http://HOST:PORT; "
            "to start one, give --server localbucket or --server seaweed"
        )
    port = free_port()
    options["endpoint"] = server._replace(netloc=f"{HOST}:{port}").geturl()
    argv = [sys.executable, "-m", __name__, str(port), server.hostname, str(server.port or 80)]
    with TemporaryDirectory(prefix="woodpecker-delay-") as directory:
        log = Path(directory) / "proxy.log"
        async with serving([*argv, json.dumps(asdict(distance))], port, log):
            yield DelayedBucket(f"{path}?{urlencode(options, safe=':/')}", port)


def kind_of(head: bytes) -> str:
    """Name the kind of an S3 request by its first line."""
    method, target, _ = head.split(b" ", 2)
    query = target.partition(b"?")[2]
    if method == b"GET":
        return "list" if b"list-type=" in query else "get"
    if method == b"DELETE" or query.startswith(b"delete"):
        return "delete"
    return "head" if method == b"HEAD" else "put"


class _Proxy(socketserver.ThreadingTCPServer):
    daemon_threads = True
    allow_reuse_address = True
    request_queue_size = 1024

    def __init__(self, port: int, upstream: tuple[str, int], distance: Distance) -> None:
        super().__init__((HOST, port), _Connection)
        self.upstream = upstream
        self.distance = distance
        self.chance = random.Random(distance.seed)  # noqa: S311  latencies are no secret
        self.traffic = Traffic()
        self.lock = threading.Lock()


class _Connection(socketserver.BaseRequestHandler):
    server: _Proxy
    request: socket.socket

    def handle(self) -> None:
        # Either side may hang up at any time. Closing the other side passes that on.
        with suppress(OSError, EOFError), socket.create_connection(self.server.upstream) as bucket:
            self._buffer = memoryview(bytearray(BUFFER_BYTES))
            waiting = select.poll()
            for side in (bucket, self.request):
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                waiting.register(side, select.POLLIN)
            while True:
                # A client sends its next request only after it has read the whole response.
                if waiting.poll()[0][0] == bucket.fileno():
                    self._move(bucket, self.request, BUFFER_BYTES)
                else:
                    self._exchange(bucket)

    def _exchange(self, bucket: socket.socket) -> None:
        """Pass on one request, and the head of its response when that is due."""
        proxy, head, begin = self.server, _read_head(self.request), time.monotonic()
        if head == TRAFFIC_REQUEST:
            with proxy.lock:
                counts = json.dumps([proxy.traffic.requests, proxy.traffic.bytes])
            self.request.sendall(counts.encode())
            raise EOFError
        kind, size_bytes = kind_of(head), _length_of(head)
        with proxy.lock:
            latency_s = proxy.distance.latency_s(kind, proxy.chance)
        time.sleep(latency_s / 2)
        bucket.sendall(head)
        left = size_bytes
        while left:
            left -= self._move(self.request, bucket, min(left, BUFFER_BYTES))
        response = _read_head(bucket)
        if kind in {"get", "list"}:
            size_bytes = _length_of(response)
        with proxy.lock:
            proxy.traffic.add(kind, size_bytes)
        due = begin + latency_s + proxy.distance.transfer_s(size_bytes)
        time.sleep(max(0.0, due - time.monotonic()))
        self.request.sendall(response)

    def _move(self, source: socket.socket, sink: socket.socket, most_bytes: int) -> int:
        size = source.recv_into(self._buffer, most_bytes)
        if not size:
            raise EOFError
        sink.sendall(self._buffer[:size])
        return size


def _read_head(source: socket.socket) -> bytes:
    """Read the head of an HTTP message, and nothing of its body."""
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        seen = source.recv(HEAD_MAX_BYTES, socket.MSG_PEEK)
        if not seen or len(head) > HEAD_MAX_BYTES:
            raise EOFError
        end = (head + seen).find(b"\r\n\r\n")
        head += source.recv(len(seen) if end < 0 else end + 4 - len(head))
    return head


def _length_of(head: bytes) -> int:
    found = _LENGTH.search(head)
    return 0 if found is None else int(found[1])


if __name__ == "__main__":
    _port, _host, _server_port, _distance = sys.argv[1:]
    _Proxy(
        int(_port), (_host, int(_server_port)), Distance(**json.loads(_distance))
    ).serve_forever()
