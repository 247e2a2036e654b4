"""A log on a distant bucket, on virtual time: window, memory, segments, sealing, reading, takeover."""

import asyncio
import sys
from contextlib import suppress
from statistics import mean, median

import pytest
from tests.kit.loads.flood import acknowledged_mb_s, flooding
from tests.tiers import first_in_ci

from woodpecker.base.host.memory import WINDOWS
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import run_model
from woodpecker.errors import Fenced
from woodpecker.log.rules.window import MOST_WRITING_SLOTS, USUAL_SLOTS
from woodpecker.log.upkeep.sealing import seal_log
from woodpecker.log.write.writer import growth_of

MIB = 1 << 20
ENTRY = bytes(MIB // 2)
STEADY = Distance(sigma=0)


@pytest.fixture(autouse=True)
def _budget(monkeypatch):
    monkeypatch.setattr(WINDOWS, "limit_bytes", 1 << 30)
    WINDOWS.forget()


def slots_of(writer):
    return writer._committer.chain.current.slots


async def new_writer(client, name="log", **options):
    return await (await client.create_log(name, **options)).open_writer()


@pytest.mark.deep
def test_the_window_the_queue_and_the_segment_grow_and_the_memory_comes_back():
    async def work(bucket):
        async with bucket.connect(background=False) as client:
            async with await new_writer(client) as writer:
                async with flooding(writer, [ENTRY]):
                    # Each slow request narrows the window a little, so no single moment will do.
                    async with asyncio.timeout(3):
                        while growth_of(writer).extra_bytes < 352 * MIB:
                            await asyncio.sleep(0.01)
                    assert slots_of(writer) == MOST_WRITING_SLOTS
                    assert WINDOWS.lent_bytes == growth_of(writer).extra_bytes == 352 * MIB
                    assert await acknowledged_mb_s(writer, len(ENTRY), 0.5) > 800
                await writer.flush()
                assert WINDOWS.lent_bytes == 0
                assert writer._queue.max_bytes == 64 * MIB
            [segment] = (await client.environment.catalog.read("log")).segments
            assert segment.bytes > 512 * MIB

    run_model(work)


@pytest.mark.deep
def test_a_log_that_is_rewritten_leaves_memory_for_the_rewrite():
    async def work(bucket):
        async with bucket.connect(background=False) as client:
            writer = await new_writer(client, sealing="rewrite")
            async with writer, flooding(writer, [ENTRY]):
                await asyncio.sleep(1.5)
                return WINDOWS.lent_bytes

    assert run_model(work) == 224 * MIB


def test_sizes_that_the_user_has_chosen_stay():
    async def work(bucket):
        async with bucket.connect(background=False) as client:
            writer = await new_writer(client, queue_max_bytes=48 * MIB, segment_max_bytes=100 * MIB)
            async with writer, flooding(writer, [ENTRY]):
                for _ in range(200):
                    await asyncio.sleep(0.01)
                    assert writer._queue.taken_bytes <= 48 * MIB
            segments = (await client.environment.catalog.read("log")).segments
            assert len(segments) > 2
            assert max(segment.bytes for segment in segments) < 150 * MIB

    run_model(work)


@pytest.mark.deep
def test_two_writers_share_a_small_budget_and_no_waiting_append_is_refused():
    async def append(writer):
        for _ in range(3):
            await writer.append_many([ENTRY] * 2)

    async def work(bucket):
        WINDOWS.limit_bytes = 40 * MIB
        async with bucket.connect(background=False) as client:
            one, other = await new_writer(client, "one"), await new_writer(client, "other")
            async with one, other:
                first = asyncio.gather(*(append(one) for _ in range(200)))
                # How fast the window grows depends on the order of timers that are due together.
                while growth_of(one).extra_bytes < 40 * MIB:
                    assert not first.done()
                    await asyncio.sleep(0.1)
                async with flooding(other, [ENTRY]):
                    shares = set()
                    while not first.done():
                        await asyncio.sleep(0.01)
                        assert WINDOWS.lent_bytes <= 40 * MIB
                        shares.add((growth_of(one).extra_bytes, growth_of(other).extra_bytes))
                await first
                assert (20 * MIB, 20 * MIB) in shares

    run_model(work, STEADY)


def test_a_block_in_flight_does_not_hold_its_payloads():
    async def work(bucket):
        async with bucket.connect(background=False) as client, await new_writer(client) as writer:
            await writer.append(b"opens the segment")
            payload = bytes(1000)
            references = sys.getrefcount(payload)
            future = writer.submit(payload)
            await asyncio.sleep(0.01)
            assert not future.done()
            assert sys.getrefcount(payload) == references

    run_model(work)


@pytest.mark.deep
@pytest.mark.parametrize(("link_mb_s", "most_slots"), [(2, 3), (10, USUAL_SLOTS), (50, 12)])
def test_on_a_slow_link_the_window_stays_narrow_and_the_link_full(link_mb_s, most_slots):
    async def work(bucket):
        async with bucket.connect(background=False) as client:
            writer = await new_writer(client)
            async with writer, flooding(writer, [ENTRY]):
                await asyncio.sleep(40 / link_mb_s + 2)
                rates, widths = [], []
                for _ in range(10):
                    rates.append(await acknowledged_mb_s(writer, len(ENTRY), 14 / link_mb_s))
                    widths.append(slots_of(writer))
                return mean(rates), median(widths)

    mb_s, slots = run_model(work, link_mb_s=link_mb_s)
    assert slots <= most_slots
    assert mb_s > 0.8 * link_mb_s


@pytest.mark.deep
@pytest.mark.parametrize("distance", [STEADY, Distance(seed=1)], ids=["steady", "varying"])
def test_a_writer_with_a_wide_window_is_taken_over_in_few_requests(distance):
    async def work(bucket):
        loop = asyncio.get_running_loop()
        async with bucket.connect(background=False) as old, bucket.connect() as new:
            writer = await new_writer(old)
            log = await new.open_log("log")
            async with flooding(writer, [ENTRY]):
                await asyncio.sleep(1)
                begin = loop.time()
                async with await log.open_writer() as successor:
                    assert loop.time() - begin < 3
                    with suppress(Fenced):
                        await writer.close()
                    assert successor.next_seq >= writer.visible > 0
            assert growth_of(writer).extra_bytes == 0

    run_model(work, distance)


@pytest.mark.deep
@pytest.mark.parametrize("sealing", first_in_ci(1, ["auto", "rewrite"]))
def test_sealing_and_reading_go_as_wide_as_the_writer_also_across_segments(sealing):
    async def work(bucket):
        loop = asyncio.get_running_loop()
        async with bucket.connect(background=False) as client:
            options = {"segment_max_bytes": 200 * MIB, "queue_max_bytes": 300 * MIB}
            async with await new_writer(client, sealing=sealing, **options) as writer:
                await asyncio.gather(*(writer.append(ENTRY) for _ in range(1400)))
            begin = loop.time()
            assert await seal_log(client.environment, "log") >= 3
            sealed_s, begin = loop.time() - begin, loop.time()
            log = await client.open_log("log")
            assert sum([len(batch) async for batch in log.read_batches()]) == 1400
            assert WINDOWS.lent_bytes == 0
            return sealed_s, loop.time() - begin

    sealed_s, read_s = run_model(work, STEADY)
    # With fixed windows of 32 MiB, sealing takes 22 s and reading 2.6 s.
    assert sealed_s < 8
    assert read_s < 1


@pytest.mark.deep
def test_a_slow_reader_borrows_nothing():
    async def work(bucket):
        async with bucket.connect(background=False) as client:
            async with await new_writer(client) as writer:
                await asyncio.gather(*(writer.append(ENTRY) for _ in range(300)))
            lent = []
            async for _ in (await client.open_log("log")).read_batches():
                await asyncio.sleep(0.1)
                lent.append(WINDOWS.lent_bytes)
            return lent

    lent = run_model(work)
    assert max(lent) <= 8 * MIB
    assert lent[-10:] == [0] * 10


def lone_appends(distance):
    async def work(bucket):
        loop, latencies = asyncio.get_running_loop(), []
        async with bucket.connect(background=False) as client:
            async with await new_writer(client) as writer:
                await writer.append(b"first")
                before = bucket.traffic()
                for number in range(1000):
                    begin = loop.time()
                    await writer.append(b"%d" % number)
                    latencies.append(loop.time() - begin)
                puts = (bucket.traffic() - before).requests["put"]
            entries = [entry.payload async for entry in (await client.open_log("log")).read(1)]
            assert entries == [b"%d" % number for number in range(1000)]
        return sorted(latencies[100:]), puts

    return run_model(work, distance)


@pytest.mark.deep
def test_hedges_hide_stragglers():
    latencies, puts = lone_appends(Distance(put_ms=60, straggler_share=0.01))
    assert latencies[-3] < 0.3
    assert 1005 < puts <= 1020


@pytest.mark.deep
def test_hedges_are_bounded_when_many_requests_are_slow():
    _, puts = lone_appends(Distance(put_ms=60, straggler_share=0.3))
    assert 1010 < puts <= 1020
