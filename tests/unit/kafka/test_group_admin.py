"""What `woodpecker group` and the console report about groups, and what that costs the server."""

import struct

from tests.unit.kafka.service_kit import a_service, batch

from woodpecker.kafka.admin.group_admin import GroupAdmin
from woodpecker.kafka.wire import groups_api as api
from woodpecker.kafka.wire.errors import Error
from woodpecker.testing.virtual import on_virtual_time


async def join_as_consumer(client, group, topics, member=""):
    names = b"".join(struct.pack(">h", len(topic)) + topic.encode() for topic in topics)
    request = api.JoinGroupRequest(
        group_id=group,
        session_timeout_ms=60_000,
        rebalance_timeout_ms=10_000,
        member_id=member,
        protocol_type="consumer",
        protocols=[api.Protocol(name="range", metadata=struct.pack(">hi", 0, len(topics)) + names)],
    )
    joined = await client.ask(request)
    if joined.error_code == Error.MEMBER_ID_REQUIRED:
        return await join_as_consumer(client, group, topics, joined.member_id)
    member, generation = joined.member_id, joined.generation_id
    await client.ask(
        api.SyncGroupRequest(
            group_id=group, generation_id=generation, member_id=member, assignments=[]
        )
    )
    return joined


async def commit(client, group, topic, offset, joined=None):
    partitions = [api.CommittedPartition(partition_index=0, committed_offset=offset)]
    request = api.OffsetCommitRequest(
        group_id=group, topics=[api.CommittedTopic(name=topic, partitions=partitions)]
    )
    if joined is not None:
        request.member_id = joined.member_id
        request.generation_id_or_member_epoch = joined.generation_id
    return (await client.ask(request)).topics[0].partitions[0].error_code


def admin_of(service):
    admin = GroupAdmin([("localhost", 9092)], runtime=service.runtime)
    admin._clients["localhost", 9092] = service.connect()
    return admin


def lags(group):
    return [(one.topic, one.partition, one.offset, one.messages) for one in group.partitions]


@on_virtual_time
async def test_lag_includes_the_subscribed_partitions_that_have_no_commit():
    async with a_service() as service:
        client = service.connect()
        for topic, partitions in (("a", 2), ("b", 1)):
            await client.create(topic, partitions=partitions)
            for index in range(partitions):
                await client.produce(topic, batch(b"1", b"2", b"3"), index)
        await commit(client, "chooses", "a", 1)
        joined = await join_as_consumer(client, "subscribes", ["a", "b", "missing"])
        await commit(client, "subscribes", "a", 3, joined)
        chooses, subscribes = await admin_of(service).all()
        assert lags(chooses) == [("a", 0, 1, 2)]
        assert lags(subscribes) == [("a", 0, 3, 0), ("a", 1, -1, 3), ("b", 0, -1, 3)]
        assert subscribes.seconds > 0


@on_virtual_time
async def test_lag_leaves_out_messages_that_were_removed():
    async with a_service() as service:
        client = service.connect()
        await client.create("a")
        await client.produce("a", batch(b"1", b"2", b"3"))
        await commit(client, "group", "a", 1)
        await (await service.native.open_channel("a")).trim("latest", force=True)
        await client.produce("a", batch(b"4"))
        group = await admin_of(service).describe("group")
        assert lags(group) == [("a", 0, 1, 1)]
        assert group.seconds > 0


@on_virtual_time
async def test_an_unused_group_keeps_its_offsets_while_their_messages_exist(monkeypatch):
    monkeypatch.setattr("woodpecker.kafka.backend.groups.EXPIRE_MS", 5_000)
    monkeypatch.setattr("woodpecker.streaming.core.groups.records.KEPT_US", 1_000_000)
    async with a_service() as service:
        client = service.connect()
        await client.create("a")
        await client.produce("a", batch(b"1", b"2", b"3"))
        await commit(client, "behind", "a", 1)
        await commit(client, "current", "a", 3)
        await service.runtime.sleep_ms(30_000)
        assert lags(await admin_of(service).describe("behind")) == [("a", 0, 1, 2)]
        await (await service.native.open_channel("a")).trim("latest", force=True)
        await service.runtime.sleep_ms(30_000)
        assert "behind" not in service.context.groups.log_of("behind").groups
        assert lags(await admin_of(service).describe("current")) == [("a", 0, 3, 0)]


@on_virtual_time
async def test_listing_groups_does_not_list_all_topics_for_each_group(monkeypatch):
    async with a_service() as service:
        client, topics = service.connect(), service.context.topics
        for number in range(10):
            await client.create(f"t{number}")
            await commit(client, f"g{number}", f"t{number}", 0)
        await service.native.delete_channel("t0")
        await client.create("t0")
        listings, listed = [], topics.list
        monkeypatch.setattr(topics, "list", lambda **how: listings.append(1) or listed(**how))
        for _ in range(2):
            found = [lags(group) for group in await admin_of(service).all()]
            assert found == [[], *[[(f"t{number}", 0, 0, 0)] for number in range(1, 10)]]
        assert len(listings) == 1
