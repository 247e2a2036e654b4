"""No reader gets a part of a transaction, of a ``send_many`` or of a Kafka batch [C800, C801].

tests/integration/channels/test_whole_transactions.py has the largest ones, and the released code.
"""

import asyncio
import logging
from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.combinations.stateful.kafka_client import KafkaClient
from tests.kit.stream_sim.old_clients import OldDialer
from tests.kit.stream_sim.town import SlotDialer
from tests.unit.streaming.node.kit import VCID, consume, one_node, produce, until
from tests.unit.streaming.split_kit import run_cluster
from tests.unit.streaming.test_forwarding import move

import woodpecker as wp
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.streaming import frames
from woodpecker.streaming.client.read import consumer
from woodpecker.streaming.client.read.deliveries import BatchConsumption, ChannelDeliveries
from woodpecker.streaming.node.read import outgoing_batches
from woodpecker.streaming.node.read.consume_stream import as_foreign
from woodpecker.testing.virtual import on_virtual_time

ROWS = [b"%1000d" % number for number in range(40)]
ARCHIVING = {"archive_interval_ms": 2_000, "archive_min_age_ms": 1_000}


async def write(channel):
    """Write ``ROWS`` as a transaction and as a batch, with a small message before and after."""
    async with channel.producer() as producer:
        await producer.send(b"first")
        async with producer.transaction() as transaction:
            await transaction.send_many(ROWS[:25])
            await transaction.send_many(ROWS[25:])
        await producer.send_many(ROWS)
        await producer.send(b"last")
    return [[b"first"], ROWS, ROWS, [b"last"]]


async def lists_of(reader, count=None):
    found = []
    async with reader:
        async for batch in reader:
            found.append([message.payload for message in batch])
            if len(found) == count:
                break
    return found


async def archived(cluster, channel):
    archives = cluster.leaders[channel.pchannel].sequencer.fold.archives
    while not archives.of(channel.vcid).slices:
        await asyncio.sleep(1)


async def one_of_two(cluster):
    """Return a channel that shares its log, so that it gets an archive."""
    await cluster.client.create_channel("other")
    return await cluster.client.create_channel("rows")


def strictly(channel):
    asked = replace(channel._asked("earliest", "tail", wp.Where(), ticks=False), whole=True)
    asked.is_strict = True
    return BatchConsumption.over(ChannelDeliveries(channel._lanes, channel._layout, asked, None))


@pytest.mark.parametrize("source", ["live", "tail", "log", "archive"])
def test_each_list_is_whole_with_the_smallest_credit(source):
    async def scenario(cluster):
        channel = await one_of_two(cluster)
        reading = lists_of(channel.consume_batches(credit_bytes=1), 4)
        if source == "live":
            reading = asyncio.ensure_future(reading)
            await asyncio.sleep(0.1)
        written = await write(channel)
        if source == "archive":
            await archived(cluster, channel)
        assert await reading == written

    settings = {"log": {"tail_bytes": 1, "assembly_bytes": 1}, "archive": ARCHIVING}
    run_cluster(scenario, members=1, **settings.get(source, {}))


@pytest.mark.parametrize("kind", ["consume", "subscribe"])
def test_no_other_task_runs_between_the_messages_of_a_transaction(kind):
    async def scenario(cluster):
        channel, seen, counts = await one_of_two(cluster), [], set()
        await write(channel)

        def look():
            counts.add(len(seen))

        async with channel.consume() if kind == "consume" else channel.subscribe("s") as reader:
            while len(seen) < 82:
                seen.append(await anext(reader))
                asyncio.get_running_loop().call_soon(look)
        assert counts <= {1, 41, 81, 82}

    run_cluster(scenario, members=1, credit_bytes=4096)


@pytest.mark.deep
@pytest.mark.parametrize("is_forwarded", [False, True])
@pytest.mark.parametrize("event", ["split", "move", "kill"])
def test_a_log_changes_hands_between_two_parts(event, is_forwarded):
    async def scenario(cluster):
        channel = await one_of_two(cluster)
        written = await write(channel)
        await cluster.grow()
        if is_forwarded:
            dialer = OldDialer(SlotDialer(cluster.town, "old"))
            client = await cluster.town.client(cluster.application, dialer=dialer).open()
            channel = await client.open_channel("rows")
        if event != "split":
            await cluster.split("p0", n1=[channel.vcid])
        reader = channel.consume_batches(credit_bytes=1)
        await anext(reader)
        state, waiting = reader._deliveries._parts[0].consumer, asyncio.ensure_future(anext(reader))
        while len(state._joined) < 10:
            await asyncio.sleep(0.0001)
        await cancel_and_wait(waiting)
        if event == "split":
            await cluster.split("p0", n1=[channel.vcid])
        elif event == "move":
            await move(cluster, "p5000", "n2")
        else:
            cluster.kill(cluster.leaders["p5000"].context.node)
        assert await lists_of(reader, 3) == written[1:]
        assert state._visit > 1

    run_cluster(scenario)


