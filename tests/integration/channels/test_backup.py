"""A store with channels is backed up while it is written to, and goes on from there elsewhere."""

import asyncio

import pytest
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.log.upkeep import retention
from woodpecker.streaming.standalone import PCHANNELS, Standalone

COUNT = 50


async def numbers(channel) -> list[int]:
    return [int(message.payload) async for message in channel.consume(end="tail")]


async def test_a_running_store_is_restored_elsewhere(tmp_path):
    first, second = Cli(str(tmp_path / "first")), Cli(str(tmp_path / "second"))
    async with wp.connect(tmp_path / "first") as store:
        log = await store.create_log("orders", attributes={"of": "shop"})
        async with await log.open_writer() as writer:
            await writer.append_many([b"%d" % n for n in range(COUNT)])
        await (await log.cursor("billing")).commit(7)
        async with Standalone(store) as service, service.connect() as client:
            for name in ("kept", "gone"):
                channel = await client.create_channel(name)
                async with channel.producer("p") as producer:
                    for n in range(COUNT):
                        await producer.send(b"%d" % n)
            kept = await client.open_channel("kept")
            async with kept.subscribe("mine") as subscription:
                async for message in subscription:
                    await subscription.ack(message)
                    if message.payload == b"9":
                        break
            await client.delete_channel("gone")
        for number in range(PCHANNELS):  # their checkpoints were made at the end of the service
            held = await store.open_log(f"stream.p{number}")
            await retention.trim(
                store.environment,
                held.name,
                held.log_id,
                before=await held.earliest() + 1,
                force=True,
            )
        async with Standalone(store) as service, service.connect() as client:
            channel = await client.open_channel("kept")
            async with channel.producer("p") as producer:
                backup = asyncio.create_task(
                    asyncio.to_thread(first.json, "backup", str(tmp_path / "saved"))
                )
                sent = COUNT
                while not backup.done():
                    await producer.send(b"%d" % sent)
                    sent += 1
            assert (await backup)["orders"]["entries"] == COUNT
    await asyncio.to_thread(second.json, "restore", str(tmp_path / "saved"))
    async with wp.connect(tmp_path / "second") as store:
        log = await store.open_log("orders")
        assert [int(entry.payload) async for entry in log.read()] == list(range(COUNT))
        assert (await log.cursor("billing", create=False)).position == 7
        async with Standalone(store) as service, service.connect() as client:
            assert await client.list_channels() == ["kept"]
            channel = await client.open_channel("kept")
            found = await numbers(channel)
            assert found == list(range(found[0], found[-1] + 1))
            assert COUNT - 1 <= found[-1] < sent
            async with channel.producer("p") as producer:
                await producer.send(b"%d" % (found[-1] + 1))
            assert await numbers(channel) == [*found, found[-1] + 1]
            async with channel.subscribe("mine") as subscription:
                assert int((await anext(subscription)).payload) == max(10, found[0])
            made = await client.create_channel("new")
            assert await numbers(made) == []


def test_what_is_no_backup_and_what_is_no_new_store_are_refused(tmp_path):
    cli = Cli(str(tmp_path / "store"))
    cli.ok("log", "create", "orders")
    cli.ok("backup", str(tmp_path / "saved"))
    assert "not empty" in cli.fails(3, "backup", str(tmp_path / "saved"))
    assert "restore into a new store" in cli.fails(3, "restore", str(tmp_path / "saved"))
    other = Cli(str(tmp_path / "other"))
    (tmp_path / "saved/backup.json").rename(tmp_path / "aside")
    assert "was interrupted" in other.fails(4, "restore", str(tmp_path / "saved"))
    (tmp_path / "saved/backup.json").write_text("[]")
    assert "not a backup index" in other("restore", str(tmp_path / "saved")).stderr


@pytest.mark.parametrize("name", ["orders", "stream.p0"])
def test_one_log_of_a_backup_is_imported_alone(tmp_path, name):
    cli = Cli(str(tmp_path / "store"))
    cli.ok("log", "create", name)
    cli.append(name, b"paid", tmp_path)
    cli.ok("backup", str(tmp_path / "saved"))
    cli.ok("import", "again", str(tmp_path / f"saved/logs/{name}.wal"))
    assert cli.ok("read", "again") == b"paid"
