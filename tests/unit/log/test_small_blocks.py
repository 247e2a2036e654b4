"""The small blocks of a closed segment are fetched many at once, which changes nothing that is read."""

import random

import pytest

from woodpecker.bench.distant.model import run_model
from woodpecker.log.segments.object import reader


@pytest.mark.parametrize("large_at", [None, 0, 17, 39])
def test_a_large_block_among_small_ones_is_read_whole_and_in_its_place(large_at):
    rng = random.Random(1)
    sizes = [reader.SMALL_BLOCK_BYTES + 1 if at == large_at else 100 for at in range(40)]
    written = [rng.randbytes(size) for size in sizes]

    async def work(bucket):
        async with bucket.connect(background=False) as store:
            log = await store.create_log("slow")
            async with await log.open_writer() as writer:
                for payload in written:
                    await writer.append(payload)
        async with bucket.connect(background=False) as store:
            log = await store.open_log("slow")
            for first in (0, 17, 18):
                assert [entry.payload async for entry in log.read(first)] == written[first:]

    run_model(work)
