"""A request of KafkaJS is never half refused for the sake of an unknown session [C772].

The client would give the sequence numbers of the written half to other messages.
"""

import asyncio
import struct
from functools import partial

import pytest
from crc32c import crc32c
from tests.unit.kafka.service_kit import a_service, batch

from woodpecker.kafka.wire import records_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.core.batch_meta import TableLimits
from woodpecker.streaming.node import leader
from woodpecker.testing.virtual import on_virtual_time

OK, RETRY = Error.NONE, Error.LEADER_NOT_AVAILABLE
KAFKAJS, NEWER = 7, 9  # versions of Produce
FORGET_S = 5


def request(sequences, value=b"v"):
    """Has one batch for each partition whose sequence number is not None."""
    parts = []
    for index, sequence in enumerate(sequences):
        if sequence is not None:
            data = bytearray(batch(value))
            struct.pack_into(">qhi", data, 43, 7, 0, sequence)
            struct.pack_into(">I", data, 17, crc32c(bytes(data[21:])))
            parts.append(records_api.ProducePartition(index=index, records=bytes(data)))
    topics = [records_api.ProduceTopic(name="t", partition_data=parts)]
    return records_api.ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=topics)


def errors_in(response):
    return [one.error_code for one in response.responses[0].partition_responses]


async def errors(client, *sequences, value=b"v", version=KAFKAJS):
    return errors_in(await client.ask(request(sequences, value), version))


async def with_topic(service, partitions):
    """Return a connection. All partitions are in one log, and evict each other's sessions."""
    await service.native.create_channel("t", partitions=partitions)
    return service.connect()


@pytest.fixture
def forgets_soon(monkeypatch):
    limits = partial(TableLimits, session_forget_us=FORGET_S * 1_000_000)
    monkeypatch.setattr(leader, "TableLimits", limits)


@pytest.mark.parametrize("is_first_request", [True, False])
@on_virtual_time
async def test_the_next_call_may_take_the_numbers_of_a_refused_one(is_first_request):
    async with a_service() as service:
        client = await with_topic(service, 3)
        assert await errors(client, 0, value=b"first") == [OK]
        # A connection's first request waits for its permissions, and so takes another path.
        if is_first_request:
            client = service.connect()
        else:
            for index in range(3):
                await service.context.partitions.open("t", index)
        assert await errors(client, 1, 5, 8, value=b"refused") == [RETRY] * 3
        assert await errors(client, 1, 5, 8, value=b"next") == [OK] * 3
        assert await errors(client, 2, 6, 9, value=b"refused") == [OK] * 3
        assert await service.values("t", 0) == [b"first", b"next", b"refused"]
        assert await service.values("t", 2) == [b"next", b"refused"]


@on_virtual_time
async def test_the_known_partitions_of_a_newer_client_go_on():
    async with a_service() as service:
        client = await with_topic(service, 2)
        assert await errors(client, 0, version=NEWER) == [OK]
        assert await errors(client, 1, 5, version=NEWER) == [OK, RETRY]


@on_virtual_time
async def test_a_request_right_behind_the_first_one_is_not_refused():
    async with a_service() as service:
        client = await with_topic(service, 2)
        for index in range(2):
            await client.produce("t", batch(b"opens"), index)
        client.send_bytes(b"".join(client.frame(request([n, n]), KAFKAJS) for n in range(3)))
        for _ in range(3):
            assert errors_in(await client.answer(records_api.ProduceRequest, KAFKAJS)) == [OK, OK]


@pytest.mark.usefixtures("forgets_soon")
@on_virtual_time
async def test_a_request_that_evicts_its_own_session_is_written_whole():
    async with a_service() as service:
        client = await with_topic(service, 2)
        assert await errors(client, None, 0) == [OK]
        await asyncio.sleep(FORGET_S + 1)
        assert await errors(client, 0, 1) == [OK, OK]


@pytest.mark.usefixtures("forgets_soon")
@on_virtual_time
async def test_no_batch_waits_for_one_that_was_answered_as_a_repeat():
    async with a_service() as service:
        client, other = await with_topic(service, 2), service.connect()
        assert await errors(client, 5) == [RETRY]
        assert [await errors(other, 5) for _ in range(2)] == [[RETRY], [OK]]
        assert await errors(client, 5) == [OK]
        await asyncio.sleep(FORGET_S + 1)
        assert await errors(other, None, 0) == [OK]
        assert [await errors(client, 6) for _ in range(2)] == [[RETRY], [OK]]
