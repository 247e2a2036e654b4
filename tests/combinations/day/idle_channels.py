"""The value "conditional" of the choice "deletion"."""

import asyncio

import pytest
from tests.combinations.day.feature import Feature
from tests.combinations.day.merged_calls import _administrator, _connect

import woodpecker as wp


class Conditional(Feature):
    """One neighbour of the day's topic is deleted under a condition, and another one expires."""

    def disturb(self, day):
        asyncio.run(_delete(_administrator(day)))


async def _delete(driver):
    async with asyncio.timeout(120), _connect(driver) as client:
        await client.create_channel("idle", expire_after_s=1)
        async with (await client.create_channel("read")).producer() as producer:
            first, last = [await producer.send(text) for text in (b"hello", b"bye")]
        with pytest.raises(wp.Conflict):
            await client.delete_channel("read", unchanged_since=first)
        await client.delete_channel("read", unchanged_since=last)
        while {"idle", "read"} & set(await client.list_channels()):
            await asyncio.sleep(0.2)
