"""A cluster of brokers on virtual time, and a transactional producer that speaks the wire."""

import itertools
import struct
from contextlib import AsyncExitStack
from dataclasses import replace

from crc32c import crc32c
from tests.unit.kafka.service_kit import Wire, batch, produce_request
from tests.unit.streaming.node.kit import Site

from woodpecker.kafka.assembly import start_backend
from woodpecker.kafka.broker_settings import BrokerSettings
from woodpecker.kafka.server import KafkaServer
from woodpecker.kafka.topics.values import BrokerAddress
from woodpecker.kafka.wire import groups_api, records_api
from woodpecker.kafka.wire import transactions_api as txn_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.log.metadata.memory import MemoryRecords
from woodpecker.log.storage.memory import MemoryBucket
from woodpecker.streaming import requests, standalone
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.codec.kafka_records import CONTROL, TRANSACTIONAL, read_head, unpack
from woodpecker.streaming.core.groups.records import home_of
from woodpecker.streaming.member import Roles
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.testing.servers.members import SimulatedMember
from woodpecker.testing.virtual import VirtualRuntime

LOGS = 4
SETTINGS = replace(standalone.SETTINGS, pchannels=LOGS)
HEAD = "head"  # the member that assigns the logs
RETRIED = {
    Error.LEADER_NOT_AVAILABLE,
    Error.NOT_LEADER_OR_FOLLOWER,
    Error.REQUEST_TIMED_OUT,
    Error.COORDINATOR_LOAD_IN_PROGRESS,
    Error.COORDINATOR_NOT_AVAILABLE,
    Error.NOT_COORDINATOR,
    Error.NOT_ENOUGH_REPLICAS,
    Error.CONCURRENT_TRANSACTIONS,
}


def name_at(number, stem):
    """A transactional id or a group that the log with this number coordinates."""
    names = (f"{stem}{n}" for n in itertools.count())
    return next(name for name in names if home_of(name, LOGS) == number)


# Each of the four logs has one role.
ID, GROUP = name_at(0, "id"), name_at(3, "group")
LOG_OF = {ID: "p0", "a": "p1", "b": "p2", GROUP: "p3"}


def txn_batch(producer, epoch, sequence, *values):
    data = bytearray(batch(*values))
    struct.pack_into(">h", data, 21, TRANSACTIONAL)
    struct.pack_into(">qhi", data, 43, producer, epoch, sequence)
    struct.pack_into(">I", data, 17, crc32c(bytes(data[21:])))
    return bytes(data)


class Broker:
    """One member, with a Kafka server unless ``has_kafka`` is off."""

    def __init__(self, cluster, name):
        self.cluster, self.name, self.site = cluster, name, cluster.site()
        self.server, self._parts = None, AsyncExitStack()

    async def start(self, *, has_kafka=True):
        site, network, name = self.site, self.cluster.network, self.name
        await site.client.open()
        roles = Roles(coordinator=True) if name == HEAD else Roles(node=name)
        self.member = SimulatedMember(site.client, network, name, SETTINGS, roles)
        await self.member.start()
        self.node = self.member.node
        if has_kafka and name != HEAD:
            await self._serve_kafka()
        return self

    async def _serve_kafka(self):
        runtime, dialer = self.site.runtime, self.cluster.network.dialer(self.name)
        self._native = StreamingClient(dialer, [HEAD], runtime=runtime)
        env = (await self._parts.enter_async_context(self._native)).environment
        records, settings = StreamRecords(self.site.store, runtime), BrokerSettings(first_wait_ms=0)
        context = start_backend(self._parts, self.member, env, records, self.cluster, settings)
        # A member that is cut off keeps its clients, so that tests can ask a stale leader.
        self.context = replace(context, has_stepped_aside=lambda: False)
        self.server = KafkaServer(runtime)
        self._parts.push_async_callback(self.server.close)
        await self.server.serve(self.context)

    def leader(self, pchannel):
        owner = self.node.owners.get(pchannel)
        leader = None if owner is None else owner.serving
        return leader if leader is not None and leader.refusal is None else None

    def connect(self):
        return Wire(self.server.connect(""), "test")

    async def stop(self):
        await self._parts.aclose()
        await self.member.stop()


