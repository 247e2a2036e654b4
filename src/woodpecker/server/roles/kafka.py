"""The role that serves Kafka clients from the channels that the member's streaming node leads."""

import logging
import ssl
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Any

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from woodpecker.base.host.sockets import is_loopback
from woodpecker.base.security.credentials import ANY_HOST, Access, parse_address
from woodpecker.base.security.tls import lasting_context, server_context
from woodpecker.errors import InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.kafka.assembly import start_backend
from woodpecker.kafka.backend.brokers import BrokerList
from woodpecker.kafka.server import KafkaServer, Listener
from woodpecker.server.process import Process
from woodpecker.server.roles.handover import hand_over
from woodpecker.server.roles.streaming import StreamingRole
from woodpecker.server.roles.streaming_settings import (
    DEFAULT,
    KafkaSettings,
)
from woodpecker.streaming.codec.kafka_compression import HOW_TO_GET, is_installed
from woodpecker.streaming.metadata.store import StreamRecords

NO_CERTIFICATES = (
    "Kafka's clients at %s need neither a certificate nor a login, although other clients need a "
    "certificate: whoever reaches that address may read and delete everything. Start with "
    "--kafka-client-certificates on, or add users with `woodpecker user add`"
)

COUNTS = {
    "connections": "open connections of Kafka's clients",
    "handshakes": "further ones, whose handshakes of TLS have not finished",
    "arrivals": "further ones, which wait to be admitted",
    "share_sessions": "members of share groups that have a session, at most one for each connection",
    "resuming": "Metadata requests that take turns after a move, at most one for each connection",
    "cached_ids": "ids of topics that are cached for Produce and Fetch, at most 50,000",
}

_log = logging.getLogger("woodpecker.kafka")


def near(listen: str) -> Listener:
    """Return the default listener, on the service's loopback address or else on 127.0.0.1."""
    host, _ = parse_address(listen, "--host")
    return replace(DEFAULT, host=host) if is_loopback(host) else DEFAULT


