"""A whole service on virtual time, and Kafka connections to it that need no socket."""

import asyncio
import itertools
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

from woodpecker.app import client
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.kafka.api.configs import DELETE, SET, TOPIC
from woodpecker.kafka.assembly import start_backend
from woodpecker.kafka.broker_settings import DEFAULTS
from woodpecker.kafka.connection.connection import KafkaConnection, Shared
from woodpecker.kafka.server import KafkaServer
from woodpecker.kafka.topics.values import BrokerAddress
from woodpecker.kafka.wire import records_api, topics_api
from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.frames import SIZE, read_response, write_request
from woodpecker.streaming import Standalone, standalone
from woodpecker.streaming.codec.kafka_records import Record, head_with, pack, read_head, unpack
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Quota
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import VirtualRuntime

API_OF = {api.request: api for api in APIS.values()}


def batch(*values, time_ms=1_000):
    return pack([Record(at, time_ms, b"k", one) for at, one in enumerate(values)], base_offset=0)


def produce_request(topic, data, *, index=0, acks=-1):
    parts = [records_api.ProducePartition(index=index, records=data)]
    topics = [records_api.ProduceTopic(name=topic, partition_data=parts)]
    return records_api.ProduceRequest(acks=acks, timeout_ms=30_000, topic_data=topics)


def bare_connection(answer=None, **shared):
    """A connection without a server, whose requests go to ``answer``."""
    handlers = answer, lambda _: None, None
    return KafkaConnection(
        Shared(runtime=SystemRuntime(), handlers_for=lambda _: handlers, **shared), ""
    )


class Wire(asyncio.Transport):
    """The transport of one connection, and the client at its other end."""

    def __init__(self, connection, name):
        super().__init__({"peername": ("127.0.0.1", 1), "socket": self})
        self.is_closed = False
        self.is_read = True
        self.unsent_bytes = 0
        self._connection, self._name = connection, name
        self._answers = asyncio.StreamReader()
        connection.connection_made(self)

    def setsockopt(self, *_):
        pass

    def writelines(self, parts):
        self._answers.feed_data(b"".join(parts))

    def get_write_buffer_size(self):
        return self.unsent_bytes

    def pause_reading(self):
        self.is_read = False

    def resume_reading(self):
        self.is_read = True

    def is_closing(self):
        return self.is_closed

    def close(self):
        if not self.is_closed:
            self.is_closed = True
            self._answers.feed_eof()
            asyncio.get_running_loop().call_soon(self._connection.connection_lost, None)

    abort = close

    def send(self, request, version=None, *, step=1 << 20):
        """Sends a request in pieces of at most ``step`` bytes, without waiting for its answer."""
        self.send_bytes(self.frame(request, version), step=step)

    def frame(self, request, version=None):
        api = API_OF[type(request)]
        return write_request(
            api.key, api.usual if version is None else version, 1, self._name, request
        )

    def send_bytes(self, data, *, step=1 << 20):
        rest = memoryview(data)
        while rest and not self.is_closed:
            buffer = self._connection.get_buffer(-1)
            size = min(len(buffer), len(rest), step)
            buffer[:size], rest = rest[:size], rest[size:]
            self._connection.buffer_updated(size)

    async def answer(self, kind, version=None):
        """The next answer, which is to a request of this type. Raises EOFError after a hang-up."""
        (size,) = SIZE.unpack(await self._answers.readexactly(SIZE.size))
        data = memoryview(await self._answers.readexactly(size))
        api = API_OF[kind]
        return read_response(api, api.usual if version is None else version, data)

    async def ask(self, request, version=None):
        self.send(request, version)
        return await self.answer(type(request), version)

    async def create(self, topic, settings=None, partitions=1, factor=1, **more):
        configs = [topics_api.TopicSetting(name=k, value=v) for k, v in (settings or {}).items()]
        new = topics_api.NewTopic(
            name=topic, num_partitions=partitions, replication_factor=factor, configs=configs
        )
        return (await self.ask(topics_api.CreateTopicsRequest(topics=[new], **more))).topics[0]

    async def alter(self, topic, settings, **more):
        changes = [
            topics_api.SettingChange(name=k, value=v, config_operation=DELETE if v is None else SET)
            for k, v in settings.items()
        ]
        one = topics_api.ChangedResource(resource_type=TOPIC, resource_name=topic, configs=changes)
        answer = await self.ask(topics_api.ChangeConfigsRequest(resources=[one], **more))
        return answer.responses[0]

    async def described(self, topic):
        """The settings that were given to the topic, by name."""
        one = topics_api.AskedResource(resource_type=TOPIC, resource_name=topic)
        request = topics_api.DescribeConfigsRequest(resources=[one], include_documentation=True)
        (result,) = (await self.ask(request)).results
        return {one.name: one for one in result.configs if one.config_source == 1}

    async def settings(self, topic):
        return {name: one.value for name, one in (await self.described(topic)).items()}

    async def produce(self, topic, data, index=0):
        answer = await self.ask(produce_request(topic, data, index=index))
        return answer.responses[0].partition_responses[0]

    async def offset(self, topic, time_ms, index=0):
        one = records_api.ListOffsetsPartition(partition_index=index, timestamp=time_ms)
        topics = [records_api.ListOffsetsTopic(name=topic, partitions=[one])]
        answer = await self.ask(records_api.ListOffsetsRequest(topics=topics))
        return answer.topics[0].partitions[0]


