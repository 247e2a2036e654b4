"""Starts on a stopped cluster of 81fc9c8, which had no archive. Its history becomes cheap to read."""

import asyncio
import os

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.faults.surroundings import begin_with
from tests.faults.upgrades.members import ask
from tests.kit.rig.cluster import Cluster
from tests.kit.rig.command import scenario
from tests.kit.rig.plan import PATIENCE_S

from woodpecker.bench.distant.catch_up import until_quiet
from woodpecker.bench.distant.distance import NO_DISTANCE
from woodpecker.bench.distant.proxy import delayed
from woodpecker.bench.servers import started
from woodpecker.streaming.core.features import LEVEL

PARTITIONS, COUNT, VALUE_BYTES = 32, 256, 4096
KEYS = {"AWS_ACCESS_KEY_ID": "any", "AWS_SECRET_ACCESS_KEY": "any"}
QUICK = {"archive_interval_ms": 1000, "archive_min_age_ms": 0, "checkpoint_age_ms": 2000}


def write_history(address):
    admin = AdminClient({"bootstrap.servers": address})
    admin.create_topics([NewTopic("history", PARTITIONS, 1)])["history"].result(PATIENCE_S)
    options = {"enable.idempotence": True, "batch.size": 16 << 10}
    producer = Producer({"bootstrap.servers": address} | options)
    values = [[] for _ in range(PARTITIONS)]
    for _ in range(COUNT):
        for index, own in enumerate(values):
            own.append(os.urandom(VALUE_BYTES))
            producer.produce("history", own[-1], partition=index)
    assert producer.flush(PATIENCE_S) == 0
    return [list(enumerate(own)) for own in values]


def read(address, indexes):
    """The offset and value of every record, for each of these partitions."""
    options = {"group.id": "g", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer({"bootstrap.servers": address, "auto.offset.reset": "error"} | options)
    found, unfinished = {index: [] for index in indexes}, set(indexes)
    try:
        consumer.assign([TopicPartition("history", index, 0) for index in indexes])
        while unfinished:
            message = consumer.poll(PATIENCE_S)
            assert message is not None
            if message.error() is None:
                found[message.partition()].append((message.offset(), message.value()))
            else:
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                unfinished.discard(message.partition())
    finally:
        consumer.close()
    return list(found.values())


@scenario(has_cluster=False)
async def upgrade_to_archive(run):
    """Upgrade a cluster from before the archive, and see its history archived."""
    begin_with(run, "81fc9c8")
    place = await run.stack.enter_async_context(started("localbucket", run.directory))
    bucket = await run.stack.enter_async_context(delayed(place.storage, NO_DISTANCE))
    metadata = f"file://{run.directory}/metadata"
    cluster = await Cluster(run, bucket.url, metadata=metadata, env=KEYS, settings={}).start(3)
    kafka = ",".join(cluster.brokers)
    history = await asyncio.to_thread(write_history, kafka)

    async def read_for_each_byte(index):
        before = await bucket.traffic()
        assert await asyncio.to_thread(read, kafka, [index]) == [history[index]]
        return (await bucket.traffic() - before).bytes["get"] / (COUNT * VALUE_BYTES)

    async def is_archived():
        found = await ask(cluster, "channel", "describe", "history")
        return found["archived_bytes"] == found["stored_bytes"]

    # A restart empties the caches.
    for member in cluster.members:
        await member.restart()
    # The released version made 16 logs, so each one holds two of the history's partitions.
    assert (cost := await read_for_each_byte(0)) > 1.5, cost
    await asyncio.gather(*(member.stop() for member in cluster.members))
    for member in cluster.members:
        member.settings = QUICK
        del member.env["PYTHONPATH"]
    await asyncio.gather(*(member.start() for member in cluster.members))
    load = await cluster.load(clients=("kafka", "native"))
    async with run.fault("member restarted"):
        await cluster.members[0].restart()
    assert f"level {LEVEL}" in await cluster.command("cluster", "upgrade")
    # A quiet bucket is not enough to measure, because timers start more reads after a pause: the
    # coordinator may move logs, and the segments of a stopped member are sealed minutes later.
    await cluster.command("assignment", "policy", "--no-balance")
    await run.until(is_archived, "the history is archived", poll_s=5)
    await load.finish()
    await cluster.command("log", "gc")
    await until_quiet(bucket.traffic)
    assert 1 <= (cost := await read_for_each_byte(1)) < 1.5, cost
    assert await asyncio.to_thread(read, kafka, range(PARTITIONS)) == history
