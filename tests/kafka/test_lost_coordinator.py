"""librdkafka finishes a transaction whose group had no coordinator for a long time."""

import asyncio
from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

import woodpecker as wp
from woodpecker.base.host.ports import free_port
from woodpecker.kafka.backend.groups import LedGroups
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming import Standalone

pytestmark = pytest.mark.slow

# The client has used up its lookups by then, also those after it was first disconnected.
OUTAGE_S, PATIENCE_S = 60, 120


def transact(broker):
    options = {"bootstrap.servers": broker}
    producer = Producer(options | {"transactional.id": "shop", "transaction.timeout.ms": 300_000})
    with closing(Consumer({"group.id": "paid"})) as group:
        membership = group.consumer_group_metadata()
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    producer.send_offsets_to_transaction([TopicPartition("t", 0, 7)], membership, PATIENCE_S)
    producer.commit_transaction(PATIENCE_S)
    with closing(Consumer(options | {"group.id": "paid"})) as group:
        return group.committed([TopicPartition("t", 0)], PATIENCE_S)[0].offset


async def test_a_transaction_ends_once_its_group_has_a_coordinator_again(tmp_path, monkeypatch):
    find, port = LedGroups.coordinator, free_port()

    async def all_but_paid(self, name):
        if name == "paid":
            raise KafkaRefusal(Error.LEADER_NOT_AVAILABLE, "its log has no leader")
        return await find(self, name)

    async with (
        wp.connect(f"file://{tmp_path}") as logs,
        Standalone(logs, kafka_port=port) as service,
        service.connect() as client,
    ):
        await client.create_channel("t")
        with monkeypatch.context() as patch:
            patch.setattr(LedGroups, "coordinator", all_but_paid)
            running = asyncio.ensure_future(asyncio.to_thread(transact, f"127.0.0.1:{port}"))
            await asyncio.sleep(OUTAGE_S)
        assert not running.done()
        assert await asyncio.wait_for(running, PATIENCE_S) == 7
