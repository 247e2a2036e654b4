"""A repair cannot know the epoch of a topic that was created again, and gives it another."""

from dataclasses import replace

import pytest
from tests.unit.kafka.txn_kit import Cluster

from woodpecker.testing.virtual import on_virtual_time


@pytest.mark.deep
@on_virtual_time
async def test_a_member_that_kept_running_uses_the_epoch_that_clients_are_told():
    async with Cluster() as cluster:
        broker = cluster.brokers["n1"]
        await broker.context.partitions.open("a", 0)
        await cluster.move("p1", "n2")
        catalog = cluster.head.member.coordinator.leadership.channels.catalog
        await catalog.change("a", lambda found: replace(found, epoch=70))
        await cluster.move("p1", "n1")
        partition = await broker.context.partitions.open("a", 0)
        assert partition.leader_epoch == 70 + broker.leader("p1").term