class Service:
    """One life of a service on ``store``, with the broker that a member would run."""

    cluster_id = "test"

    def __init__(self, store, service, native, parts, settings=DEFAULTS):
        self.standalone, self.native, self.runtime = service, native, store.environment.runtime
        self.records = StreamRecords(store.environment.catalog.store, self.runtime)
        self.node, env = service._member.node, native._env
        self._coordinator = service._member.coordinator
        self.context = start_backend(parts, service._member, env, self.records, self, settings)
        self.server = KafkaServer(self.runtime)
        self.address = ("localhost", 9092)
        parts.push_async_callback(self.server.close)

    @property
    def catalog(self):
        return self._coordinator.leadership.channels.catalog

    async def all(self, listener):
        host, port = self.address
        return [BrokerAddress(number=1, node=standalone.NAME, host=host, port=port)]

    async def answers(self, node):
        return True

    async def until_served(self):
        for turn in itertools.count():
            owners = self.node.owners.values()
            if sum(one.serving is not None for one in owners) >= standalone.PCHANNELS:
                break
            assert turn < 1_000, "the service did not start"
            await self.runtime.sleep_ms(50)

    def connect(self, name="test"):
        return Wire(self.server.connect(""), name)

    async def read(self, topic, index=0):
        """Every record that a consumer gets from the start of the partition."""
        partition = await self.context.partitions.open(topic, index)
        found, offset = [], await partition.start_offset()
        while offset < partition.end:
            for one in (await partition.fetch(offset, 1 << 20, 1_000)).batches:
                assert one.base_offset == offset
                data = head_with(one.base_offset, one.leader_epoch, one.data) + one.data[16:]
                found += unpack(data)
                offset += read_head(data).count
        return found

    async def values(self, topic, index=0):
        return [record.value for record in await self.read(topic, index)]

    async def store_attributes(self, topic, settings):
        """Adds settings to the topic's record and does nothing else, as release 81fc9c8 did."""
        added = {f"kafka.{name}": value for name, value in settings.items()}
        await self.catalog.change(
            topic,
            lambda found: replace(
                found, attributes=tuple((dict(found.attributes) | added).items())
            ),
        )

    async def set_quota(self, names, **limits):
        access = AccessRecords(self.records, self.runtime)
        rules = await access.change(lambda old: users.with_quota(old, names, Quota(**limits)))
        self.context.authorizer.follow(rules)


@asynccontextmanager
async def service_on(store):
    async with Standalone(store) as inner, inner.connect() as native, AsyncExitStack() as parts:
        service = Service(store, inner, native, parts)
        await service.server.serve(service.context)
        await service.until_served()
        yield service


def a_store():
    return client.connect("memory://", runtime=VirtualRuntime(1), background=False)


@asynccontextmanager
async def a_service():
    async with a_store() as store, service_on(store) as service:
        yield service
