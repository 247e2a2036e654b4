"""What a connection has looked up for its Produce requests holds only until it changes.

Each change is also made with a bug that keeps the earlier result, which the same check must notice.
"""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.test_fetch import change_rules, reader_with_a_key

from woodpecker.kafka.api.produce import ProduceHandler
from woodpecker.kafka.backend.lookup import LedPartitions
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.topics_api import DeleteTopicsRequest
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.core.access import users
from woodpecker.testing.virtual import on_virtual_time


async def warm(client):
    for _ in range(3):
        assert not (await client.produce("t", batch(b"before"))).error_code
    return client


async def warm_producer(service):
    await service.connect().create("t")
    return await warm(service.connect())


async def revoking_the_permission(service):
    _, client, grants = await reader_with_a_key(service)
    await warm(client)
    await change_rules(service, lambda old: users.revoked(old, "shop", grants[1:]))
    # Other clients go on using the partition, so it is known again before this one writes.
    await service.context.partitions.open("t", 0)
    return (await client.produce("t", batch(b"x"))).error_code == Error.TOPIC_AUTHORIZATION_FAILED


async def lowering_the_size_limit(service):
    client = await warm_producer(service)
    await service.connect().alter("t", {"max.message.bytes": "200"})
    return (await client.produce("t", batch(bytes(300)))).error_code == Error.MESSAGE_TOO_LARGE


async def turning_compaction_on(service):
    client = await warm_producer(service)
    await service.connect().alter("t", {"cleanup.policy": "compact"})
    keyless = pack([Record(0, 1_000, None, b"x")], base_offset=0)
    return (await client.produce("t", keyless)).error_code == Error.INVALID_RECORD


async def setting_a_quota(service):
    client = await warm_producer(service)
    await service.set_quota("t", bytes_s=100)
    began = asyncio.get_running_loop().time()
    for _ in range(3):
        await client.produce("t", batch(bytes(1_000)))
    return asyncio.get_running_loop().time() - began > 5


async def creating_the_topic_anew(service):
    client, admin = await warm_producer(service), service.connect()
    await admin.ask(DeleteTopicsRequest(topic_names=["t"], timeout_ms=1_000))
    await admin.create("t")
    found = await client.produce("t", batch(b"x"))
    return (found.error_code, found.base_offset) == (0, 0)


KEEPS_PERMISSIONS, KEEPS_PARTITIONS = (
    (ProduceHandler, "begin_turn"),
    (LedPartitions, "_forget_open"),
)


@pytest.mark.parametrize("has_bug", [False, True])
@pytest.mark.parametrize(
    ("change", "bug"),
    [
        (revoking_the_permission, KEEPS_PERMISSIONS),
        (lowering_the_size_limit, KEEPS_PARTITIONS),
        (turning_compaction_on, KEEPS_PARTITIONS),
        (setting_a_quota, KEEPS_PARTITIONS),
        (creating_the_topic_anew, KEEPS_PARTITIONS),
    ],
)
@on_virtual_time
async def test_a_change_applies_to_the_very_next_request(change, bug, has_bug, monkeypatch):
    if has_bug:
        monkeypatch.setattr(*bug, lambda _: None)
    async with a_service() as service:
        assert await change(service) is not has_bug
