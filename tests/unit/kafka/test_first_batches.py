"""A producer's first batch is not overtaken, even if it went to another leader [C770].

librdkafka takes the success of a later batch for that of the first, and never sends it again.
"""

import pytest
from msgspec.structs import replace
from tests.unit.streaming.node.test_kafka import new_batch, one_partition

from woodpecker.kafka.batches import Connection
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.offsets import SEQUENCES
from woodpecker.testing.virtual import on_virtual_time

RETRY = Error.LEADER_NOT_AVAILABLE


async def answers(partition, connection, *sequences):
    """Send the batches without waiting, and return the offset or the error of each."""
    found = []
    batches = [new_batch(b"v", producer=7, sequence=sequence) for sequence in sequences]
    for outcome in [partition.produce(batch, connection) for batch in batches]:
        try:
            found.append(await outcome)
        except KafkaRefusal as refusal:
            found.append(refusal.reason)
    return found


@pytest.mark.parametrize(
    "bursts",
    [
        pytest.param([([1, 2], [RETRY, RETRY]), ([0, 1, 2], [0, 1, 2])], id="a late first batch"),
        pytest.param([([1, 0], [RETRY, 0]), ([1], [1])], id="the first right behind the second"),
        pytest.param([([8, 9], [RETRY, RETRY]), ([8, 9], [0, 1])], id="a forgotten producer"),
        pytest.param(
            [([9], [RETRY]), ([8, 9], [RETRY, RETRY]), ([8, 9], [0, 1])],
            id="a forgotten producer with a late batch",
        ),
        pytest.param(
            [([SEQUENCES - 1, 0], [RETRY, RETRY]), ([SEQUENCES - 1, 0], [0, 1])],
            id="where the numbers wrap around",
        ),
    ],
)
@on_virtual_time
async def test_a_session_begins_with_the_oldest_batch(bursts):
    async with one_partition() as (_, _, partition):
        connection = Connection()
        for sequences, expected in bursts:
            assert await answers(partition, connection, *sequences) == expected


@on_virtual_time
async def test_no_batch_waits_for_one_that_was_refused_for_good():
    async with one_partition() as (_, _, partition):
        connection = Connection()
        too_new = replace(new_batch(b"v", producer=7, sequence=8), newest_ms=1 << 60)
        for reason in (RETRY, Error.INVALID_TIMESTAMP):
            with pytest.raises(KafkaRefusal) as refused:
                await partition.produce(too_new, connection)
            assert refused.value.reason is reason
        assert [await answers(partition, connection, 9) for _ in range(2)] == [[RETRY], [0]]