class KafkaRole:
    """The ``Role`` that runs the Kafka server and its group coordinator.

    It must start after the streaming role.

    Attributes:
        listeners: the listeners with their actual ports. Empty if it is not listening.
        waits_for: the reason why it does not accept clients yet, or "".
    """

    def __init__(self, settings: KafkaSettings, streaming: StreamingRole) -> None:
        self.settings = settings
        self._streaming = streaming
        self._server: KafkaServer | None = None
        self.listeners: Sequence[Listener] = ()
        self.waits_for = ""

    async def start(self, process: Process[Any]) -> None:
        """Listen, and serve Kafka clients once the other brokers name this one.

        Raises:
            Unavailable: a configured address is in use.
            InvalidRequest: listeners are configured, but the extra for Kafka is not installed.
        """
        settings, parts, runtime = self.settings, process.parts, process.runtime
        if not self._may_serve():
            await self._streaming.withdraw_from_kafka(process)
            return
        make_context = server_context if settings.asks_certificates else _without_certificates
        server = KafkaServer(runtime, tls=lasting_context(settings.access, make_context))
        parts.push_async_callback(server.close)
        try:
            self.listeners = await server.listen(settings.listeners or (settings.usual,))
        except Unavailable as error:
            if settings.listeners is not None:
                raise
            _log.warning("Kafka's clients are not served: %s", error)
            await self._streaming.withdraw_from_kafka(process)
            return
        self._server = server
        await self._start_broker(process, server)

    async def _start_broker(self, process: Process[Any], server: KafkaServer) -> None:
        settings, parts, runtime = self.settings, process.parts, process.runtime
        member = self._streaming.member
        assert member is not None
        node = member.node
        assert node is not None
        records = StreamRecords((await process.store()).environment.catalog.store, runtime)
        env = self._streaming.environment("kafka")
        env.routing.start()
        parts.push_async_callback(env.dialer.close)
        parts.push_async_callback(env.routing.close)
        brokers = BrokerList(
            records,
            env,
            node.node,
            self._streaming.of_other_stores,
            member.notes,
            incarnation=node.incarnation,
        )
        node.on_return(brokers.register_again)
        await process.patiently(lambda: brokers.register(self._addresses()))
        brokers.start()
        parts.push_async_callback(brokers.close)
        context = start_backend(parts, member, env, records, brokers, settings.broker)

        async def serve() -> None:
            await brokers.wait_until_listed(node.incarnation)
            await server.serve(context)

        self._start_serving(process, serve)
        self._warn_if_unprotected(is_open=member.authorizer.is_open)

        async def leave() -> None:
            is_planned = server.connections and process.error is None
            if is_planned and await hand_over(member, brokers, env):
                # Requests that wait for the new leaders need the routing, which closes next.
                await server.dismiss_clients()

        parts.push_async_callback(leave)

    def _start_serving(self, process: Process[Any], serve: Callable[[], Awaitable[None]]) -> None:
        """Run ``serve`` in the background, so that the journal and the workers start at once.

        Meanwhile, the process is not ready, and clients that connect wait.
        """

        async def run() -> None:
            try:
                await serve()
            except (OSError, WoodpeckerError) as error:
                why = f"Kafka's clients cannot be served at {self.address}: {error}"
                process.fail(Unavailable(f"{why}. Check that address, and start again"))
                return
            self.waits_for = ""
            _log.info("Kafka's clients are served at %s", self.address)

        self.waits_for = "the other members do not name this one to Kafka's clients yet"
        process.new_scope().background(run(), "accept Kafka clients")

    def _warn_if_unprotected(self, *, is_open: bool) -> None:
        settings = self.settings
        others_ask = settings.access.tls_ca is not None and settings.access.asks_certificates
        if others_ask and not settings.asks_certificates and is_open:
            _log.warning(NO_CERTIFICATES, self.address)

    def _may_serve(self) -> bool:
        """Return whether the extra for Kafka is installed.

        Raises: InvalidRequest: it is missing although listeners are configured.
        """
        is_asked = self.settings.listeners is not None
        if is_asked and not is_installed():
            raise InvalidRequest(HOW_TO_GET)
        if not is_installed():
            _log.info("Kafka's clients are not served: %s", HOW_TO_GET)
        else:
            return True
        return False

    def _addresses(self) -> list[tuple[str, str, int]]:
        """Return the advertised address of each listener as (listener name, host, port)."""
        known_by, _ = parse_address(self._streaming.ready.address, "--advertise")
        told = []
        for listener in self.listeners:
            host = known_by if listener.host in ANY_HOST else listener.host
            told.append((listener.name, *(listener.told or (host, listener.port))))
        return told

    # --- status and metrics ---

    @property
    def address(self) -> str:
        """The ``bootstrap.servers`` value for clients, or "" if Kafka is not served."""
        told = [(f"[{host}]" if ":" in host else host, port) for _, host, port in self._addresses()]
        return ",".join(f"{host}:{port}" for host, port in told)

    def status(self) -> dict[str, Any]:
        """Return the advertised address and the number of connections."""
        if self._server is None:
            return {}
        counts = {name: getattr(self._server, name) for name in COUNTS}
        return {"kafka": {"address": self.address, **counts}}

    def collector(self, status: dict[str, Any]) -> Collector:
        """Return a collector for the number of connections."""
        return _Collector(status.get("kafka", {}))


def _without_certificates(access: Access) -> ssl.SSLContext | None:
    """Build the usual TLS context, but without client certificates, because clients log in."""
    context = server_context(access)
    if context is not None:
        context.verify_mode = ssl.CERT_NONE
    return context


class _Collector(Collector):
    def __init__(self, status: dict[str, Any]) -> None:
        self._status = status

    def collect(self) -> list[GaugeMetricFamily]:
        return [
            GaugeMetricFamily(f"woodpecker_kafka_{name}", text, self._status[name])
            for name, text in COUNTS.items()
            if name in self._status
        ]
