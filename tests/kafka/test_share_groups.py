"""Real clients and tools in share groups."""

import asyncio
import json
from contextlib import AsyncExitStack

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ResourceType,
)
from tests.integration.cluster.test_members import Cluster
from tests.integration.streaming_kit import run
from tests.kafka.conftest import CACHE, JAVA, built_by_javac
from tests.kafka.test_cluster import PARTITIONS, TIMEOUT_S, Sending, more, start_for_kafka
from tests.kafka.test_same_answers import HERE, lines_of
from tests.kafka.test_up import send, service  # noqa: F401  a fixture
from tests.processes import running_async

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.peers.kafka_server import kafka_jars, kafka_server

ALL = "[m0#1, m1#1, m2#1, m3#1, m4#1, m5#1]"
SEEN = [
    "Stable with 2 partitions",
    f"implicit: {ALL}",
    "explicit: [m0#1, m1#1, m1#2, m1#3, m1#4, m1#5, m2#1, m3#1, m4#1, m5#1]",
    f"renewed: {ALL}",
]
# Clients renew their locks from 4.2 on.
OLDER_CLIENTS = {"4.1.2": SEEN[:-1], "4.2.0": SEEN}
KAFKA_SETTINGS = """group.share.enable=true
group.coordinator.rebalance.protocols=classic,consumer,share
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
share.coordinator.state.topic.num.partitions=1
offsets.topic.num.partitions=1
group.share.min.heartbeat.interval.ms=200
group.share.heartbeat.interval.ms=200
"""


async def java(*names, version=None):
    jars = await (kafka_jars(CACHE, version, ["kafka-clients"]) if version else kafka_jars(CACHE))
    return await asyncio.to_thread(built_by_javac, jars, *(HERE / f"{one}.java" for one in names))


async def test_java(ours):
    assert await asyncio.to_thread(lines_of, [*await java("Shares"), ours, "shares-java"]) == SEEN


@pytest.mark.slow
async def test_kafka_gives_java_the_same(tmp_path):
    kafka = kafka_server(tmp_path, CACHE, settings=KAFKA_SETTINGS, jvm_flags=JAVA[1:])
    async with kafka as (address, _):
        assert await asyncio.to_thread(lines_of, [*await java("Shares"), address, "t"]) == SEEN


@pytest.mark.slow
@pytest.mark.parametrize(("version", "seen"), OLDER_CLIENTS.items(), ids=OLDER_CLIENTS)
async def test_older_java(ours, version, seen):
    argv = [*await java("Shares", version=version), ours, f"shares-{version}"]
    assert await asyncio.to_thread(lines_of, argv) == seen


@pytest.mark.slow
async def test_kafkas_tools(ours):
    argv = [*await java("ShareTools", "Tools"), ours, "jobs"]
    lines = [" ".join(line.split()) for line in await asyncio.to_thread(lines_of, argv)]
    assert [line for line in lines if line.startswith("Delivery")] == [
        f"Delivery:1 {value}" for value in "abc"
    ]
    assert {"jobs-group Empty", "jobs-group Share share", "jobs-group jobs 0 3 0"} <= set(lines)
    assert {"b", "c", "jobs Successful"} <= set(lines)
    # The last listing also shows the groups of other tests on this server.
    listing = max(at for at, line in enumerate(lines) if line.endswith("--list"))
    assert "was successful" in lines[listing - 1]
    assert "jobs-group" not in lines[listing:]


async def test_librdkafka_and_commands_and_console(service, tmp_path):  # noqa: F811  the fixture
    async def shell(*words):
        return await asyncio.to_thread(run, tmp_path / "store", "group", *words)

    def work(member, count):
        """Accept the messages a and c, and release b."""
        seen = []
        for _ in range(TIMEOUT_S * 10):
            for one in member.poll(0.1):
                seen.append((one.value(), one.delivery_count()))
                is_done = one.value() != b"b"
                member.acknowledge(one, AcknowledgeType["ACCEPT" if is_done else "RELEASE"])
            if len(seen) >= count:
                break
        assert not any(member.commit_sync().values())
        return seen

    options = {"bootstrap.servers": service.kafka, "group.id": "g", "client.id": "worker"}
    await asyncio.to_thread(send, service.kafka, "jobs", [b"old"])
    with ShareConsumer(options | {"share.acknowledgement.mode": "explicit"}) as member:
        member.subscribe(["jobs"])
        async with asyncio.timeout(TIMEOUT_S):
            while '"offset"' not in await service.page("/api/v1/groups"):
                assert not await asyncio.to_thread(member.poll, 0.1)
        await asyncio.to_thread(send, service.kafka, "jobs", [b"a", b"b", b"c"])
        assert (await asyncio.to_thread(work, member, 3))[0] == (b"a", 1)
        shown = json.loads(await shell("describe", "g", "--output", "json"))
        assert (shown["protocol"], shown["members"]) == ("share", ["worker at 127.0.0.1"])
        assert shown["partitions"][0]["offset"] == 2
    await shell("reset", "g", "jobs", "earliest")
    (group,) = json.loads(await shell("list", "--output", "json"))
    assert (group["state"], group["messages"]) == ("Empty", 4)
    await shell("delete", "g")
    assert json.loads(await shell("list", "--output", "json")) == []


@pytest.mark.slow
@pytest.mark.timeout(300)
async def test_java_follows_leaders_that_are_killed(tmp_path):
    cluster, workers, took = Cluster(tmp_path), [], set()

    async def listen(worker):
        async for line in worker.stdout:
            if line.startswith(b"took "):
                took.add(int(line.split()[1]))

    async with AsyncExitStack() as stack:
        stack.push_async_callback(lambda: asyncio.gather(*(one.stop() for one in cluster.members)))
        everywhere = ",".join(await start_for_kafka(cluster))
        admin = AdminClient({"bootstrap.servers": everywhere})
        made = admin.create_topics([NewTopic("orders", PARTITIONS, 1)])["orders"]
        await asyncio.to_thread(made.result, TIMEOUT_S)
        earliest = ConfigEntry(
            "share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET
        )
        resource = ConfigResource(ResourceType.GROUP, "g", incremental_configs=[earliest])
        await asyncio.to_thread(admin.incremental_alter_configs([resource])[resource].result)
        for version in ("4.1.2", None):
            argv = [*await java("ShareWorker", version=version), everywhere, "orders", "g"]
            workers.append(await stack.enter_async_context(running_async(argv)))
            stack.push_async_callback(cancel_and_wait, asyncio.create_task(listen(workers[-1])))
        sending = Sending(everywhere)
        sending.start()
        for member in cluster.members[:2]:
            await more(sending)
            async with asyncio.timeout(TIMEOUT_S):
                while not took:
                    await asyncio.sleep(0.1)
            await member.kill()
            await more(sending)
            await member.start()
        await asyncio.to_thread(sending.end)
        async with asyncio.timeout(TIMEOUT_S):
            while took != sending.acked.keys():
                await asyncio.sleep(0.1)
        assert [worker.returncode for worker in workers] == [None, None]
