"""Settings, quotas and limits as librdkafka meets them on a running server."""

import pytest
import pytest_asyncio
from confluent_kafka import (
    TIMESTAMP_LOG_APPEND_TIME,
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic
from tests.integration.streaming_kit import run, up

TIMEOUT_S = 60


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def server(tmp_path_factory):
    """The store and the client options of a server with a rate quota on ``slow.*``."""
    directory = tmp_path_factory.mktemp("limits")
    run(directory / "store", "log", "create", "first")
    run(directory / "store", "quota", "set", "slow.*", "--rate", "200kB/s")
    run(directory / "store", "quota", "set", "single", "--consumers", "1")
    service = up(directory)
    service.argv += ["--kafka", "127.0.0.1:0"]
    try:
        address = (await service.start())["kafka"]
        yield directory / "store", {"bootstrap.servers": address}
    finally:
        service.cleanup()


def produce(options, topic, values, **more):
    reports, producer = [], Producer(options)
    for value in values:
        producer.produce(topic, value, on_delivery=lambda *one: reports.append(one), **more)
    assert producer.flush(TIMEOUT_S) == 0
    return reports


def consume(options, topic, count):
    consumer = Consumer(options | {"group.id": "reader", "check.crcs": True})
    try:
        consumer.assign([TopicPartition(topic, 0, 0)])
        return consumer.consume(count, TIMEOUT_S)
    finally:
        consumer.close()


def test_settings_are_applied_or_refused(server):
    _, options = server
    settings = {
        "message.timestamp.type": "LogAppendTime",
        "max.message.bytes": "1000",
    }
    admin = AdminClient(options)
    admin.create_topics([NewTopic("strict", 1, 1, config=settings)])["strict"].result(TIMEOUT_S)
    ((error, _),) = produce(options, "strict", [bytes(2_000)])
    assert error.code() == KafkaError.MSG_SIZE_TOO_LARGE
    ((_, sent),) = produce(options, "strict", [b"small"], timestamp=1_000)
    (read,) = consume(options, "strict", 1)
    assert read.timestamp() == sent.timestamp()
    assert read.timestamp()[0] == TIMESTAMP_LOG_APPEND_TIME
    assert read.timestamp()[1] > 1_000
    for name in ("message.timestamp.difference.max.ms", "vendor.tiering", "min.insync.replicas"):
        with pytest.raises(KafkaException, match=f"INVALID_CONFIG.*{name}"):
            admin.create_topics([NewTopic("t", 1, 1, config={name: "2"})])["t"].result(TIMEOUT_S)
    with pytest.raises(KafkaException, match=r"INVALID_REPLICATION_FACTOR.*one disk"):
        admin.create_topics([NewTopic("t", 1, 3)])["t"].result(TIMEOUT_S)


@pytest.mark.parametrize("acks", [-1, 0])
def test_a_producer_above_its_quota_keeps_all_its_messages_in_order(server, acks):
    _, options = server
    values, throttles = [b"%10000d" % number for number in range(40)], []
    slow = options | {"acks": acks, "batch.size": 20_000, "throttle_cb": throttles.append}
    assert not any(error for error, _ in produce(slow, f"slow.{acks}", values))
    assert [one.value() for one in consume(options, f"slow.{acks}", len(values))] == values
    assert throttles or acks == 0


def test_a_message_above_the_size_of_a_request_gets_a_final_error(server):
    _, options = server
    reports = produce(options | {"message.max.bytes": 10**8}, "large", [bytes(33 << 20), b"next"])
    assert [error and error.code() for error, _ in reports] == [KafkaError.MSG_SIZE_TOO_LARGE, None]


def test_a_consumer_above_the_quota_is_told_why_and_reads_once_there_is_room(server):
    _, options = server
    produce(options, "single", [b"a"])
    first, second = [Consumer(options | {"group.id": name}) for name in ("first", "second")]
    try:
        first.assign([TopicPartition("single", 0, 0)])
        assert first.poll(TIMEOUT_S).value() == b"a"
        second.assign([TopicPartition("single", 0, 0)])
        assert second.poll(TIMEOUT_S).error().code() == KafkaError.POLICY_VIOLATION
        first.close()
        while (message := second.poll(TIMEOUT_S)).error():
            pass
        assert message.value() == b"a"
    finally:
        first.close()
        second.close()
