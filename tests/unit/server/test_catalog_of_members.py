"""All members of a cluster serve Kafka's requests from their copies of the catalog."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from tests.unit.kafka.service_kit import Wire, batch
from tests.unit.kafka.test_fetch import fetch
from tests.unit.kafka.test_many_partitions import commit
from tests.unit.server.test_rolling_restart import running

from woodpecker.bench.distant.model import run_model
from woodpecker.kafka.backend.brokers import STARTING_MS
from woodpecker.kafka.server import KafkaServer
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.topics_api import MetadataRequest, MetadataTopic

ROUNDS = 40
DATA = batch(bytes(100))


@asynccontextmanager
async def connected(bucket):
    """Yield a cluster, and a connection to each of its members."""
    async with running(bucket) as (cluster, _), AsyncExitStack() as stack:
        clients = []
        for context in cluster.brokers.values():
            server = KafkaServer(bucket.runtime)
            stack.push_async_callback(server.close)
            await server.serve(context)
            clients.append(Wire(server.connect(""), "test"))
        yield cluster, clients


async def describe(client, name):
    request = MetadataRequest(topics=[MetadataTopic(name=name)], allow_auto_topic_creation=False)
    return (await client.ask(request)).topics[0]


async def produce_everywhere(clients, name, index=0):
    """Return the errors of the members that do not refer the client to another one."""
    errors = [(await client.produce(name, DATA, index)).error_code for client in clients]
    return [error for error in errors if error != Error.NOT_LEADER_OR_FOLLOWER]


@pytest.mark.deep
def test_every_member_knows_each_change_of_a_topic_at_once():
    async def work(bucket):
        async with connected(bucket) as (cluster, clients):
            for count, broker in enumerate(cluster.brokers.values(), 1):
                await broker.topics.create("new", count, {})
                assert await produce_everywhere(clients, "new", count - 1) == [Error.NONE]
                for client in clients:
                    assert len((await describe(client, "new")).partitions) == count
                await broker.topics.configure("new", {"max.message.bytes": "99"})
                refused = await produce_everywhere(clients, "new", count - 1)
                assert refused == [Error.MESSAGE_TOO_LARGE]
                await broker.topics.delete("new")
                unknown = {Error.UNKNOWN_TOPIC_OR_PARTITION}
                assert set(await produce_everywhere(clients, "new", count - 1)) == unknown
                assert {(await describe(one, "new")).error_code for one in clients} == unknown

    run_model(work)


def test_a_leader_opens_a_partition_while_there_is_no_coordinator():
    async def work(bucket):
        async with connected(bucket) as (cluster, clients):
            await clients[0].create("new")
            await asyncio.gather(*(one.coordinator.stop() for one in cluster.members.values()))
            assert await produce_everywhere(clients, "new") == [Error.NONE]

    run_model(work)


@pytest.mark.deep
def test_metadata_produce_fetch_and_commit_read_nothing_from_the_bucket():
    async def use(clients):
        for client in clients:
            assert not (await describe(client, "t")).error_code
            assert (await client.ask(MetadataRequest(topics=None))).topics
        assert await produce_everywhere(clients, "t") == [Error.NONE]
        assert any([(await fetch(client, [0]))[0].records for client in clients])
        assert [Error.NONE] in [await commit(client, 0) for client in clients]

    async def work(bucket):
        async with connected(bucket) as (_, clients):
            await clients[0].create("t")
            await use(clients)
            await bucket.runtime.sleep_ms(STARTING_MS)
            await use(clients)
            keys, get = [], bucket.get
            bucket.get = lambda key, **span: keys.append(key) or get(key, **span)
            for _ in range(ROUNDS):
                await use(clients)
            return list(keys)

    reads = Counter(run_model(work))
    assert not [key for key in reads if key.startswith(("stream/vc/", "stream/kafka"))]
    # What remains are the members' periodic checks, which take no notice of requests.
    assert max(reads.values()) < ROUNDS / 4, reads
