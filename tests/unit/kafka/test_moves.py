"""What clients hear while a partition or the home of a group moves."""

import struct

from tests.unit.kafka.service_kit import a_service

from woodpecker.kafka.api.produce import EARLY_MS
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.groups_api import (
    FindCoordinatorRequest,
    LeaveGroupRequest,
    LeavingMember,
)
from woodpecker.kafka.wire.records_api import ProducePartition, ProduceRequest, ProduceTopic
from woodpecker.streaming.codec.kafka_compression import crc32c
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.core.offsets import SEQUENCES
from woodpecker.testing.virtual import on_virtual_time


def elsewhere(*_):
    raise KafkaRefusal(Error.NOT_LEADER_OR_FOLLOWER, "it has moved")


async def is_silent(_node):
    return False


@on_virtual_time
async def test_who_leaves_at_a_former_home_is_sent_to_the_new_one():
    async with a_service() as service:
        client = service.connect()
        service.context.groups.log_of = elsewhere
        request = LeaveGroupRequest(group_id="g", members=[LeavingMember(member_id="m")])
        assert (await client.ask(request)).error_code == Error.NOT_COORDINATOR


@on_virtual_time
async def test_a_member_that_does_not_answer_is_named_as_no_home():
    async with a_service() as service:
        client = service.connect()
        request = FindCoordinatorRequest(key="g")
        assert (await client.ask(request)).error_code == Error.NONE
        service.answers = is_silent
        assert (await client.ask(request)).error_code == Error.COORDINATOR_NOT_AVAILABLE


async def produce(client, sequence, epoch=0):
    batch = bytearray(pack([Record(0, 0, None, b"v")], base_offset=0))
    struct.pack_into(">qhi", batch, 43, 7, epoch, sequence)
    struct.pack_into(">I", batch, 17, crc32c(batch[21:]))
    data = ProduceTopic(name="t", partition_data=[ProducePartition(index=0, records=batch)])
    answer = await client.ask(ProduceRequest(acks=-1, timeout_ms=1000, topic_data=[data]))
    return answer.responses[0].partition_responses[0].error_code


async def send_too_early(service, *batches, written):
    """Return a connection whose batches were refused, of a producer that is at sequence ``written``.

    The partition knows the producer, because it would hold back a stranger's batches anyway [C770].
    """
    earlier, client, partitions = service.connect(), service.connect(), service.context.partitions
    await earlier.create("t")
    assert await produce(earlier, written) == Error.LEADER_NOT_AVAILABLE
    assert await produce(earlier, written) == Error.NONE
    partitions.current.clear()
    partitions.open = elsewhere
    for batch in batches:
        assert await produce(client, *batch) == Error.NOT_LEADER_OR_FOLLOWER
    del partitions.open
    return client


@on_virtual_time
async def test_no_batch_overtakes_one_that_came_before_its_partition_was_served():
    async with a_service() as service:
        client = await send_too_early(service, (5, 0), (0, 1), (1, 1), written=4)
        assert await produce(client, 2, 1) == Error.LEADER_NOT_AVAILABLE
        for sequence in range(3):
            assert await produce(client, sequence, 1) == Error.NONE


@on_virtual_time
async def test_the_order_holds_where_sequence_numbers_wrap_around():
    async with a_service() as service:
        client = await send_too_early(service, (SEQUENCES - 1, 0), written=SEQUENCES - 2)
        assert await produce(client, 0) == Error.LEADER_NOT_AVAILABLE
        for sequence in SEQUENCES - 1, 0:
            assert await produce(client, sequence) == Error.NONE


@on_virtual_time
async def test_a_retry_from_before_the_wrap_around_is_not_held_back():
    async with a_service() as service:
        client = await send_too_early(service, (0, 0), written=SEQUENCES - 2)
        assert await produce(client, SEQUENCES - 1) == Error.NONE


@on_virtual_time
async def test_a_batch_that_went_elsewhere_is_not_awaited_for_ever():
    async with a_service() as service:
        client = await send_too_early(service, (5, 0), written=899)
        await service.runtime.sleep_ms(EARLY_MS)
        assert await produce(client, 900) == Error.NONE
