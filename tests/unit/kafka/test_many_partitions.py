"""Requests about a topic with many partitions do not describe all of them again each time."""

from dataclasses import replace

from tests.unit.kafka.service_kit import a_service

from woodpecker.kafka.backend.topics import ChannelTopics
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import CommittedPartition, CommittedTopic, OffsetCommitRequest
from woodpecker.testing.virtual import on_virtual_time


async def commit(client, *indexes):
    partitions = [CommittedPartition(partition_index=at, committed_offset=0) for at in indexes]
    request = OffsetCommitRequest(
        group_id="g",
        generation_id_or_member_epoch=-1,
        member_id="",
        topics=[CommittedTopic(name="t", partitions=partitions)],
    )
    return [one.error_code for one in (await client.ask(request)).topics[0].partitions]


@on_virtual_time
async def test_a_commit_does_not_describe_every_partition(monkeypatch):
    described, real = [], ChannelTopics._partition
    async with a_service() as service:
        client = service.connect()
        await client.create("t", partitions=16)
        await commit(client, 0)
        monkeypatch.setattr(
            ChannelTopics, "_partition", lambda *args: described.append(1) or real(*args)
        )
        unknown = Error.UNKNOWN_TOPIC_OR_PARTITION
        assert await commit(client, -1, 15, 16) == [unknown, 0, unknown]
        assert not described


@on_virtual_time
async def test_descriptions_follow_the_routing_map_and_the_growth_of_the_topic():
    async with a_service() as service:
        topics, routing = service.context.topics, service.native._env.routing
        await topics.create("t", 2, {})
        before = (await topics.grow("t", 3)).partitions
        assert [one.index for one in before] == [0, 1, 2]
        entries = {
            name: replace(entry, term=entry.term + 1) for name, entry in routing.map.entries.items()
        }
        routing.map = replace(routing.map, entries=entries)
        (after,) = await topics.find(["t"])
        assert [one.leader_epoch for one in after.partitions] == [
            one.leader_epoch + 1 for one in before
        ]
