"""One test broker inside the host: a service on a store in memory, behind relays."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from typing import NamedTuple

from woodpecker.app.client import connect
from woodpecker.base.host.rendezvous import is_supported
from woodpecker.errors import AlreadyExists, Closed, InvalidRequest, NotFound, Unavailable
from woodpecker.kafka.batches import StoredBatch
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.local_port import HOST
from woodpecker.kafka.topics import topic_settings
from woodpecker.kafka.topics.values import NAME_RULE, is_name
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.codec.kafka_records import CONTROL, read_head, unpack
from woodpecker.streaming.standalone import Standalone
from woodpecker.streaming.transport.services import Services
from woodpecker.testing.kafka_host.native import NativeSocket
from woodpecker.testing.kafka_host.options import Options
from woodpecker.testing.servers.relay import Relay, listen_on

START_S = 60.0
POLL_S = 0.01
FETCH_BYTES = 16 << 20
FETCH_WAIT_MS = 1_000


class Record(NamedTuple):
    """Has the fields of ``KafkaRecord``, in their order."""

    partition: int
    offset: int
    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes | None]]
    timestamp_ms: int


class Broker:
    """Carries out the methods of ``KafkaBroker``. Relays keep its addresses and cause the faults."""

    _relay: Relay
    _context: RequestContext
    _services: Services

    def __init__(self, options: Options) -> None:
        self._options = options
        self._parts = AsyncExitStack()
        self._service = AsyncExitStack()
        # Another thread's call waits for a restart instead of meeting a stopped service.
        self._lock = asyncio.Lock()
        self._is_closed = False
        self._outages = 0
        self._native: NativeSocket | None = None

    @property
    def port(self) -> int:
        """The port for clients."""
        return self._relay.port

    @property
    def _relays(self) -> list[Relay]:
        return [self._relay] if self._native is None else [self._relay, self._native.relay]

    async def open(self) -> None:
        """Start the broker, or leave nothing behind. Raises: Unavailable, InvalidRequest."""
        try:
            self._store = await self._parts.enter_async_context(connect("memory://"))
            self._parts.push_async_callback(self._service.aclose)
            await self._listen()
            # A client that already knows the port must not get in before the users exist.
            await self.begin_outage()
            await self._start_service()
            await self._configure()
            await self.end_outage()
        except BaseException:
            await self._parts.aclose()
            raise

    async def close(self) -> None:
        async with self._turn():
            self._is_closed = True
            await self._parts.aclose()

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        async with self._lock:
            if self._is_closed:
                raise Closed("this broker was closed while a call was waiting")
            yield

    async def _listen(self) -> None:
        port = self._options.port
        try:
            listener = self._parts.enter_context(listen_on(HOST, port))
            self._relay = await self._parts.enter_async_context(Relay((HOST, 0), listener=listener))
        except OSError as error:
            raise Unavailable(
                f"the test broker cannot listen on {HOST}:{port} ({error.strerror}): stop what uses "
                "that port, or leave the port out to get a free one. Brokers that run at the same "
                "time, as under xdist, cannot share a port"
            ) from error

    async def _start_service(self) -> None:
        service = Standalone(self._store, kafka_port=0)
        port = service.local_port()
        port.advertised_port, port.settings = self._relay.port, self._options.settings
        await self._service.enter_async_context(service)
        self._services = service.services()
        if self._native is not None:
            self._native.serve(self._store.environment, self._services, self._service)
        self._relay.target, self._context = (HOST, port.port), port.context
        self._context.authorizer.super_users = self._options.super_users
        # A client that finds no leader yet would back off for much longer than this takes.
        async with asyncio.timeout(START_S):
            await port.until_served()

    async def _configure(self) -> None:
        """Apply the options that the store keeps, so that a restart does not undo later changes."""
        options, context = self._options, self._context
        if options.retention_ms is not None:
            with _as_woodpecker_error():
                await context.admin.set_default_retention_ms(options.retention_ms)
        for name, (partitions, settings) in options.topics.items():
            await self.create_topic(name, partitions, settings)
        assert context.access is not None
        for name, password in options.users.items():
            await context.access.set_password(name, password)

    async def check(self) -> None:
        """Do nothing. The reply shows that the broker is running, and carries its log."""

    async def address(self) -> str:
        """Return the address for native clients, which the first call opens."""
        if not is_supported():
            raise InvalidRequest("this system has no Unix sockets: test with a Standalone instead")
        async with self._turn():
            if self._native is None:
                native = NativeSocket()
                try:
                    await native.listen(self._parts)
                    native.serve(self._store.environment, self._services, self._service)
                except OSError as error:
                    raise Unavailable(f"the test broker cannot open its socket: {error}") from error
                self._native = native
                native.relay.to_client.delay_ms = self._relay.to_client.delay_ms
                if self._outages:
                    await native.relay.cut()
            return self._native.address

    async def delay_responses(self, seconds: float) -> None:
        for relay in self._relays:
            relay.to_client.delay_ms = 1000 * seconds

    async def restart(self) -> None:
        async with self._turn():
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
        for relay in self._relays:
            await relay.cut()

    async def end_outage(self) -> None:
        self._outages -= 1
        if not self._outages:
            for relay in self._relays:
                relay.reopen()

    async def create_topic(
        self, name: str, partitions: int | None, settings: Mapping[str, str]
    ) -> None:
        """Create a topic as the server would."""
        if not is_name(name):
            raise InvalidRequest(f"{name!r}: {NAME_RULE}")
        async with self._turn():
            with _as_woodpecker_error():
                topic_settings.check(settings)
                if await self._context.topics.find([name]):
                    raise AlreadyExists(f"topic {name!r} exists already: choose another name")
                count = partitions or self._options.settings.partitions
                await self._context.topics.create(name, count, settings)

    async def records(
        self, topic: str, at_least: int, timeout_s: float, is_abandoned: Callable[[], bool]
    ) -> list[Record]:
        now = asyncio.get_running_loop().time
        deadline = now() + timeout_s
        found: dict[int, list[Record]] = {}
        while True:
            async with self._turn():
                with _as_woodpecker_error():
                    exists = await _read_more(self._context, topic, found)
            if not exists and at_least <= 0:
                raise NotFound(f"there is no topic {topic!r}: pass at_least=1 to wait for it")
            count = sum(map(len, found.values()))
            if count >= at_least:
                return [record for records in found.values() for record in records]
            if now() >= deadline or is_abandoned():
                state = f"has {count} of {at_least} records" if exists else "does not exist"
                raise TimeoutError(f"topic {topic!r} {state} after {timeout_s:g} s")
            await asyncio.sleep(POLL_S)


async def _read_more(context: RequestContext, name: str, found: dict[int, list[Record]]) -> bool:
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
                records += [
                    record for record in _records_of(batch, index) if record.offset >= offset
                ]
                offset = batch.base_offset + batch.count
            # A fetch from memory never waits, and clients must be served meanwhile.
            await asyncio.sleep(0)
    return bool(topics)


def _records_of(batch: StoredBatch, partition: int) -> list[Record]:
    if read_head(batch.data).attributes & CONTROL:
        return []
    return [
        Record(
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
