"""Kafka's tools for administration print what they print on Kafka, or say what is not supported."""

import asyncio
import json
import re

import pytest
import pytest_asyncio
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec
from tests.integration.streaming_kit import run
from tests.kafka.conftest import CACHE, up_for_kafka
from tests.kafka.librdkafka import TIMEOUT_S
from tests.kafka.tools import kafka_tools

from woodpecker.bench.peers.kafka_server import kafka_server

pytestmark = pytest.mark.slow

# Ids, ports and paths differ. Eligible leaders and the further synonyms are Kafka's own.
CHANGING = re.compile(
    r'(TopicId|Cluster ID): \S+|Elr: .*| synonyms=.*|"logDir":"[^"]*"|"log_dirs":\[.*?\]'
)
TOPIC = "configs --entity-type topics --entity-name t"
BROKERS = "configs --entity-type brokers --entity-default"
PLAN = "reassign-partitions --reassignment-json-file"
CREATE = (
    "topics --create --topic t --partitions 1 --replication-factor 1 --config min.insync.replicas=1"
)
# Text after " | " selects lines, like grep.
# Among the defaults of brokers, Kafka also lists the min.insync.replicas that it has set itself.
SAME = f"""
topics --list
topics --describe --topic t
topics --describe --under-replicated-partitions
topics --describe --under-min-isr-partitions
topics --describe --unavailable-partitions
cluster cluster-id
log-dirs --describe --topic-list t
get-offsets --topic t --time max-timestamp
get-offsets --topic t --time latest
{BROKERS} --alter --add-config log.retention.ms=9000000000000
{BROKERS} --describe | retention
{TOPIC} --describe
{TOPIC} --describe --all |  retention.ms
{TOPIC} --alter --add-config retention.ms=-1
{TOPIC} --describe --all |  retention.ms
{TOPIC} --alter --delete-config retention.ms
{TOPIC} --describe --all |  retention.ms
{BROKERS} --alter --delete-config log.retention.ms
{TOPIC} --describe --all |  retention.ms
configs --entity-type brokers --entity-name 1 --describe --all | min.insync.replicas
configs --entity-type clients --describe
client-metrics --list
reassign-partitions --list
reassign-partitions --generate --topics-to-move-json-file topics.json --broker-list 1
{PLAN} plan.json --execute
{PLAN} plan.json --verify
{PLAN} plan.json --cancel
leader-election --election-type preferred --topic t --partition 0
leader-election --election-type unclean --all-topic-partitions
delete-records --offset-json-file offsets.json
get-offsets --topic t --time earliest
topics --alter --topic t --partitions 2
topics --describe --topic t | Partition:
topics --delete --topic t
topics --list
""".strip().splitlines()
REFUSED = {
    f"{BROKERS} --alter --add-config num.io.threads=9": "num.io.threads cannot be changed",
    "configs --entity-type broker-loggers --entity-name 1 --describe": "loggers are not supported",
    "configs --client c --alter --add-config producer_byte_rate=1": "woodpecker quota set",
    "configs --group g --alter --add-config consumer.session.timeout.ms=50000": "consumer.session.timeout.ms is not supported",
    "client-metrics --alter --name m --interval 1000": "(KIP-714) are not supported",
    "metadata-quorum describe --status": "there is no metadata quorum",
}
FILES = {
    "topics.json": {"topics": [{"topic": "t"}]},
    "plan.json": {"partitions": [{"topic": "t", "partition": 0, "replicas": [1]}]},
    "offsets.json": {"partitions": [{"topic": "t", "partition": 0, "offset": 60}]},
}
KAFKA_TRIES = 10


@pytest_asyncio.fixture
async def ours(tmp_path):
    """A server for one test, because a default retention would affect the topics of others."""
    server = up_for_kafka(tmp_path)
    try:
        await server.start()
        yield server.kafka
    finally:
        server.cleanup()


@pytest_asyncio.fixture
async def tools(tmp_path, monkeypatch):
    for name, content in FILES.items():
        (tmp_path / name).write_text(json.dumps({"version": 1, **content}))
    monkeypatch.chdir(tmp_path)
    async with kafka_tools() as started:
        yield started


def write_one_batch(address):
    """Write 100 records, and return the offset with the highest timestamp."""
    producer = Producer(
        {"bootstrap.servers": address, "linger.ms": 9000, "batch.num.messages": 100}
    )
    producer.list_topics("t", TIMEOUT_S)
    for at in range(100):
        producer.produce("t", b"x" * 100, partition=0, timestamp=10**12 - abs(at - 70))
    assert producer.flush(TIMEOUT_S) == 0
    admin = AdminClient({"bootstrap.servers": address})
    (found,) = admin.list_offsets({TopicPartition("t", 0): OffsetSpec.max_timestamp()}).values()
    return found.result(TIMEOUT_S).offset


async def output(tools, address, line):
    command, _, wanted = line.partition(" | ")
    result = await tools.run(address, command)
    lines = sorted(CHANGING.sub("", one) for one in result.lines if wanted in one)
    assert lines or not wanted, (line, result.text)
    # Sizes are compared in whole kilobytes.
    lines = [re.sub(r'("size":\d+)\d{3}', r"\1k", one) for one in lines]
    return lines if result.ok else f"failed at {address}: {result.text}"


async def test_the_tools_print_the_same_as_on_kafka(ours, tools, tmp_path):
    async with kafka_server(tmp_path, CACHE, settings="log.retention.hours=-1\n") as (real, _):
        for address in (ours, real):
            assert (await tools.run(address, CREATE)).ok
            assert await asyncio.to_thread(write_one_batch, address) == 70
        differences = []
        for line in SAME:
            found = await output(tools, ours, line)
            # Kafka's broker learns of a change only after its controller has answered.
            for _ in range(KAFKA_TRIES):
                if (expected := await output(tools, real, line)) == found:
                    break
                await asyncio.sleep(0.2)
            else:
                differences.append(f"{line}\n  ours:  {found}\n  Kafka: {expected}")
        assert not differences, "\n".join(differences)


async def test_one_server_with_three_replicas_and_unsupported_commands(ours, tools, tmp_path):
    create = "topics --create --topic t --replication-factor 3 --config min.insync.replicas=2"
    assert "one disk" in (await tools.run(ours, create)).text
    assert (await tools.run(ours, "topics --create --topic t")).ok
    run(tmp_path / "store", "channel", "alter", "t", "--attribute", "kafka-replication-factor=3")
    assert "ReplicationFactor: 3" in (await tools.run(ours, "topics --describe")).text
    assert await output(tools, ours, "topics --describe --under-replicated-partitions")
    assert await output(tools, ours, "topics --describe --unavailable-partitions") == []
    assert (await tools.run(ours, f"{PLAN} plan.json --execute")).ok
    assert "ReplicationFactor: 1" in (await tools.run(ours, "topics --describe")).text
    for command, advice in REFUSED.items():
        result = await tools.run(ours, command)
        assert (result.ok, advice in result.text) == (False, True), (command, result.text)
