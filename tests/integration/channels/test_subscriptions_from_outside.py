"""Looking at subscriptions, moving and deleting them, while others use them."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest
from tests.integration.channels.test_streaming_standalone import served

import woodpecker as wp


async def taken(channel, cursor, count=None):
    """Payloads that the subscription gives, acknowledged."""
    found = []
    async with channel.subscribe(cursor) as messages:
        while count is None or len(found) < count:
            try:
                async with asyncio.timeout(None if count else 0.3):
                    message = await anext(messages)
            except TimeoutError:
                return found
            await messages.ack(message)
            found.append(message.payload)
    return found


async def acknowledge_always(channel, messages):
    async with asyncio.timeout(20), channel.producer() as producer:
        while True:
            await producer.send(b"more")
            await messages.ack(await anext(messages))


@pytest.fixture
async def channel(tmp_path):
    async with served(tmp_path) as client:
        channel = await client.create_channel("orders")
        async with channel.producer() as producer:
            for number in range(10):
                await producer.send(b"%d" % number, type="even" if number % 2 == 0 else "odd")
        yield channel


async def test_lag_counts_what_is_not_acknowledged(channel) -> None:
    assert await taken(channel, "audit", 3) == [b"0", b"1", b"2"]
    lag = await channel.lag("audit")
    assert (lag.messages, lag.bytes, lag.is_exact) == (7, 7, True)
    assert 0 < lag.seconds < 600

    async with channel.subscribe("audit") as messages:  # acknowledged with a gap before
        [skipped, done] = [await anext(messages) for _ in range(2)]
        await messages.ack(done)
    assert (await channel.lag("audit")).messages == 6
    assert await taken(channel, "audit", 6) == [b"3", b"5", b"6", b"7", b"8", b"9"]
    assert skipped.payload == b"3"
    assert await channel.lag("audit") == wp.streaming.Lag(
        messages=0, bytes=0, seconds=0.0, is_exact=True
    )


async def test_lag_counts_by_the_filter(channel) -> None:
    async with channel.subscribe("odd", where=wp.Where(type="odd")):
        pass
    assert (await channel.lag("odd")).messages == 5
    [state] = await channel.subscriptions()
    assert (state.name, state.where.type) == ("odd", "odd")


async def test_where_there_is_no_time_the_count_says_so(channel) -> None:
    async with channel.subscribe("audit"):
        pass
    lag = await channel.lag("audit", count_for_s=0)
    assert not lag.is_exact
    assert lag.messages >= 1


async def test_reset_puts_it_anywhere_and_fences_its_holder(channel) -> None:
    assert len(await taken(channel, "audit", 10)) == 10
    positions = [message.position async for message in channel.consume(end="tail")]
    for start, first in [
        ("earliest", b"0"),
        (positions[4], b"4"),
        (positions[6].seq, b"6"),
        (datetime.now(UTC) - timedelta(hours=1), b"0"),
    ]:
        assert (await channel.reset_subscription("audit", start)).seq == positions[int(first)].seq
        assert (await taken(channel, "audit", 1)) == [first]
    await channel.reset_subscription("audit", "latest")
    assert await taken(channel, "audit") == []

    async with channel.subscribe("audit") as messages:
        await channel.reset_subscription("audit", positions[2])
        with pytest.raises(wp.Fenced):
            await acknowledge_always(channel, messages)
    assert await taken(channel, "audit", 1) == [b"2"]


async def test_one_that_is_not_there(channel) -> None:
    with pytest.raises(wp.NotFound, match="audit"):
        await channel.lag("audit")
    with pytest.raises(wp.NotFound, match="audit"):
        await channel.reset_subscription("audit", "earliest")
    async with channel.subscribe("audit"):
        pass
    await channel.delete_subscription("audit")
    await channel.delete_subscription("audit")
    assert await channel.subscriptions() == []
