"""A simulated cluster under a steady load, which checks the invariants of autoscaling.

1. At most one log answers for a partition, and it has everything that was acknowledged.
2. No split changes a transaction's outcome or fences its producer.
3. There are at most two shared logs for each process of the largest cluster so far.
4. With steady members and load, moves end.
5. Forgetting never touches a journal. One scenario has journals, and checks this itself.
6. No block is spaced in a cluster that has not shrunk.
"""

import asyncio
import itertools
from collections import defaultdict
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

from tests.combinations.stateful.kafka_client import TRANSACTIONAL_ID, KafkaClient
from tests.kit.stream_sim import town
from tests.unit.streaming.split_kit import run_cluster

from woodpecker.log.write.writer import pacer_of
from woodpecker.streaming.member import Member
from woodpecker.streaming.requests import DescribeCluster

PARTITIONS, PAYMENTS = 12, 3
PACE_S = 2.0
SPREAD_S = 120
# This outlasts two waits for an imbalance.
REST_S = 130


def simulate(scenario, **options):
    """Run ``scenario(Elastic(cluster))`` on members that treat their store as a billed bucket."""
    with patch.object(town, "Member", partial(Member, spent=lambda: 0.0)):
        run_cluster(lambda cluster: scenario(Elastic(cluster)), timeout_s=3_000, **options)


class Elastic:
    """A producer for each partition of ``orders``, and Kafka transactions on ``payments``.

    Attributes:
        bytes_s: the traffic of each partition of ``orders``.
        may_space: whether the scenario has shrunk the cluster for more than a minute.
        largest: the most processes so far.
    """

    def __init__(self, cluster):
        self.cluster = cluster
        self.bytes_s = [10_000] * PARTITIONS
        self.may_space, self.largest = False, 1
        self._pace_s = PACE_S
        self._is_ending = False

    async def state(self):
        return await self.cluster.ask(DescribeCluster())

    async def splits(self):
        return len((await self.cluster.layout()).splits)

    def spacing_ms(self):
        leaders = self.cluster.leaders.values()
        return max((pacer_of(one.writer).spacing_ms for one in leaders), default=0)

    async def rush(self):
        """Keep every log busy for a while, as only busy logs are spaced, and return the spacing."""
        lines = [machine.lines[0] for machine in self.cluster.machines.values()]
        for line in lines:
            line.harm = lambda _, request: 150 * request.is_write
        self._pace_s = 0.1
        await asyncio.sleep(15)
        self._pace_s = PACE_S
        for line in lines:
            line.harm = None
        return self.spacing_ms()

    async def check_spread(self, within_s=SPREAD_S):
        await asyncio.sleep(within_s)
        spread = await self.cluster.spread("orders")
        assert 0 < min(spread) <= max(spread) <= 1.5 * PARTITIONS / len(spread), spread

    @asynccontextmanager
    async def running(self):
        """Run the load during the block and a rest after it, and then read everything back."""
        client = self.cluster.client
        orders = await client.create_channel("orders", partitions=PARTITIONS)
        await client.create_channel("payments", partitions=PAYMENTS)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch())
            tasks.create_task(self._transact())
            for index in range(PARTITIONS):
                tasks.create_task(self._produce(orders.partition(index), index))
            yield
            terms = self.cluster.town.witness.terms()
            await asyncio.sleep(REST_S)
            assert self.cluster.town.witness.terms() == terms, (await self.state()).last_rebalance
            await self.rush()
            self._is_ending = True

    async def _watch(self):
        while not self._is_ending:
            holders = defaultdict(set)
            for name, leader in self.cluster.leaders.items():
                for vcid in leader.sequencer.fold.vchannels:
                    holders[vcid].add(name)
            assert all(len(names) == 1 for names in holders.values()), holders
            self.largest = max(self.largest, len(self.cluster.nodes))
            assert len(self.cluster.leaders) <= 2 * self.largest
            assert self.may_space or not self.spacing_ms()
            await asyncio.sleep(0.1)

    async def _produce(self, partition, index):
        count, rng = 0, self.cluster.town.runtime
        async with partition.producer() as producer:
            while not self._is_ending:
                size = int(self.bytes_s[index] * self._pace_s * (0.7 + 0.6 * rng.random()))
                await producer.send((b"%d" % count).ljust(size))
                count += 1
                await asyncio.sleep(self._pace_s)
        found = [int(one.payload) async for one in partition.consume(end="tail")]
        assert found == list(range(count))

    async def _transact(self):
        """Keep a transaction open nearly all the time. Being fenced raises an error."""
        kafka, committed = KafkaClient(self.cluster, "payments"), []
        for number in itertools.takewhile(lambda _: not self._is_ending, itertools.count()):
            message = SimpleNamespace(key=None, value=b"%d" % number)
            for index in range(PAYMENTS):
                await kafka.produce(index, [message], TRANSACTIONAL_ID)
            await asyncio.sleep(3 * PACE_S)
            commit = self.cluster.town.runtime.random() < 0.6
            await kafka.end_transaction(commit=commit)
            committed += [message.value] * commit
        for index in range(PAYMENTS):
            assert [row.value for row in await kafka.read(index, 0)] == committed
