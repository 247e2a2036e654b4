"""A store that was copied file by file names the original's brokers. Commands and pages leave them alone."""

from tests.unit.streaming.node.kit import Cluster
from tests.unit.streaming.test_wrong_clocks import service

from woodpecker.app.streaming import kafka_addresses
from woodpecker.kafka.backend.brokers import with_broker, withdraw
from woodpecker.streaming.codec.records import KAFKA_BROKERS, NODES
from woodpecker.streaming.core.records import KafkaBrokers, NodeRecord
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.store_proof import of_other_stores
from woodpecker.testing.virtual import on_virtual_time


@on_virtual_time
async def test_the_members_of_the_original_are_recognised():
    original, copy = Cluster(), Cluster(seed=1)
    async with service(original):
        dialer, addresses = original.network.dialer("command"), ["m0", "nobody"]
        assert await of_other_stores(dialer, copy.site().store, addresses) == {"m0"}
        assert await of_other_stores(dialer, original.site().store, addresses) == set()


@on_virtual_time
async def test_only_members_that_run_and_still_serve_kafka_are_named():
    site = Cluster().site()
    await site.client.open()
    records, brokers = StreamRecords(site.store, site.runtime), KafkaBrokers(cluster="c")
    for port, name in enumerate(["runs", "stopped", "without-kafka", "forgotten"]):
        brokers = with_broker(brokers, name, (("", "127.0.0.1", port),))
        if name != "forgotten":
            node = NodeRecord(node=name, incarnation="i", address=name, is_up=name != "stopped")
            await records.put(NODES.key(name), node, expect=None)
    await records.put(KAFKA_BROKERS, brokers, expect=None)
    await withdraw(records, "without-kafka")
    assert await kafka_addresses(site.client) == {"runs": [("127.0.0.1", 0)]}
