"""A Kafka broker for tests, which runs in a thread of the test's process and keeps its data in memory."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass
from typing import Any, Self, TypeVar

from woodpecker.app.client import connect
from woodpecker.codec.kafka_records import CONTROL, read_head, unpack
from woodpecker.errors import AlreadyExists, Closed, InvalidRequest, NotFound, Unavailable
from woodpecker.kafka import topic_settings
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.local_port import HOST
from woodpecker.kafka.ports import NAME_RULE, KafkaRefusal, StoredBatch, is_name
from woodpecker.kafka.wire.errors import Error
from woodpecker.runtime.portal import Portal
from woodpecker.streaming.standalone import Standalone
from woodpecker.testing.servers.relay import Relay, listen_on

__all__ = ["KafkaBroker", "KafkaRecord"]

START_S = 60.0
POLL_S = 0.01
FETCH_BYTES = 16 << 20
FETCH_WAIT_MS = 1_000

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaRecord:
    """One record of a topic, as a Kafka consumer gets it.

    Attributes:
        partition, offset: The record's place in the topic.
        key, value: The bytes that the producer sent, or None for null.
        headers: The names and values of the headers, in their order.
        timestamp_ms: The record's timestamp, in milliseconds since 1970.
    """

    partition: int
    offset: int
    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes | None]]
    timestamp_ms: int


class KafkaBroker:
    """An empty Kafka broker on a free port of 127.0.0.1. Use it in ``with``.

        with KafkaBroker() as broker:
            producer = Producer({"bootstrap.servers": broker.bootstrap_servers})

    The pytest fixture ``woodpecker_kafka`` is such a broker. It has its own thread, so its methods
    are plain calls that also work where an event loop is running. They raise ``Closed`` unless the
    broker has started.
    """

    def __init__(self) -> None:
        self._running: tuple[Portal, _Broker] | None = None

    def __repr__(self) -> str:
        state = "not running" if self._running is None else f"at {self.bootstrap_servers}"
        return f"<KafkaBroker {state}>"

    def start(self) -> Self:
        """Start the broker, unless it is running. ``with`` calls this method.

        Raises:
            InvalidRequest: The ``kafka`` extra is not installed.
        """
        if self._running is None:
            portal, broker = Portal(), _Broker()
            portal.close_on_exit(broker.close)
            try:
                portal.call(broker.open())
            except BaseException:
                portal.close()
                raise
            self._running = portal, broker
        return self

    def close(self) -> None:
        """Stop the broker and discard its data. The end of a ``with`` block calls this method."""
        running, self._running = self._running, None
        if running is not None:
            running[0].close()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *exc: object) -> None:
        self.close()

    @property
    def bootstrap_servers(self) -> str:
        """The address for clients, such as ``127.0.0.1:40213``."""
        return f"{HOST}:{self._started()[1].relay.port}"

    def create_topic(
        self, name: str, *, partitions: int = 1, config: Mapping[str, str | int] | None = None
    ) -> None:
        """Create a topic. Without this call, a topic gets one partition when it is first used.

        Args:
            config: Topic settings by Kafka's names, such as ``{"cleanup.policy": "compact"}``.
        Raises:
            AlreadyExists: The topic exists.
            InvalidRequest: The name, the number of partitions or a setting is invalid.
        """
        if not isinstance(name, str) or not is_name(name):
            raise InvalidRequest(f"{name!r}: {NAME_RULE}")
        if type(partitions) is not int or partitions < 1:
            raise InvalidRequest(f"partitions={partitions!r}: give a number of 1 or more")
        if not isinstance(config, Mapping | None):
            raise InvalidRequest(f"config={config!r}: give a dict of settings by name")
        settings = {key: str(value) for key, value in (config or {}).items()}
        self._call(lambda broker: broker.create_topic(name, partitions, settings))

    def records(
        self, topic: str, *, at_least: int = 0, timeout_s: float = 10.0
    ) -> list[KafkaRecord]:
        """Return a topic's records, ordered by partition and then by offset.

        These are the records that a consumer with ``read_committed`` gets.

        Args:
            at_least: First wait until the topic exists and has this many records.
            timeout_s: How long to wait for them.
        Raises:
            NotFound: The topic does not exist, and ``at_least`` is 0.
            TimeoutError: Fewer than ``at_least`` records arrived in time.
        """
        if not isinstance(topic, str):
            raise InvalidRequest(f"{topic!r}: {NAME_RULE}")
        if type(at_least) is not int:
            raise InvalidRequest(f"at_least={at_least!r}: give a number of records")
        _check_seconds("timeout_s", timeout_s)
        return self._call(lambda broker: broker.records(topic, at_least, timeout_s))

    def restart(self) -> None:
        """Stop the broker and start it again on the same port, which breaks all connections.

        Topics, records, consumer groups and transactions are kept.
        """
        self._call(_Broker.restart)

    def drop_connections(self) -> None:
        """Break all connections and discard the responses that are delayed. Clients can reconnect."""
        self._call(_Broker.drop_connections)

    def delay_responses(self, seconds: float) -> None:
        """Hold back each response from now on for this long. With 0, later ones are not delayed.

        Requests are still carried out at once, so a client can time out on a write that succeeded.
        """
        _check_seconds("seconds", seconds)
        self._started()[1].relay.to_client.delay_ms = 1000 * seconds

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Break all connections, and every new one until the ``with`` block ends."""
        self._call(_Broker.begin_outage)
        try:
            yield
        finally:
            if self._running is not None:
                self._call(_Broker.end_outage)

    def _started(self) -> tuple[Portal, _Broker]:
        if self._running is None:
            raise Closed("this broker is not running: use it in `with`, or call its start()")
        return self._running

    def _call(self, work: Callable[[_Broker], Coroutine[Any, Any, T]]) -> T:
        portal, broker = self._started()
        return portal.call(work(broker))


