"""A producer without a name continues after an outage, and neither reorders nor repeats."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.seeds import seeds
from tests.unit.streaming.client.kit import refusal, serving
from tests.unit.streaming.client.test_shared import a_town
from tests.unit.streaming.client.test_storms import CLIENT, NAMES

from woodpecker.errors import Closed, NotWritten, OutcomeUnknown
from woodpecker.streaming.client.write import session
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.testing.virtual import on_virtual_time

written_or_not = pytest.mark.parametrize("is_written", [False, True])


@asynccontextmanager
async def in_doubt(*, is_written=False, name=None, send=lambda one: one.send(b"doubtful")):
    """The leader has gone away before or after it wrote a batch, and the batch has timed out."""
    async with serving(timeout_s=5) as (service, client):

        async def vanish(stream):
            service.move("n2", serving=False)
            stream.cut()

        async with (await client.open_channel("orders")).producer(name) as producer:
            await producer.send(b"first")
            service.fault, service.break_at = vanish, service.points + is_written
            with pytest.raises(OutcomeUnknown):
                await send(producer)
            assert len(service.payloads) == 1 + is_written
            yield service, producer


@written_or_not
@on_virtual_time
async def test_the_doubtful_message_is_stored_once_and_before_later_ones(is_written, monkeypatch):
    # The doubtful message alone fills this queue.
    monkeypatch.setattr(session, "QUEUE_BYTES", 80)
    async with in_doubt(is_written=is_written) as (service, producer):
        await producer.flush()
        with pytest.raises(NotWritten):
            await producer.send(b"during")
        service.move("n2")
        await producer.send(b"after")
        assert service.payloads == [b"first", b"doubtful", b"after"]
        assert producer.session.room.taken_bytes == 0


@on_virtual_time
async def test_a_producer_that_is_no_longer_used_does_not_send_it_again():
    async with in_doubt() as (service, _):
        service.move("n2")
        await asyncio.sleep(60)
    assert service.payloads == [b"first"]


@written_or_not
@pytest.mark.parametrize("noticed_at", ["attach", "batch"])
@on_virtual_time
async def test_a_new_session_does_not_repeat_it(is_written, noticed_at):
    async with in_doubt(is_written=is_written) as (service, producer):
        service.move("n2")
        if noticed_at == "batch":
            await asyncio.sleep(10)
            service.judge = lambda _: refusal(ErrorCode.EXPIRED) if service.grants == 1 else None
        service.sessions.clear()
        await producer.send(b"after")
        assert service.payloads == [b"first", *[b"doubtful"] * is_written, b"after"]


async def _in_a_transaction(producer):
    async with producer.transaction() as transaction:
        await transaction.send(b"doubtful")


@pytest.mark.parametrize(
    "how",
    [{"name": "billing"}, {"send": lambda one: one.submit(b"x")}, {"send": _in_a_transaction}],
    ids=["named", "submitted", "transaction"],
)
@on_virtual_time
async def test_other_producers_end(how):
    async with in_doubt(**how) as (service, producer):
        service.move("n2")
        with pytest.raises(Closed, match="open a new one"):
            await producer.send(b"after")


@pytest.mark.parametrize("seed", seeds(3, fast=1))
@on_virtual_time
async def test_many_requests_share_a_producer_through_outages(seed):
    async def outages():
        # With some seeds, the first outages leave no send in doubt.
        for _ in range(5):
            for way in [(CLIENT, name) for name in NAMES] + [(name, CLIENT) for name in NAMES]:
                town.network.hold(*way)
                await town.nemesis(client, 3)
                town.network.release(*way)
            if any(isinstance(one.exception(), OutcomeUnknown) for one in sends if one.done()):
                return

    async with a_town(seed, timeout_s=1.5) as (town, client):
        await asyncio.sleep(5)
        channel = await client.create_channel("orders", partitions=2)
        async with channel.producer() as producer:
            trouble, sends = asyncio.create_task(outages()), []
            while not trouble.done():
                send = producer.send(b"%d" % len(sends), key=str(len(sends) % 5))
                sends.append(asyncio.create_task(send))
                await asyncio.sleep(0.1)
            await trouble
            outcomes = await asyncio.gather(*sends, return_exceptions=True)
            await asyncio.sleep(10)
            for key in range(5):
                outcomes.append(await producer.send(b"%d" % len(outcomes), key=str(key)))
        stored = []
        for part in map(channel.partition, range(2)):
            numbers = [int(message.payload) async for message in part.consume(end="tail")]
            assert numbers == sorted(set(numbers))
            stored += numbers
    assert any(isinstance(outcome, OutcomeUnknown) for outcome in outcomes)
    for number, outcome in enumerate(outcomes):
        if not isinstance(outcome, OutcomeUnknown):
            assert (number in stored) != isinstance(outcome, NotWritten), outcome
