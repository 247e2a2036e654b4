"""A copy of a redriven job is as unfinished as any other job of its queue [C1603]."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_service
from tests.unit.streaming.test_dead_letters import drain, send, two_members
from tests.unit.streaming.test_redrive import give_up, keyed, move_log

from woodpecker.cli.common.holders import holders_of_deletion
from woodpecker.streaming.coordinator import changing
from woodpecker.testing.virtual import on_virtual_time


async def with_copies(client, *, ordered=None, **settings):
    jobs = await client.create_channel("jobs", **settings)
    await give_up(jobs, *keyed(b"a", b"b"), ordered=ordered)
    await jobs.trim("latest")
    assert (await jobs.redrive("resize")).messages == 2
    return jobs


@on_virtual_time
async def test_a_channel_expires_only_after_its_copies_are_finished():
    async with a_service() as service:
        jobs = await with_copies(service.native, expire_after_s=60)
        await asyncio.sleep(200)
        assert "jobs" in await service.native.list_channels()
        async with jobs.subscribe("resize", shared=True) as worker:
            await worker.ack([await anext(worker), await anext(worker)])
        async with asyncio.timeout(600):
            while "jobs" in await service.native.list_channels():
                await asyncio.sleep(10)


@on_virtual_time
async def test_the_preview_of_a_deletion_names_a_queue_with_copies():
    async with a_service() as service:
        jobs = await with_copies(service.native)
        assert await holders_of_deletion(service.native, "jobs") == ["resize"]
        await drain(jobs)
        assert await holders_of_deletion(service.native, "jobs") == []


@on_virtual_time
async def test_the_lag_of_a_queue_includes_its_copies():
    async with a_service() as service:
        jobs = await with_copies(service.native)
        await send(jobs, b"c")
        assert (await jobs.lag("resize")).messages == 3
        await drain(jobs)
        assert (await jobs.lag("resize")).messages == 0


@on_virtual_time
async def test_a_growth_waits_for_copies_that_arrive_after_its_first_check(monkeypatch):
    async def passed(*_):
        pass

    monkeypatch.setattr(changing, "check_idle", passed)
    async with a_service() as service:
        jobs = await with_copies(service.native, ordered="key")
        growth = asyncio.create_task(service.native.alter_channel("jobs", partitions=2))
        await asyncio.sleep(3)
        assert not growth.done()
        assert len(await drain(jobs)) == 2
        assert (await growth).partitions == 2


@pytest.mark.parametrize("ordered", [None, "key"])
@pytest.mark.parametrize("later", [[], [b"c"]])
@on_virtual_time
async def test_only_a_reset_to_the_latest_position_drops_copies(ordered, later):
    async with two_members() as service:
        jobs = await with_copies(service.client, ordered=ordered)
        await send(jobs, *keyed(*later))
        await jobs.reset_subscription("resize", "earliest")
        assert (await jobs.describe_queue("resize")).waiting == 2 + len(later)
        await move_log(service, jobs)
        await jobs.reset_subscription("resize", "earliest")
        assert [job.payload for job in await drain(jobs)] == [b"a", b"b", *later]

        await give_up(jobs, b"d")
        await jobs.trim("latest")
        assert (await jobs.redrive("resize")).messages == 1
        await jobs.reset_subscription("resize", "latest")
        assert await drain(jobs) == []
