"""Real clients on the broker, with a store in memory: topics, records, groups."""

import asyncio

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.groups_api import FindCoordinatorRequest


def produced(address, topic, values, **options):
    errors = []
    producer = Producer({"bootstrap.servers": address, "linger.ms": 1} | options)
    for value in values:
        producer.produce(
            topic, value, key=b"k", headers=[("n", value)],
            on_delivery=lambda error, message: errors.append(error or message.offset()),
        )  # fmt: skip
    assert producer.flush(20) == 0
    return errors


def consumed(address, topic, count, group="readers"):
    consumer = Consumer(
        {
            "bootstrap.servers": address,
            "group.id": group,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
    )
    consumer.subscribe([topic])
    messages = []
    while len(messages) < count:
        message = consumer.poll(20)
        assert message is not None
        assert message.error() is None
        messages.append(message)
    consumer.commit(asynchronous=False)
    consumer.close()
    return [(one.offset(), one.value(), one.headers()) for one in messages]


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
async def test_confluent_kafka(address, codec):
    values = [b"%d" % n for n in range(100)]
    options = {"enable.idempotence": codec != "none", "compression.type": codec}
    offsets = await asyncio.to_thread(produced, address, "orders", values, **options)
    assert offsets == list(range(100))
    read = await asyncio.to_thread(consumed, address, "orders", 100)
    assert read == [(n, value, [("n", value)]) for n, value in enumerate(values)]
    await asyncio.to_thread(produced, address, "orders", [b"more"])
    assert await asyncio.to_thread(consumed, address, "orders", 1) == [
        (100, b"more", [("n", b"more")])
    ]


@pytest.mark.integration
async def test_two_members_share_the_partitions(address):
    admin = AdminClient({"bootstrap.servers": address})
    made = admin.create_topics([NewTopic("clicks", num_partitions=4, replication_factor=3)])
    await asyncio.to_thread(made["clicks"].result)
    options = {"bootstrap_servers": address, "group_id": "share", "auto_offset_reset": "earliest"}
    async with (
        AIOKafkaConsumer("clicks", **options) as one,
        AIOKafkaConsumer("clicks", **options) as two,
        AIOKafkaProducer(bootstrap_servers=address) as producer,
    ):
        while not (len(one.assignment()) == len(two.assignment()) == 2):
            await asyncio.sleep(0.05)
        for partition in range(4):
            await producer.send_and_wait("clicks", b"%d" % partition, partition=partition)
        read = [await one.getone(), await one.getone(), await two.getone(), await two.getone()]
        assert sorted(message.value for message in read) == [b"0", b"1", b"2", b"3"]
        await two.commit()
        held = list(two.assignment())
        assert [await two.committed(partition) for partition in held] == [1, 1]
        await two.stop()
        while len(one.assignment()) < 4:
            await asyncio.sleep(0.05)


async def test_places_to_start(address):
    await asyncio.to_thread(produced, address, "t", [b"a", b"b"])
    partition = TopicPartition("t", 0)
    async with AIOKafkaConsumer(bootstrap_servers=address) as consumer:
        consumer.assign([partition])
        assert await consumer.beginning_offsets([partition]) == {partition: 0}
        assert await consumer.end_offsets([partition]) == {partition: 2}
        found = await consumer.offsets_for_times({partition: 1})
        assert found[partition].offset == 0
        found = await consumer.offsets_for_times({partition: 1 << 50})
        assert found[partition] is None
        consumer.seek(partition, 1)
        assert (await consumer.getone()).value == b"b"


async def test_who_asks_while_a_home_moves_waits(address, listening, monkeypatch):
    asked, groups = [], listening.context.groups
    find = groups.coordinator

    async def coordinator(group):
        asked.append(group)
        if len(asked) < 3:
            raise KafkaRefusal(Error.LEADER_NOT_AVAILABLE, "nobody leads it now")
        return await find(group)

    monkeypatch.setattr(groups, "coordinator", coordinator)
    host, port = address.rsplit(":", 1)
    async with KafkaClient(host, int(port)) as broker:
        answer = await broker.ask(FindCoordinatorRequest(key="readers"))
    assert (answer.error_code, answer.host, asked) == (0, host, ["readers"] * 3)


async def test_who_joins_while_a_home_moves_reads(address, listening, monkeypatch):
    await asyncio.to_thread(produced, address, "orders", [b"a", b"b"])
    reasons = [Error.REQUEST_TIMED_OUT, Error.LEADER_NOT_AVAILABLE, Error.NOT_LEADER_OR_FOLLOWER]
    groups = listening.context.groups
    stable = groups.stable

    async def moving(group):
        if reasons:
            raise KafkaRefusal(reasons.pop(), "another member leads it now")
        return await stable(group)

    monkeypatch.setattr(groups, "stable", moving)
    read = await asyncio.to_thread(consumed, address, "orders", 2)
    assert [value for _, value, _ in read] == [b"a", b"b"]
    assert not reasons
