"""A static leader that returns gets its old assignment, so the coordinator looks for new partitions."""

import asyncio
import struct

import pytest
from tests.unit.kafka.service_kit import a_service

from woodpecker.kafka.backend.topics import ChannelTopics
from woodpecker.kafka.wire import groups_api as api
from woodpecker.kafka.wire.errors import Error
from woodpecker.testing.virtual import on_virtual_time

TOPIC = struct.pack(">hih", 0, 1, 1) + b"t"  # begins both a subscription and an assignment


class Leader:
    """The only member of a group. Like Java's, it never asks for a rebalance after it has returned."""

    def __init__(self, service, most=99):
        self.service, self.client, self.most = service, service.connect(), most
        self.joined, self.partitions = None, 0

    async def join(self, member=""):
        """Join, assign at most ``most`` partitions if asked to, and note how many it got."""
        self.joined = await self.client.ask(
            api.JoinGroupRequest(
                group_id="g",
                session_timeout_ms=60_000,
                rebalance_timeout_ms=10_000,
                member_id=member,
                group_instance_id="one",
                protocol_type="consumer",
                protocols=[api.Protocol(name="range", metadata=TOPIC)],
            )
        )
        assignments = []
        if self.joined.members:
            found = await self.service.context.topics.find(["t"])
            count = min(self.most, sum(len(one.partitions) for one in found))
            data = TOPIC + struct.pack(f">i{count}ii", count, *range(count), -1)
            assignments = [api.SyncedAssignment(member_id=self.joined.member_id, assignment=data)]
        synced = await self.client.ask(api.SyncGroupRequest(assignments=assignments, **self._who()))
        self.partitions = int.from_bytes(synced.assignment[len(TOPIC) :][:4])

    async def rebalances(self):
        """Send heartbeats for a while, and return how often they made it join again."""
        before = self.joined.generation_id
        for _ in range(5):
            await asyncio.sleep(3)
            if error := (await self.client.ask(api.HeartbeatRequest(**self._who()))).error_code:
                assert error == Error.REBALANCE_IN_PROGRESS
                await self.join(self.joined.member_id)
        return self.joined.generation_id - before

    def _who(self):
        return {
            "group_id": "g",
            "generation_id": self.joined.generation_id,
            "member_id": self.joined.member_id,
            "group_instance_id": "one",
        }


async def leader_of_two_partitions(service, **options):
    await service.connect().create("t", partitions=2)
    leader = Leader(service, **options)
    await leader.join()
    return leader


@pytest.mark.parametrize("is_added_first", [True, False])
@on_virtual_time
async def test_partitions_that_are_added_around_a_return_cause_one_rebalance(is_added_first):
    async with a_service() as service:
        leader = await leader_of_two_partitions(service)
        if not is_added_first:
            await leader.join()
            assert await leader.rebalances() == 0
        await service.context.topics.grow("t", 3)
        if is_added_first:
            await leader.join()
        assert (await leader.rebalances(), leader.partitions) == (1, 3)
        await leader.join()
        assert await leader.rebalances() == 0


@on_virtual_time
async def test_a_topic_that_is_created_during_a_restart_is_assigned():
    async with a_service() as service:
        leader = Leader(service)
        await leader.join()
        await service.connect().create("t", partitions=2)
        await leader.join()
        assert (await leader.rebalances(), leader.partitions) == (1, 2)


@on_virtual_time
async def test_an_assignor_that_leaves_out_partitions_is_asked_only_once_about_each():
    async with a_service() as service:
        leader, found = await leader_of_two_partitions(service, most=1), []
        for restart in range(5):
            if restart == 3:
                await service.context.topics.grow("t", 3)
            await leader.join()
            found.append(await leader.rebalances())
        assert found == [1, 0, 0, 1, 0]


@on_virtual_time
async def test_a_partition_that_was_assigned_once_is_missed_again():
    async with a_service() as service:
        leader = await leader_of_two_partitions(service, most=1)
        for _ in range(2):
            leader.most = 2
            await leader.join()
            assert (await leader.rebalances(), leader.partitions) == (1, 2)
            leader.most = 1
            await leader.join(leader.joined.member_id)


@on_virtual_time
async def test_heartbeats_succeed_while_the_topics_cannot_be_looked_up(monkeypatch):
    async with a_service() as service:
        leader = await leader_of_two_partitions(service)
        await leader.join()
        monkeypatch.setattr(ChannelTopics, "find", lambda *_: asyncio.sleep(600, ()))
        assert await asyncio.wait_for(leader.rebalances(), 30) == 0
        await service.context.topic_matcher.close()
