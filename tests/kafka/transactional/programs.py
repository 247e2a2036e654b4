"""Transactional programs that are written once, and run with every library of interpreters.py."""

import asyncio
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.kafka.transactional.interpreters import TIMEOUT_S

COMMITTED, UNCOMMITTED = "read_committed", "read_uncommitted"


def create_topics(address, topic, settings=None):
    """The input topic gets two messages, because franz-go commits only what it has consumed."""
    admin = AdminClient({"bootstrap.servers": address})
    topics = [NewTopic(topic, 2, 1, config=settings or {}), NewTopic(f"{topic}-in", 1, 1)]
    for created in admin.create_topics(topics).values():
        created.result(TIMEOUT_S)
    producer = Producer({"bootstrap.servers": address, "enable.idempotence": True})
    for value in (b"first", b"second"):
        producer.produce(f"{topic}-in", value)
    assert producer.flush(TIMEOUT_S) == 0


async def transactions(client):
    """Commits, aborts, offsets and fencing, as consumers of both isolation levels see them."""
    await asyncio.to_thread(create_topics, client.address, client.topic)
    await client.do("init a one 60000")
    await client.do("begin a", "send a 0 kept", "send a 1 kept", "offsets a 1", "commit a")
    await client.expect_soon("committed", 1)
    await client.do("begin a", "send a 0 aborted", "send a 1 aborted", "offsets a 2", "abort a")
    await client.do("begin a", "send a 0 later", "commit a")
    await client.expect("committed", 1)
    await client.do(f"open 0 {COMMITTED} 0")
    await client.read("0=kept", "4=later", end=6)

    # An open transaction holds back what others commit behind it.
    await client.do("begin a", "send a 0 fenced")
    await client.do("init b two 60000", "begin b", "send b 0 behind", "commit b")
    await client.expect_soon(f"end {UNCOMMITTED}", 9)
    await client.expect(f"end {COMMITTED}", 6)
    await client.read(end=6)

    # A second producer with the same id aborts that transaction, and the first cannot commit.
    await client.do("init c one 60000")
    await client.read("7=behind", end=10)
    await client.fail("commit a")

    # The position passes an aborted transaction at the end. A fenced producer cannot write.
    await client.do("begin c", "send c 0 replaced", "init d one 60000")
    await client.read(end=12)
    await client.fail("send c 0 refused")
    await client.do("begin d", "send d 0 last", "commit d")
    await client.read("12=last", end=14)

    await client.do(f"open 0 {UNCOMMITTED} 0")
    everything = "0=kept 2=aborted 4=later 6=fenced 7=behind 10=replaced 12=last"
    await client.read(*everything.split(), end=14)
    await client.do(f"open 0 {COMMITTED} 2")
    await client.read("4=later", "7=behind", "12=last", end=14)
    await client.do(f"open 1 {COMMITTED} 0")
    await client.read("0=kept", end=4)


async def timeout(client):
    """The server aborts a transaction that stays open for too long, and it cannot be committed."""
    await asyncio.to_thread(create_topics, client.address, client.topic)
    await client.do("init b two 60000", "begin b", "send b 0 before", "commit b")
    await client.expect_soon(f"end {COMMITTED}", 2)
    await client.do("init a slow 5000", "begin a", "send a 0 late", f"open 0 {COMMITTED} 0")
    await client.expect_soon(f"end {COMMITTED}", 4)
    assert (await client.ask("commit a")).startswith("error")
    await client.do("begin b", "send b 0 after", "commit b")
    await client.expect("next", "0=before")
    assert (await client.ask("next")).endswith("=after")


async def recovery(client, late_partitions):
    """Producers abort after a timeout and continue. Each may first fail to send to a partition."""
    await asyncio.to_thread(create_topics, client.address, client.topic)
    await client.do("init b two 60000", "begin b", "send b 0 before", "commit b")
    for name in late_partitions:
        await client.do(f"init {name} {name} 5000", f"begin {name}", f"send {name} 0 late")
    await client.expect_soon(f"end {COMMITTED}", 2 + 2 * len(late_partitions))
    await client.do(f"open 0 {COMMITTED} 2")
    for name, partition in late_partitions.items():
        if partition is not None:
            assert (await client.ask(f"send {name} {partition} later")).startswith("error")
        await client.do(f"abort {name}", f"begin {name}", f"send {name} 0 {name}", f"commit {name}")
        assert (await client.ask("next")).endswith(f"={name}")


def write_for_compaction(address, topic, codecs):
    """Returns the messages that compaction must keep, as (offset, value), and the end offset."""
    newest = {}

    def write(keys, codec="none", *, outcome=None):
        def delivered(error, message):
            assert error is None
            if outcome != "abort":
                newest[message.key()] = message.offset(), message.value().decode()

        options = {"compression.type": codec, "linger.ms": 1000, "enable.idempotence": True}
        options |= {"transactional.id": topic} if outcome else {}
        producer = Producer({"bootstrap.servers": address} | options)
        producer.list_topics(topic, TIMEOUT_S)
        if outcome:
            producer.init_transactions(TIMEOUT_S)
            producer.begin_transaction()
        for key in keys:
            # librdkafka compresses only what becomes smaller.
            producer.produce(topic, key * 20, key, partition=0, on_delivery=delivered)
        assert producer.flush(TIMEOUT_S) == 0
        if outcome:
            getattr(producer, f"{outcome}_transaction")(TIMEOUT_S)

    # Each batch loses its first, a middle and its last records. Then a whole batch goes.
    for codec in codecs:
        write(["hot", f"{codec}-1", "hot", f"{codec}-2", "hot", "hot"], codec)
    write(["hot", "hot"])
    write(["hot", "committed", "hot"], outcome="commit")
    write(["committed", "aborted"], outcome="abort")
    write(["hot"], outcome="commit")
    # Kafka compacts only closed segments, and closes one when a later message arrives.
    time.sleep(0.3)
    write(["hot"], outcome="abort")
    kept = sorted(newest.values())
    return kept, kept[-1][0] + 4


def wait_until_compacted(address, topic, kept):
    options = {"group.id": "compacted", "enable.auto.commit": False, "fetch.wait.max.ms": 100}
    consumer = Consumer({"bootstrap.servers": address} | options)
    wanted, offsets = [offset for offset, _ in kept], []
    deadline = time.monotonic() + TIMEOUT_S
    try:
        while offsets != wanted:
            assert time.monotonic() < deadline, (offsets, wanted)
            time.sleep(0.3)
            consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
            offsets = [one.offset() for one in consumer.consume(len(kept), TIMEOUT_S)]
    finally:
        consumer.close()


async def compacted(client, codecs):
    """Reads a compacted topic from its beginning, from a gap in a batch, and from one at the end."""
    where = client.address, client.topic
    settings = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "segment.ms": "100"}
    await asyncio.to_thread(create_topics, *where, settings)
    kept, end = await asyncio.to_thread(write_for_compaction, *where, codecs)
    await asyncio.to_thread(wait_until_compacted, *where, kept)
    for start in (0, 2, 4, end - 3):
        await client.do(f"open 0 {COMMITTED} {start}")
        await client.read(*(f"{at}={value}" for at, value in kept if at >= start), end=end)
