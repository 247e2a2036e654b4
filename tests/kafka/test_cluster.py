"""Kafka's clients on three members, of which one is killed and one drained: a pause, and no error."""

import asyncio
import itertools
import threading

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from tests.integration.cluster.test_members import Cluster

from woodpecker.testing.servers.process import free_port

PARTITIONS = 6
TIMEOUT_S = 60
PROTOCOLS = {
    "classic": {
        "session.timeout.ms": 10_000,
        "partition.assignment.strategy": "cooperative-sticky",
    },
    "consumer": {"group.protocol": "consumer"},
}


class Sending(threading.Thread):
    """Sends numbers, as fast as they are acknowledged, until ``end``."""

    def __init__(self, address):
        super().__init__(daemon=True)
        options = {"bootstrap.servers": address, "enable.idempotence": True, "linger.ms": 5}
        self._producer = Producer(options)
        self._ended = threading.Event()
        self.acked = {}  # number -> (partition, offset)
        self.failed = []

    def run(self):
        for number in itertools.count():
            if self._ended.is_set():
                break

            def told(error, message, number=number):
                if error:
                    self.failed.append(error)
                self.acked[number] = message.partition(), message.offset()

            self._producer.produce(
                "orders", b"%d" % number, partition=number % PARTITIONS, on_delivery=told
            )
            self._producer.poll(0.002)
        self._producer.flush(TIMEOUT_S)

    def end(self):
        self._ended.set()
        self.join()


class Group:
    """What all readers together have seen."""

    def __init__(self):
        self.seen = set()
        self.committed = {}  # partition -> offset
        self.repeated = []  # although they were committed
        self.failed = []


class Reading(threading.Thread):
    """A member of a group, until ``end``. Commits now and then, and what it has before it gives partitions back."""

    def __init__(self, address, group, protocol):
        super().__init__(daemon=True)
        self._consumer = Consumer(
            {
                "bootstrap.servers": address,
                "group.id": "readers",
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
            }
            | PROTOCOLS[protocol]
        )
        self._consumer.subscribe(["orders"], on_revoke=lambda *_: self._commit())
        self._ended = threading.Event()
        self._group = group

    def run(self):
        group = self._group
        for number in itertools.count():
            if self._ended.is_set():
                break
            message = self._consumer.poll(0.1)
            if message is not None and message.error():
                group.failed.append(message.error())
            elif message is not None:
                group.seen.add(int(message.value()))
                if message.offset() < group.committed.get(message.partition(), 0):
                    group.repeated.append((message.partition(), message.offset()))
            if number % 50 == 0:
                self._commit()
        self._consumer.close()

    def _commit(self):
        try:
            done = self._consumer.commit(asynchronous=False)
        except KafkaException:
            return  # nothing new, or the group divides anew: the next owner reads it again
        for one in done:
            if one.error is None and one.offset >= 0:
                self._group.committed[one.partition] = one.offset

    def end(self):
        self._ended.set()
        self.join()


def contents(address):
    """All values by partition."""
    consumer = Consumer(
        {"bootstrap.servers": address, "group.id": "look", "enable.auto.commit": False}
    )
    found = []
    for number in range(PARTITIONS):
        place = TopicPartition("orders", number, 0)
        _, end = consumer.get_watermark_offsets(place, timeout=TIMEOUT_S)
        consumer.assign([place])
        values = []
        while len(values) < end:
            values += [int(one.value()) for one in consumer.consume(end - len(values), 1)]
        found.append(values)
    consumer.close()
    return found


async def more(sending, count=300):
    """Until so many more are acknowledged."""
    wanted = len(sending.acked) + count
    async with asyncio.timeout(TIMEOUT_S):
        while len(sending.acked) < wanted:
            await asyncio.sleep(0.05)


async def brokers_of(admin):
    found = await asyncio.to_thread(admin.list_topics, timeout=TIMEOUT_S)
    return sorted(f"{one.host}:{one.port}" for one in found.brokers.values())


