"""A key's later messages never overtake a submitted one that has failed [C1265]."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.unit.streaming.client.kit import refusal, serving

import woodpecker as wp
from woodpecker.base.runtime import senders
from woodpecker.streaming.core.access.quotas import QUOTA
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.testing.virtual import on_virtual_time

TIMEOUT_S = 10


@asynccontextmanager
async def refusing(first):
    """Yield a producer, and a function that returns what is stored. ``first`` meets payload 1."""
    async with serving(timeout_s=TIMEOUT_S) as (service, client):
        service.judge = lambda batch: first if b"1" in batch.messages.payloads else None
        async with (await client.open_channel("orders")).producer() as producer:
            await producer.send(b"0", key="a")
            yield service, producer, lambda: b" ".join(service.payloads)


def later():
    return refusal(ErrorCode.LATER)


@pytest.mark.parametrize("seen_in", ["flush", "the first future", "the last future"])
@pytest.mark.parametrize("size_bytes", [0, 300_000])
@on_virtual_time
async def test_after_a_timeout_the_key_waits_until_that_is_seen(seen_in, size_bytes):
    async with refusing(later()) as (service, producer, stored):
        first = producer.submit(b"1", key="a")
        await asyncio.sleep(TIMEOUT_S / 2)
        # Large ones are sent at once, and small ones wait in the queue.
        extra = {"properties": {"p": bytes(size_bytes // 5)}}
        for _ in range(5):
            last = producer.submit(b"2", key="a", **extra)
        others = [producer.submit(b"x", key="b"), producer.submit(b"y")]
        await asyncio.gather(*others)
        assert stored() == b"0 x y"
        with pytest.raises(wp.NotWritten, match="submitted before it") as caught:
            producer.submit(b"3", key="a")
        assert not caught.value.retryable
        with pytest.raises(wp.NotWritten, match="submitted before it"):
            await producer.send_many([wp.Message(b"3", key="a")])
        service.judge = lambda _: None
        with pytest.raises(wp.NotWritten):
            await (
                producer.flush() if seen_in == "flush" else first if "first" in seen_in else last
            )
        await asyncio.gather(*(producer.submit(value, key="a") for value in (b"1", b"2")))
        assert (stored(), producer.session.room.taken_bytes) == (b"0 x y 1 2", 0)
        await asyncio.gather(producer.flush(), return_exceptions=True)
        assert not producer.session.failed_keys.by_key


@on_virtual_time
async def test_a_refusal_fails_the_key_in_the_batches_that_were_sent_behind_it():
    over_quota = Refusal(kind=ErrorCode.INVALID, message="over its quota", reason=QUOTA)
    async with refusing(over_quota) as (_, producer, stored):
        pad = {"p": bytes(60_000)}
        producer.submit(b"1", key="a")
        for _ in range(4):
            producer.submit(b"lost", key="c", properties=pad)
        for value in b"23456789":
            producer.submit(bytes([value]), key="a", properties=pad)
            producer.submit(b"x", key="b", properties=pad)
        with pytest.raises(wp.NotWritten, match="13 calls have failed"):
            await producer.flush()
        assert stored() == b"0" + b" x" * 8


@on_virtual_time
async def test_a_transaction_with_the_key_fails_whole():
    async with refusing(later()) as (_, producer, stored):
        first = producer.submit(b"1", key="a")
        await asyncio.sleep(TIMEOUT_S / 2)
        with pytest.raises(wp.NotWritten, match="submitted before it"):
            async with producer.transaction() as transaction:
                await transaction.send_many([b"x", wp.Message(b"2", key="a")])
        assert (stored(), type(first.exception())) == (b"0", wp.Overloaded)


@on_virtual_time
async def test_an_invalid_message_does_not_hold_up_its_key():
    async with refusing(refusal(ErrorCode.INVALID)) as (_, producer, stored):
        producer.submit(b"1", key="a")
        await producer.submit(b"2", key="a")
        await producer.submit(b"3", key="a")
        with pytest.raises(wp.InvalidRequest):
            await producer.flush()
        assert stored() == b"0 2 3"


@on_virtual_time
async def test_more_failures_than_are_kept_hold_up_all_keys_until_a_flush(monkeypatch):
    monkeypatch.setattr(senders, "KEPT_FAILURES", 10)
    async with refusing(later()) as (_, producer, stored):
        for number in range(200):
            producer.submit(b"1", key=f"{number}")
        await asyncio.sleep(2 * TIMEOUT_S)
        for key in ("0", "199"):
            with pytest.raises(wp.NotWritten, match="submitted before it"):
                producer.submit(b"2", key=key)
        with pytest.raises(wp.NotWritten, match="200 calls have failed"):
            await producer.flush()
        await producer.send(b"2", key="0")
        assert stored() == b"0 2"
