"""A sink returns once the table has all messages of a finished channel."""

import asyncio


async def test_a_sink_commits_the_last_rows_and_returns(shop):
    await shop.send_numbers(3)
    async with shop.copying(commit_after_s=3_600) as sink:
        await shop.wait_for(lambda: shop.catalog.table_exists("shop.orders"))
        await shop.send_numbers(2)
        assert not sink.done()
        await shop.channel.finish()
        assert (await asyncio.wait_for(sink, 60)).rows == 5
    shop.assert_complete()
    assert (await shop.copy(once=False)).rows == 0
