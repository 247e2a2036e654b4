"""A rolling restart on the model of a distant bucket pauses a Kafka client only briefly.

All times are virtual, so they count the requests that follow each other.
"""

import asyncio
import logging
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import pytest

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.members import NAMES, send_steadily
from woodpecker.bench.distant.model import run_model
from woodpecker.kafka.assembly import start_backend
from woodpecker.kafka.backend.brokers import BrokerList
from woodpecker.kafka.wire.errors import KafkaRefusal
from woodpecker.server.roles.handover import SUCCESSOR_MS, hand_over
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.connection.moves import MOVE_MS
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.streaming.store_proof import ProvenDialer
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.testing.servers.members import SimulatedMember

pytestmark = pytest.mark.deep

TOPIC, PARTITIONS = "orders", 3


def now():
    return asyncio.get_running_loop().time()


async def no_other_stores(_addresses):
    return set()


class Cluster:
    """Members that start and stop their parts in the order of ``woodpecker up``, without sockets."""

    def __init__(self, bucket):
        self.bucket = bucket
        self.network = MemoryNetwork(bucket.runtime)
        self.members, self.brokers, self._parts = {}, {}, {}
        self._stopping = set()

    async def start(self, name):
        runtime, parts = self.bucket.runtime, self._parts.setdefault(name, AsyncExitStack())
        store = await parts.enter_async_context(self.bucket.connect())
        member = SimulatedMember(store, self.network, name, DEFAULTS)
        await parts.enter_async_context(member)
        metadata = store.environment.catalog.store
        proven = ProvenDialer(self.network.dialer(f"kafka of {name}"), metadata, runtime, name)
        client = await parts.enter_async_context(StreamingClient(proven, [name], runtime=runtime))
        env, records = client.environment, StreamRecords(metadata, runtime)
        brokers = BrokerList(records, env, name, no_other_stores)
        await brokers.register([("", name, 9092)])
        brokers.start()
        parts.push_async_callback(brokers.close)
        self.brokers[name] = start_backend(parts, member, env, records, brokers)
        self.members[name] = member
        parts.callback(self.brokers.pop, name)
        parts.push_async_callback(hand_over, member, brokers, env)

    async def stop(self, name):
        self._stopping.add(name)
        await self._parts[name].aclose()
        self._stopping.discard(name)

    @property
    def coordinator(self):
        return next(name for name, one in self.members.items() if one.coordinator.is_leader)

    async def leader_of(self, index):
        """Ask a member that stays up, as the handler of Metadata does."""
        broker = self.brokers[min(self.brokers.keys() - self._stopping)]
        await broker.brokers.all("")
        (topic,) = await broker.topics.find([TOPIC])
        return topic.partitions[index].leader

    async def accepts(self, leader, index):
        try:
            await self.brokers[leader].partitions.open(TOPIC, index)
        except KeyError, KafkaRefusal:
            return False
        return True

    async def use(self, index, pauses):
        """Stay with a partition's leader, and back off as librdkafka does when there is none."""
        leader = ""
        while True:
            began, backoff_s = now(), 0.1
            while not await self.accepts(leader, index):
                await asyncio.sleep(backoff_s)
                leader, backoff_s = await self.leader_of(index), min(2 * backoff_s, 1.0)
            pauses.append(now() - began)
            await asyncio.sleep(0.1)


@asynccontextmanager
async def running(bucket):
    cluster = Cluster(bucket)
    async with AsyncExitStack() as stack:
        for name in NAMES:
            stack.push_async_callback(cluster.stop, name)
            await cluster.start(name)
        client = StreamingClient(cluster.network.dialer("client"), NAMES, runtime=bucket.runtime)
        await stack.enter_async_context(client)
        channel = await client.create_channel(TOPIC, partitions=PARTITIONS)
        await asyncio.sleep(10)
        yield cluster, channel


async def restart_the_coordinator_twice(bucket):
    async with running(bucket) as (cluster, channel):
        pauses = []
        native = asyncio.ensure_future(send_steadily(channel, 38, rate=5))
        users = [asyncio.ensure_future(cluster.use(index, pauses)) for index in range(PARTITIONS)]
        for _ in range(2):
            await asyncio.sleep(2)
            name = cluster.coordinator
            await cluster.stop(name)
            await asyncio.sleep(1)
            await cluster.start(name)
            # The members settle for ten seconds. Two polls and the move take about a second each.
            await asyncio.sleep(14)
            assert {await cluster.leader_of(index) for index in range(PARTITIONS)} == set(NAMES)
        delays = await native
        assert not any(user.done() for user in users)
        await cancel_and_wait(*users)
        return max(pauses), max(delays)


