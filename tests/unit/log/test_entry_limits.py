"""Headers of an append have a limit, which costs nothing to be told."""

import tracemalloc

import pytest

import woodpecker as wp

LIMIT_BYTES = 64 << 20


async def test_ten_times_the_headers_that_an_append_may_have() -> None:
    value = bytes(LIMIT_BYTES)
    headers = [(b"name", value)] * 10
    async with wp.connect("memory://") as client:
        log = await client.create_log("orders")
        async with await log.open_writer() as writer:
            tracemalloc.start()
            with pytest.raises(wp.InvalidRequest, match="at most 64 MiB"):
                await writer.append(b"", headers=headers)
            with pytest.raises(wp.InvalidRequest, match="at most 64 MiB"):
                await writer.append_many([wp.Entry(b"", headers=headers[:1])] * 10)
            _, most_bytes = tracemalloc.get_traced_memory()
            tracemalloc.stop()
            assert most_bytes < LIMIT_BYTES * 2
            assert await writer.append(b"paid", headers={"shop": "12"}) == 0
