"""What one archived message costs a native consumer, at each place within a block."""

import asyncio
import random

import pytest
from tests.costs.large_slice.life import MESSAGE_BYTES, MOST_FETCHED_BYTES
from tests.unit.kafka.service_kit import service_on
from tests.unit.kafka.test_reading_ahead import Reads

from woodpecker.bench.distant.model import run_model


class FetchedTooMuch(AssertionError):
    """Keeps the expected failure apart from a wrong result."""


# If other records lie between a block's last message and the end, the server must look into the next
# block, and a second block starts the read-ahead. The scenario ``life`` meets this by chance.
READS_PAST_THE_END = pytest.mark.xfail(
    raises=FetchedTooMuch, reason="the read-ahead does not know the consumer's end"
)


@pytest.mark.slow
@pytest.mark.parametrize(
    "ends", ["after_it", pytest.param("at_the_next", marks=READS_PAST_THE_END)]
)
def test_one_message_fetches_at_most_2_mb(ends, monkeypatch):
    chance = random.Random(0)
    payloads = [chance.randbytes(MESSAGE_BYTES) for _ in range(60)]
    positions, fetched = [], []

    async def whole(bucket):
        async with bucket.connect(background=False) as store, service_on(store) as service:
            channel = await service.native.create_channel("bulk")
            async with channel.producer() as producer:
                for number, payload in enumerate(payloads):
                    positions.append(await producer.send(payload))
                    # This puts a record between any two messages, whichever log they are in.
                    await service.native.create_channel(f"other{number}", partitions=4)
            await asyncio.sleep(600)
            reads = Reads(monkeypatch, service)
            slices = service.node.leader_of(channel.partition(0)._info.pchannel).slices
            for payload, start, following in zip(payloads, positions, positions[1:], strict=False):
                assert following.seq > start.seq + 1
                slices.evict(slices.size_bytes)
                end, before = start.after() if ends == "after_it" else following, reads.size_bytes
                found = [bytes(one.payload) async for one in channel.consume(start, end=end)]
                assert found == [payload]
                await asyncio.sleep(1)
                fetched.append(reads.size_bytes - before)

    run_model(whole)
    assert min(fetched) > MESSAGE_BYTES
    if max(fetched) > MOST_FETCHED_BYTES:
        raise FetchedTooMuch(fetched)
