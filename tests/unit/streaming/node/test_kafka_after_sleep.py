"""Kafka's producers do not retry a refused timestamp, so a right one is accepted before ticks catch up."""

import pytest
from msgspec.structs import replace
from tests.unit.streaming.node.test_kafka import new_batch, one_partition

from woodpecker.kafka.batches import Connection
from woodpecker.kafka.wire.errors import KafkaRefusal
from woodpecker.testing.virtual import on_virtual_time

HOUR_MS = 3_600_000


@on_virtual_time
async def test_a_record_with_the_time_of_the_wall_clock_is_accepted_right_after_a_jump():
    async with one_partition() as (_, member, partition):
        member.site.runtime.clock_jump_us = 8 * HOUR_MS * 1000
        now_ms = member.site.runtime.now_us() // 1000
        await partition.produce(replace(new_batch(b"morning"), newest_ms=now_ms), Connection())
        assert partition.end == 1
        with pytest.raises(KafkaRefusal, match="ahead"):
            await partition.produce(
                replace(new_batch(b"later"), newest_ms=now_ms + 2 * HOUR_MS), Connection()
            )
