"""What a native consumer with an end fetches from the archive, wherever in a block that end is."""

import asyncio
import random

import pytest
from benchmarks.large_slice.life import MESSAGE_BYTES, MOST_FETCHED_BYTES
from tests.unit.kafka.service_kit import service_on
from tests.unit.kafka.test_reading_ahead import Reads

import woodpecker as wp
from woodpecker.bench.distant.model import run_model
from woodpecker.streaming.node.read import indexes


def fetched_by(spans, messages, monkeypatch):
    """Read each range of messages with every kind of end, and return the bytes of each read."""
    chance = random.Random(0)
    payloads = [chance.randbytes(MESSAGE_BYTES) for _ in range(messages)]
    positions, fetched = [], []

    async def whole(bucket):
        async with bucket.connect(background=False) as store, service_on(store) as service:
            channel = await service.native.create_channel("bulk")
            async with channel.producer() as producer:
                for number, payload in enumerate(payloads):
                    positions.append(await producer.send(payload))
                    # With other records before its end, a reader must look into the next block.
                    if any(number == span[-1] for span in spans):
                        await service.native.create_channel(f"other{number}", partitions=4)
            await asyncio.sleep(600)
            reads = Reads(monkeypatch, service)
            slices = service.node.leader_of(channel.partition(0)._info.pchannel).slices
            for span in spans:
                start, last, following = (positions[at] for at in (span[0], span[-1], span.stop))
                assert following.seq > last.seq + 1
                for end in (last.after(), following, wp.streaming.Tick(following.tick)):
                    slices.evict(slices.size_bytes)
                    before = reads.size_bytes
                    found = [bytes(one.payload) async for one in channel.consume(start, end=end)]
                    assert found == payloads[span.start : span.stop]
                    await asyncio.sleep(1)
                    fetched.append(reads.size_bytes - before)

    run_model(whole)
    return fetched


@pytest.mark.slow
def test_one_message_fetches_at_most_2_mb(monkeypatch):
    fetched = fetched_by([range(at, at + 1) for at in range(59)], 60, monkeypatch)
    assert MESSAGE_BYTES < min(fetched) <= max(fetched) <= MOST_FETCHED_BYTES


@pytest.mark.parametrize("rows", [pytest.param(indexes.ROWS, marks=pytest.mark.slow), 4])
def test_a_long_read_passes_its_end_by_at_most_one_request(rows, monkeypatch):
    monkeypatch.setattr(indexes, "ROWS", rows)
    count = (12 << 20) // MESSAGE_BYTES
    fetched = fetched_by([range(at, at + count) for at in (0, 7, count)], 3 * count, monkeypatch)
    assert count * MESSAGE_BYTES < min(fetched) <= max(fetched) <= (14 << 20) + MOST_FETCHED_BYTES
