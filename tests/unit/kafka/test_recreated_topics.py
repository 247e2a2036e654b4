"""Consumers that outlive their topic do not commit its offsets to a new topic of that name."""

from __future__ import annotations

from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.test_fetch import fetch

from woodpecker.kafka.wire import groups_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.testing.virtual import on_virtual_time

EPOCH = slice(12, 16)  # in a batch's header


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


@on_virtual_time
async def test_a_group_member_cannot_commit_a_position_in_the_deleted_topic():
    protocols = [groups_api.Protocol(name="range", metadata=b"")]
    join = groups_api.JoinGroupRequest(
        group_id="g", session_timeout_ms=600_000, member_id="", protocol_type="x",
        protocols=protocols,
    )  # fmt: skip
    async with a_service() as service:
        client = service.connect()
        joined = await client.ask(join, 3)
        who = joined.member_id, joined.generation_id
        await client.ask(
            groups_api.SyncGroupRequest(
                group_id="g", member_id=who[0], generation_id=who[1], assignments=[]
            )
        )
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
