"""Real consumers read in their own zones, although the topic lists three replicas."""

import asyncio
import time
from contextlib import ExitStack, closing

import pytest
import pytest_asyncio
from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient, NewTopic
from tests.integration.cluster.test_members import Cluster
from tests.integration.streaming_kit import run
from tests.kafka.conftest import CACHE, JAVA
from tests.kafka.test_cluster import DECLARE_THREE_REPLICAS, TIMEOUT_S, start_for_kafka
from tests.kafka.test_same_answers import HERE, lines_of

from woodpecker.bench.peers.kafka_server import kafka_jars

ZONES, PARTITIONS = "abc", 12
GROUPS = {
    "range": {"heartbeat.interval.ms": 200},
    "sticky": {"heartbeat.interval.ms": 200, "partition.assignment.strategy": "cooperative-sticky"},
    "remote-uniform": {"group.protocol": "consumer"},
    "remote-range": {"group.protocol": "consumer", "group.remote.assignor": "range"},
}


def wait_for(look, wanted):
    until = time.monotonic() + TIMEOUT_S
    while (found := look()) != wanted and time.monotonic() < until:
        time.sleep(0.05)
    assert found == wanted


def create_topic(address, store):
    """Return the partitions that each zone leads, once all lead equally many."""
    admin, led = AdminClient({"bootstrap.servers": address}), {}
    wait_for(lambda: len(admin.list_topics(timeout=TIMEOUT_S).brokers), 3)
    admin.create_topics([NewTopic("orders", PARTITIONS, 1)])["orders"].result(TIMEOUT_S)
    run(store, *DECLARE_THREE_REPLICAS)

    def counts():
        racks = {one.id: one.rack for one in admin.describe_cluster().result(TIMEOUT_S).nodes}
        partitions = admin.list_topics("orders", TIMEOUT_S).topics["orders"].partitions.values()
        for zone in ZONES:
            led[zone] = sorted(one.id for one in partitions if racks.get(one.leader) == zone)
        return [len(one) for one in led.values()], {len(one.replicas) for one in partitions}

    wait_for(counts, ([4, 4, 4], {3}))
    return led


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def three_zones(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("zones"))
    for member, zone in zip(cluster.members, ZONES, strict=True):
        member.argv = [*member.argv, "--zone", zone]
    try:
        address = ",".join(await start_for_kafka(cluster))
        yield address, await asyncio.to_thread(create_topic, address, cluster.store)
    finally:
        await asyncio.gather(*(member.stop() for member in cluster.members))


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_librdkafkas_groups_read_only_in_their_own_zones(three_zones):
    address, led = three_zones
    with ExitStack() as stack:
        consumers = {}
        for group, settings in GROUPS.items():
            for zone in ZONES:
                common = {"bootstrap.servers": address, "group.id": group, "client.rack": zone}
                consumers[group, zone] = stack.enter_context(closing(Consumer(common | settings)))
                consumers[group, zone].subscribe(["orders"])

        def assigned(consumer):
            consumer.poll(0)
            return sorted(one.partition for one in consumer.assignment())

        wait_for(
            lambda: {key: assigned(one) for key, one in consumers.items()},
            {(group, zone): led[zone] for group, zone in consumers},
        )


@pytest.mark.slow
@pytest.mark.timeout(300)
async def test_javas_groups_read_only_in_their_own_zones(three_zones):
    address, led = three_zones
    argv = [*JAVA, "-cp", f"{await kafka_jars(CACHE)}/*", HERE / "Racks.java", address]
    assert await asyncio.to_thread(lines_of, argv) == [str(led[zone]) for zone in ZONES] * 4