class _Broker:
    """A service on a store in memory, behind a relay that keeps the port and causes the faults."""

    relay: Relay
    _context: RequestContext

    def __init__(self) -> None:
        self._parts = AsyncExitStack()
        self._service = AsyncExitStack()
        # Another thread's call waits for a restart instead of meeting a stopped service.
        self._turn = asyncio.Lock()
        self._outages = 0

    async def open(self) -> None:
        self._store = await self._parts.enter_async_context(connect("memory://"))
        self._parts.push_async_callback(self._service.aclose)
        listener = self._parts.enter_context(listen_on(HOST))
        self.relay = await self._parts.enter_async_context(Relay((HOST, 0), listener=listener))
        await self._start_service()

    async def close(self) -> None:
        async with self._turn:
            await self._parts.aclose()

    async def _start_service(self) -> None:
        service = Standalone(self._store, kafka_port=0)
        port = service.local_port()
        port.advertised_port = self.relay.port
        await self._service.enter_async_context(service)
        self.relay.target, self._context = (HOST, port.port), port.context
        # A client that finds no leader yet would back off for much longer than this takes.
        async with asyncio.timeout(START_S):
            await port.until_served()

    async def restart(self) -> None:
        async with self._turn:
            await self.begin_outage()
            try:
                await self._service.aclose()
                await self._start_service()
            finally:
                await self.end_outage()

    async def drop_connections(self) -> None:
        await self.begin_outage()
        await self.end_outage()

    async def begin_outage(self) -> None:
        self._outages += 1
        await self.relay.cut()

    async def end_outage(self) -> None:
        self._outages -= 1
        if not self._outages:
            self.relay.reopen()

    async def create_topic(self, name: str, partitions: int, settings: Mapping[str, str]) -> None:
        async with self._turn:
            with _as_woodpecker_error():
                topic_settings.check(settings)
                if await self._context.topics.find([name]):
                    raise AlreadyExists(f"topic {name!r} exists already: choose another name")
                await self._context.topics.create(name, partitions, settings)

    async def records(self, topic: str, at_least: int, timeout_s: float) -> list[KafkaRecord]:
        now = asyncio.get_running_loop().time
        deadline = now() + timeout_s
        found: dict[int, list[KafkaRecord]] = {}
        while True:
            async with self._turn:
                with _as_woodpecker_error():
                    exists = await _read_more(self._context, topic, found)
            if not exists and at_least <= 0:
                raise NotFound(f"there is no topic {topic!r}: pass at_least=1 to wait for it")
            count = sum(map(len, found.values()))
            if count >= at_least:
                return [record for records in found.values() for record in records]
            if now() >= deadline:
                state = f"has {count} of {at_least} records" if exists else "does not exist"
                raise TimeoutError(f"topic {topic!r} {state} after {timeout_s:g} s")
            await asyncio.sleep(POLL_S)


async def _read_more(
    context: RequestContext, name: str, found: dict[int, list[KafkaRecord]]
) -> bool:
    """Add each partition's new records to ``found``, and return whether the topic exists."""
    topics = await context.topics.find([name])
    for index in range(len(topics[0].partitions) if topics else 0):
        partition = await context.partitions.open(name, index)
        records = found.setdefault(index, [])
        offset = max(await partition.start_offset(), records[-1].offset + 1 if records else 0)
        end = await partition.end_offset(committed=True)
        while offset < end:
            fetched = await partition.fetch(offset, FETCH_BYTES, FETCH_WAIT_MS, committed=True)
            for batch in fetched.batches:
                records += [one for one in _records_of(batch, index) if one.offset >= offset]
                offset = batch.base_offset + batch.count
            # A fetch from memory never waits, and clients must be served meanwhile.
            await asyncio.sleep(0)
    return bool(topics)


def _records_of(batch: StoredBatch, partition: int) -> list[KafkaRecord]:
    if read_head(batch.data).attributes & CONTROL:
        return []
    return [
        KafkaRecord(
            partition=partition,
            offset=batch.base_offset + record.offset_delta,
            key=record.key,
            value=record.value,
            headers=[(name.decode(errors="replace"), value) for name, value in record.headers],
            timestamp_ms=record.time_ms,
        )
        for record in unpack(batch.data)
    ]


@contextmanager
def _as_woodpecker_error() -> Iterator[None]:
    try:
        yield
    except KafkaRefusal as refused:
        kind = {
            Error.TOPIC_ALREADY_EXISTS: AlreadyExists,
            Error.UNKNOWN_TOPIC_OR_PARTITION: NotFound,
            Error.LEADER_NOT_AVAILABLE: Unavailable,
            Error.NOT_LEADER_OR_FOLLOWER: Unavailable,
            Error.REQUEST_TIMED_OUT: Unavailable,
        }.get(refused.reason, InvalidRequest)
        raise kind(refused.message) from None


def _check_seconds(name: str, seconds: object) -> None:
    if not isinstance(seconds, int | float) or not 0 <= seconds < math.inf:
        raise InvalidRequest(f"{name}={seconds!r}: give a number of seconds, 0 or more")
