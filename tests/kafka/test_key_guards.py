"""librdkafka's default partitioner meets a channel that has conditional writes [C1239]."""

import pytest
import pytest_asyncio
from confluent_kafka import KafkaError, Producer
from tests.integration.streaming_kit import up

import woodpecker as wp
from woodpecker.blocking.streaming import connect

KEYS = [f"user-{number}" for number in range(12)]
TIMEOUT_S = 60


@pytest_asyncio.fixture
async def server(tmp_path):
    service = up(tmp_path)
    service.argv += ["--kafka", "127.0.0.1:0"]
    try:
        yield service, {"bootstrap.servers": (await service.start())["kafka"]}
    finally:
        service.cleanup()


def send_each(producer, topic):
    """Return by key the error of each record, which travels alone."""
    errors = {}
    for key in KEYS:
        producer.produce(
            topic, b"0", key, on_delivery=lambda error, _, key=key: errors.update({key: error})
        )
        assert producer.flush(TIMEOUT_S) == 0
    return {key: error for key, error in errors.items() if error}


def write_if(channel):
    with channel.producer() as producer:
        producer.send(b"1", key="a", unchanged_since=producer.send(b"0", key="a"))


def test_stray_keys_and_conditions_exclude_each_other(server):
    service, options = server
    with connect(service.address) as client:
        write_if(users := client.create_channel("users", partitions=4))
        for is_idempotent in (False, True):
            errors = send_each(Producer(options | {"enable.idempotence": is_idempotent}), "users")
            assert 0 < len(errors) < len(KEYS)
            assert {error.code() for error in errors.values()} == {KafkaError.INVALID_RECORD}
        # This client shows only its own words for an error.
        assert "partitioner=murmur2_random" in service.log
        right = Producer(options | {"partitioner": "murmur2_random", "enable.idempotence": True})
        assert not send_each(right, "users")
        users = client.alter_channel("users", partitions=5)
        assert len(send_each(right, "users")) <= 1
        assert not send_each(right, "users")
        write_if(users)
        mixed = client.create_channel("mixed", partitions=4)
        assert not send_each(Producer(options), "mixed")
        with pytest.raises(wp.InvalidRequest, match="murmur2_random"):
            write_if(mixed)
