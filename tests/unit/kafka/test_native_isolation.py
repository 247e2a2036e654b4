"""Native consumers pause before an open Kafka transaction, and skip aborted batches and markers."""

import asyncio
import io

import pytest
from tests.unit.kafka.isolation_kit import a_topic, is_waiting, payloads
from tests.unit.kafka.service_kit import batch

from woodpecker.cli.channel import message_output
from woodpecker.cli.common.formats import Shape
from woodpecker.errors import NotFound, OutOfRange
from woodpecker.streaming import TickSignal, Where
from woodpecker.testing.virtual import on_virtual_time


async def evict(txns):
    """Empty the tail buffer, so that consumers must read the log."""
    await asyncio.sleep(2)
    txns.leader.tail.evict(1 << 40)
    assert txns.leader.tail.attach(0) is None


class Following:
    """Collects what a consumer gets, in the background."""

    def __init__(self, items):
        self.payloads, self.tick = [], -1
        self.task = asyncio.ensure_future(self._collect(items))

    async def _collect(self, items):
        async with items:
            async for item in items:
                if isinstance(item, TickSignal):
                    self.tick = item.tick
                else:
                    assert item.tick > self.tick
                    self.payloads.append(item.payload)

    async def got(self):
        await asyncio.sleep(3)
        return self.payloads


@pytest.mark.deep
@pytest.mark.parametrize("source", ["live", "tail buffer", "log"])
@pytest.mark.parametrize("options", [{}, {"where": Where(key=b"k")}, {"credit_bytes": 1}])
@on_virtual_time
async def test_a_consumer_pauses_and_then_gets_what_was_committed(source, options):
    async with a_topic() as (_, client, channel, txns):
        if source == "live":
            following = Following(channel.consume(ticks=True, **options))
            await following.got()
        await client.produce("t", batch(b"before"))
        first = await txns.write(1, b"aborted")
        await txns.write(2, b"a", b"b")
        await client.produce("t", batch(b"after"))
        await txns.write(1, b"aborted")
        if source == "log":
            await evict(txns)
        if source != "live":
            following = Following(channel.consume(ticks=True, **options))
        assert await following.got() == [b"before"]
        assert following.tick < first.tick
        await txns.abort(1)
        assert await following.got() == [b"before"]
        await txns.commit(2)
        assert await following.got() == [b"before", b"a", b"b", b"after"]
        assert following.tick >= txns.leader.sequencer.fold.last_tick
        following.task.cancel()


@on_virtual_time
async def test_latest_begins_at_the_open_transaction_and_the_tail_waits_for_it():
    async with a_topic() as (_, client, channel, txns):
        await client.produce("t", batch(b"before"))
        await txns.write(1, b"open")
        await client.produce("t", batch(b"after"))
        stable = await channel.read_point(stable=True)
        assert stable < await channel.read_point()
        assert await payloads(channel.consume(end=stable)) == [b"before"]
        latest = asyncio.ensure_future(payloads(channel.consume("latest", end="tail")))
        assert await is_waiting(latest)
        await txns.commit(1)
        assert await latest == [b"open", b"after"]
        assert await channel.read_point(stable=True) == await channel.read_point()


@on_virtual_time
async def test_a_subscription_stays_before_an_open_transaction_and_its_lag_reaches_zero():
    async with a_topic() as (_, client, channel, txns):
        await client.produce("t", batch(b"before"))
        first = await txns.write(1, b"open")
        await txns.write(2, b"aborted")
        async with channel.subscribe("s") as subscription:
            assert (await channel.lag("s")).messages == 1
            await subscription.ack(await anext(subscription))
            await asyncio.sleep(3)
            assert subscription.position.seq <= first.seq
        assert (await channel.lag("s")).messages == 0
        await txns.abort(2)
        await txns.commit(1)
        assert (await channel.lag("s")).messages == 1
        async with channel.subscribe("s") as subscription:
            message = await anext(subscription)
            assert message.payload == b"open"
            await subscription.ack(message)
            await asyncio.sleep(3)
            assert subscription.lag == 0
        assert (await channel.lag("s")).messages == 0


