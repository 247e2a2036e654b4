"""Consumers that outlive their topic do not commit its offsets to a new topic of that name.

And the server names no leader epoch that it would then refuse [C643, C771, C773].
"""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_service, a_store, batch, service_on
from tests.unit.kafka.test_fetch import fetch
from tests.unit.tools.backup.kit import back_up, restored
from tests.unit.tools.backup.test_parts import bring_back, serving

from woodpecker.kafka.wire import groups_api, records_api, topics_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.testing.virtual import on_virtual_time

EPOCH = slice(12, 16)  # in a batch's header
ARCHIVED_S = 400


async def a_topic(client):
    """Create the topic, and return the leader epoch that a consumer sees in its first batch."""
    await client.create("t")
    await client.produce("t", batch(b"first"))
    return int.from_bytes(b"".join((await fetch(client, [0]))[0].records)[EPOCH])


async def commit(client, offset, epoch, member="", generation=-1):
    one = groups_api.CommittedPartition(
        partition_index=0, committed_offset=offset, committed_leader_epoch=epoch
    )
    request = groups_api.OffsetCommitRequest(
        group_id="g" if member else "tool",
        member_id=member,
        generation_id_or_member_epoch=generation,
        topics=[groups_api.CommittedTopic(name="t", partitions=[one])],
    )
    return (await client.ask(request, 8)).topics[0].partitions[0].error_code


async def a_member(client):
    """Join the group, and return the member's id and generation."""
    protocols = [groups_api.Protocol(name="range", metadata=b"")]
    join = groups_api.JoinGroupRequest(
        group_id="g", session_timeout_ms=600_000, member_id="", protocol_type="x",
        protocols=protocols,
    )  # fmt: skip
    joined = await client.ask(join, 3)
    await client.ask(
        groups_api.SyncGroupRequest(
            group_id="g", member_id=joined.member_id, generation_id=joined.generation_id,
            assignments=[],
        )
    )  # fmt: skip
    return joined.member_id, joined.generation_id


async def end_of(client, epoch):
    asked = records_api.LeaderEpochPartition(partition=0, leader_epoch=epoch)
    topics = [records_api.LeaderEpochTopic(topic="t", partitions=[asked])]
    answer = await client.ask(records_api.LeaderEpochRequest(topics=topics))
    return answer.topics[0].partitions[0]


async def stored(client, group):
    topics = [groups_api.OffsetFetchTopic(name="t", partition_indexes=[0])]
    answer = await client.ask(groups_api.OffsetFetchRequest(group_id=group, topics=topics), 7)
    [one] = answer.topics[0].partitions
    return one.committed_offset, one.committed_leader_epoch


async def named_epochs(client):
    """Return the epochs in all responses that have one."""
    batches = b"".join((await fetch(client, [0]))[0].records)
    metadata = await client.ask(topics_api.MetadataRequest(topics=None))
    found = {int.from_bytes(batches[EPOCH]), metadata.topics[0].partitions[0].leader_epoch}
    found |= {(await client.offset("t", time_ms)).leader_epoch for time_ms in (-1, -2, -3, 0)}
    return found | {(await end_of(client, epoch)).leader_epoch for epoch in (1, *found)}


@on_virtual_time
async def test_a_group_member_cannot_commit_a_position_in_the_deleted_topic():
    async with a_service() as service:
        who = await a_member(client := service.connect())
        old_epoch = await a_topic(client)
        assert await commit(client, 50, old_epoch, *who) == Error.NONE
        for _ in range(3):
            await service.context.topics.delete("t")
            new_epoch = await a_topic(client)
            assert await commit(client, 50, old_epoch, *who) == Error.UNKNOWN_TOPIC_OR_PARTITION
            # Some clients send no epoch, or leave it at 0.
            for epoch in (new_epoch, -1, 0):
                assert await commit(client, 1, epoch, *who) == Error.NONE
            # A tool may bring saved offsets back on purpose.
            assert await commit(client, 50, old_epoch) == Error.NONE
            old_epoch = new_epoch


@on_virtual_time
async def test_a_consumer_of_the_deleted_topic_continues_at_offset_0():
    async with a_service() as service:
        who = await a_member(client := service.connect())
        old_epoch = await a_topic(client)
        await service.context.topics.delete("t")
        new_epoch = await a_topic(client)
        end = await end_of(client, old_epoch)
        assert (end.error_code, end.leader_epoch, end.end_offset) == (Error.NONE, new_epoch, 0)
        assert (await end_of(client, new_epoch)).end_offset == 1
        # A consumer that was at offset 0 already sees no truncation, and keeps its epoch.
        assert await commit(client, 0, old_epoch, *who) == Error.NONE


@on_virtual_time
async def test_a_stored_offset_comes_without_the_epoch_of_the_deleted_topic():
    async with a_service() as service:
        old_epoch = await a_topic(client := service.connect())
        await service.context.topics.delete("t")
        new_epoch = await a_topic(client)
        for epoch, named in ((old_epoch, new_epoch), (new_epoch, new_epoch), (-1, -1)):
            assert await commit(client, 1, epoch) == Error.NONE
            assert await stored(client, "tool") == (1, named)


@pytest.mark.deep
@pytest.mark.usefixtures("no_threads")
@on_virtual_time
async def test_every_named_epoch_can_be_committed_after_a_restore(tmp_path):
    async with a_store() as store:
        async with service_on(store) as service:
            for _ in range(3):
                old_epoch = await a_topic(service.connect())
                await service.context.topics.delete("t")
            await a_topic(service.connect())
            # A batch that the leader still has in memory would get the leader's own epoch.
            await asyncio.sleep(ARCHIVED_S)
            await back_up(store, tmp_path)
        async with restored(store, tmp_path) as copy, service_on(copy) as service:
            who = await a_member(client := service.connect())
            epochs = await named_epochs(client)
            batches = b"".join((await fetch(client, [0]))[0].records)
            assert int.from_bytes(batches[EPOCH]) < max(epochs)
            for epoch in epochs:
                assert await commit(client, 1, epoch, *who) == Error.NONE
                assert (await end_of(client, epoch)).end_offset == 1
            assert await commit(client, 1, old_epoch, *who) == Error.UNKNOWN_TOPIC_OR_PARTITION


@pytest.mark.deep
@pytest.mark.usefixtures("no_threads")
@pytest.mark.parametrize("has_successor", [False, True])
@on_virtual_time
async def test_an_old_position_does_not_replace_the_offset_in_a_restored_topic(has_successor):
    async with serving() as (here, service):
        who = await a_member(client := service.connect())
        old_epoch = await a_topic(client)
        await client.produce("t", batch(b"second"))
        assert await commit(client, 1, old_epoch, *who) == Error.NONE
        await here.back_up()
        await service.context.topics.delete("t")
        if has_successor:
            old_epoch = await a_topic(client)
            await service.context.topics.delete("t")
        await bring_back(here, service, "t")
        assert await commit(client, 50, old_epoch, *who) == Error.NONE
        assert await stored(client, "g") == (1, -1)
        assert (await end_of(client, old_epoch)).end_offset == (0 if has_successor else 2)
        for epoch in await named_epochs(client):
            assert await commit(client, 2, epoch, *who) == Error.NONE
            assert await stored(client, "g") == (2, epoch)
