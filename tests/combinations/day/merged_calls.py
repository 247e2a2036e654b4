"""The value "merged" of the choice "calls"."""

from __future__ import annotations

import asyncio

from tests.combinations.day.clients.base import TIMEOUT_S, Client
from tests.combinations.day.feature import Feature
from tests.combinations.day.topics import TOPIC

import woodpecker as wp

CALLS = 20  # a producer has 16 batches in flight


class MergedCalls(Feature):
    """Calls share a batch of the topic, which the rest of the day reads, resets and restores."""

    def disturb(self, day):
        messages = [(day.keys[0], f"bulk {number}") for number in range(CALLS)]
        lists = asyncio.run(_send_and_read(Client(day.service, day.user), messages))
        assert [text for some in lists for text in some] == [text for _, text in messages]
        assert len(lists) < CALLS, "no calls were merged"
        day.sent[TOPIC] += messages
        for position in day.positions:
            position.unread += messages


async def _send_and_read(driver, messages):
    addresses, settings = driver.addresses("channels"), driver.login.settings
    async with wp.streaming.connect(addresses, timeout_s=TIMEOUT_S, **settings) as client:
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
