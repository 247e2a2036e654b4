"""What tools such as Terraform and Strimzi see of replicas, new topics and sizes."""

import pytest
from tests.unit.kafka.service_kit import a_service, batch

from woodpecker.kafka.topics.replicas import FACTOR, Placement
from woodpecker.kafka.topics.values import BrokerAddress
from woodpecker.kafka.wire import cluster_api, replicas_api, topics_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.standalone import NAME
from woodpecker.testing.virtual import on_virtual_time


def brokers(zones):
    """Return brokers by id and zone. The service of these tests is broker 1."""
    return [
        BrokerAddress(number=at, node=NAME if at == 1 else f"n{at}", host="", port=1, zone=zone)
        for at, zone in zones.items()
    ]


def set_brokers(service, *numbers):
    async def live(_listener):
        return brokers(dict.fromkeys(numbers))

    service.all = live


async def described(client):
    return (await client.ask(topics_api.MetadataRequest(), 12)).topics[0]


async def replicas(client):
    return [list(one.replica_nodes) for one in (await described(client)).partitions]


async def reassign(client, *lists, **more):
    asked = [
        replicas_api.Reassignment(partition_index=at, replicas=one) for at, one in enumerate(lists)
    ]
    topics = [replicas_api.ReassignedTopic(name="t", partitions=asked)]
    answer = await client.ask(replicas_api.AlterReassignmentsRequest(topics=topics, **more))
    (code,) = {one.error_code for one in answer.responses[0].partitions}
    return code


@pytest.mark.parametrize(
    ("zones", "expected"),
    [([None] * 3, (2, 3, 1)), ("abc", (2, 2, 2)), ("abcabc", (2, 5, 2)), ("bbabb", (2, 4, 5))],
)
def test_replicas_are_in_the_leaders_zone(zones, expected):
    assert Placement(brokers(dict(enumerate(zones, 1)))).replicas("n2", 3) == expected


@on_virtual_time
async def test_a_topic_reports_its_factor_whichever_members_are_alive():
    async with a_service() as service:
        client = service.connect()
        await client.create("t", factor=3)
        await service.native.alter_channel("t", partitions=2)
        reset = topics_api.AlteredResource(resource_type=2, resource_name="t", configs=[])
        await client.ask(topics_api.AlterConfigsRequest(resources=[reset]))
        assert await client.settings("t") == {}
        for alive in [(1,), (1, 2), (1, 2, 3, 4), (2, 3)]:
            set_brokers(service, *alive)
            partitions = (await described(client)).partitions
            counts = [(len(one.replica_nodes), len(one.isr_nodes)) for one in partitions]
            assert counts == [(3, 3 if 1 in alive else 0)] * 2


@on_virtual_time
async def test_a_reassignment_changes_the_factor_but_moves_nothing():
    async with a_service() as service:
        client = service.connect()
        set_brokers(service, 1, 2, 3)
        await client.create("t", partitions=2)
        for lists in [([2], [1]), ([1, 2],), ([1, 2], [1]), ([1, 9],) * 2, ([2, 3],) * 2, ([], [])]:
            assert await reassign(client, *lists) == Error.INVALID_REPLICA_ASSIGNMENT
        assert await reassign(client, None) == Error.NO_REASSIGNMENT_IN_PROGRESS
        assert await reassign(client, [1], [1], [1]) == Error.UNKNOWN_TOPIC_OR_PARTITION
        code = await reassign(client, [1, 2], [1, 2], allow_replication_factor_change=False)
        assert (code, await replicas(client)) == (Error.INVALID_REPLICATION_FACTOR, [[1], [1]])
        assert await reassign(client, [1, 3, 2], [1, 2, 3]) == Error.NONE
        assert await replicas(client) == [[1, 2, 3]] * 2
        set_brokers(service, 1)
        assert await reassign(client, *await replicas(client)) == Error.NONE
        for value, expected in [("2", [1, 1]), ("many", [1])]:
            await service.native.alter_channel("t", attributes={FACTOR: value})
            assert await replicas(client) == [expected] * 2


@on_virtual_time
async def test_a_creation_returns_the_topics_id_and_settings():
    async with a_service() as service:
        client = service.connect()
        await service.context.admin.set_default_retention_ms(5000)
        assigned = [topics_api.ReplicaAssignment(partition_index=0, broker_ids=[1, 2])]
        new = topics_api.NewTopic(
            name="t", num_partitions=-1, replication_factor=-1, assignments=assigned
        )
        for validate_only in (True, False):
            request = topics_api.CreateTopicsRequest(topics=[new], validate_only=validate_only)
            (made,) = (await client.ask(request, 7)).topics
            assert (made.num_partitions, made.replication_factor) == (1, 2)
            assert {one.name: one.value for one in made.configs}["retention.ms"] == "5000"
        assert made.topic_id == (await described(client)).topic_id


@on_virtual_time
async def test_log_directories_have_the_sizes_of_the_requested_partitions():
    async def sizes(topics):
        (found,) = (await client.ask(cluster_api.DescribeLogDirsRequest(topics=topics))).results
        return [one.partition_size // 1000 for topic in found.topics for one in topic.partitions]

    async with a_service() as service:
        client = service.connect()
        await client.create("t", partitions=2, factor=3)
        await client.produce("t", batch(bytes(5000)), 1)
        assert await sizes(None) == [0, 5]
        assert await sizes([cluster_api.TopicPartitions(topic="t", partitions=[1, 7])]) == [5]


@pytest.mark.deep
@pytest.mark.usefixtures("no_threads")
@on_virtual_time
async def test_a_table_lacks_the_records_that_were_deleted_inside_a_batch():
    pytest.importorskip("pyarrow")
    async with a_service() as service:
        channel = await service.native.create_channel("t")
        await service.connect().produce("t", batch(*[b"x"] * 100))
        await (await service.context.partitions.open("t", 0)).delete_records(60)
        assert sum([rows.num_rows async for rows in channel.to_arrow()]) == 40