async def kafka_batch(cluster, count):
    channel = await one_of_two(cluster)
    keys = [b"early" if at < 700 else b"late" for at in range(count)]
    await KafkaClient(cluster, "rows").produce(0, [SimpleNamespace(key=k, value=k) for k in keys])
    return channel


@pytest.mark.deep
@pytest.mark.parametrize("is_archived", [False, True])
def test_a_kafka_batch_is_one_list_whoever_unpacks_it(is_archived):
    async def scenario(cluster):
        channel = await kafka_batch(cluster, 1_600)
        if is_archived:
            await archived(cluster, channel)
        first = (await anext(channel.consume())).position
        for options, count in [
            ({}, 1_600),
            ({"end": "tail", "credit_bytes": 1}, 1_600),
            ({"start": first.after()}, 1_599),
            ({"end": replace(first, index=1_000)}, 1_000),
            # The leader learns only after the part with the last match that no other follows.
            ({"where": wp.Where(key=b"early")}, 700),
            ({"where": wp.Where(key=b"late")}, 900),
        ]:
            (found,) = await lists_of(channel.consume_batches(**options), 1)
            assert len(found) == count

    run_cluster(scenario, members=1, **ARCHIVING if is_archived else {})


def test_a_kafka_batch_beyond_the_bound_is_cut_with_a_warning_or_refused(monkeypatch, caplog):
    monkeypatch.setattr(consumer, "JOINED_MAX_MESSAGES", 900)

    async def scenario(cluster):
        channel = await kafka_batch(cluster, 1_600)
        with caplog.at_level(logging.WARNING):
            found = await lists_of(channel.consume_batches(), 2)
        assert list(map(len, found)) == [1_000, 600]
        assert "so it is delivered in parts" in caplog.text
        with pytest.raises(wp.InvalidRequest, match="cannot be read whole"):
            await anext(strictly(channel))

    run_cluster(scenario, members=1)


@on_virtual_time
async def test_an_older_python_client_gets_one_frame_unless_that_cannot_hold_all(monkeypatch):
    async with one_node() as (cluster, member):
        producing = await produce(cluster, member)
        await producing.put(b"small")
        await producing.put(*ROWS, types=["t" * 200] * len(ROWS))
        reader = await consume(
            cluster, member, credit_bytes=2_000, gives_credit=False, instance="a"
        )
        await reader.until(1)
        await reader.stream.send(frames.Credit(consumer=1, size_bytes=reader.data[0].cost_bytes))
        await reader.until(41)
        assert [len(data.messages) for data in reader.data] == [1, 40]
        await reader.close()
        monkeypatch.setattr(outgoing_batches, "FRAME_MAX_BYTES", 45_000)
        reader = await consume(cluster, member, credit_bytes=2_000, instance="a")
        await reader.until(41)
        assert [(len(one.messages), one.more) for one in reader.data] == [
            (1, False), (35, False), (5, False),
        ]  # fmt: skip
        await reader.close()


@pytest.mark.parametrize("instance", ["", "a"])
@on_virtual_time
async def test_a_client_in_another_language_gets_no_frame_beyond_its_credit(instance):
    async with one_node() as (cluster, member):
        await (await produce(cluster, member)).put(*ROWS)
        hello = as_foreign(
            frames.ConsumeHello(pchannel="", term=0, incarnation="", instance=instance)
        )
        reader = await consume(cluster, member, credit_bytes=4_000, instance=hello.instance)
        assert await reader.until(40) == ROWS
        assert all(one.cost_bytes <= 4_000 and not one.more for one in reader.data)
        await reader.close()


@on_virtual_time
async def test_a_client_that_joins_hears_of_no_progress_between_two_parts():
    async with one_node(tail_bytes=1, **ARCHIVING) as (cluster, member):
        await cluster.create(member, VCID + 1)
        await (await produce(cluster, member)).put(*ROWS)
        await until(lambda: member.leader.sequencer.fold.archives.of(VCID).slices)
        reader = await consume(cluster, member, credit_bytes=2_000, gives_credit=False, joins=True)
        assert reader.others[0].marks_ends
        await reader.until(1)
        # The consumer drops the rest of the batch when others need its memory.
        (park,) = member.node.memory.stalls._watched
        park()
        await asyncio.sleep(5)
        assert not reader.progress
        reader.gives_credit = True
        await reader.stream.send(frames.Credit(consumer=1, size_bytes=2_000))
        assert await reader.until(40) == ROWS
        assert [data.more for data in reader.data] == [True] * 39 + [False]
        await reader.close()