def test_no_partition_pauses_for_long_while_members_restart(caplog):
    with caplog.at_level(logging.INFO, "woodpecker"):
        kafka_s, native_s = run_model(restart_the_coordinator_twice, Distance(put_ms=60, sigma=0))
    assert 0.5 < kafka_s < 1.35
    assert native_s < 1.35
    assert [one.message for one in caplog.records if one.levelno >= logging.WARNING] == []
    assert "previous process" not in caplog.text


def test_all_members_can_stop_together_although_nobody_takes_over():
    async def stop_all(bucket):
        async with running(bucket) as (cluster, _):
            began = now()
            await asyncio.gather(*map(cluster.stop, NAMES))
            return now() - began

    assert run_model(stop_all, Distance(put_ms=60, sigma=0)) < SUCCESSOR_MS / 1000 + 2


def test_metadata_waits_only_once_for_a_partition_that_stays_without_a_leader():
    async def ask_twice(bucket):
        async with running(bucket) as (cluster, _):
            for member in cluster.members.values():
                member.node.refuse_assignments()
            await cluster.members[NAMES[0]].node.release_all()
            await asyncio.sleep(0.2)
            ask, began = partial(cluster.brokers[NAMES[1]].brokers.all, ""), now()
            await ask()
            first = now()
            await ask()
            return first - began, now() - first

    first_s, second_s = run_model(ask_twice, Distance(put_ms=60, sigma=0))
    assert 1 < first_s <= MOVE_MS / 1000
    assert second_s < 0.1


def test_requests_to_a_former_leader_share_a_read_of_the_bucket():
    async def ask_elsewhere(bucket):
        async with running(bucket) as (cluster, _):
            other, began = min({*NAMES} - {await cluster.leader_of(0)}), now()
            for _ in range(100):
                assert not await cluster.accepts(other, 0)
            return now() - began

    assert run_model(ask_elsewhere, Distance(put_ms=60, sigma=0)) < 0.1


@pytest.mark.parametrize("apart_s", [0, 0.03, 0.15])
@pytest.mark.parametrize("stays", range(3))
def test_the_logs_of_members_that_stop_together_go_to_the_one_that_stays(stays, apart_s, caplog):
    async def stop_two(bucket):
        async with running(bucket) as (cluster, _):
            names = sorted(NAMES, key=lambda name: name != cluster.coordinator)
            node, pauses = cluster.members[names.pop(stays)].node, []
            users = [asyncio.ensure_future(cluster.use(n, pauses)) for n in range(PARTITIONS)]
            await asyncio.sleep(1)
            first = asyncio.ensure_future(cluster.stop(names[0]))
            await asyncio.sleep(apart_s)
            await asyncio.gather(first, cluster.stop(names[1]))
            await asyncio.sleep(5)
            await cancel_and_wait(*users)
            return sorted(owner.serving.term for owner in node.owners.values()), max(pauses)

    terms, pause_s = run_model(stop_two, Distance(put_ms=60, sigma=0))
    # The first member's log may be on its way to the second when that one begins to stop.
    assert terms == [1, 2, 2] or (apart_s and terms == [1, 2, 3])
    assert pause_s < 1.35
    assert [one.message for one in caplog.records if one.levelno >= logging.WARNING] == []


def test_a_partition_keeps_its_epoch_while_it_is_between_two_leaders():
    async def watch_a_move(bucket):
        async with running(bucket) as (cluster, _):
            leader, seen = await cluster.leader_of(0), {}
            topics = cluster.brokers[min({*NAMES} - {leader})].topics
            stopping = asyncio.ensure_future(cluster.stop(leader))
            for _ in range(100):
                first = (await topics.find([TOPIC]))[0].partitions[0]
                seen[bool(first.leader), first.leader_epoch] = None
                await asyncio.sleep(0.05)
            await stopping
            return list(seen)

    *_, between, (has_leader, epoch) = run_model(watch_a_move, Distance(put_ms=60, sigma=0))
    assert has_leader
    assert between == (False, epoch - 1)
