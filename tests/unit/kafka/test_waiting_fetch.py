"""A Fetch that waits for ``min_bytes`` reads, counts and charges each batch once."""

import asyncio
from collections import Counter

import pytest
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.test_fetch import (
    BATCH_BYTES,
    change_rules,
    delete_records,
    errors,
    fetch,
    idle_consumer,
    reader_with_a_key,
    sizes,
    waiting,
)

from woodpecker.kafka.api import fetch as handler
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.topics_api import DeleteTopicsRequest
from woodpecker.streaming.auth.read_rates import ReadRate
from woodpecker.streaming.core.access import users
from woodpecker.streaming.node.upkeep.metrics import Counts
from woodpecker.testing.virtual import on_virtual_time

MANY_BYTES = 1 << 20


@pytest.fixture
def counted(monkeypatch):
    """How many batches were put into a response, and what the metrics and quotas were told."""
    found = Counter()

    def follow(owner, name, amounts):
        def followed(*arguments):
            found.update(amounts(*arguments))
            return real(*arguments)

        real = getattr(owner, name)
        monkeypatch.setattr(owner, name, followed)

    follow(handler, "head_with", lambda *_: {"read": 1})
    follow(Counts, "delivered", lambda _, __, count, size: {"messages": count, "bytes": size})
    follow(ReadRate, "charge", lambda _, size: {"charged": size})
    return found


async def produce(client, *indexes):
    for index in indexes:
        assert not (await client.produce("t", batch(bytes(100)), index)).error_code
        await asyncio.sleep(0.05)


@pytest.mark.parametrize("has_quota", [False, True])
@on_virtual_time
async def test_each_batch_is_read_and_counted_once(counted, has_quota):
    async with a_service() as service:
        client = await idle_consumer(service)
        if has_quota:
            await service.set_quota("t", read_bytes_s=MANY_BYTES)
        task = await waiting(client, [1, 1], min_bytes=MANY_BYTES)
        await produce(service.connect(), *[0, 0, 1] * 4)
        found, size = await task, 12 * BATCH_BYTES
        assert counted == Counter(read=12, messages=12, bytes=size, charged=size * has_quota)
        assert found == await fetch(service.connect(), [1, 1])


@pytest.mark.parametrize("limit", ["partition_max_bytes", "max_bytes"])
@on_virtual_time
async def test_the_wait_ends_with_the_batch_that_does_not_fit_and_is_not_counted(counted, limit):
    async with a_service() as service:
        client = await idle_consumer(service)
        task = await waiting(client, [1, 1], min_bytes=MANY_BYTES, **{limit: 3 * BATCH_BYTES - 1})
        await produce(service.connect(), 0, 0, 0)
        assert sizes(task.result()) == [2 * BATCH_BYTES, 0]
        assert (task.result()[0].high_watermark, counted["messages"]) == (4, 2)


@on_virtual_time
async def test_a_partition_for_which_the_response_has_no_room_is_not_counted(counted):
    async with a_service() as service:
        client = await idle_consumer(service)
        await produce(client, 0, 1)
        assert sizes(await fetch(client, [1, 1], max_bytes=BATCH_BYTES + 1)) == [BATCH_BYTES, 0]
        assert counted["messages"] == 1


@pytest.mark.parametrize(
    "error",
    [Error.OFFSET_OUT_OF_RANGE, Error.UNKNOWN_TOPIC_OR_PARTITION, Error.TOPIC_AUTHORIZATION_FAILED],
)
@on_virtual_time
async def test_batches_that_are_withdrawn_during_the_wait_cost_nothing(counted, error):
    async with a_service() as service:
        client, admin, grants = await reader_with_a_key(service)
        await change_rules(
            service, lambda old: users.granted(old, "shop", [users.make_grant("manage", "t")])
        )
        await service.set_quota("t", read_bytes_s=MANY_BYTES)
        task = await waiting(client, [1], min_bytes=MANY_BYTES)
        await produce(admin, 0, 0)
        if error is Error.OFFSET_OUT_OF_RANGE:
            await delete_records(admin, 0, 2)
        elif error is Error.UNKNOWN_TOPIC_OR_PARTITION:
            await admin.ask(DeleteTopicsRequest(topic_names=["t"], timeout_ms=1000))
        else:
            await change_rules(service, lambda old: users.revoked(old, "shop", grants[:1]))
        assert (errors(await task), sizes(await task)) == ([error], [0])
        assert counted == Counter(read=2)
