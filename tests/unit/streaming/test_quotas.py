"""Quotas count every way of creating, writing and reading, and only the channels that they name."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.unit.streaming.test_colon_names import read, send, service

from woodpecker.errors import InvalidRequest, NotWritten, Overloaded
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Quota
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.node.quotas import Quotas
from woodpecker.testing.virtual import on_virtual_time


@asynccontextmanager
async def limited(names, **limits):
    """A service with the topic db of two partitions, and the separate channel db:5432."""
    async with service("db*") as (ann, admin, access):
        await access.change(lambda rules: users.with_quota(rules, names, Quota(**limits)))
        await asyncio.sleep(5)
        yield ann, admin


async def seconds_of(work):
    began_s = asyncio.get_running_loop().time()
    await work
    return asyncio.get_running_loop().time() - began_s


@on_virtual_time
async def test_partitions_count_as_channels():
    async with limited("q.*", channels=5) as (_, admin):
        with pytest.raises(Overloaded, match="5 channels"):
            await admin.create_channel("q.a", partitions=20, own_log=True)
        await admin.create_channel("q.a", partitions=3)
        await admin.create_channel("q.b")
        with pytest.raises(Overloaded, match="5 channels"):
            await admin.alter_channel("q.a", partitions=5)
        await admin.alter_channel("q.a", partitions=4)
        with pytest.raises(Overloaded, match="5 channels"):
            await admin.create_channel("q.c")
        await admin.create_channel("q.a:1", exist_ok=True)
        await admin.alter_channel("q.a", partitions=4, retention_age_s=60)


@on_virtual_time
async def test_an_exact_name_counts_only_that_channel():
    async with limited("qx", channels=1) as (_, admin):
        for name in ("qx2", "qx", "qx:7"):
            await admin.create_channel(name)
        with pytest.raises(Overloaded):
            await admin.alter_channel("qx", partitions=2)


@on_virtual_time
async def test_a_user_without_the_permission_learns_nothing_of_a_quota():
    async with limited("hidden.*", channels=1) as (ann, admin):
        await admin.create_channel("hidden.a")
        with pytest.raises(InvalidRequest, match="may not create"):
            await ann.create_channel("hidden.b")


@on_virtual_time
async def test_a_rate_on_a_topic_covers_its_partitions_and_not_a_channel_with_such_a_name():
    async with limited("db", bytes_s=1_000) as (_, admin):
        for name, is_slowed in (("db:5432", False), ("db:1", True)):
            channel = await admin.open_channel(name)
            waits = [await seconds_of(send(channel, bytes(5_000))) for _ in range(3)]
            assert (waits[-1] > 2) == is_slowed


@on_virtual_time
async def test_so_does_a_limit_on_consumers():
    async with limited("db", consumers=1) as (_, admin):
        partition, separate = [await admin.open_channel(name) for name in ("db:1", "db:5432")]
        await send(partition)
        async with partition.consume("earliest") as consumer:
            await anext(consumer)
            assert await read(separate) == []
            with pytest.raises(Overloaded, match="1 consumer,"):
                await read(partition)


@on_virtual_time
async def test_a_lone_consumer_of_many_partitions_is_told_that_each_counts():
    async with limited("q.*", consumers=2) as (_, admin):
        channel = await admin.create_channel("q.a", partitions=8)
        with pytest.raises(Overloaded, match=r"2 consumers.* each partition"):
            async with channel.consume("earliest") as consumer:
                await anext(consumer)


@on_virtual_time
async def test_broadcasts_are_slowed_down_and_share_the_rate_with_producers():
    async with limited("q*", bytes_s=20_000) as (_, admin):
        channel = await admin.create_channel("q")
        waits = [await seconds_of(admin.broadcast(["q"], bytes(60_000), key=k)) for k in "abcd"]
        assert 7 < sum(waits) < 10
        assert await seconds_of(admin.broadcast(["db"], b"no quota", key="e")) < 1
        assert await seconds_of(send(channel)) < 0.1
        assert await seconds_of(send(channel, bytes(20_000))) > 1


@on_virtual_time
async def test_a_broadcast_over_the_stored_bytes_reaches_none_of_its_targets():
    async with limited("q*", bytes_kept=100_000) as (_, admin):
        channel, other = await admin.create_channel("q"), await admin.create_channel("other")
        for key in "ab":
            await admin.broadcast(["q"], bytes(60_000), key=key)
        await asyncio.sleep(5)
        for write in (admin.broadcast(["other", "q"], b"more", key="c"), send(channel)):
            with pytest.raises(Overloaded, match="100000 bytes kept"):
                await write
        assert (len(await read(channel)), await read(other)) == (2, [])
        await admin.broadcast(["q"], bytes(60_000), key="b")
        await admin.delete_channel("q")
        await admin.create_channel("q")
        await asyncio.sleep(2)
        await admin.broadcast(["other", "q"], b"more", key="c")
        assert await read(other) == [b"more"]


@on_virtual_time
async def test_a_call_that_times_out_behind_a_refused_one_names_the_quota():
    async with limited("q", bytes_s=1_000) as (_, admin):
        channel = await admin.create_channel("q")
        await send(channel, bytes(200_000))
        async with channel.producer() as producer:
            calls = [producer.send_many([bytes(50_000)]) for _ in range(3)]
            errors = await asyncio.gather(*calls, return_exceptions=True)
        assert [type(error) for error in errors] == [Overloaded, NotWritten, NotWritten]
        cause = str(errors[0]).partition("within 60 s: ")[2]
        assert "quota" in cause
        for error in errors[1:]:
            assert str(error).endswith(f"an earlier batch was refused: {cause}")


@on_virtual_time
async def test_ephemeral_messages_count_towards_the_rate_and_keep_their_order():
    async with limited("q", bytes_s=20_000, bytes_kept=50_000) as (_, admin):
        channel = await admin.create_channel("q")
        payloads = [bytes([number]) * 10_000 for number in range(30)]
        async with (
            asyncio.timeout(60),
            channel.consume() as consumer,
            channel.producer() as producer,
        ):
            await producer.send(b"stored")
            await anext(consumer)
            sends = [producer.send_many([payload], ephemeral=True) for payload in payloads]
            assert 12 < await seconds_of(asyncio.gather(*sends)) < 16
            assert [(await anext(consumer)).payload for _ in payloads] == payloads
            await producer.send(b"they took no space")


@on_virtual_time
async def test_an_ephemeral_message_fails_rather_than_arrive_after_a_later_one(monkeypatch):
    refusals = iter([Refusal(kind=ErrorCode.LATER, message="over the rate", after_ms=1)])
    monkeypatch.setattr(Quotas, "admit_ephemeral", lambda *_: next(refusals, None))
    async with (
        service("db") as (_, admin, _),
        (await admin.create_channel("q")).producer() as producer,
    ):
        sends = [producer.send_many([payload], ephemeral=True) for payload in (b"a", b"b")]
        first, second = await asyncio.gather(*sends, return_exceptions=True)
        assert (type(first), second) == (Overloaded, [])
