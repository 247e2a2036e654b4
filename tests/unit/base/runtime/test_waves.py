"""A pool keeps a bounded number of items running, and stops at an error."""

import asyncio

import pytest

from woodpecker.base.runtime.waves import in_pool
from woodpecker.testing.virtual import on_virtual_time


@on_virtual_time
async def test_a_slow_item_delays_no_other_and_results_keep_their_order():
    now = asyncio.get_running_loop().time
    begin = now()

    async def work(seconds):
        await asyncio.sleep(seconds)
        return round(now() - begin)

    assert await in_pool(work, [10, 1, 1, 1], 2) == [10, 1, 2, 3]
    assert await in_pool(work, [], 2) == []


@on_virtual_time
async def test_after_an_error_running_items_end_and_no_other_begins():
    ended = []

    async def work(seconds):
        await asyncio.sleep(seconds)
        if seconds == 1:
            raise KeyError(seconds)
        ended.append(seconds)

    with pytest.raises(KeyError):
        await in_pool(work, [5, 1, 2, 3], 2)
    assert ended == [5]
