"""Programs as users write them with librdkafka, of any version: ``python librdkafka.py ADDRESS TOPIC`` prints what they saw."""

import sys
import time

import confluent_kafka
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer
from confluent_kafka import TopicPartition as Place
from confluent_kafka.admin import AdminClient, ConfigResource, NewPartitions, NewTopic, ResourceType

TIMEOUT_S = 30
NOW_MS = 1_750_000_000_000
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")


def outcome(future):
    """Of an administrative request: None, or the number of its error."""
    try:
        return future.result(TIMEOUT_S)
    except KafkaException as error:
        return error.args[0].code()


def consumer_of(address, group, **options):
    return Consumer(
        {
            "bootstrap.servers": address,
            "group.id": group,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "session.timeout.ms": 6000,
        }
        | options
    )


def polled(consumer, count):
    """So many messages, or errors by their number."""
    seen = []
    while len(seen) < count:
        message = consumer.poll(TIMEOUT_S)
        assert message is not None, f"{len(seen)} of {count} messages came"
        seen.append(message.error().code() if message.error() else message)
    return seen


def shown(message):
    if isinstance(message, int):
        return message
    return (
        message.partition(), message.offset(), message.timestamp(), message.key(), message.value(),
        message.headers(),
    )  # fmt: skip


def confluent_messages(address, topic):
    """Every codec; keys, headers, nothing at all; partitions by key; the same messages again."""
    told = []
    admin = AdminClient({"bootstrap.servers": address})
    told.append(outcome(admin.create_topics([NewTopic(topic, 3, 1)])[topic]))
    for codec in CODECS:
        options = {
            "compression.type": codec,
            "enable.idempotence": codec != "none",
            "linger.ms": 50,
        }
        options |= {"partitioner": "murmur2_random"}
        producer = Producer({"bootstrap.servers": address} | options)
        producer.list_topics(topic, timeout=TIMEOUT_S)  # else messages wait for it in two queues

        def delivered(error, message):
            told.append((error, message.partition(), message.offset(), message.timestamp()))

        for number in range(30):
            key = None if number % 10 == 0 else b"key %d" % number
            value = None if number % 7 == 0 else b"%d " % number * 50
            headers = [("codec", codec), ("none", None)] if number % 2 else None
            where = {"partition": 0} if key is None else {}
            producer.produce(
                topic,
                value,
                key,
                headers=headers,
                timestamp=NOW_MS + number,
                on_delivery=delivered,
                **where,
            )
        assert producer.flush(TIMEOUT_S) == 0
    consumer = consumer_of(address, topic)
    consumer.subscribe([topic])
    messages = polled(consumer, 30 * len(CODECS))
    told.sort(key=repr)
    told += sorted(map(shown, messages), key=lambda one: one[:2])
    places = [Place(topic, number) for number in range(3)]
    told.append([consumer.get_watermark_offsets(place, timeout=TIMEOUT_S) for place in places])
    consumer.commit(asynchronous=False)
    told.append([place.offset for place in consumer.committed(places, TIMEOUT_S)])
    times = [Place(topic, number, NOW_MS + 29) for number in range(3)]
    told.append([place.offset for place in consumer.offsets_for_times(times, TIMEOUT_S)])
    consumer.close()
    return told


def confluent_places(address, topic):
    """Seeks, ends, offsets that are not there, and large messages."""
    admin = AdminClient({"bootstrap.servers": address})
    told = [
        outcome(
            admin.create_topics([NewTopic(topic, 1, 1, config={"max.message.bytes": "2000000"})])[
                topic
            ]
        )
    ]
    producer = Producer({"bootstrap.servers": address, "message.max.bytes": 3_000_000})
    producer.produce(topic, b"large" * 300_000, timestamp=NOW_MS)
    for number in range(5):
        producer.produce(topic, b"%d" % number, timestamp=NOW_MS + number)
        producer.flush(TIMEOUT_S)
    consumer = consumer_of(
        address, topic, **{"auto.offset.reset": "error", "enable.partition.eof": True}
    )
    consumer.assign([Place(topic, 0, OFFSET_BEGINNING)])
    told += [
        one if isinstance(one, int) else (one.offset(), len(one.value()))
        for one in polled(consumer, 7)
    ]
    consumer.seek(Place(topic, 0, 4))
    told += [one if isinstance(one, int) else one.offset() for one in polled(consumer, 3)]
    consumer.assign([Place(topic, 0, 99)])
    told += polled(consumer, 1)
    consumer.close()
    return told


