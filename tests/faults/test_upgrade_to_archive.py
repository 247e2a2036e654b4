"""A cluster of 81fc9c8 is upgraded under load. Nothing is lost, and its history becomes cheap to read."""

from __future__ import annotations

import asyncio
import json
import os
from contextlib import AsyncExitStack
from functools import partial

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.integration.cluster_kit import command
from tests.integration.released_kit import released_env
from tests.integration.streaming_kit import Sender, judge, payloads
from tests.kafka.test_cluster import PARTITIONS, TIMEOUT_S, Sending
from tests.processes import clean_env

from woodpecker.app.streaming import connect
from woodpecker.bench.distant.catch_up import until_quiet
from woodpecker.bench.distant.proxy import delayed
from woodpecker.bench.goals.distant import NO_DISTANCE
from woodpecker.bench.servers import started
from woodpecker.testing.servers.member import ClusterMember
from woodpecker.testing.servers.process import Host, free_port

pytestmark = pytest.mark.timeout(600)

HISTORY_PARTITIONS, HISTORY_COUNT, VALUE_BYTES = 32, 256, 4096
KEYS = {"AWS_ACCESS_KEY_ID": "any", "AWS_SECRET_ACCESS_KEY": "any"}
QUICK = "archive_interval_ms=1000,archive_min_age_ms=0,checkpoint_age_ms=2000"


def write_history(address):
    admin = AdminClient({"bootstrap.servers": address})
    topics = [NewTopic("history", HISTORY_PARTITIONS, 1), NewTopic("orders", PARTITIONS, 1)]
    for created in admin.create_topics(topics).values():
        created.result(TIMEOUT_S)
    options = {"enable.idempotence": True, "batch.size": 16 << 10}
    producer = Producer({"bootstrap.servers": address} | options)
    values = [[] for _ in range(HISTORY_PARTITIONS)]
    for _ in range(HISTORY_COUNT):
        for index, own in enumerate(values):
            own.append(os.urandom(VALUE_BYTES))
            producer.produce("history", own[-1], partition=index)
    assert producer.flush(TIMEOUT_S) == 0
    return [list(enumerate(own)) for own in values]


def read(address, topic, indexes):
    """The offset and value of every record, for each of these partitions."""
    options = {"group.id": "g", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer({"bootstrap.servers": address, "auto.offset.reset": "error"} | options)
    found, unfinished = {index: [] for index in indexes}, set(indexes)
    try:
        consumer.assign([TopicPartition(topic, index, 0) for index in indexes])
        while unfinished:
            message = consumer.poll(TIMEOUT_S)
            assert message is not None
            if message.error() is None:
                found[message.partition()].append((message.offset(), message.value()))
            else:
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                unfinished.discard(message.partition())
    finally:
        consumer.close()
    return list(found.values())


async def run_command(*words):
    return await asyncio.to_thread(command, *words, env=clean_env(**KEYS))


async def end_background_reads(shell, bucket):
    """A quiet bucket is not enough, because timers start more work after a longer pause."""
    # Ten seconds after a restart, the coordinator may move some logs. Each new leader then reads
    # its log and seals the last segment.
    await shell("assignment", "policy", "--no-balance")
    describe = ("--output", "json", "channel", "describe", "history")
    async with asyncio.timeout(180):
        while True:
            found = json.loads(await shell(*describe))
            if found["archived_bytes"] == found["stored_bytes"]:
                break
            await asyncio.sleep(1)
    # Segments that a stopped member has closed would be sealed minutes later.
    await shell("log", "gc")
    await until_quiet(bucket.traffic)


async def test_the_history_of_a_released_cluster_is_archived(tmp_path):
    async with AsyncExitStack() as stack:
        place = await stack.enter_async_context(started("localbucket"))
        bucket = await stack.enter_async_context(delayed(place.storage, NO_DISTANCE))
        metadata, members, brokers = f"file://{tmp_path}/metadata", [], []
        released = released_env("81fc9c8") | KEYS
        for number in (1, 2, 3):
            host = Host(address=f"127.0.0.{number}")
            brokers.append(f"{host.address}:{free_port()}")
            options = {"host": host, "flags": ("--kafka", brokers[-1]), "env": released}
            members.append(
                ClusterMember(
                    f"m{number}", tmp_path, store=bucket.url, metadata=metadata, **options
                )
            )
            stack.push_async_callback(members[-1].kill)
        await asyncio.gather(*(member.start() for member in members))
        kafka, addresses = ",".join(brokers), [member.address for member in members]
        history = await asyncio.to_thread(write_history, kafka)
        client = await stack.enter_async_context(connect(addresses))
        channel = await client.create_channel("events")
        sender, sending = Sender(addresses, "events", "shop"), Sending(kafka)
        sending.start()
        stack.callback(sending.end)

        shell = partial(run_command, "--store", bucket.url, "--metadata", metadata)

        async def read_for_each_byte(index):
            before = await bucket.traffic()
            assert await asyncio.to_thread(read, kafka, "history", [index]) == [history[index]]
            return (await bucket.traffic() - before).bytes["get"] / (HISTORY_COUNT * VALUE_BYTES)

        for member in members:
            await sender.more(20)
            await member.stop()
            member._env = clean_env(WOODPECKER_TEST_SETTINGS=QUICK, **KEYS)
            await member.start()
        # The released version made 16 logs, so each one holds two of the history's partitions.
        assert await read_for_each_byte(0) > 1.5, "the partition shares its log"

        assert b"level 8" in await shell("cluster", "upgrade")
        await sender.more(100)
        await asyncio.to_thread(sending.end)
        await asyncio.wait_for(sender.stop(), TIMEOUT_S)
        await end_background_reads(shell, bucket)
        assert 1 <= await read_for_each_byte(1) < 1.5

        assert await asyncio.to_thread(read, kafka, "history", range(len(history))) == history
        judge(await payloads(channel), sender)
        assert not sending.failed
        orders = await asyncio.to_thread(read, kafka, "orders", range(PARTITIONS))
        assert sending.acked == {
            int(value): (index, offset) for index, own in enumerate(orders) for offset, value in own
        }
