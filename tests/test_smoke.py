"""One end-to-end test for the fast tier: ``woodpecker up``, a Kafka client and a crash."""

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from tests.integration.streaming_kit import payloads, up

from woodpecker.streaming import connect


@pytest.mark.smoke
async def test_what_a_kafka_client_produced_is_there_after_a_kill(tmp_path):
    service = up(tmp_path)
    service.argv += ["--kafka", "127.0.0.1:0"]
    sent = [b"paid", b"packed", b"shipped"]
    try:
        address = (await service.start())["kafka"]
        async with AIOKafkaProducer(bootstrap_servers=address, enable_idempotence=True) as producer:
            offsets = [(await producer.send_and_wait("orders", value)).offset for value in sent]
        assert offsets == [0, 1, 2]

        await service.kill()
        address = (await service.start())["kafka"]
        async with AIOKafkaConsumer(bootstrap_servers=address) as consumer:
            partition = TopicPartition("orders", 0)
            consumer.assign([partition])
            consumer.seek(partition, 0)
            assert [(await consumer.getone()).value for _ in sent] == sent
        async with connect([service.address]) as client:
            assert await payloads(await client.open_channel("orders")) == sent
    finally:
        service.cleanup()
