"""A live tail resumes without a gap or a repeat, or else says that it could not."""

import asyncio

import pytest
from tests.unit.server.test_console_cluster import backend_of
from tests.unit.server.test_named_metrics import a_cluster

from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.server.console import messages
from woodpecker.server.console.asked import Tailing
from woodpecker.testing.virtual import on_virtual_time


async def event_of(cluster, start):
    async with messages.tail(backend_of(cluster), Tailing(name="t", start=start)) as live:
        await asyncio.sleep(1)
        assert live.error is None
        return live.take()


@on_virtual_time
async def test_a_tail_resumes_in_each_partition_and_in_added_ones():
    async with a_cluster() as cluster:
        await cluster.fill("t", 1, 1)
        assert await event_of(cluster, "") is None
        first = await event_of(cluster, "latest")
        await cluster.fill("t", 2, 0)
        channel = await cluster.client.alter_channel("t", partitions=3)
        async with channel.partition(2).producer() as producer:
            await producer.send(b"added")
        second = await event_of(cluster, first.next)
        third = await event_of(cluster, second.next)
    assert sorted(one.partition for one in second.messages) == [0, 0, 2]
    assert [(one.count, one.has_gap) for one in (first, second, third)] == [
        (0, False),
        (3, False),
        (0, False),
    ]


@on_virtual_time
async def test_a_tail_that_cannot_catch_up_in_time_reports_a_gap(monkeypatch):
    monkeypatch.setattr(messages, "CATCH_UP_S", 0)
    async with a_cluster() as cluster:
        await cluster.fill("t", 1, 1)
        first = await event_of(cluster, "latest")
        await cluster.fill("t", 2, 2)
        second = await event_of(cluster, first.next)
    assert (second.count, second.has_gap) == (0, True)
    assert second.next not in ("", first.next)


@on_virtual_time
async def test_a_tail_does_not_resume_in_a_namesake_or_from_nonsense():
    async with a_cluster() as cluster:
        await cluster.fill("t", 1, 1)
        first = await event_of(cluster, "latest")
        for start in ("earliest", f"{first.next},,"):
            with pytest.raises(InvalidRequest):
                await event_of(cluster, start)
        await cluster.client.delete_channel("t")
        await cluster.client.create_channel("t", partitions=2)
        with pytest.raises(NotFound, match="has been deleted"):
            await event_of(cluster, first.next)
