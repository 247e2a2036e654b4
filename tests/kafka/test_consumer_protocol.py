"""Real clients with ``group.protocol=consumer``, on a real Kafka and on ``woodpecker up``."""

import asyncio
import json
from contextlib import closing
from functools import partial

import pytest
from confluent_kafka import KafkaError
from tests.integration.streaming_kit import run
from tests.kafka import librdkafka_consumers as programs
from tests.kafka.conftest import CACHE
from tests.kafka.librdkafka import consumer_of as classic_consumer_of
from tests.kafka.librdkafka import polled
from tests.kafka.test_same_answers import HERE, JAVA, compare, same  # noqa: F401  fixtures
from tests.kafka.test_up import send, service  # noqa: F401  a fixture

from woodpecker.bench.peers.kafka_server import kafka_jars


@pytest.mark.parametrize("program", programs.PROGRAMS, ids=lambda program: program.__name__)
async def test_librdkafka(same, program):  # noqa: F811  the fixture
    if program is programs.patterns:
        pytest.importorskip("re2", reason="needs RE2: pip install google-re2")
    assert await same(partial(asyncio.to_thread, program), f"consumers-{program.__name__}")


@pytest.mark.slow
async def test_java_and_its_tool(compare):  # noqa: F811  the fixture
    jars = await kafka_jars(CACHE)
    lines = await compare([*JAVA, "-cp", f"{jars}/*", HERE / "Consumers.java"], "consumers-java")
    assert "[b0, b1, b2, b3, b4, b5, b6, b7]" in lines


async def test_commands_and_console_and_the_other_protocol(service, tmp_path):  # noqa: F811  the fixture
    async def shell(*words):
        return await asyncio.to_thread(run, tmp_path / "store", "group", *words)

    def read(member, count):
        member.subscribe(["orders"])
        return [one if isinstance(one, int) else one.value() for one in polled(member, count)]

    await asyncio.to_thread(send, service.kafka, "orders", [b"a", b"b", b"c"])
    with closing(programs.consumer_of(service.kafka, "mailer", **{"client.id": "new"})) as member:
        assert await asyncio.to_thread(read, member, 2) == [b"a", b"b"]
        member.commit(asynchronous=False)
        (group,) = json.loads(await shell("list", "--output", "json"))
        assert (group["group"], group["state"], group["messages"]) == ("mailer", "Stable", 1)
        assert "new at 127.0.0.1" in await shell("describe", "mailer")
        (shown,) = json.loads(await service.page("/api/v1/groups"))["groups"]
        assert (shown["members"], shown["messages"]) == (["new at 127.0.0.1"], 1)
        with closing(classic_consumer_of(service.kafka, "mailer")) as other:
            assert await asyncio.to_thread(read, other, 1) == [
                KafkaError.INCONSISTENT_GROUP_PROTOCOL
            ]
    await shell("reset", "mailer", "orders", "1")
    with closing(classic_consumer_of(service.kafka, "mailer")) as member:
        assert await asyncio.to_thread(read, member, 1) == [b"b"]
        other = programs.consumer_of(service.kafka, "mailer")
        error = await asyncio.to_thread(programs.first_error, other, "orders")
        assert "The group id does not exist" in error.str()
    assert service.log.count("stop them all") == 2
    await shell("delete", "mailer")
