"""A whole service in one process, over the transport in memory."""

import asyncio
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta

import pytest
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.streaming.standalone import PCHANNELS, Standalone


@asynccontextmanager
async def served(directory):
    async with (
        asyncio.timeout(60),
        wp.connect(directory) as store,
        Standalone(store) as service,
        service.connect() as client,
    ):
        yield client


async def payloads(channel):
    return [message.payload async for message in channel.consume(end="tail")]


async def test_what_was_sent_is_there_after_a_restart(tmp_path):
    async with served(tmp_path) as client:
        channel = await client.create_channel("orders", exist_ok=True)
        async with channel.producer("billing") as producer:
            first = await producer.send(b"paid", key=b"7")
            await producer.send_many([b"packed", b"shipped"])
        assert first is not None
        assert await payloads(channel) == [b"paid", b"packed", b"shipped"]
    async with served(tmp_path) as client:
        channel = await client.open_channel("orders")
        async with channel.producer("billing") as producer:
            await producer.send(b"returned")
        assert await payloads(channel) == [b"paid", b"packed", b"shipped", b"returned"]


async def test_a_log_that_holds_channels_is_neither_trimmed_nor_deleted_by_hand(tmp_path):
    cli, names = Cli(str(tmp_path)), [f"stream.p{number}" for number in range(PCHANNELS)]
    async with served(tmp_path) as client:
        channel = await client.create_channel("orders")
        async with channel.producer() as producer:
            await producer.send(b"paid")
        for name in names:
            for command in (
                ("log", "delete", name, "--yes"),
                ("log", "trim", name, "--before", "latest", "--yes"),
                ("log", "alter", name, "--retention-age-s", "1h"),
                ("cursor", "commit", name, "mine", "latest"),
            ):
                said = await asyncio.to_thread(cli.fails, 3, *command)
                assert "in use by the streaming service" in said
            assert (await asyncio.to_thread(cli, "append", name, __file__)).exit_code != 0
        listed = await asyncio.to_thread(cli.json, "log", "list")
        assert listed == [{"name": name, "service": "streaming service"} for name in names]
        async with channel.producer() as producer:
            await producer.send(b"packed")
        assert await payloads(channel) == [b"paid", b"packed"]
    for command in (
        ("log", "create", "stream.mine"),
        ("log", "trim", "stream.mine", "--before", "0", "--yes"),
        ("log", "delete", "stream.mine", "--yes"),
        ("log", "delete", names[0], "--force", "--yes"),
    ):
        await asyncio.to_thread(cli.ok, *command)


async def test_a_consumer_from_a_time_to_come_gets_nothing_older(tmp_path):
    async with served(tmp_path) as client:
        channel = await client.create_channel("orders")
        soon = datetime.now(UTC) + timedelta(seconds=2)
        waiting = asyncio.create_task(anext(channel.consume(soon)))
        async with channel.producer() as producer:
            for number in range(100):
                await producer.send(bytes(100_000), key=b"%d" % number)  # more than its credit
                if soon - datetime.now(UTC) < timedelta(seconds=1):
                    break  # a slow machine: what is sent after `soon` is not older
            await asyncio.sleep(max(0, (soon - datetime.now(UTC)).total_seconds()) + 0.01)
            await producer.send(b"late")
        assert (await waiting).payload == b"late"
        late = datetime.now(UTC) + timedelta(days=1)
        with pytest.raises(wp.InvalidRequest, match="future"):
            await channel.subscribe("mine", start=late).open()
        with pytest.raises(wp.InvalidRequest, match="future"):
            await channel.reset_subscription("mine", late)


async def test_the_transaction_that_was_opened_last_may_begin_first(tmp_path):
    async with served(tmp_path) as client:
        channel = await client.create_channel("orders")
        async with channel.producer() as producer:
            async with producer.transaction() as first, producer.transaction() as second:
                await second.send(b"second")
                await first.send(b"first")
            assert second.position < first.position
        assert await payloads(channel) == [b"second", b"first"]


async def test_many_channels_are_made_at_once(tmp_path):
    names = [f"many-{number:03}" for number in range(300)]
    async with served(tmp_path) as client:
        made = await client.create_channels(names, retention_age_s=60, attributes={"of": "many"})
        assert [channel.name for channel in made] == names
        assert len({channel.vcid for channel in made}) == len(names)
        assert await client.list_channels() == names
        with pytest.raises(wp.AlreadyExists):
            await client.create_channels(["other", *names[:200]])
        again = await client.create_channels(["other", *names], exist_ok=True)
        assert [channel.vcid for channel in again[1:]] == [channel.vcid for channel in made]
        assert await client.create_channels([]) == []
