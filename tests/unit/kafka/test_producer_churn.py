"""Programs that restart often take a new producer id each time, and must not lock others out."""

from __future__ import annotations

import pytest
from tests.unit.streaming.node.test_kafka import new_batch, one_partition

from woodpecker.kafka.ports import Connection, KafkaRefusal
from woodpecker.streaming.codec.checkpoint import decode_checkpoint, encode_checkpoint
from woodpecker.testing.virtual import on_virtual_time


def first_batch(partition, producer):
    return partition.produce(new_batch(b"v", producer=producer), Connection())


@on_virtual_time
async def test_recent_producers_may_exceed_the_table_and_their_retries_are_recognised():
    async with one_partition(sessions_per_pchannel=10) as (_, _, partition):
        for _ in range(2):
            assert [await first_batch(partition, one) for one in range(40)] == list(range(40))
        fold = partition._leader.sequencer.fold
        assert decode_checkpoint(encode_checkpoint(fold)) == fold


@on_virtual_time
async def test_the_hard_limit_is_logged_once_and_ends_when_producers_are_no_longer_recent(caplog):
    async with one_partition(sessions_per_pchannel=10) as (_, _, partition):
        for producer in range(40):
            await first_batch(partition, producer)
        for producer in (40, 41):
            with pytest.raises(KafkaRefusal, match="40 producers"):
                await first_batch(partition, producer)
        assert caplog.text.count("40 producers") == 1
        await partition._leader.runtime.sleep_ms(16 * 60_000)
        assert await first_batch(partition, 40) == 40
        assert len(partition._leader.sequencer.fold.kafka_sessions) == 10
