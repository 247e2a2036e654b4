"""What the commands do and say while a Kafka transaction is open, and without a store."""

import asyncio
import io

import pytest
from tests.unit.cli.kit import Cli
from tests.unit.kafka.consumer_kit import Consumer, settle
from tests.unit.kafka.isolation_kit import a_topic, is_waiting
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.test_group_admin import admin_of, commit
from tests.unit.kafka.txn_kit import GROUP, a_cluster, a_producer

from woodpecker.cli.channel import message_output
from woodpecker.cli.common.formats import Shape
from woodpecker.errors import InvalidRequest
from woodpecker.kafka.admin.group_admin import GroupAdmin
from woodpecker.testing.virtual import on_virtual_time


def request_for(start=None, end="tail", name="t"):
    return message_output.ConsumeOptions(
        name=name, start=start, end=end, follow=False, type=None, key=None, properties=[],
        shape=Shape.LINES, limit=None,
    )  # fmt: skip


async def consume(service, *arguments, **more):
    out = io.BytesIO()
    async with asyncio.timeout(30):
        await message_output.copy_out(service.native, request_for(*arguments, **more), out)
    return out.getvalue().split()


@on_virtual_time
async def test_consume_ends_before_an_open_transaction(capsys):
    async with a_topic() as (service, client, channel, txns):
        await client.produce("t", batch(b"before"))
        before = await channel.read_point()
        await txns.write(1, b"open")
        await client.produce("t", batch(b"after"))
        after = await channel.read_point()
        await asyncio.sleep(1)
        for end in (
            "tail",
            str(after.seq),
            "999999",
            f"tick:{after.tick + 1}",
            "2200-01-01T00:00Z",
        ):
            assert await consume(service, end=end) == [b"before"], end
            assert "woodpecker transaction list" in capsys.readouterr().err
        for start in ("latest", str(after.seq - 1)):
            assert await consume(service, start) == [], start
            assert "woodpecker transaction list" in capsys.readouterr().err
        for end in (str(before.seq), f"tick:{before.tick + 1}"):
            assert await consume(service, end=end) == [b"before"], end
        await txns.commit(1)
        assert await consume(service) == [b"before", b"open", b"after"]
        assert await consume(service, "latest") == []
        assert await consume(service, "2200-01-01T00:00Z") == []
        assert capsys.readouterr().err == ""


@on_virtual_time
async def test_consume_ends_in_each_partition():
    async with a_service() as service:
        channel = await service.native.create_channel("t", partitions=2)
        for number in range(2):
            async with channel.partition(number).producer() as producer:
                await producer.send(b"%d" % number)
        assert sorted(await consume(service)) == [b"0", b"1"]
        with pytest.raises(InvalidRequest, match="partition"):
            await consume(service, "1")


@on_virtual_time
async def test_subscribe_says_why_it_waits(capsys):
    async with a_topic() as (service, _, _, txns):
        await txns.write(1, b"open")
        task = asyncio.ensure_future(
            message_output.copy_subscribed(
                service.native, request_for(), "s", io.BytesIO(), acknowledge=True
            )
        )
        assert await is_waiting(task, 10)
        assert "woodpecker transaction list" in capsys.readouterr().err
        task.cancel()
        await asyncio.wait([task])


@pytest.mark.parametrize(
    ("command", "need"),
    [
        ("transaction list", "--kafka HOST:PORT"),
        ("group list", "--kafka HOST:PORT"),
        ("channel verify c", "reads the store itself"),
    ],
)
def test_without_a_store_a_command_says_what_it_needs(tmp_path, command, need):
    done = Cli(str(tmp_path / "none"))(*command.split())
    assert done.exit_code != 0
    assert need in done.stderr
    assert done.stderr.endswith(f"{tmp_path / 'none'}\n")


@on_virtual_time
async def test_a_reset_can_tell_that_it_overrules_a_transaction():
    async with a_cluster() as cluster:
        admin = GroupAdmin([(name, 9092) for name in cluster.brokers], runtime=cluster.runtime)
        admin._clients = {(name, 9092): one.connect() for name, one in cluster.brokers.items()}
        producer = await a_producer(cluster)
        assert await admin.pending(GROUP) == set()
        await producer.write(b"v", 1)
        assert await admin.pending(GROUP) == {("a", 0)}
        await admin.reset(GROUP, "a", None, 0, None)
        assert not await producer.end()
        await asyncio.sleep(1)
        assert (await admin.pending(GROUP), await cluster.offset()) == (set(), 0)


@on_virtual_time
async def test_a_group_shows_its_protocol_and_assignments():
    async with a_service() as service:
        await service.native.create_channel("t", partitions=2)
        await settle(Consumer(service.connect(), "one"), Consumer(service.connect(), "two"))
        await commit(service.connect(), "old", "t", 0)
        admin = admin_of(service)
        assert sorted((await admin.describe("g")).assigned) == [[("t", 0)], [("t", 1)]]
        assert await admin.protocol_of("g") == "consumer"
        assert await admin.protocol_of("old") == "classic"
