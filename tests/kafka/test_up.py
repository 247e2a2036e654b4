"""``woodpecker up`` between Kafka's clients and our own, its groups from the command line, and a kill -9."""

import asyncio
import json
import subprocess

import pytest
from confluent_kafka import Consumer, Producer
from tests.integration.streaming_kit import run
from tests.kafka.conftest import up_for_kafka
from tests.processes import COMMAND, clean_env

TIMEOUT_S = 30


@pytest.fixture
async def service(tmp_path):
    found = up_for_kafka(tmp_path)
    assert (await found.start())["kafka"] == found.kafka
    yield found
    found.cleanup()


def send(address, topic, values):
    producer = Producer({"bootstrap.servers": address, "enable.idempotence": True})
    offsets = []
    for value in values:
        producer.produce(
            topic, value, b"k", headers=[("h", b"x")],
            on_delivery=lambda error, message: offsets.append(error or message.offset()),
        )  # fmt: skip
    assert producer.flush(TIMEOUT_S) == 0
    return offsets


def read(address, topic, group, count):
    options = {"bootstrap.servers": address, "group.id": group, "auto.offset.reset": "earliest"}
    consumer = Consumer(options | {"session.timeout.ms": 6000, "enable.auto.commit": False})
    consumer.subscribe([topic])
    messages = [consumer.poll(TIMEOUT_S) for _ in range(count)]
    consumer.commit(asynchronous=False)
    consumer.close()
    return [(one.offset(), one.value()) for one in messages]


@pytest.mark.slow
async def test_both_ways_with_groups_and_a_kill(service, tmp_path):
    store, address = tmp_path / "store", service.kafka

    async def shell(*args, stdin=b""):
        return await asyncio.to_thread(run, store, *args, stdin=stdin)

    assert await asyncio.to_thread(send, address, "orders", [b"a", b"b"]) == [0, 1]
    await shell("produce", "orders", stdin=b"c\n")
    assert await shell("consume", "orders") == "a\nb\nc\n"
    message = json.loads((await shell("consume", "orders", "--format", "jsonl")).splitlines()[0])
    assert message["key"] == "k"
    assert ["h", "x"] in message["properties"]
    expected = [(0, b"a"), (1, b"b"), (2, b"c")]
    assert await asyncio.to_thread(read, address, "orders", "mailer", 3) == expected

    await service.kill()
    await service.start()
    assert await asyncio.to_thread(send, address, "orders", [b"d"]) == [3]
    (group,) = json.loads(await shell("group", "list", "--output", "json"))
    assert (group["group"], group["state"], group["messages"]) == ("mailer", "Empty", 1)
    assert await asyncio.to_thread(read, address, "orders", "mailer", 1) == [(3, b"d")]

    await shell("group", "reset", "mailer", "orders:0", "1")
    assert "orders" in await shell("group", "describe", "mailer")
    assert await asyncio.to_thread(read, address, "orders", "mailer", 2) == expected[1:]
    await shell("group", "reset", "mailer", "orders", "latest")
    (group,) = json.loads(await shell("group", "list", "--output", "json"))
    assert group["messages"] == 0
    words = [*COMMAND, "--store", str(store), "group", "reset", "mialer", "orders", "latest"]
    made = await asyncio.to_thread(
        subprocess.run, words, env=clean_env(), capture_output=True, check=True
    )
    assert b"created group mialer, which did not exist" in made.stderr
    await shell("group", "delete", "mialer")
    await shell("group", "delete", "mailer")
    assert json.loads(await shell("group", "list", "--output", "json")) == []
