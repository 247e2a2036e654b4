"""The progress of a redrive belongs to whoever may reset its queue [C1602]."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from tests.unit.streaming.test_dead_letters import reject, send, two_members, when

import woodpecker as wp
from woodpecker.streaming.auth.authorizer import Principal
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Who
from woodpecker.streaming.core.queues.redrive_cursors import cursor_for
from woodpecker.testing.virtual import on_virtual_time

GRANTS = {
    "owner": ["read *", "write *", "use other"],
    "mate": ["read *", "use *"],
    "manager": ["read *", "manage jobs*"],
    "reader": ["read *"],
    "outsider": ["read failed", "use *"],
}


@asynccontextmanager
async def team(channel):
    """Clients by user. The dead-letter channel has a partition in each member's log."""
    async with two_members() as service, AsyncExitStack() as stack:
        await service.client.create_channel(channel, partitions=2)
        await service.client.create_channel("failed", partitions=2)
        clients, runtime = {"operator": service.client}, service.network.runtime
        for user, given in GRANTS.items():
            grants = [users.make_grant(*one.split()) for one in given]
            await service.access.add_key(user, grants=grants, with_key=False)
            dialer = service.network.dialer(user, Principal(who=Who(user=user)))
            await asyncio.sleep(10)
            client = StreamingClient(dialer, ["a"], runtime=runtime)
            clients[user] = await stack.enter_async_context(client)
        yield clients


async def fail_one(jobs, queue):
    """Have the queue give up one more job: the first, or the one that was sent back."""
    await reject(jobs, 0, queue, dead_letters="failed")
    dead = (await jobs.describe_queue(queue)).dead
    if not dead:
        await send(jobs, b"job")
    await reject(jobs, 1, queue)
    await when(jobs, lambda state: state.dead > dead, queue)


@pytest.mark.parametrize(
    ("channel", "queue"), [("jobs", "q"), ("jobs", "a@b"), ("jobs" + "x" * 170, "q")], ids=len
)
@on_virtual_time
async def test_all_who_may_reset_a_queue_redrive_it_whoever_was_first(channel, queue):
    async with team(channel) as clients:
        jobs = await clients["owner"].open_channel(channel)
        for user in ("operator", "owner", "mate", "manager", "owner"):
            await fail_one(jobs, queue)
            assert (await (await clients[user].open_channel(channel)).redrive(queue)).messages == 1


@on_virtual_time
async def test_nobody_else_creates_moves_or_deletes_the_progress():
    cursor = cursor_for("jobs", "q")

    async def subscribe(failed, **options):
        async with failed.subscribe(cursor, **options):
            pass

    async with team("jobs") as clients:
        jobs = await clients["owner"].open_channel("jobs")
        own = await clients["owner"].open_channel("failed")
        others = [await clients[user].open_channel("failed") for user in ("reader", "outsider")]
        await fail_one(jobs, "q")
        with pytest.raises(wp.InvalidRequest, match="belongs to another user"):
            await (await clients["reader"].open_channel("jobs")).redrive("q")
        for failed in others:
            with pytest.raises(wp.InvalidRequest, match="may not"):
                await subscribe(failed)
            with pytest.raises(wp.InvalidRequest, match="progress of a redrive"):
                await subscribe(failed, shared=True, dead_letters="")
        assert await own.subscriptions() == []

        assert (await jobs.redrive("q")).messages == 1
        await fail_one(jobs, "q")
        for failed in others:
            with pytest.raises(wp.InvalidRequest, match="may not"):
                await failed.reset_subscription(cursor, "latest")
            with pytest.raises(wp.InvalidRequest, match="may not"):
                await failed.delete_subscription(cursor)
        assert (await jobs.redrive("q")).messages == 1

        await own.reset_subscription(cursor, "earliest")
        await own.delete_subscription(cursor)
        assert await own.subscriptions() == []
