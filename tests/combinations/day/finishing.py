"""The value "finish" of the choice "calls"."""

import asyncio

import pytest
from tests.combinations.day.feature import Feature
from tests.combinations.day.merged_calls import _administrator, _connect
from tests.combinations.day.topics import Topic
from tests.unit.streaming.test_finishing import all_readers, check_finished

import woodpecker as wp

CHAT = "chat"


class Finishing(Feature):
    """A channel is finished under its readers."""

    def disturb(self, day):
        day.shell.create(CHAT, Topic())
        asyncio.run(_finish(_administrator(day)))
        day.shell.delete(CHAT)


async def _finish(driver):
    async with _connect(driver) as client:
        channel = await client.open_channel(CHAT)
        async with channel.producer() as producer:
            first, last = [await producer.send(text) for text in (b"hello", b"bye")]
        with pytest.raises(wp.Conflict):
            await channel.finish(unchanged_since=first)
        waiting = all_readers(channel)
        await channel.finish(unchanged_since=last)
        assert await waiting == [["hello", "bye"]] * 5
        await check_finished(channel, ["hello", "bye"])