def replica_counts(address):
    admin = AdminClient({"bootstrap.servers": address})
    topic = admin.list_topics("orders", TIMEOUT_S).topics["orders"]
    return [len(partition.replicas) for partition in topic.partitions.values()]


def retention_ms(address):
    admin = AdminClient({"bootstrap.servers": address})
    (found,) = admin.describe_configs([ConfigResource("topic", "orders")]).values()
    return int(found.result(TIMEOUT_S)["retention.ms"].value)


# These members share one disk, so a Kafka client cannot ask them for three replicas.
DECLARE_THREE_REPLICAS = "channel", "alter", "orders", "--attribute", "kafka-replication-factor=3"


async def start_for_kafka(cluster):
    """Where its members serve Kafka's clients."""
    addresses = []
    for member in cluster.members:
        addresses.append(f"{member.address.rpartition(':')[0]}:{free_port()}")
        member.argv = [*member.argv, "--kafka", addresses[-1]]
    await cluster.start()
    return addresses


@pytest.mark.timeout(300)
@pytest.mark.parametrize("protocol", ["classic", pytest.param("consumer", marks=pytest.mark.slow)])
async def test_leaders_move_and_clients_follow(tmp_path, protocol):
    cluster = Cluster(tmp_path)
    try:
        addresses = await start_for_kafka(cluster)
        everywhere = ",".join(addresses)
        admin = AdminClient({"bootstrap.servers": everywhere})
        made = admin.create_topics([NewTopic("orders", PARTITIONS, 1)])["orders"]
        await asyncio.to_thread(made.result, TIMEOUT_S)
        await cluster.shell(*DECLARE_THREE_REPLICAS)
        # A member answers from memory, and hears of one that started after it within some seconds.
        async with asyncio.timeout(TIMEOUT_S):
            while await brokers_of(admin) != sorted(addresses):
                await asyncio.sleep(0.2)
        group = Group()
        sending, readers = (
            Sending(everywhere),
            [Reading(everywhere, group, protocol) for _ in range(3)],
        )
        for thread in (sending, *readers):
            thread.start()
        await more(sending)
        victim = cluster.members[0]
        if protocol == "consumer":
            described = admin.describe_consumer_groups(["readers"])["readers"]
            port = (await asyncio.to_thread(described.result, TIMEOUT_S)).coordinator.port
            victim = cluster.members[[int(one.split(":")[1]) for one in addresses].index(port)]
        await cluster.shell("cluster", "retention", "--age-s", "7d")
        await victim.kill()
        await more(sending)
        survivor = addresses[cluster.members.index(victim) - 1]
        assert await asyncio.to_thread(replica_counts, survivor) == [3] * PARTITIONS
        await victim.start()
        await more(sending)
        names = {one["address"]: one["name"] for one in await cluster.status()}
        name = names[cluster.members[1].address.rpartition(":")[0]]
        await cluster.shell("node", "drain", name, "--wait")
        await more(sending)
        await asyncio.to_thread(sending.end)
        assert not sending.failed
        async with asyncio.timeout(TIMEOUT_S):
            while len(group.seen) < len(sending.acked):
                await asyncio.sleep(0.1)
        for reader in readers:
            await asyncio.to_thread(reader.end)
        assert not [one for one in group.failed if one.code() != KafkaError._ALL_BROKERS_DOWN]
        assert group.committed
        assert not group.repeated
        assert await asyncio.to_thread(retention_ms, everywhere) == 7 * 86_400_000
        found = await asyncio.to_thread(contents, everywhere)
        assert [number for values in found for number in values] == [
            number
            for at in range(PARTITIONS)
            for number in sorted(sending.acked)
            if number % PARTITIONS == at
        ]
        for number, (partition, offset) in sending.acked.items():
            assert found[partition][offset] == number
    finally:
        await asyncio.gather(*(member.stop() for member in cluster.members))
