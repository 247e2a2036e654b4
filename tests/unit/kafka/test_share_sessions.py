"""A share session is found on any connection of its user, and a response keeps to its size."""

import asyncio
from copy import copy

import pytest
from tests.unit.kafka.distant_kit import a_distant_service
from tests.unit.kafka.service_kit import batch
from tests.unit.kafka.share_kit import EARLIEST, Sharer, configure, described, progress, said
from tests.unit.kafka.test_acls_and_passwords import connect, secured
from tests.unit.kafka.test_share_fetch import two_members

from woodpecker.kafka.wire import share_fetch_api as api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.share_fetch_api import ACCEPT
from woodpecker.streaming.core.access.users import make_grant
from woodpecker.testing.virtual import on_virtual_time


def elsewhere(member, client):
    """Return the same member, with its next request on another connection."""
    other = copy(member)
    other.client = client
    return other


@on_virtual_time
async def test_a_member_acknowledges_on_a_second_connection_while_its_fetch_waits():
    async with two_members() as (service, client, a, _):
        await a.take()
        waiting = asyncio.ensure_future(a.take(max_wait_ms=20_000))
        await asyncio.sleep(1)
        second = elsewhere(a, service.connect())
        assert await second.acknowledge(said(0, 3, ACCEPT)) == Error.NONE
        assert await progress(client) == [(4, 0)]
        second.client.close()
        await client.produce("t", batch(b"4"))
        assert await waiting == [(b"4", 1)]


@on_virtual_time
async def test_fetches_on_two_connections_get_each_message_once():
    async with two_members() as (service, client, a, _):
        first = asyncio.ensure_future(a.take(min_bytes=1_000, max_wait_ms=2_000))
        await asyncio.sleep(1)
        second = asyncio.ensure_future(elsewhere(a, service.connect()).take(max_wait_ms=5_000))
        assert len(await first) == 4
        await client.produce("t", batch(b"4"))
        assert await second == [(b"4", 1)]


@pytest.mark.parametrize("how", ["disconnect", "close"])
@on_virtual_time
async def test_a_session_that_ends_releases_its_locks_and_its_waiting_fetch(how):
    async with two_members() as (service, _, a, b):
        await a.take()
        second = elsewhere(a, service.connect())
        waiting = asyncio.ensure_future(second.take(max_wait_ms=20_000))
        await asyncio.sleep(1)
        assert service.server.share_sessions == 1
        if how == "disconnect":
            a.client.close()
        else:
            assert await a.acknowledge(share_session_epoch=api.CLOSE) == Error.NONE
        await asyncio.sleep(1)
        assert waiting.result() == []
        assert await second.acknowledge() == Error.SHARE_SESSION_NOT_FOUND
        assert service.server.share_sessions == 0
        assert await b.take(max_records=1) == [(b"0", 2)]


@on_virtual_time
async def test_a_session_that_ends_while_another_connection_attaches_leaves_no_worker():
    async with a_distant_service() as service:
        client = service.connect()
        await client.create("t")
        member = await Sharer(service.connect()).heartbeat()
        while not member.assigned:
            await member.heartbeat()
        await member.fetch(topics=[], max_wait_ms=0)
        attach = service.context.queues.attach

        async def attach_slowly(*arguments):
            member.client.close()
            await asyncio.sleep(1)
            return await attach(*arguments)

        service.context.queues.attach = attach_slowly
        assert await elsewhere(member, service.connect()).take() == []
        (topic,) = await service.context.topics.find(["t"])
        found = await service.context.queues.progress("g", "t", topic.partitions[0].vcid)
        assert found[0].workers == 0


@on_virtual_time
async def test_a_member_may_keep_a_session_on_each_connection():
    async with two_members() as (service, client, a, _):
        second = elsewhere(a, service.connect())
        assert len(await a.take(max_records=2)) == len(await second.take()) == 2
        assert await a.acknowledge(said(0, 1, ACCEPT)) == Error.NONE
        a.client.close()
        third = elsewhere(second, service.connect())
        assert await third.acknowledge(said(2, 3, ACCEPT)) == Error.NONE
        assert await progress(client) == [(4, 0)]


@on_virtual_time
async def test_another_user_cannot_use_a_session():
    async with secured() as (service, admin, _):
        grants = [make_grant("read", "t")]
        key = await service.context.access.add_key("bob", grants=grants, with_key=True)
        await asyncio.sleep(10)
        await admin.create("t")
        await configure(admin, EARLIEST)
        await admin.produce("t", batch(b"0"))
        member = await Sharer(admin).heartbeat()
        assert await member.take() == [(b"0", 1)]
        bob = elsewhere(member, await connect(service, *key.split(":")))
        assert (await described(bob.client)).members[0].member_id == member.name
        assert await bob.acknowledge(said(0, 0, ACCEPT)) == Error.SHARE_SESSION_NOT_FOUND
        await bob.fetch(share_session_epoch=api.OPEN)
        assert await member.acknowledge(said(0, 0, ACCEPT)) == Error.NONE


@pytest.mark.parametrize("is_native", [False, True])
@pytest.mark.parametrize("indexes", [(0, 0, 0, 0), (0, 1, 0, 1)])
@on_virtual_time
async def test_only_the_first_batch_of_a_response_may_exceed_its_size(indexes, is_native):
    async with two_members(partitions=2) as (service, client, a, b):
        await b.take()
        channel = await service.native.open_channel("t")
        for index in indexes:
            if is_native:
                async with channel.partition(index).producer() as producer:
                    await producer.send(bytes(10_000))
            else:
                await client.produce("t", batch(bytes(10_000)), index)
        # A response that has no room for the next batch does not wait for its minimum.
        async with asyncio.timeout(10):
            full = await a.take(max_bytes=15_000, min_bytes=14_000, max_wait_ms=20_000)
        taken = [
            full,
            await a.take(max_bytes=100),
            await a.take(max_bytes=25_000, min_bytes=15_000),
        ]
        assert [[count for _, count in one] for one in taken] == [[1], [1], [1, 1]]
