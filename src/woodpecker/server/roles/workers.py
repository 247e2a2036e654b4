"""The role that runs the further workers of ``up --workers N`` in child processes.

The process that the user started is worker 1. It alone has the coordinator, the console and the
journal. Each further worker is a streaming node with a Kafka server, on the next higher ports.
``cli/worker.py`` is their entry point.
"""

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
from prometheus_client import CollectorRegistry
from prometheus_client.registry import Collector

from woodpecker.base.security.credentials import parse_address
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.kafka.server import Listener
from woodpecker.server.child import Child
from woodpecker.server.process import Process
from woodpecker.server.roles.kafka import KafkaRole
from woodpecker.server.roles.streaming import StreamingRole
from woodpecker.server.roles.streaming_settings import KafkaSettings, ProcessSettings
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.core.cluster.workers import worker_name
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.member import Roles
from woodpecker.streaming.metadata.node_session import forget_workers
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests import Reach

PROGRAM = "woodpecker.cli.worker"
HIGHEST_PORT = 65_535
REACH_MS = 10_000  # A worker that has just started may be slow to respond.
SERVED_MS, POLL_MS = 10_000.0, 20.0
PORTS = "each worker adds 1 to the ports of --port, --kafka and --direct-port"


def worker_settings(first: ProcessSettings, number: int) -> ProcessSettings:
    """Derive a worker's settings from those with which worker 1 runs.

    Raises: InvalidRequest: a port would be too high.
    """
    step, kafka = number - 1, first.kafka
    if kafka is not None:
        listeners = tuple(_next_listener(listener, step) for listener in kafka.listeners or ())
        kafka = replace(kafka, listeners=listeners)
    return replace(
        first,
        roles=Roles(node=worker_name(first.roles.node, number), zone=first.roles.zone),
        worker=number,
        listen=_next_address(first.listen, step),
        advertise=first.advertise and _next_address(first.advertise, step),
        direct_port=first.direct_port and _next_port(first.direct_port, step),
        # Worker 1 fetches the status and the metrics from here.
        http=first.http and ("127.0.0.1", 0),
        http_tls=False,
        kafka=kafka,
    )


def _next_port(port: int, step: int) -> int:
    """Return a later worker's port. Port 0, which means any free one, stays as it is."""
    if port + step > HIGHEST_PORT:
        raise InvalidRequest(f"port {port} is too high for --workers: {PORTS}")
    return port and port + step


def _next_address(address: str, step: int) -> str:
    _, port = parse_address(address, "address")
    return f"{address.rpartition(':')[0]}:{_next_port(port, step)}"


def _next_listener(listener: Listener, step: int) -> Listener:
    told = listener.told and (listener.told[0], _next_port(listener.told[1], step))
    return replace(listener, port=_next_port(listener.port, step), told=told)


def encode_settings(settings: ProcessSettings) -> bytes:
    """Return the line that a worker is sent. It holds secrets, so it must only go through a pipe."""
    return msgspec.json.encode(settings, enc_hook=Path.as_posix)


def decode_settings(line: bytes) -> ProcessSettings:
    """The inverse of ``encode_settings``."""
    return msgspec.json.decode(line, type=ProcessSettings, dec_hook=lambda _, text: Path(text))


class WorkersRole:
    """The ``Role`` that starts and supervises workers 2 to N, and removes the records of any others.

    It starts after the streaming and Kafka roles. ``Process`` serves the workers' pages.
    """

    def __init__(self, streaming: StreamingRole, kafka: KafkaRole | None) -> None:
        self._streaming = streaming
        self._kafka = kafka
        self._workers: list[Child] = []

    async def start(self, process: Process[Any]) -> None:
        """Return once all workers serve. Raises: Unavailable, InvalidRequest: one cannot."""
        first = self._streaming.settings
        store = (await process.store()).environment.catalog.store
        records = StreamRecords(store, process.runtime)
        await process.patiently(
            lambda: forget_workers(records, first.roles.node, above=first.workers)
        )
        first = replace(first, kafka=self._kafka_settings())
        for number in range(2, first.workers + 1):
            line = encode_settings(worker_settings(first, number))
            worker = Child(f"worker {number}", PROGRAM, line, process.runtime)
            self._workers.append(worker)
            # All workers stop at the same time, so that none is handed the logs of another.
            process.parts.push_async_callback(worker.ask_to_stop)
        process.workers = self._workers
        if self._workers:
            await self._start_all(waits_for_logs=first.roles.coordinator)

    async def _start_all(self, *, waits_for_logs: bool) -> None:
        env = self._streaming.environment("workers")
        try:
            starts = (_start(worker, env) for worker in self._workers)
            for outcome in await asyncio.gather(*starts, return_exceptions=True):
                if outcome is not None:
                    raise outcome
            if waits_for_logs:
                await _until_logs_are_served(env)
        finally:
            await env.routing.close()
            await env.dialer.close()

    def _kafka_settings(self) -> KafkaSettings | None:
        """A partition can be on any worker, so either all of them serve Kafka or none does."""
        if self._kafka is None or not self._kafka.listeners:
            return None
        settings = self._kafka.settings
        return replace(settings, listeners=settings.listeners or (settings.usual,))

    @property
    def waits_for(self) -> str:
        """The reason why a worker is not serving, or ""."""
        return next(filter(None, (worker.waits_for for worker in self._workers)), "")

    def status(self) -> dict[str, Any]:
        return {}

    def collector(self, status: dict[str, Any]) -> Collector:
        return CollectorRegistry()


async def _start(worker: Child, env: Environment) -> None:
    """Start a worker and check that it can be reached. Raises: Unavailable."""
    try:
        await worker.start()
    except Unavailable as error:
        raise Unavailable(f"{error} ({PORTS})") from None
    try:
        await env.dialer.endpoint(worker.address).call(
            Reach(features_max=LEVEL), timeout_ms=REACH_MS
        )
    except Refused as error:
        raise Unavailable(
            f"{worker.title} cannot be reached at {worker.address}: {error}. Workers connect to each "
            "other like members: open that port, and with TLS give --tls-ca and a certificate for that host"
        ) from None


async def _until_logs_are_served(env: Environment) -> None:
    """Wait a while for the first assignment, which the coordinator has held back for the workers."""
    routing, until_ms = env.routing, env.runtime.monotonic_ms() + SERVED_MS
    routing.start()
    while env.runtime.monotonic_ms() < until_ms:
        if routing.map.entries and all(map(routing.owner, routing.map.entries)):
            return
        await env.runtime.sleep_ms(POLL_MS)
