"""The value "merged" of the choice "calls"."""

import asyncio
import os
import time

import pytest
from tests.combinations.day.clients.base import TIMEOUT_S, Client, Login
from tests.combinations.day.feature import Feature
from tests.combinations.day.topics import TOPIC, Topic

import woodpecker as wp

CALLS = 20  # a producer has 16 batches in flight
BULK, BULK_CALLS, BULK_BYTES = "bulk", 48, 1_000
USUAL_CREDIT_BYTES = 16_000  # as ``patches/small_credit.py`` sets it
# A leader measures its rate over half a second, and widens no credit before that.
MEASURED_S = 1


class MergedCalls(Feature):
    """Calls share a batch of the topic, which the rest of the day reads, resets and restores.

    Some of them have conditions.

    Credits are scaled down for the whole day, so that a flood of some kilobytes widens one.
    """

    def prepare(self, day):
        day.patch("small_credit")

    def disturb(self, day):
        day.shell.create(BULK, Topic())
        asyncio.run(_flood(_administrator(day), is_in_bucket=day.store.mode == "object"))
        day.shell.delete(BULK)

        messages = [(day.keys[0], f"bulk {number}") for number in range(CALLS)]
        lists = asyncio.run(_send_and_read(Client(day.service, day.user), messages))
        assert [text for some in lists for text in some] == [text for _, text in messages]
        assert len(lists) < CALLS, "no calls were merged"
        messages += asyncio.run(_race(Client(day.service, day.user), day.keys[0]))
        day.sent[TOPIC] += messages
        for position in day.positions:
            position.unread += messages


def _administrator(day):
    """The day's user may not write to other topics, and its operator has only the store."""
    if day.user is day.operator:
        return day.shell
    secret = day.shell.run("cluster", "secret").strip()
    return Client(day.service, Login(secret=secret, tls=day.operator.tls))


def _connect(driver):
    addresses, settings = driver.addresses("channels"), driver.login.settings
    return wp.streaming.connect(addresses, timeout_s=TIMEOUT_S, **settings)


async def _flood(driver, *, is_in_bucket):
    """Send until the credit is wide, which only that of a log in a bucket may become."""
    async with _connect(driver) as client:
        channel, sent, granted = await client.open_channel(BULK), [], set()
        async with channel.producer() as producer:

            async def call(payload):
                await producer.send_many([payload])
                granted.add(producer._lane._link.credit_bytes)

            def is_wide():
                return max(granted, default=0) > USUAL_CREDIT_BYTES

            until_s = time.monotonic() + (TIMEOUT_S if is_in_bucket else MEASURED_S)
            while not is_wide() and time.monotonic() < until_s:
                payloads = [os.urandom(BULK_BYTES) for _ in range(BULK_CALLS)]
                sent += payloads
                await asyncio.gather(*map(call, payloads), asyncio.sleep(0.05))
        assert is_wide() == is_in_bucket, granted
        assert min(granted) == USUAL_CREDIT_BYTES
        assert [one.payload async for one in channel.consume(end="tail")] == sent


async def _race(driver, key):
    """Only one of several conditional writes wins, and no later reader may see the others."""
    async with (
        _connect(driver) as client,
        (await client.open_channel(TOPIC)).producer() as producer,
    ):
        since = await producer.send(b"before a race", key=key)
        calls = [producer.send(text, key=key, unchanged_since=since) for text in (b"won", b"lost")]
        won, lost = await asyncio.gather(*calls, return_exceptions=True)
        assert lost.position == won
        with pytest.raises(wp.Conflict):
            await producer.delete(key, unchanged_since=since)
    return [(key, "before a race"), (key, "won")]


async def _send_and_read(driver, messages):
    async with _connect(driver) as client:
        channel = await client.open_channel(TOPIC)
        calls = [[wp.Message(text.encode(), key=key)] for key, text in messages]
        async with channel.producer() as producer:
            positions = await asyncio.gather(*map(producer.send_many, calls))
        own = {position for (position,) in positions}
        return [
            [one.payload.decode() for one in batch]
            async for batch in channel.consume_batches(end="tail")
            if batch[0].position in own
        ]
