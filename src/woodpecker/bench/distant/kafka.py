"""A Kafka producer on the model of the distant bucket. The broker is the product's, without sockets."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from itertools import cycle

from woodpecker.bench.distant.model import ModelBucket
from woodpecker.errors import Unavailable
from woodpecker.kafka.backend.administration import ClusterAdministration
from woodpecker.kafka.backend.groups import LedGroups
from woodpecker.kafka.backend.lookup import LedPartitions
from woodpecker.kafka.backend.native_readers import NativeReaders
from woodpecker.kafka.backend.queues import ShareQueues
from woodpecker.kafka.backend.topics import ChannelTopics, ask_home
from woodpecker.kafka.backend.transactions import LedTransactions
from woodpecker.kafka.connection.connection import KafkaConnection
from woodpecker.kafka.connection.session import KafkaConnectionState
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.group_coordinator.coordinator import GroupCoordinator
from woodpecker.kafka.server import KafkaServer
from woodpecker.kafka.topics.values import BrokerAddress
from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.frames import SIZE, write_request
from woodpecker.kafka.wire.oversized import PRODUCE
from woodpecker.kafka.wire.records_api import (
    ProducePartition,
    ProduceRequest,
    ProduceResponse,
    ProduceTopic,
)
from woodpecker.kafka.wire.tables import Part, decode
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.standalone import NAME, settings_for
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.testing.servers.members import SimulatedMember

TOPIC, PARTITIONS = "load", 32
VERSION = APIS[PRODUCE].last


class Producer(asyncio.Transport):
    """Sends one batch a request as librdkafka does, and is the transport of its own connection.

    Attributes:
        latencies: for each acknowledged request, the seconds since the broker began to read it.
    """

    def __init__(self, connection: KafkaConnection) -> None:
        super().__init__({"socket": self})
        self.latencies: list[float] = []
        self._loop = asyncio.get_running_loop()
        self._connection = connection
        self._sent_at: deque[float] = deque()
        self._is_read = asyncio.Event()
        self._problem = ""
        self._is_read.set()
        connection.connection_made(self)

    async def send(self, frame: bytes) -> None:
        """Send a request as soon as the broker reads. Raises: Unavailable: one has failed."""
        await self._is_read.wait()
        self.check()
        self._sent_at.append(self._loop.time())
        rest = memoryview(frame)
        while rest:
            buffer = self._connection.get_buffer(-1)
            size = min(len(buffer), len(rest))
            buffer[:size], rest = rest[:size], rest[size:]
            self._connection.buffer_updated(size)

    def check(self) -> None:
        """Raise Unavailable if a request has failed."""
        if self._problem:
            raise Unavailable(f"the Kafka producer on the model has failed: {self._problem}")

    def writelines(self, list_of_data: Iterable[Part]) -> None:
        """Take responses from the broker, which writes only whole ones."""
        rest = memoryview(b"".join(list_of_data))
        while rest:
            end = SIZE.size + SIZE.unpack_from(rest)[0]
            (topic,) = decode(ProduceResponse, VERSION, rest[8:end]).responses
            (result,) = topic.partition_responses
            if result.error_code:
                self._problem = f"error {result.error_code}: {result.error_message}"
            self.latencies.append(self._loop.time() - self._sent_at.popleft())
            rest = rest[end:]

    def setsockopt(self, *_: int) -> None:
        """Ignore the options that the broker sets on a client's socket."""

    def pause_reading(self) -> None:
        self._is_read.clear()

    def resume_reading(self) -> None:
        self._is_read.set()

    def is_closing(self) -> bool:
        return bool(self._problem)

    def close(self) -> None:
        self._problem = self._problem or "the broker has closed the connection"
        self._is_read.set()
        self._loop.call_soon(self._connection.connection_lost, None)

    abort = close


class _NoBrokers:
    """Stands in for the list of brokers, for which the producer never asks."""

    cluster_id = "model"

    async def all(self, listener: str) -> Sequence[BrokerAddress]:
        return ()

    async def answers(self, node: str) -> bool:
        return True


@dataclass(frozen=True, slots=True)
class ModelService:
    """A running service with its clients: a Kafka producer, the broker's back end and a native client."""

    producer: Producer
    context: RequestContext
    native: StreamingClient


@asynccontextmanager
async def service_on(bucket: ModelBucket) -> AsyncIterator[ModelService]:
    """Start a standalone service with default settings and one topic, and connect to it."""
    runtime, network = bucket.runtime, MemoryNetwork(bucket.runtime)
    async with AsyncExitStack() as stack:
        store = await stack.enter_async_context(bucket.connect())
        member = SimulatedMember(store, network, NAME, settings_for(store))
        await stack.enter_async_context(member)
        assert member.node is not None
        client = StreamingClient(network.dialer("client"), [NAME], runtime=runtime)
        env = (await stack.enter_async_context(client))._env  # noqa: SLF001  as the role has it
        records = StreamRecords(store.environment.catalog.store, runtime)
        groups = LedGroups(member.node, records, env.routing.owner, partial(ask_home, env))
        topics, partitions = ChannelTopics(env), LedPartitions(member.node)
        context = RequestContext(
            wait_for_map=runtime.sleep_ms,
            session=KafkaConnectionState(listener="", host=""),
            runtime=runtime,
            topics=topics,
            partitions=partitions,
            groups=groups,
            coordinator=GroupCoordinator(runtime, groups),
            brokers=_NoBrokers(),
            authorizer=member.authorizer,
            quotas=member.node.quotas,
            transactions=LedTransactions(member.node, partitions),
            queues=ShareQueues(env, groups, partitions),
            readers=NativeReaders(env, topics, records),
            admin=ClusterAdministration(member.node, topics),
        )
        await context.topics.create(TOPIC, PARTITIONS, {})
        for index in range(PARTITIONS):
            await context.partitions.open(TOPIC, index)
        server = KafkaServer(runtime)
        stack.push_async_callback(server.close)
        await server.serve(context)
        producer = Producer(server.connect(""))
        yield ModelService(producer, context, client)


def requests_of(value_bytes: int, records: int = 1) -> Iterable[bytes]:
    """Return endless requests with one batch each, for each partition in turn."""
    data = pack([Record(at, 0, b"key", bytes(value_bytes)) for at in range(records)], base_offset=0)
    return cycle([produce_request(TOPIC, index, data) for index in range(PARTITIONS)])


def produce_request(name: str, index: int, batch: bytes) -> bytes:
    """Return a request that sends one batch to one partition."""
    topic = ProduceTopic(name=name, partition_data=[ProducePartition(index=index, records=batch)])
    request = ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=[topic])
    return write_request(PRODUCE, VERSION, index, "model", request)
