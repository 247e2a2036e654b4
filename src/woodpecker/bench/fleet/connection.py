"""The connections of a fleet's clients.

``KafkaClient`` spends a lock, a timer and an encoding on each request, which thousands of clients
in one process cannot afford. Here, a frame can be sent again as it is, and a timer serves many.
"""

import asyncio
import random
import ssl
from collections import deque
from functools import cache, lru_cache
from typing import Any, cast

from woodpecker.bench.error_codes import check
from woodpecker.bench.fleet.plan import Site
from woodpecker.errors import Unavailable
from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.frames import SIZE, read_response, write_request
from woodpecker.kafka.wire.session_api import (
    ApiVersionsRequest,
    SaslAuthenticateRequest,
    SaslHandshakeRequest,
)
from woodpecker.kafka.wire.topics_api import MetadataRequest, MetadataTopic

Address = tuple[str, int]

# These are the defaults of Kafka's Java client.
CONNECT_TIMEOUT_S, REQUEST_TIMEOUT_S, JOIN_MARGIN_S = 10.0, 30.0, 5.0
FIRST_BACKOFF_S, LONGEST_BACKOFF_S = 0.1, 1.0
# With thousands of handshakes at once, this process itself would make all of them time out.
_HANDSHAKES = asyncio.Semaphore(256)
_BY_REQUEST = {api.request: api for api in APIS.values()}


def frame_of(request: object) -> bytes:
    """Encode a request. Responses come in order, so all have the same correlation id."""
    api = _BY_REQUEST[type(request)]
    return write_request(api.key, api.usual, 1, "fleet", request)


def response_in(data: bytes, kind: type) -> Any:  # noqa: ANN401  any message
    """Decode the response to a request of this kind."""
    api = _BY_REQUEST[kind]
    return read_response(api, api.usual, memoryview(data))


API_VERSIONS = frame_of(
    ApiVersionsRequest(client_software_name="fleet", client_software_version="1")
)