class Cluster:
    """Has a member for each log, the topics ``a`` and ``b``, and the logs of ``LOG_OF``."""

    cluster_id = "test"

    def __init__(self, seed=1):
        self.seed, self.bucket, self.records = seed, MemoryBucket(), MemoryRecords()
        self.runtime = VirtualRuntime(seed)
        self.network = MemoryNetwork(self.runtime)
        self.brokers, self._sites = {}, itertools.count(1)
        self.zones = {}

    def site(self):
        return Site(self, next(self._sites))

    async def __aenter__(self):
        self.head = await Broker(self, HEAD).start()
        for number in range(LOGS):
            await self.add(f"n{number}")
        for number in range(LOGS):
            await self.leading(f"p{number}")
        await self.ask(requests.SetPolicy(balance=False))
        for number in range(LOGS):
            await self.move(f"p{number}", f"n{number}")
        for topic in "ab":
            await self.create(topic, LOG_OF[topic])
        for broker in self.brokers.values():
            await broker.context.groups._homes.find()
        return self

    async def add(self, name, *, has_kafka=True):
        self.brokers[name] = await Broker(self, name).start(has_kafka=has_kafka)
        await self.until(lambda: self.brokers[name].node.is_known)

    async def ask(self, request):
        return await self.network.dialer("test").endpoint(HEAD).call(request)

    async def create(self, topic, pchannel):
        request = self.runtime.token()
        await self.ask(
            requests.CreateChannel(name=topic, request=request, pchannel=pchannel, exist_ok=True)
        )

    async def move(self, pchannel, name):
        if self.brokers[name].leader(pchannel) is None:
            await self.ask(requests.Move(pchannel=pchannel, node=name))
        await self.until(lambda: self.brokers[name].leader(pchannel))

    async def until(self, is_true, timeout_ms=120_000):
        for _ in range(timeout_ms // 50):
            if is_true():
                return
            await self.runtime.sleep_ms(50)
        raise AssertionError("the condition was not reached")

    async def leading(self, pchannel):
        """The broker with the newest leader of a log, once there is one."""
        await self.until(lambda: any(one.leader(pchannel) for one in self.brokers.values()))
        serving = [one for one in self.brokers.values() if one.leader(pchannel)]
        return max(serving, key=lambda one: one.leader(pchannel).term)

    async def fold(self, pchannel):
        return (await self.leading(pchannel)).leader(pchannel).sequencer.fold

    async def kill(self, name):
        broker = self.brokers.pop(name)
        broker.site.on_objects.is_away = broker.site.on_metadata.is_away = True
        self.network.crash(name)
        for connection in list(broker.server._connections):
            connection.abort()
        await broker.node.abandon()
        await broker.stop()

    def cut(self, one, other):
        self.network.hold(one, other)
        self.network.hold(other, one)

    def mend(self, one, other):
        self.network.release(one, other)
        self.network.release(other, one)

    async def all(self, listener):
        return [
            BrokerAddress(
                number=int(name[1:]), node=name, host=name, port=9092, zone=self.zones.get(name)
            )
            for name, broker in self.brokers.items()
            if broker.server is not None
        ]

    async def answers(self, node):
        return True

    async def committed(self, topic, pchannel=None):
        """The values that a consumer with ``read_committed`` gets now."""
        wire, found, offset = (await self.leading(pchannel or LOG_OF[topic])).connect(), [], 0
        while True:
            wanted = records_api.FetchPartition(
                partition=0, fetch_offset=offset, partition_max_bytes=1 << 20
            )
            request = records_api.FetchRequest(
                max_wait_ms=1_000, min_bytes=0, max_bytes=1 << 20, isolation_level=1,
                topics=[records_api.FetchTopic(topic=topic, partitions=[wanted])],
            )  # fmt: skip
            (answer,) = (await wire.ask(request)).responses[0].partitions
            assert not answer.error_code
            data = b"".join(answer.records or ())
            while data:
                head = read_head(data)
                if not head.attributes & CONTROL:
                    found += [record.value for record in unpack(data[: head.size])]
                offset, data = head.base_offset + head.span, data[head.size :]
            if offset >= answer.last_stable_offset:
                wire.close()
                return found

    async def offset(self, *, stable=True):
        """The group's offset in ``a``, or the error."""
        wire = next(one for one in self.brokers.values() if one.server is not None).connect()
        topics = [groups_api.OffsetFetchTopic(name="a", partition_indexes=[0])]
        request = groups_api.OffsetFetchRequest(
            group_id=GROUP, topics=topics, require_stable=stable
        )
        (found,) = (await wire.ask(request, 7)).topics[0].partitions
        wire.close()
        return Error(found.error_code).name if found.error_code else found.committed_offset

    async def __aexit__(self, *_):
        for broker in [self.head, *self.brokers.values()]:
            broker.site.disk.is_full = False
            broker.site.disk.let_go()
            await broker.stop()


def a_cluster(seed=1):
    return Cluster(seed)


class Producer:
    """Sends each request to the current leader, and retries as clients do unless it is impatient."""

    def __init__(self, cluster, name=ID, *, timeout_ms=60_000):
        self.cluster, self.name, self.timeout_ms = cluster, name, timeout_ms
        self.id = self.epoch = -1
        self.is_patient = True
        self.sequences, self.wires = {}, {}
        self.log_of = {**LOG_OF, name: f"p{home_of(name, LOGS)}"}

    async def _ask(self, key, request, error_of, version=None):
        for _ in range(600):
            broker = await self.cluster.leading(self.log_of[key])
            if broker not in self.wires or self.wires[broker].is_closed:
                self.wires[broker] = broker.connect()
            try:
                self.answer = await self.wires[broker].ask(request, version)
                error = Error(error_of(self.answer))
            except EOFError:
                error = Error.REQUEST_TIMED_OUT
            if error not in RETRIED or not self.is_patient:
                return error
            await self.cluster.runtime.sleep_ms(200)
        raise AssertionError(f"{request} keeps getting {error.name}")

    async def init(self, *, named=False, version=4):
        request = records_api.InitProducerIdRequest(
            transactional_id=self.name,
            transaction_timeout_ms=self.timeout_ms,
            producer_id=self.id if named else -1,
            producer_epoch=self.epoch if named else -1,
        )
        error = await self._ask(self.name, request, lambda one: one.error_code, version)
        if not error:
            self.id, self.epoch = self.answer.producer_id, self.answer.producer_epoch
            self.sequences.clear()
        return error

    async def add(self, *topics, version=2):
        request = txn_api.AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=self.name,
            v3_and_below_producer_id=self.id,
            v3_and_below_producer_epoch=self.epoch,
            v3_and_below_topics=[txn_api.AddedTopic(name=one, partitions=[0]) for one in topics],
        )

        def error_of(answer):
            return (
                answer.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            )

        return await self._ask(self.name, request, error_of, version)

    def produce_request(self, topic, value):
        data = txn_batch(self.id, self.epoch, self.sequences.get(topic, 0), value)
        request = produce_request(topic, data)
        request.transactional_id = self.name
        return request

    async def send(self, topic, value):
        error = await self._ask(
            topic,
            self.produce_request(topic, value),
            lambda one: one.responses[0].partition_responses[0].error_code,
        )
        self.sequences[topic] = self.sequences.get(topic, 0) + (not error)
        return error

    async def add_group(self):
        request = txn_api.AddOffsetsToTxnRequest(
            transactional_id=self.name,
            producer_id=self.id,
            producer_epoch=self.epoch,
            group_id=GROUP,
        )
        return await self._ask(self.name, request, lambda one: one.error_code)

    async def send_offset(self, offset, **more):
        one = txn_api.TxnCommittedPartition(partition_index=0, committed_offset=offset)
        request = txn_api.TxnOffsetCommitRequest(
            transactional_id=self.name, producer_id=self.id, producer_epoch=self.epoch,
            group_id=GROUP, topics=[txn_api.TxnCommittedTopic(name="a", partitions=[one])], **more,
        )  # fmt: skip
        return await self._ask(GROUP, request, lambda one: one.topics[0].partitions[0].error_code)

    def end_request(self, *, commit=True):
        return txn_api.EndTxnRequest(
            transactional_id=self.name,
            producer_id=self.id,
            producer_epoch=self.epoch,
            committed=commit,
        )

    async def end(self, *, commit=True, version=2):
        request = self.end_request(commit=commit)
        return await self._ask(self.name, request, lambda one: one.error_code, version)

    async def write(self, value, offset):
        """Opens a transaction and writes to both topics and the group."""
        errors = [
            await self.add("a", "b"),
            await self.send("a", value),
            await self.send("b", value),
        ]
        errors += [await self.add_group(), await self.send_offset(offset)]
        assert not any(errors), errors


async def a_producer(cluster, *arguments, **more):
    producer = Producer(cluster, *arguments, **more)
    assert not await producer.init()
    return producer


async def state_of(cluster):
    """What consumers see of both topics and of the group."""
    return await cluster.committed("a"), await cluster.committed("b"), await cluster.offset()
