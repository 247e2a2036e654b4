"""Kafka's clients log in as users of the service, over TLS, and may do what these were granted."""

import asyncio
import json

from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)
from tests.integration.cluster_kit import command
from tests.integration.streaming_kit import up
from tests.kit.servers.certificates import make_certificates
from tests.processes import clean_env

TIMEOUT_S = 30


def topics_of(options):
    return sorted(AdminClient(options).list_topics(timeout=TIMEOUT_S).topics)


def sent(options, topic):
    """None, or the number of the error."""
    told = []
    quick = {"message.timeout.ms": 10_000, "topic.metadata.propagation.max.ms": 1000}
    producer = Producer(options | quick)
    producer.produce(topic, b"x", on_delivery=lambda error, _: told.append(error and error.code()))
    producer.flush(TIMEOUT_S)
    return told[0]


def refusals(options):
    """What a client says that is not let in; nothing: it is."""
    errors = []
    client = AdminClient(options | {"error_cb": errors.append, "log_level": 0})
    try:
        client.list_topics(timeout=3)
    except KafkaException:
        client.poll(1)
    return {error.code() for error in errors}


def read(options, group):
    """A message that the group was given, or the number of the error."""
    consumer = Consumer(options | {"group.id": group, "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    try:
        message = consumer.poll(TIMEOUT_S)
        return message.error().code() if message.error() else message.value()
    finally:
        consumer.close()


def reset(options, group):
    """Move a group to the start. Return None, or the number of the error."""
    client = AdminClient(options)
    wanted = ConsumerGroupTopicPartitions(group, [TopicPartition("orders", 0, 0)])
    try:
        done = client.alter_consumer_group_offsets([wanted])[group].result(TIMEOUT_S)
    except KafkaException as error:
        return error.args[0].code()
    return (error := done.topic_partitions[0].error) and error.code()


def acls_of(options):
    every = AclBindingFilter(
        ResourceType.ANY, None, ResourcePatternType.ANY, None, None,
        AclOperation.ANY, AclPermissionType.ANY,
    )  # fmt: skip
    client = AdminClient(options)  # it ends with its last name
    found = client.describe_acls(every).result(TIMEOUT_S)
    return {(one.restype.name, one.name, one.principal, one.operation.name) for one in found}


async def test_users_of_the_service(tmp_path):
    files, store = make_certificates(tmp_path), tmp_path / "store"
    service = up(tmp_path)
    service.argv += ["--kafka", "127.0.0.1:0", "--tls-ca", str(files.ca_file)]
    service.argv += ["--tls-cert", str(files.server_certificate_file)]
    service.argv += ["--tls-key", str(files.server_key_file)]
    env = clean_env(
        WOODPECKER_STORE=str(store),
        WOODPECKER_TLS_CA=str(files.ca_file),
        WOODPECKER_TLS_CERT=str(files.server_certificate_file),
        WOODPECKER_TLS_KEY=str(files.server_key_file),
    )

    async def shell(*args):
        return await asyncio.to_thread(command, *args, env=env)

    try:
        address = (await service.start())["kafka"]
        stranger = {"bootstrap.servers": address, "ssl.ca.location": str(files.ca_file)}
        stranger["security.protocol"] = "ssl"
        await shell("channel", "create", "orders", "salaries", "news")
        assert await asyncio.to_thread(topics_of, stranger) == ["news", "orders", "salaries"]
        rights = ("--read", "orders", "--write", "orders", "--read", "news")
        user = json.loads(await shell("user", "add", "team", *rights, "--output", "json"))
        async with asyncio.timeout(TIMEOUT_S):
            while not await asyncio.to_thread(refusals, stranger):
                await asyncio.sleep(0.1)
        for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"):
            team = stranger | {
                "security.protocol": "sasl_ssl",
                "sasl.mechanism": mechanism,
                "sasl.username": "team",
                "sasl.password": user["credential"].rpartition(":")[2],
            }
            assert await asyncio.to_thread(topics_of, team) == ["news", "orders"]
            wrong = await asyncio.to_thread(refusals, team | {"sasl.password": "wpk_wrong"})
            assert KafkaError._AUTHENTICATION in wrong
        assert await asyncio.to_thread(sent, team, "orders") is None
        denied = KafkaError.TOPIC_AUTHORIZATION_FAILED
        assert await asyncio.to_thread(sent, team, "news") == denied
        assert await asyncio.to_thread(sent, team, "salaries") == KafkaError.UNKNOWN_TOPIC_OR_PART
        keys = await shell(
            "user",
            "add",
            "boss",
            "--operate",
            "--read",
            "orders",
            "--use",
            "pay.*",
            "--output",
            "json",
        )
        boss = team | {
            "sasl.username": "boss",
            "sasl.password": json.loads(keys)["credential"].rpartition(":")[2],
        }
        async with asyncio.timeout(TIMEOUT_S):
            while await asyncio.to_thread(refusals, boss):
                await asyncio.sleep(0.1)
        assert await asyncio.to_thread(read, team, "any") == b"x"
        denied = KafkaError.GROUP_AUTHORIZATION_FAILED
        assert await asyncio.to_thread(read, team, "pay.x") == denied
        # The group is the team's, until a grant shares it.
        assert await asyncio.to_thread(read, boss, "any") == denied
        newer = boss | {"group.protocol": "consumer"}
        assert await asyncio.to_thread(read, newer, "any") == KafkaError._FATAL
        assert await asyncio.to_thread(reset, boss, "any") == denied
        await shell("user", "grant", "boss", "use", "any")
        async with asyncio.timeout(TIMEOUT_S):
            while await asyncio.to_thread(reset, boss, "any") == denied:
                await asyncio.sleep(0.1)
        assert await asyncio.to_thread(read, boss, "any") == b"x"
        acls = await asyncio.to_thread(acls_of, boss)
        assert {
            ("TOPIC", "orders", "User:team", "WRITE"),
            ("GROUP", "pay.", "User:boss", "READ"),
            ("BROKER", "kafka-cluster", "User:boss", "DESCRIBE"),
        } < acls
        assert not await asyncio.to_thread(acls_of, team)  # this client passes over the error
        told = (await shell("audit")).decode()
        assert "user team at 127.0.0.1: write news: refused" in told
        assert "log in to Kafka's port: refused" in told
    finally:
        service.cleanup()
