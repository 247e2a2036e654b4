"""A message that is sent in pieces keeps the place of its call [C1022]."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from tests.unit.streaming.client.kit import SMALL, refusal, serving

import woodpecker as wp
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.testing.virtual import on_virtual_time

LARGE = bytes(5 * SMALL.chunk_from_bytes)


async def producer_of(client):
    return (await client.open_channel("orders")).producer(queue_max_bytes=1_000)


@pytest.mark.parametrize("large", [1, 12])
@pytest.mark.parametrize("earlier", [0, 5])
@on_virtual_time
async def test_no_later_call_overtakes_it(earlier, large):
    async def submit():
        with pytest.raises(wp.Overloaded):
            producer.submit(b"refused")
        await producer.ready()
        await producer.submit(b"submitted")

    async def transact():
        async with producer.transaction() as transaction:
            await transaction.send(b"committed")

    payloads = [bytes(600)] * earlier
    for number in range(large):
        payloads += [b"%d" % number + LARGE, b"%d" % number]
    async with serving() as (service, client), await producer_of(client) as producer:
        await asyncio.gather(*map(producer.send, payloads), submit(), transact())
        assert service.payloads[:-2] == payloads
        assert producer.session.room.taken_bytes == 0


@on_virtual_time
async def test_the_transactions_for_which_it_waits_can_end():
    async with serving() as (service, client), await producer_of(client) as producer:
        async with AsyncExitStack() as stack:
            transactions = [
                await stack.enter_async_context(producer.transaction())
                for _ in range(SMALL.transactions_per_session)
            ]
            later = asyncio.gather(producer.send(LARGE), producer.send(b"later"))
            await asyncio.sleep(1)
            for transaction in transactions:
                await transaction.send(b"inside")
        await later
        assert [one for one in service.payloads if one != b"inside"] == [LARGE, b"later"]


@on_virtual_time
async def test_it_gives_up_its_place_whenever_it_is_cancelled():
    for steps in range(1, 150, 3):
        async with serving() as (service, client), await producer_of(client) as producer:
            calls = [
                asyncio.ensure_future(producer.send(one))
                for one in (bytes(900), bytes(900), LARGE, b"later")
            ]
            for _ in range(steps):
                await asyncio.sleep(0)
            calls[2].cancel()
            await asyncio.gather(*calls, return_exceptions=True)
            assert service.payloads[-1] == b"later"
            assert not producer.session.room.is_contended


@pytest.mark.parametrize("has_follower", [False, True])
@on_virtual_time
async def test_it_is_sent_again_only_if_that_keeps_the_order(has_follower):
    def judge(batch):
        is_first_commit = batch.commit and batch.txn_number == 0
        return refusal(ErrorCode.ABORTED, reason="expired") if is_first_commit else None

    async with serving() as (service, client), await producer_of(client) as producer:
        service.judge = judge
        calls = map(producer.send, [LARGE, b"later"][: 1 + has_follower])
        first, *_ = await asyncio.gather(*calls, return_exceptions=True)
        assert isinstance(first, wp.Aborted if has_follower else wp.Position)
        assert service.payloads == [b"later" if has_follower else LARGE]