class Connection(asyncio.Protocol):
    """One connection. If a response is late, it closes, and all requests raise Unavailable."""

    def __init__(self) -> None:
        self.is_open = False
        self._loop = asyncio.get_running_loop()
        self._received = bytearray()
        self._waiting = deque[tuple[asyncio.Future[bytes], float]]()
        self._timer: asyncio.TimerHandle | None = None

    def send(self, frame: bytes, timeout_s: float = REQUEST_TIMEOUT_S) -> asyncio.Future[bytes]:
        """Send a request at once, and return its response without decoding it."""
        response: asyncio.Future[bytes] = self._loop.create_future()
        if not self.is_open or self._transport.is_closing():
            response.set_exception(Unavailable("the connection was closed"))
            return response
        self._waiting.append((response, self._loop.time() + timeout_s))
        self._transport.write(frame)
        if self._timer is None:
            self._timer = self._loop.call_later(min(timeout_s, REQUEST_TIMEOUT_S), self._watch)
        return response

    async def ask(self, request: object) -> Any:  # noqa: ANN401  any message
        """Send a request, and return its response."""
        # A join is answered only once the whole group has joined.
        rebalance_s = getattr(request, "rebalance_timeout_ms", 0) / 1000
        timeout_s = max(REQUEST_TIMEOUT_S, rebalance_s + JOIN_MARGIN_S)
        return response_in(await self.send(frame_of(request), timeout_s), type(request))

    def close(self) -> None:
        """Close at once."""
        if self.is_open:
            self.is_open = False
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Internal: called by asyncio."""
        self._transport, self.is_open = cast("asyncio.Transport", transport), True

    def data_received(self, data: bytes) -> None:
        """Internal: called by asyncio."""
        received = self._received
        received += data
        while len(received) >= SIZE.size:
            if len(received) < (end := SIZE.size + SIZE.unpack_from(received)[0]):
                return
            response, _ = self._waiting.popleft()
            if not response.done():
                response.set_result(bytes(received[SIZE.size : end]))
            del received[:end]

    def connection_lost(self, exc: Exception | None) -> None:
        """Internal: called by asyncio."""
        self.is_open = False
        if self._timer is not None:
            self._timer.cancel()
        while self._waiting:
            if not (response := self._waiting.popleft()[0]).done():
                response.set_exception(
                    Unavailable(f"the connection was closed: {exc or 'no answer'}")
                )

    def _watch(self) -> None:
        self._timer = None
        if self._waiting:
            if (left_s := self._waiting[0][1] - self._loop.time()) <= 0:
                self.close()
            else:
                self._timer = self._loop.call_later(min(left_s, REQUEST_TIMEOUT_S), self._watch)


def addresses_of(site: Site) -> list[Address]:
    """Return the address of each server."""
    parts = (one.rpartition(":") for one in site.brokers.split(","))
    return [(host, int(port)) for host, _, port in parts]


@cache
def _tls(ca: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca)
    # Some systems prefer P-384, whose handshake takes three times as long and hides all other costs.
    context.set_ecdh_curve("prime256v1")
    return context


async def connect(site: Site, address: Address) -> Connection:
    """Open a connection, ask for the versions and log in. Raises: Unavailable."""
    connection, tls = Connection(), _tls(site.ca) if site.ca else None
    try:
        async with _HANDSHAKES, asyncio.timeout(CONNECT_TIMEOUT_S):
            await asyncio.get_running_loop().create_connection(
                lambda: connection, *address, ssl=tls
            )
        await connection.send(API_VERSIONS)
        if site.login:
            check((await connection.ask(SaslHandshakeRequest(mechanism="PLAIN"))).error_code)
            proof = b"\0" + site.login.replace(":", "\0", 1).encode()
            check((await connection.ask(SaslAuthenticateRequest(auth_bytes=proof))).error_code)
    except BaseException as error:
        connection.close()
        if isinstance(error, OSError):
            raise Unavailable(f"port {address[1]} cannot be reached: {error!r}") from error
        raise
    return connection


class Backoff:
    """Pauses that grow while attempts keep failing."""

    def __init__(self) -> None:
        self.pause_s = FIRST_BACKOFF_S

    def reset(self) -> None:
        """Note a success."""
        self.pause_s = FIRST_BACKOFF_S

    async def wait(self) -> None:
        """Note a failure, and pause."""
        pause_s, self.pause_s = self.pause_s, min(2 * self.pause_s, LONGEST_BACKOFF_S)
        await asyncio.sleep(pause_s * random.uniform(0.8, 1.2))  # noqa: S311  no secret


class Client:
    """The connections of one client of one topic, with one for each purpose and server."""

    def __init__(self, site: Site, topic: str) -> None:
        self.site, self.topic = site, topic
        self._connections: dict[tuple[str, Address], Connection] = {}
        self._opening = asyncio.Lock()

    async def connection(self, purpose: str, address: Address) -> Connection:
        """Return an open connection. Raises: Unavailable."""
        found = self._connections.get((purpose, address))
        if found is None or not found.is_open:
            found = self._connections[purpose, address] = await connect(self.site, address)
        return found

    async def any_server(self) -> Connection:
        """Return the connection for questions that each server answers. Raises: Unavailable."""
        async with self._opening:
            for (purpose, _), found in self._connections.items():
                if purpose == "any" and found.is_open:
                    return found
            return await self.connection("any", random.choice(addresses_of(self.site)))  # noqa: S311  no secret

    async def leaders(self) -> list[Address]:
        """Ask for the leader of each partition. Raises: Unavailable: also if one has none."""
        topics = [MetadataTopic(name=self.topic)]
        request = MetadataRequest(topics=topics, allow_auto_topic_creation=False)
        return _leaders_in(await (await self.any_server()).send(frame_of(request)))

    def close(self) -> None:
        """Close all connections."""
        for connection in self._connections.values():
            connection.close()


# Most clients get the same response.
@lru_cache(maxsize=16)
def _leaders_in(data: bytes) -> list[Address]:
    metadata = response_in(data, MetadataRequest)
    check(metadata.topics[0].error_code)
    brokers = {one.node_id: (one.host, one.port) for one in metadata.brokers}
    leaders = {one.partition_index: one.leader_id for one in metadata.topics[0].partitions}
    if not leaders or not brokers.keys() >= set(leaders.values()):
        raise Unavailable("a partition has no leader")
    return [brokers[leaders[partition]] for partition in range(len(leaders))]