def partitions_once_there(admin, topic, count):
    """A busy broker of Kafka hears of new ones a moment later than its controller."""
    for _ in range(100):
        found = sorted(admin.list_topics(topic, timeout=TIMEOUT_S).topics[topic].partitions)
        if len(found) == count:
            break
        time.sleep(0.1)
    return found


def confluent_administration(address, topic):
    """Topics and their settings, as tools change them."""
    admin = AdminClient({"bootstrap.servers": address})
    settings = {"retention.ms": "86400000", "cleanup.policy": "compact"}
    told = [outcome(admin.create_topics([NewTopic(topic, 2, 1, config=settings)])[topic])]
    told.append(outcome(admin.create_topics([NewTopic(topic, 2, 1)])[topic]))
    told.append(outcome(admin.create_partitions([NewPartitions(topic, 4)])[topic]))
    told.append(outcome(admin.create_partitions([NewPartitions(topic, 3)])[topic]))
    resource = ConfigResource(ResourceType.TOPIC, topic)
    found = outcome(admin.describe_configs([resource])[resource])
    told.append({name: (found[name].value, found[name].is_default) for name in settings})
    told.append(partitions_once_there(admin, topic, 4))
    told.append(outcome(admin.delete_topics([topic])[topic]))
    told.append(outcome(admin.delete_topics([topic])[topic]))
    return told


def confluent_groups(address, topic):
    """Two consumers share partitions, one dies, the other takes all; groups as tools show them."""
    admin = AdminClient({"bootstrap.servers": address})
    told = [outcome(admin.create_topics([NewTopic(topic, 4, 1)])[topic])]
    members = [consumer_of(address, topic) for _ in range(2)]
    for member in members:
        member.subscribe([topic])
    while [len(member.assignment()) for member in members] != [2, 2]:
        for member in members:
            member.poll(0.05)
    producer = Producer({"bootstrap.servers": address})
    for number in range(40):
        producer.produce(topic, b"%d" % number, partition=number % 4)
    producer.flush(TIMEOUT_S)
    values = [[one.value() for one in polled(member, 20)] for member in members]
    told.append(sorted([*values[0], *values[1]]))
    for member in members:
        member.commit(asynchronous=False)
    (found,) = admin.describe_consumer_groups([topic]).values()
    found = outcome(found)
    told.append((found.state.name, found.partition_assignor, len(found.members)))
    told.append(outcome(admin.delete_consumer_groups([topic])[topic]))
    members[0].close()
    while len(members[1].assignment()) != 4:
        members[1].poll(0.05)
    committed = members[1].committed([Place(topic, number) for number in range(4)], TIMEOUT_S)
    told.append([place.offset for place in committed])
    members[1].close()
    listed = outcome(admin.list_consumer_groups())
    told.append([one.group_id for one in listed.valid if one.group_id == topic])
    told.append(outcome(admin.delete_consumer_groups([topic])[topic]))
    return told


PROGRAMS = (confluent_messages, confluent_places, confluent_administration)

if __name__ == "__main__":
    seen = [confluent_kafka.libversion()[0]]
    for program in PROGRAMS:
        seen += map(repr, program(sys.argv[1], f"{sys.argv[2]}-{program.__name__}"))
    sys.stdout.write("\n".join(seen))
