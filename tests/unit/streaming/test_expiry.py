"""Conditional deletions and the expiry of idle channels [C1810] to [C1813]."""

import asyncio
from functools import partial

import pytest
from tests.unit.streaming.erasure_kit import contents_of, holding
from tests.unit.streaming.split_kit import run_cluster

import woodpecker as wp
from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.coordinator.conditional import ConditionalDeletions
from woodpecker.streaming.core.records import Life
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.node.write.deleting import delete_partition
from woodpecker.streaming.requests.deleting import DeletePartition

DAY_US = 86_400_000_000
SECRET = b"5f1c9a07e3b2d846"
run_alone = partial(run_cluster, members=1, timeout_s=3_600)
run_three = partial(run_cluster, timeout_s=3_600)


async def send(channel, payload=b"x"):
    async with channel.producer() as producer:
        return await producer.send(payload)


async def end_of(channel):
    return await channel.read_point()


async def names(cluster):
    return await cluster.client.list_channels()


async def record_of(cluster, name):
    return (await cluster.records.load(VCHANNELS.key(name))).record


async def expires_between(cluster, name, least_s, most_s):
    """Check on virtual time that a channel outlives the first time from now, but not the second."""
    await asyncio.sleep(least_s)
    assert name in await names(cluster)
    await asyncio.sleep(most_s - least_s)
    assert name not in await names(cluster)


async def restart(cluster, *, off_s=0, clock_error_us=0):
    cluster.kill("n0")
    await asyncio.sleep(off_s)
    cluster.start("n0", clock_error_us=clock_error_us)
    await cluster.settle()


# --- conditional deletions ---


def test_a_deletion_fails_after_a_write_and_leaves_the_channel_as_it_was():
    async def scenario(cluster):
        client = cluster.client
        chat = await client.create_channel("chat")
        seen = await end_of(chat)
        await send(chat)
        with pytest.raises(wp.Conflict, match="written to after unchanged_since"):
            await client.delete_channel("chat", unchanged_since=seen)
        assert not (await record_of(cluster, "chat")).pending_deletion
        await send(chat)
        await client.delete_channel("chat", unchanged_since=await end_of(chat))
        assert (await record_of(cluster, "chat")).state is Life.DELETED
        with pytest.raises(wp.NotFound):
            await send(chat)

    run_alone(scenario)


def test_a_position_does_not_delete_the_next_channel_of_its_name():
    async def scenario(cluster):
        client = cluster.client
        seen = await end_of(await client.create_channel("chat"))
        await client.delete_channel("chat", unchanged_since=seen)
        await client.create_channel("chat")
        with pytest.raises((wp.Conflict, wp.InvalidRequest)):
            await client.delete_channel("chat", unchanged_since=seen)
        assert await names(cluster) == ["chat"]

    run_alone(scenario)


def test_a_protected_or_partitioned_channel_refuses_a_conditional_deletion():
    async def scenario(cluster):
        client = cluster.client
        kept = await client.create_channel("kept", protected=True)
        with pytest.raises(wp.InvalidRequest, match="is protected"):
            await client.delete_channel("kept", unchanged_since=await end_of(kept))
        await send(kept)
        wide = await client.create_channel("wide")
        seen = await end_of(wide)
        await client.alter_channel("wide", partitions=2)
        with pytest.raises(wp.InvalidRequest, match="several partitions"):
            await client.delete_channel("wide", unchanged_since=seen)
        assert await names(cluster) == ["kept", "wide"]

    run_alone(scenario)


@pytest.mark.parametrize(("step", "left"), [("_send", ["chat"]), ("_store", [])])
def test_the_next_coordinator_settles_an_interrupted_deletion(step, left, monkeypatch):
    async def scenario(cluster):
        reached = asyncio.Event()

        async def hang(*_, **__):
            reached.set()
            await asyncio.Event().wait()

        chat = await cluster.client.create_channel("chat")
        seen = await end_of(chat)
        with monkeypatch.context() as patch:
            patch.setattr(ConditionalDeletions, step, hang)
            call = asyncio.ensure_future(
                cluster.client.delete_channel("chat", unchanged_since=seen)
            )
            await reached.wait()
            call.cancel()
        await restart(cluster)
        await asyncio.sleep(10)
        assert await names(cluster) == left
        assert not (await record_of(cluster, "chat")).pending_deletion
        await send(await cluster.client.create_channel("chat", exist_ok=True))

    run_alone(scenario)


def test_an_order_that_was_withdrawn_deletes_nothing():
    async def scenario(cluster):
        chat = await cluster.client.create_channel("chat")
        leader = cluster.leaders["p0"]
        order = partial(DeletePartition, pchannel="p0", vcid=chat.vcid, epoch=1, term=leader.term)
        end = leader.position
        assert not (await delete_partition(leader, order(number=5))).is_deleted
        for late in (
            order(number=4, unchanged_since=end),
            order(number=6, unchanged_since=end, term=0),
        ):
            with pytest.raises(Refused) as refused:
                await delete_partition(leader, late)
            assert refused.value.refusal.kind is ErrorCode.LATER
        assert (await delete_partition(leader, order(number=7, unchanged_since=end))).is_deleted

    run_alone(scenario)


# --- expiry ---


def test_a_channel_expires_once_it_has_been_idle():
    async def scenario(cluster):
        chat = await cluster.client.create_channel("chat", expire_after_s=60)
        await cluster.client.create_channels(["unused"], expire_after_s=60)
        await cluster.client.create_channel("other")
        assert chat.expire_after_s == 60
        for _ in range(3):
            await asyncio.sleep(55)
            await send(chat)
        await chat.trim("latest")
        await expires_between(cluster, "chat", 59, 66)
        assert await names(cluster) == ["other"]

    run_alone(scenario)


