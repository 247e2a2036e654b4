"""Programs with librdkafka and ``group.protocol=consumer``. Each returns what it saw."""

import time
from contextlib import closing

from confluent_kafka import Consumer, ConsumerGroupType, KafkaException, Producer
from confluent_kafka import TopicPartition as Place
from confluent_kafka.admin import AdminClient, NewTopic
from tests.kafka.librdkafka import TIMEOUT_S, outcome, partitions_once_there, polled


def consumer_of(address, group, **options):
    usual = {"group.protocol": "consumer", "auto.offset.reset": "earliest", "log_level": 0}
    usual |= {"enable.auto.commit": False, "fetch.wait.max.ms": 50}
    return Consumer({"bootstrap.servers": address, "group.id": group} | usual | options)


def created(address, topic, partitions):
    admin = AdminClient({"bootstrap.servers": address})
    assert outcome(admin.create_topics([NewTopic(topic, partitions, 1)])[topic]) is None
    partitions_once_there(admin, topic, partitions)
    return admin


def until_assigned(members, counts):
    deadline = time.monotonic() + TIMEOUT_S
    while [len(member.assignment()) for member in members] != counts:
        assert time.monotonic() < deadline, [member.assignment() for member in members]
        for member in members:
            message = member.poll(0.02)
            assert message is None, message.error() or message.value()


def first_error(consumer, topic):
    with closing(consumer):
        consumer.subscribe([topic])
        return consumer.poll(TIMEOUT_S).error()


def sharing(address, topic):
    """Two consumers share a topic, and one leaves. Tools describe, list and delete the group."""
    admin = created(address, topic, 4)
    with closing(consumer_of(address, topic)) as stays:
        with closing(consumer_of(address, topic)) as leaves:
            for member in stays, leaves:
                member.subscribe([topic])
            until_assigned([stays, leaves], [2, 2])
            producer = Producer({"bootstrap.servers": address})
            for number in range(40):
                producer.produce(topic, b"%d" % number, partition=number % 4)
            producer.flush(TIMEOUT_S)
            told = [sorted(one.value() for member in (stays, leaves) for one in polled(member, 20))]
            for member in stays, leaves:
                member.commit(asynchronous=False)
            found = outcome(admin.describe_consumer_groups([topic])[topic])
            told.append((found.type.name, found.state.name, found.partition_assignor))
            told.append([len(one.target_assignment.topic_partitions) for one in found.members])
            told.append(outcome(admin.delete_consumer_groups([topic])[topic]))
        until_assigned([stays], [4])
        places = [Place(topic, number) for number in range(4)]
        told.append([place.offset for place in stays.committed(places, TIMEOUT_S)])
    listed = outcome(admin.list_consumer_groups(types={ConsumerGroupType.CONSUMER})).valid
    told.append([(one.type.name, one.state.name) for one in listed if one.group_id == topic])
    told.append(outcome(admin.delete_consumer_groups([topic])[topic]))
    return told


def static_members(address, topic):
    """A static member with the range assignor restarts, and its twin and a bad assignor fail."""
    admin = created(address, topic, 2)
    options = {"group.instance.id": "one", "group.remote.assignor": "range"}
    told = []
    for _ in range(2):
        with closing(consumer_of(address, topic, **options)) as member:
            member.subscribe([topic])
            until_assigned([member], [2])
            told.append(first_error(consumer_of(address, topic, **options), topic).str()[:60])
        found = outcome(admin.describe_consumer_groups([topic])[topic])
        told.append((found.partition_assignor, [one.group_instance_id for one in found.members]))
    unknown = consumer_of(address, topic, **{"group.remote.assignor": "none"})
    return [*told, first_error(unknown, topic).str()[:60]]


def patterns(address, topic):
    """The server matches a pattern against whole names."""
    for name in "a", "b", "ab":
        created(address, f"{topic}.{name}", 1)
    with closing(consumer_of(address, topic)) as member:
        member.subscribe([f"^{topic}\\.[ab]"])
        until_assigned([member], [2])
        return sorted(place.topic for place in member.assignment())


def transactions(address, topic):
    """A member's offsets count only if their transaction commits and it is still a member."""
    created(address, topic, 1)
    producer = Producer({"bootstrap.servers": address, "transactional.id": topic, "log_level": 0})
    producer.init_transactions(TIMEOUT_S)
    told = []
    with closing(consumer_of(address, topic)) as member:
        member.subscribe([topic])
        until_assigned([member], [1])
        identity = member.consumer_group_metadata()
        for offset, end in (1, producer.commit_transaction), (2, producer.abort_transaction):
            producer.begin_transaction()
            producer.send_offsets_to_transaction([Place(topic, 0, offset)], identity, TIMEOUT_S)
            end(TIMEOUT_S)
            told.append(member.committed([Place(topic, 0)], TIMEOUT_S)[0].offset)
    producer.begin_transaction()
    try:
        producer.send_offsets_to_transaction([Place(topic, 0, 3)], identity, TIMEOUT_S)
    except KafkaException as error:
        told.append((error.args[0].name(), error.args[0].txn_requires_abort()))
    producer.abort_transaction(TIMEOUT_S)
    return told


PROGRAMS = (sharing, static_members, patterns, transactions)
