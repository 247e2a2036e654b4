"""During a rolling upgrade, a released member ends a transaction that has spare participants."""

from __future__ import annotations

import asyncio
import json
from contextlib import AsyncExitStack

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from tests.faults.test_upgrade_members import Cluster, start
from tests.faults.test_upgrade_to_archive import read
from tests.faults.upgrade_load import (
    PARTITIONS,
    TIMEOUT_S,
    TOPIC,
    Transactions,
    by_partition,
    until,
)

from woodpecker.app.streaming import connect
from woodpecker.bench.distant.proxy import delayed
from woodpecker.bench.goals.distant import NO_DISTANCE
from woodpecker.bench.servers import started
from woodpecker.kafka.transaction_admin import TransactionAdmin
from woodpecker.streaming.core.groups.records import home_of

pytestmark = pytest.mark.timeout(400)

RELEASE = "e1953cc0"  # the last one that knows nothing of spares
NAME = "ledger"  # of the transactional id, its topic and its group
USED, CLAIMED, UNCLAIMED = range(3)


class Ledger:
    """A producer that adds one partition after another to its transactions."""

    def __init__(self, brokers):
        self._brokers = brokers
        self.producer = Producer({"bootstrap.servers": brokers, "transactional.id": NAME})
        self.consumer = Consumer({"bootstrap.servers": brokers, "group.id": NAME})

    def write(self, number, *partitions):
        self.producer.begin_transaction()
        for partition in partitions:
            self.producer.produce(NAME, b"%d" % number, partition=partition)
            assert not self.producer.flush(TIMEOUT_S)
        offsets, group = [TopicPartition(NAME, 0, number)], self.consumer.consumer_group_metadata()
        self.producer.send_offsets_to_transaction(offsets, group, TIMEOUT_S)

    def open_with_spares(self, number):
        self.write(number, USED, CLAIMED, UNCLAIMED)
        self.producer.commit_transaction(TIMEOUT_S)
        self.write(number + 1, USED, CLAIMED)

    def offset(self):
        return self.consumer.committed([TopicPartition(NAME, 0)], TIMEOUT_S)[0].offset

    async def listed(self, member):
        """Return the partitions of the open transaction, according to its coordinator."""
        host, port = self._brokers.split(",")[member].split(":")
        async with TransactionAdmin([(host, int(port))]) as admin:
            return [int(one.split(":")[1]) for one in (await admin.describe(NAME)).partitions]


async def assignments(cluster):
    return {
        one["pchannel"]: one
        for one in json.loads(await cluster.run("--output", "json", "assignment", "list"))
    }


async def wait_for_leader(cluster, pchannel, *names):
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            found = (await assignments(cluster))[pchannel]
            if found["node"] in names and (found["status"] or {}).get("state") == "serving":
                return


async def move(cluster, pchannel, name):
    if (await assignments(cluster))[pchannel]["node"] != name:
        await cluster.run("assignment", "move", pchannel, name)
    await wait_for_leader(cluster, pchannel, name)


@pytest.mark.slow
async def test_a_released_member_succeeds_a_coordinator_with_unclaimed_spares(tmp_path):
    async with AsyncExitStack() as stack:
        # Only a log in a bucket has spares.
        place = await stack.enter_async_context(started("localbucket"))
        bucket = await stack.enter_async_context(delayed(place.storage, NO_DISTANCE))
        cluster = Cluster(tmp_path, RELEASE, bucket.url)
        new, *old = cluster.members
        for member in cluster.members:
            member.argv = [*member.argv, "--name", member.name]
            stack.push_async_callback(member.kill)
        await asyncio.gather(*map(start, cluster.members))
        await cluster.run("cluster", "mode", "object")
        async with connect(cluster.addresses, timeout_s=TIMEOUT_S) as client:
            for topic in (TOPIC, NAME):
                await client.create_channel(topic, partitions=PARTITIONS)
        load, ledger = Transactions(cluster.brokers), Ledger(cluster.brokers)
        stack.callback(load.stop)
        stack.callback(ledger.consumer.close)

        async def make_progress():
            count = len(load.committed) + 4
            await until(lambda: len(load.committed) >= count, load)

        await asyncio.to_thread(ledger.producer.init_transactions, TIMEOUT_S)
        await make_progress()
        await cluster.run("assignment", "policy", "--no-balance")
        await cluster.upgrade(new)
        home = f"p{home_of(NAME, len(await assignments(cluster)))}"

        await move(cluster, home, new.name)
        await asyncio.to_thread(ledger.open_with_spares, 1)
        assert await ledger.listed(0) == [USED, CLAIMED]
        await move(cluster, home, old[0].name)
        assert await ledger.listed(1) == [USED, CLAIMED, UNCLAIMED]
        await asyncio.to_thread(ledger.producer.abort_transaction, TIMEOUT_S)
        assert await asyncio.to_thread(ledger.offset) == 1

        await move(cluster, home, new.name)
        await asyncio.to_thread(ledger.open_with_spares, 3)
        assert await ledger.listed(0) == [USED, CLAIMED]
        await new.kill()
        await asyncio.to_thread(ledger.producer.commit_transaction, TIMEOUT_S)
        assert await asyncio.to_thread(ledger.offset) == 4
        await start(new)

        for member in old:
            await cluster.upgrade(member)
            await make_progress()
        await asyncio.to_thread(ledger.write, 5, USED, CLAIMED, UNCLAIMED)
        await asyncio.to_thread(ledger.producer.commit_transaction, TIMEOUT_S)
        load.stop()
        await asyncio.wait_for(load.task, TIMEOUT_S)

        records = await asyncio.to_thread(read, cluster.brokers, NAME, range(PARTITIONS))
        assert records[USED] == records[CLAIMED] == [(0, b"1"), (4, b"3"), (6, b"4"), (8, b"5")]
        # Each of the two successors has written a marker to the spare.
        assert records[UNCLAIMED] == [(0, b"1"), (3, b"3"), (6, b"5")]
        records = await asyncio.to_thread(read, cluster.brokers, TOPIC, range(PARTITIONS))
        values = (value for own in records for _, value in own)
        assert by_partition(values) == [load.committed] * PARTITIONS