def test_protection_and_a_changed_setting_stop_an_expiry():
    async def scenario(cluster):
        client = cluster.client
        await client.create_channel("kept", expire_after_s=20, protected=True)
        await client.create_channels(["longer", "never"], expire_after_s=20)
        await asyncio.sleep(15)
        await client.alter_channel("longer", expire_after_s=60)
        assert (await client.alter_channel("never", expire_after_s=0)).expire_after_s is None
        await expires_between(cluster, "longer", 44, 52)
        assert await names(cluster) == ["kept", "never"]
        await send(await client.open_channel("kept"))
        await client.alter_channel("kept", protected=False)
        await expires_between(cluster, "kept", 19, 25)

    run_alone(scenario)


def test_a_held_channel_stays_writable_and_expires_once_it_is_read():
    async def scenario(cluster):
        chat = await cluster.client.create_channel("chat", expire_after_s=20)
        async with chat.subscribe("reader"):
            await send(chat)
        await asyncio.sleep(60)
        await send(chat)
        await asyncio.sleep(60)
        async with chat.subscribe("reader") as reader:
            for _ in range(2):
                await reader.ack(await anext(aiter(reader)))
        await asyncio.sleep(5)
        assert await names(cluster) == []

    run_alone(scenario)


def test_an_open_transaction_is_a_write():
    async def scenario(cluster):
        chat = await cluster.client.create_channel("chat", expire_after_s=3)
        async with chat.producer() as producer, producer.transaction() as transaction:
            await transaction.send(bytes(5 << 20))
            await asyncio.sleep(8)
        await expires_between(cluster, "chat", 2, 8)

    run_alone(scenario)


@pytest.mark.parametrize(
    ("off_s", "clock_error_us"),
    [(200, 0), (0, 400 * DAY_US), (0, -400 * DAY_US)],
    ids=["off", "ahead", "behind"],
)
def test_only_the_time_that_was_served_counts(off_s, clock_error_us):
    async def scenario(cluster):
        await send(await cluster.client.create_channel("chat", expire_after_s=100))
        await asyncio.sleep(50)
        await restart(cluster, off_s=off_s, clock_error_us=clock_error_us)
        await expires_between(cluster, "chat", 48, 62)

    run_alone(scenario)


@pytest.mark.parametrize("jump_us", [400 * DAY_US, -400 * DAY_US], ids=["ahead", "behind"])
def test_a_clock_that_jumps_changes_no_expiry(jump_us):
    async def scenario(cluster):
        await send(await cluster.client.create_channel("chat", expire_after_s=100))
        await asyncio.sleep(10)
        cluster.machines["n0"].runtime.clock_error_us = jump_us
        await expires_between(cluster, "chat", 89, 100)

    run_alone(scenario)


def test_an_expiry_survives_a_split_and_a_failover():
    async def scenario(cluster):
        loop = asyncio.get_running_loop()
        stays, moves = await cluster.client.create_channels(["stays", "moves"], expire_after_s=150)
        await cluster.grow()
        await asyncio.sleep(40)
        await cluster.split("p0", n1=[moves.vcid])
        await send(moves)
        await send(stays)
        written_s = loop.time()
        await asyncio.sleep(60)
        cluster.kill(cluster.leaders["p0"].context.node)
        await asyncio.sleep(written_s + 149 - loop.time())
        assert await names(cluster) == ["moves", "stays"]
        await asyncio.sleep(45)
        assert await names(cluster) == []

    run_three(scenario)


def test_an_expiry_is_refused_by_name_where_it_cannot_hold():
    async def scenario(cluster):
        client = cluster.client
        await client.create_channel("chat", expire_after_s=600)
        await client.create_channel("wide", partitions=2)
        for call in (
            partial(client.create_channel, "new", partitions=2, expire_after_s=60),
            partial(client.alter_channel, "wide", expire_after_s=60),
            partial(client.alter_channel, "chat", partitions=2),
            *(
                partial(client.create_channel, "new", expire_after_s=bad)
                for bad in (-1, 1.5, True, 1 << 40)
            ),
            partial(
                client.create_channel, "new", attributes={"kafka.woodpecker.expire.after.s": "soon"}
            ),
        ):
            with pytest.raises(wp.InvalidRequest, match="expire_after_s"):
                await call()
        assert await names(cluster) == ["chat", "wide"]
        assert (await client.alter_channel("chat", partitions=2, expire_after_s=0)).partitions == 2

    run_alone(scenario)


def test_exist_ok_refuses_a_channel_that_expires_earlier():
    async def scenario(cluster):
        create = partial(cluster.client.create_channel, "chat", exist_ok=True)
        await create(expire_after_s=600)
        for options in ({}, {"expire_after_s": 600}, {"expire_after_s": 60}):
            assert (await create(**options)).expire_after_s == 600
        for options in ({"expire_after_s": 601}, {"expire_after_s": 0}, {"retention_age_s": 60}):
            with pytest.raises(wp.AlreadyExists, match="an earlier expiry"):
                await create(**options)

    run_alone(scenario)


def test_a_conditional_deletion_can_erase():
    async def scenario(cluster):
        chat, _ = await cluster.client.create_channels(["chat", "other"])
        first, last = await send(chat, SECRET), await send(chat)
        with pytest.raises(wp.Conflict):
            await cluster.client.delete_channel("chat", unchanged_since=first, erase=True)
        assert holding(contents_of(cluster.town), [SECRET])
        await cluster.client.delete_channel("chat", unchanged_since=last, erase=True)
        assert not holding(contents_of(cluster.town), [SECRET])

    run_alone(scenario)