@on_virtual_time
async def test_a_native_transaction_around_an_open_batch_stays_whole():
    async with a_topic() as (_, _, channel, txns):
        async with channel.producer() as producer, producer.transaction() as native:
            await native.send(b"n1")
            await asyncio.sleep(1)
            await txns.write(1, b"open")
            await native.send(b"n2")
        latest = asyncio.ensure_future(payloads(channel.consume("latest", end="tail")))
        assert await is_waiting(latest)
        await txns.commit(1)
        assert await latest == [b"open", b"n1", b"n2"]


@pytest.mark.parametrize("is_cold", [False, True])
@pytest.mark.parametrize("change", ["trim", "delete"])
@on_virtual_time
async def test_a_slow_consumer_does_not_take_a_forgotten_abort_for_a_commit(change, is_cold):
    async with a_topic() as (service, client, channel, txns):
        for _ in range(2):
            await client.produce("t", batch(bytes(20_000)))
        await txns.write(1, b"aborted")
        await txns.abort(1)
        if is_cold:
            await evict(txns)
        async with channel.consume(credit_bytes=1) as items:
            await anext(items)
            if change == "trim":
                await channel.trim("latest")
            else:
                await service.native.delete_channel("t")
            assert not txns.leader.sequencer.fold.aborted_txns
            if change == "delete":
                assert len((await anext(items)).payload) == 20_000
            with pytest.raises(OutOfRange if change == "trim" else NotFound):
                await asyncio.wait_for(anext(items), 10)


@on_virtual_time
async def test_a_paused_consumer_ends_when_its_channel_is_deleted():
    async with a_topic() as (service, _, channel, txns):
        await txns.write(1, b"open")
        task = asyncio.ensure_future(payloads(channel.consume()))
        assert await is_waiting(task)
        await service.native.delete_channel("t")
        with pytest.raises(NotFound):
            await asyncio.wait_for(task, 10)


@on_virtual_time
async def test_the_rest_of_a_transaction_whose_beginning_was_trimmed_waits_too():
    async with a_topic() as (service, _, channel, txns):
        await txns.write(1, b"trimmed")
        await txns.write(1, b"kept")
        await (await service.context.partitions.open("t", 0)).delete_records(1)
        tasks = [
            asyncio.ensure_future(payloads(channel.consume(start, end="tail")))
            for start in ("earliest", "latest")
        ]
        assert (await channel.count()).messages == 0
        assert [await is_waiting(task) for task in tasks] == [True, True]
        await txns.commit(1)
        assert await asyncio.gather(*tasks) == [[b"kept"], [b"kept"]]


async def archived(service, txns):
    """Share the channel's log with another one, and wait until a round has copied what it can."""
    await service.native.create_channel("neighbour", partitions=8)
    while not txns.leader.sequencer.fold.archives.of(txns.vcid).end_seq:
        await asyncio.sleep(10)


@pytest.mark.deep
@pytest.mark.parametrize("is_cold", [False, True])
@on_virtual_time
async def test_a_slow_consumer_continues_in_the_archive_which_has_made_the_fold_forget(is_cold):
    async with a_topic() as (service, client, channel, txns):
        for _ in range(2):
            await client.produce("t", batch(bytes(20_000)))
        await txns.write(1, b"aborted")
        await txns.write(2, b"committed")
        await txns.abort(1)
        await txns.commit(2)
        await txns.write(1, b"open")
        if is_cold:
            await evict(txns)
        async with channel.consume(credit_bytes=1) as items:
            await anext(items)
            await archived(service, txns)
            assert not txns.leader.sequencer.fold.aborted_txns
            await anext(items)
            assert (await anext(items)).payload == b"committed"
            following = asyncio.ensure_future(anext(items))
            assert await is_waiting(following)
            await txns.commit(1)
            assert (await following).payload == b"open"


@on_virtual_time
async def test_the_consume_command_says_why_it_waits_when_it_follows(capsys):
    async with a_topic() as (service, _, _, txns):
        await txns.write(1, b"open")
        request, out = message_output.ConsumeOptions(
            name="t", start=None, end="tail", follow=True, type=None, key=None, properties=[],
            shape=Shape.LINES, limit=None,
        ), io.BytesIO()  # fmt: skip
        task = asyncio.ensure_future(message_output.copy_out(service.native, request, out))
        assert await is_waiting(task, 10)
        assert "woodpecker transaction list" in capsys.readouterr().err
        await txns.commit(1)
        await task
        assert out.getvalue() == b"open\n"
