"""Requests and fields in which a comparison with Kafka once found a difference."""

from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.test_share_fetch import two_members

from woodpecker.kafka.api.configs import BROKER, GROUP, TOPIC
from woodpecker.kafka.api.topics import create_topics
from woodpecker.kafka.topics.topic_settings import SETTINGS
from woodpecker.kafka.wire import share_groups_api as shares
from woodpecker.kafka.wire import topics_api as api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import DescribeGroupsRequest
from woodpecker.testing.virtual import on_virtual_time


async def shown(client, kind, name, keys=None):
    one = api.AskedResource(resource_type=kind, resource_name=name, configuration_keys=keys)
    (result,) = (await client.ask(api.DescribeConfigsRequest(resources=[one]))).results
    return {one.name: one.value for one in result.configs}


@on_virtual_time
async def test_an_empty_list_means_all_settings_and_in_version_0_all_topics():
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        for resource in ((TOPIC, "t"), (BROKER, "1"), (GROUP, "g")):
            assert await shown(client, *resource, []) == await shown(client, *resource) != {}
        for version, names in ((0, ["t"]), (1, [])):
            found = await client.ask(api.MetadataRequest(topics=[]), version)
            assert [one.name for one in found.topics] == names


@on_virtual_time
async def test_harmless_settings_show_defaults_that_can_be_set_again(caplog):
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        defaults = await shown(client, TOPIC, "t")
        assert (len(defaults), defaults["segment.bytes"]) == (35, "1073741824")
        assert not any(SETTINGS[name].expected(value) for name, value in defaults.items())
        assert not (await client.create("copy", defaults)).error_code
        assert "not enforced" not in caplog.text


@pytest.mark.parametrize(
    ("count", "factor", "replicas", "error"),
    [
        (6, 1, [(0, [1])], Error.INVALID_REQUEST),
        (-1, 3, [(0, [1])], Error.INVALID_REQUEST),
        (1, -2, [], Error.INVALID_REPLICATION_FACTOR),
        (-1, -1, [(0, [1]), (2, [1])], Error.INVALID_REPLICA_ASSIGNMENT),
        (-1, -1, [(0, [1]), (0, [1])], Error.INVALID_REPLICA_ASSIGNMENT),
        (-1, -1, [(0, [])], Error.INVALID_REPLICA_ASSIGNMENT),
        (-1, -1, [(0, [1]), (1, [1, 2])], Error.INVALID_REPLICA_ASSIGNMENT),
        (2, 2, [(1, [1, 1]), (0, [8, 9])], Error.NONE),
    ],
)
@on_virtual_time
async def test_a_new_topic_must_not_contradict_itself(count, factor, replicas, error):
    assigned = [api.ReplicaAssignment(partition_index=at, broker_ids=ids) for at, ids in replicas]
    new = api.NewTopic(
        name="t", num_partitions=count, replication_factor=factor, assignments=assigned
    )
    async with a_service() as service:
        for validate_only in (True, False):
            request = api.CreateTopicsRequest(topics=[new], validate_only=validate_only)
            assert (await service.connect().ask(request)).topics[0].error_code == error
        assert await service.native.list_channels() == ([] if error else ["t"])


@pytest.mark.parametrize(
    ("count", "replicas", "refusal"),
    [(1, [], Error.INVALID_REPLICATION_FACTOR), (0, [[1]], Error.INVALID_REQUEST)],
)
@pytest.mark.parametrize("is_for_tests", [False, True])
@on_virtual_time
async def test_only_the_test_broker_refuses_a_factor_of_0(count, replicas, refusal, is_for_tests):
    assigned = [api.ReplicaAssignment(partition_index=0, broker_ids=ids) for ids in replicas]
    new = api.NewTopic(name="t", num_partitions=count, replication_factor=0, assignments=assigned)
    async with a_service() as service:
        settings = replace(service.context.settings, is_for_tests=is_for_tests)
        context = replace(service.context, settings=settings)
        (made,) = (await create_topics(context, api.CreateTopicsRequest(topics=[new]))).topics
    if is_for_tests:
        assert made.error_code == refusal
    else:
        assert (made.error_code, made.num_partitions, made.replication_factor) == (0, 1, 1)


@pytest.mark.parametrize(
    ("counts", "replicas", "error"),
    [
        ([3], [[1]], Error.INVALID_REPLICA_ASSIGNMENT),
        ([3], [[1], []], Error.INVALID_REPLICA_ASSIGNMENT),
        ([2, 3], [], Error.INVALID_REQUEST),
        ([3, 3], [], Error.NONE),
        ([3], [[1], [1]], Error.NONE),
    ],
)
@on_virtual_time
async def test_added_partitions_must_not_contradict_themselves(counts, replicas, error):
    assigned = [api.PartitionAssignment(broker_ids=ids) for ids in replicas]
    grown = [api.GrownTopic(name="t", count=count, assignments=assigned) for count in counts]
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        answer = await client.ask(api.CreatePartitionsRequest(topics=grown, timeout_ms=1_000))
        assert [one.error_code for one in answer.results] == [error]
        assert await service.context.topics.partition_counts("t") == {"t": 1 if error else 3}


@on_virtual_time
async def test_each_authorized_operation_on_a_group_has_its_own_bit():
    async with a_service() as service:
        request = DescribeGroupsRequest(groups=["g"], include_authorized_operations=True)
        (group,) = (await service.connect().ask(request)).groups
    read, delete, describe, describe_configs, alter_configs = (1 << n for n in (3, 6, 8, 10, 11))
    assert (
        group.authorized_operations == read | delete | describe | describe_configs | alter_configs
    )


@on_virtual_time
async def test_ids_epochs_and_permissions_are_filled():
    async with two_members() as (_, client, _, _):
        await client.produce("t", batch(b"4"))
        names = [api.MetadataTopic(name=name) for name in ("t", "missing")]
        request = api.MetadataRequest(
            topics=names, allow_auto_topic_creation=False, include_topic_authorized_operations=True
        )
        topic, missing = (await client.ask(request, 12)).topics
        assert missing.topic_authorized_operations == topic.topic_authorized_operations > 0
        request = shares.DescribeShareOffsetsRequest(groups=[shares.AskedShareGroup(group_id="g")])
        (queue,) = (await client.ask(request)).groups[0].topics[0].partitions
        assert queue.leader_epoch == topic.partitions[0].leader_epoch
        late = await client.offset("t", 1 << 60)
        assert (late.offset, late.leader_epoch) == (-1, -1)
        request = api.DeleteTopicsRequest(topics=[api.TopicToDelete(name="t")], timeout_ms=1_000)
        assert (await client.ask(request, 6)).responses[0].topic_id == topic.topic_id
