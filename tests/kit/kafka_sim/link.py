"""A simulated TCP connection between a Kafka client and a broker."""

import asyncio
from collections.abc import Iterable
from typing import Any

from tests.kit.sim.world import Machine
from tests.kit.stream_sim.town import Town

from woodpecker.kafka.connection.connection import KafkaConnection
from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.frames import SIZE, read_response, write_request

REQUEST_TIMEOUT_S = 4.0
_API_OF = {api.request: api for api in APIS.values()}


class ConnectionLost(Exception):
    """The connection is gone. Its last request may have been carried out, or may still be."""


class Link(asyncio.Transport):
    """The broker's transport, and the client's end of it. It carries one request at a time."""

    def __init__(self, town: Town, client: Machine, broker: Machine) -> None:
        super().__init__({"peername": (client.name, 1), "socket": self})
        self._town = town
        self._client = client
        self._broker = broker
        self._is_closed = False
        self._accepted = asyncio.Event()
        self._responses = asyncio.StreamReader()
        # Each item has a request, its delay, and the number of takeovers when it was sent.
        self._requests: asyncio.Queue[tuple[bytes, float, int] | None] = asyncio.Queue()
        broker.process.start(self._serve(), f"connection of {client.name}")

    # --- the client's end ---

    async def ask(self, request: object, *, late_s: float | None = None) -> Any:
        """Send a request in its newest version and return the response. Raises: ConnectionLost.

        Args:
            late_s: the client gives up at once, and the request arrives this much later.
        """
        api = _API_OF[type(request)]
        data = write_request(api.key, api.last, 1, self._client.name, request)
        try:
            if self._broker.has_ended:
                raise EOFError
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                await self._accepted.wait()
                delay_s = self._client.rng.uniform(*self._town.plan.net_ms) / 1000
                self._requests.put_nowait((data, late_s or delay_s, self._takeovers))
                if late_s is not None:
                    raise TimeoutError
                (size,) = SIZE.unpack(await self._responses.readexactly(SIZE.size))
                response = await self._responses.readexactly(size)
        except (TimeoutError, EOFError) as error:
            self._requests.put_nowait(None)
            raise ConnectionLost(f"{api.name} at {self._broker}: {type(error).__name__}") from None
        return read_response(api, api.last, memoryview(response))

    @property
    def _takeovers(self) -> int:
        return self._town.coverage["takeovers"]

    # --- the broker's end ---

    async def _serve(self) -> None:
        side = self._town.sides.get(self._broker.name)
        if side is None:
            return
        connection = side.server.connect("")
        connection.connection_made(self)
        self._accepted.set()
        while (item := await self._requests.get()) is not None:
            data, delay_s, takeovers = item
            await asyncio.sleep(delay_s)
            # A new coordinator remembers no connections, which the manual names as a limit. So a
            # request that its client has given up does not outlive a takeover here.
            is_abandoned = not self._requests.empty()
            if not self._is_closed and not (is_abandoned and takeovers != self._takeovers):
                _feed(connection, data)
        # The end of a connection reaches the broker some time after its last request.
        await asyncio.sleep(self._broker.rng.random() * 0.2)
        self._is_closed = True
        connection.connection_lost(None)

    def writelines(self, list_of_data: Iterable[Any]) -> None:
        self._responses.feed_data(b"".join(list_of_data))

    def pause_reading(self) -> None:
        """Do nothing, because the client sends one request at a time."""

    resume_reading = pause_reading

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._responses.feed_eof()
            self._requests.put_nowait(None)

    def abort(self) -> None:
        self.close()

    def setsockopt(self, *_: int) -> None:
        """Accept the broker's keepalive options, as its socket would."""


def _feed(connection: KafkaConnection, data: bytes) -> None:
    connection.get_buffer(-1)[: len(data)] = data
    connection.buffer_updated(len(data))
