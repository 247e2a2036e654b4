"""Serves Kafka's protocol on the loopback interface for a service that runs inside a program."""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack

from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.kafka.assembly import start_backend
from woodpecker.kafka.backend.brokers import BrokerList
from woodpecker.kafka.broker_settings import BrokerSettings
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.server import KafkaServer, Listener
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.codec.kafka_compression import HOW_TO_GET, is_installed
from woodpecker.streaming.member import Member
from woodpecker.streaming.metadata.store import StreamRecords

HOST = "127.0.0.1"


class LocalPort:
    """The Kafka port of a ``Standalone``. Call ``listen``, ``serve`` and then ``close``.

    Attributes:
        port: The port that it listens on, once ``listen`` has returned.
        advertised_port: The port that clients are sent to, if a proxy stands in front of this one.
        settings: The broker's settings, which can be replaced until ``serve`` is called.
        context: What the request handlers work with, once ``serve`` has returned.
    """

    context: RequestContext
    _client: StreamingClient
    _server: KafkaServer

    def __init__(self, port: int) -> None:
        """Raises: InvalidRequest: the port is invalid, or the ``kafka`` extra is not installed."""
        if type(port) is not int or not 0 <= port <= 65535:
            raise InvalidRequest(
                f"kafka_port={port!r}: give a number up to 65535, or 0 for any free port"
            )
        if not is_installed():
            raise InvalidRequest(HOW_TO_GET)
        self.port = port
        self.advertised_port: int | None = None
        # Waiting for more group members pays off only when many machines start together.
        self.settings = BrokerSettings(first_wait_ms=0)
        self._parts = AsyncExitStack()

    @property
    def address(self) -> str:
        """The ``bootstrap.servers`` value for clients."""
        return f"{HOST}:{self.advertised_port or self.port}"

    async def listen(self, client: StreamingClient, port: int) -> None:
        """Bind ``port``. ``client`` reaches the service, and is closed with the port.

        Raises: Unavailable: the port is in use.
        """
        self._client = client
        self._parts.push_async_callback(client.close)
        self._server = KafkaServer(client.environment.runtime)
        self._parts.push_async_callback(self._server.close)
        try:
            (bound,) = await self._server.listen([Listener(host=HOST, port=port)])
        except Unavailable as error:
            raise Unavailable(
                f"cannot listen for Kafka on {HOST}:{port}: choose another "
                f"kafka_port, or 0 for any free port ({error.__cause__})"
            ) from error.__cause__
        self.port = bound.port

    async def serve(self, member: Member, records: StreamRecords) -> None:
        """Answer clients from a member that has started. Raises: Unavailable, OutcomeUnknown."""
        assert member.node is not None
        env = (await self._client.open()).environment
        brokers = BrokerList(records, env, member.node.node, _none_of_other_stores, member.notes)
        member.node.on_return(brokers.register_again)
        await brokers.register(
            [("", HOST, self.advertised_port or self.port)],
            self.settings.first_id,
            self.settings.cluster_id,
        )
        brokers.start()
        self._parts.push_async_callback(brokers.close)
        self.context = start_backend(self._parts, member, env, records, brokers, self.settings)
        await self._server.serve(self.context)

    async def until_served(self) -> None:
        """Wait until every log of the service has a leader."""
        routing, changed = self._client.environment.routing, asyncio.Event()
        watch = routing.watch(changed.set)
        try:
            while not (routing.map.entries and all(map(routing.owner, routing.map.entries))):
                changed.clear()
                await changed.wait()
        finally:
            routing.unwatch(watch)

    async def close(self) -> None:
        """Close the port and all connections."""
        await self._parts.aclose()


async def _none_of_other_stores(_addresses: Sequence[str]) -> set[str]:
    """A service inside a program reaches no other member, so it cannot ask for their stores."""
    return set()
