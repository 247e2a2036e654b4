"""What clients hear while a partition or the home of a group moves."""

from __future__ import annotations

import struct

from woodpecker.kafka.api import membership
from woodpecker.kafka.api import produce as producing
from woodpecker.kafka.ports import KafkaRefusal
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import (
    FindCoordinatorRequest,
    LeaveGroupRequest,
    LeavingMember,
)
from woodpecker.kafka.wire.records_api import ProducePartition, ProduceRequest, ProduceTopic
from woodpecker.streaming.codec.kafka_compression import crc32c
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.core.offsets import SEQUENCES


def elsewhere(*_):
    raise KafkaRefusal(Error.NOT_LEADER_OR_FOLLOWER, "it has moved")


async def test_who_leaves_at_a_former_home_is_sent_to_the_new_one(broker, log):
    log.log_of = elsewhere
    request = LeaveGroupRequest(group_id="g", members=[LeavingMember(member_id="m")])
    assert (await broker.ask(request)).error_code == Error.NOT_COORDINATOR


async def test_a_member_that_does_not_answer_is_named_as_no_home(broker, log, monkeypatch):
    monkeypatch.setattr(membership, "MOVE_MS", 0)
    request = FindCoordinatorRequest(key="g")
    assert (await broker.ask(request)).error_code == Error.NONE
    log.is_alive = False
    assert (await broker.ask(request)).error_code == Error.COORDINATOR_NOT_AVAILABLE


async def produce(broker, sequence, epoch=0):
    batch = bytearray(pack([Record(0, 0, None, b"v")], base_offset=0))
    struct.pack_into(">qhi", batch, 43, 7, epoch, sequence)
    struct.pack_into(">I", batch, 17, crc32c(batch[21:]))
    data = ProduceTopic(name="t", partition_data=[ProducePartition(index=0, records=batch)])
    answer = await broker.ask(ProduceRequest(acks=-1, timeout_ms=1000, topic_data=[data]))
    return answer.responses[0].partition_responses[0].error_code


async def send_too_early(broker, log, *batches):
    await log.create("t", 1, {})
    log.open = elsewhere
    for batch in batches:
        assert await produce(broker, *batch) == Error.NOT_LEADER_OR_FOLLOWER
    del log.open


async def test_no_batch_overtakes_one_that_came_before_its_partition_was_served(
    broker, log, monkeypatch
):
    monkeypatch.setattr(producing, "EARLY_MS", 600_000)
    await send_too_early(broker, log, (5, 0), (0, 1), (1, 1))
    assert await produce(broker, 2, 1) == Error.LEADER_NOT_AVAILABLE
    for sequence in range(3):
        assert await produce(broker, sequence, 1) == Error.NONE


async def test_the_order_holds_where_sequence_numbers_wrap_around(broker, log, monkeypatch):
    monkeypatch.setattr(producing, "EARLY_MS", 600_000)
    await send_too_early(broker, log, (SEQUENCES - 1, 0))
    assert await produce(broker, 0) == Error.LEADER_NOT_AVAILABLE
    for sequence in SEQUENCES - 1, 0:
        assert await produce(broker, sequence) == Error.NONE


async def test_a_retry_from_before_the_wrap_around_is_not_held_back(broker, log, monkeypatch):
    monkeypatch.setattr(producing, "EARLY_MS", 600_000)
    await send_too_early(broker, log, (0, 0))
    assert await produce(broker, SEQUENCES - 1) == Error.NONE


async def test_a_batch_that_went_elsewhere_is_not_awaited_for_ever(broker, log, monkeypatch):
    monkeypatch.setattr(producing, "EARLY_MS", 0)
    await send_too_early(broker, log, (5, 0))
    assert await produce(broker, 900) == Error.NONE
