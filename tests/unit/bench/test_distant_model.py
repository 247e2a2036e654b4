"""The model of a distant bucket takes the time it describes, and the product runs on it."""

import asyncio
import os
from statistics import median

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import run_model


async def _timed(request):
    loop = asyncio.get_running_loop()
    begin = loop.time()
    await request
    return loop.time() - begin


def test_requests_take_their_latency_and_their_transfer():
    async def work(bucket):
        puts = [await _timed(bucket.create(f"k{n}", b"x")) for n in range(200)]
        gets = [await _timed(bucket.get(f"k{n}")) for n in range(200)]
        large = await _timed(bucket.create("large", bytes(8_000_000)))
        return median(puts), median(gets), large, bucket.traffic()

    put_s, get_s, _, traffic = first = run_model(work, Distance(put_ms=60))
    assert (round(put_s, 2), round(get_s * 2, 2)) == (0.06, 0.05)
    assert traffic.requests == {"put": 201, "get": 200}
    assert traffic.bytes == {"put": 8_000_200, "get": 200}
    assert run_model(work, Distance(put_ms=60)) == first
    assert round(run_model(work, Distance(sigma=0))[2], 3) == 0.2


def test_requests_share_a_slow_link():
    async def work(bucket):
        puts = (bucket.create(f"k{n}", bytes(1_000_000)) for n in range(10))
        return await _timed(asyncio.gather(*puts))

    assert round(run_model(work, Distance(sigma=0), link_mb_s=10), 2) == 1.1


def test_a_streamed_object_is_billed_by_parts_and_reads_back_at_any_range():
    data = os.urandom(1 << 20) * 20

    async def parts():
        for start in range(0, len(data), 3_000_001):
            yield data[start : start + 3_000_001]

    async def work(bucket):
        assert await bucket.write_stream("k", parts()) == len(data)
        assert bucket.traffic().requests == {"put": 5}
        assert (await bucket.get("k", start=1_000_000, length=3_000_000))[0] == data[
            10**6 : 4 * 10**6
        ]
        assert (await bucket.get("k", start=-5))[0] == data[-5:]

    run_model(work)


def test_one_client_reads_what_another_wrote():
    async def work(bucket):
        async with bucket.connect() as one, bucket.connect() as other:
            log = await one.create_log("orders")
            async with await log.open_writer() as writer:
                await writer.append_many([b"a", b"b"])
            return [entry.payload async for entry in (await other.open_log("orders")).read()]

    assert run_model(work) == [b"a", b"b"]
