"""A topic in mode file is never promised, or reported to have, more than its one copy."""

import pytest
from tests.unit.kafka.service_kit import a_service, service_on

from woodpecker.app.client import connect
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.topics_api import MetadataRequest
from woodpecker.testing.virtual import on_virtual_time

TWO_IN_SYNC = {"min.insync.replicas": "2"}


@pytest.fixture
async def service(tmp_path):
    async with connect(tmp_path, background=False) as store, service_on(store) as service:
        yield service


async def replicas_and_in_sync(client):
    [topic] = (await client.ask(MetadataRequest(topics=None))).topics
    return len(topic.partitions[0].replica_nodes), len(topic.partitions[0].isr_nodes)


async def test_several_copies_are_refused(service):
    client = service.connect()
    for is_dry in (True, False):
        refused = await client.create("t", TWO_IN_SYNC, factor=3, validate_only=is_dry)
        assert refused.error_code == Error.INVALID_REPLICATION_FACTOR
        assert "one disk" in refused.error_message
        refused = await client.create("t", TWO_IN_SYNC, validate_only=is_dry)
        assert refused.error_code == Error.INVALID_CONFIG
    assert not (await client.create("t", {"min.insync.replicas": "1"})).error_code
    assert (await client.alter("t", TWO_IN_SYNC)).error_code == Error.INVALID_CONFIG


async def test_a_topic_that_already_declares_three_keeps_working_with_one_in_sync(service):
    client = service.connect()
    await service.context.topics.create("t", 1, TWO_IN_SYNC, 3)
    assert await replicas_and_in_sync(client) == (3, 1)
    assert (await client.create("t", factor=3)).error_code == Error.TOPIC_ALREADY_EXISTS
    assert not (await client.alter("t", TWO_IN_SYNC | {"retention.ms": "5000"})).error_code


@on_virtual_time
async def test_a_store_that_keeps_the_copies_itself_accepts_them():
    async with a_service() as service:
        client = service.connect()
        assert not (await client.create("t", TWO_IN_SYNC, factor=3)).error_code
        assert await replicas_and_in_sync(client) == (3, 3)
