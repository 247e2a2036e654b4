"""The bill of a cluster that has shrunk follows its members, and no other cluster is slowed."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
from tests.tiers import first_in_ci

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.members import member_on, send_steadily
from woodpecker.bench.distant.model import run_model
from woodpecker.log.write.writer import pacer_of
from woodpecker.server.findings.attention import needs_of
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.codec.records import FEATURES
from woodpecker.streaming.core.cluster.put_budget import cost_of, intervals
from woodpecker.streaming.core.features import AUTOSCALING
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.streaming.transport.memory import MemoryNetwork

NAMES = "abcdef"


class Cluster:
    """Members on a distant bucket, each of which is named by a letter."""

    def __init__(self, bucket):
        self.bucket, self.network = bucket, MemoryNetwork(bucket.runtime)
        self.members, self.stacks = {}, {}
        self.client = StreamingClient(
            self.network.dialer("client"), list(NAMES), runtime=bucket.runtime
        )

    async def start(self, names, **options):
        for name in names:
            stack = self.stacks.setdefault(name, AsyncExitStack())
            member = member_on(self.bucket, self.network, name, replace(DEFAULTS, **options))
            self.members[name] = await stack.enter_async_context(member)
        await asyncio.sleep(15)

    async def stop(self, names):
        for name in names:
            del self.members[name]
            await self.stacks.pop(name).aclose()

    async def create(self, name="orders"):
        self.channel = await self.client.create_channel(name, partitions=12)

    async def load(self, seconds=6):
        """Return the PUTs a second in the last three seconds of a load."""
        sending = asyncio.ensure_future(send_steadily(self.channel, seconds, rate=150))
        await asyncio.sleep(seconds - 3)
        before = self.bucket.traffic()
        await asyncio.sleep(3)
        puts = (self.bucket.traffic() - before).requests["put"]
        await sending
        return puts / 3

    def spacings(self):
        owners = [one for member in self.members.values() for one in member.node.owners.values()]
        return [pacer_of(one.serving.writer).spacing_ms for one in owners if one.serving]

    async def notices(self):
        state = await ask_coordinator(self.client.environment, DescribeCluster(), "ask")
        return " ".join(need.text for need in needs_of(state, []))


def on_a_cluster(work):
    async def run(bucket):
        cluster = Cluster(bucket)
        try:
            async with cluster.client:
                await work(cluster)
        finally:
            await cluster.stop(list(cluster.members))

    run_model(run, Distance(put_ms=60, seed=1))


@pytest.mark.slow
def test_the_rate_of_puts_returns_after_shrinking_and_the_latency_after_growing():
    async def work(cluster):
        await cluster.start("a")
        await cluster.create("first")
        first = await cluster.load()
        await cluster.start("bcdef")
        await cluster.create()
        await asyncio.sleep(60)
        peak = await cluster.load(12)
        assert peak > 1.5 * first
        assert cluster.spacings() == [0] * 6
        await cluster.stop("bcdef")
        await asyncio.sleep(40)
        await cluster.load(12)
        assert cluster.spacings() == [0] * 6, "the others may only be restarting"
        last = await cluster.load(20)
        assert 0.85 * first < last < 1.15 * first
        assert "--put-budget off" in await cluster.notices()
        await asyncio.gather(cluster.start("bc"), cluster.load(15))
        assert not any(cluster.spacings())
        assert "--put-budget" not in await cluster.notices()

    on_a_cluster(work)


@pytest.mark.slow
def test_a_new_coordinator_keeps_the_old_intervals_for_a_minute():
    async def work(cluster):
        await cluster.start("a")
        await cluster.start("bcdef")
        await cluster.create()
        await cluster.stop("cdef")
        await asyncio.sleep(70)
        await cluster.load(15)
        (before,) = {round(one, -2) for one in cluster.spacings()}
        await cluster.stop("a")
        await asyncio.sleep(40)
        (held,) = set(cluster.spacings())
        await cluster.load(12)
        assert cluster.spacings() == [held] * 6
        assert round(held, -2) == before > 0
        await cluster.load(15)
        assert min(cluster.spacings()) > 1.15 * held

    on_a_cluster(work)


@pytest.mark.deep
@pytest.mark.parametrize("options", first_in_ci(1, [{"put_budget": False}, {"linger_ms": 5}]))
def test_the_choice_of_the_user_wins(options):
    async def work(cluster):
        await cluster.start("a", **options)
        await cluster.start("bcdef", **options)
        await cluster.create()
        await cluster.stop("bcdef")
        await asyncio.sleep(70)
        await cluster.load(12)
        assert cluster.members["a"].coordinator.leadership.membership.spacing.intervals
        assert cluster.spacings() == [options.get("linger_ms", 0)] * 6
        assert "--put-budget" not in await cluster.notices()

    on_a_cluster(work)


@pytest.mark.deep
def test_logs_that_were_asked_for_stay_fast_when_the_option_is_left_out():
    async def work(cluster):
        await cluster.start("a", pchannels=6)
        await cluster.create()
        await cluster.stop("a")
        await cluster.start("a")
        await asyncio.sleep(60)
        await cluster.load(12)
        assert cluster.spacings() == [0] * 6

    on_a_cluster(work)


@pytest.mark.slow
def test_an_older_store_is_not_slowed_by_its_upgrade():
    async def work(cluster):
        async with cluster.bucket.connect() as store:
            records = StreamRecords(store.environment.catalog.store, cluster.bucket.runtime)
            await cluster.start(NAMES)
            await cluster.create()
            await cluster.stop(NAMES)
            await records.change(FEATURES, lambda _: Features(level=AUTOSCALING - 1))
            await cluster.start("a")
            await asyncio.sleep(70)
            await cluster.load(12)
            assert cluster.spacings() == [0] * 6

    on_a_cluster(work)


@pytest.mark.parametrize(
    ("every_ms", "cycle_ms", "expected"),
    [
        ([10] * 3, 70, []),
        ([70] * 3 + [2_000] * 20, 70, []),
        ([400] * 6, 70, []),
        ([70] * 6 + [2_000], 70, [140] * 6),
        ([140] * 6, 70, [140] * 6),
        ([70] * 4 + [280] * 4, 70, [140] * 8),
        ([70] * 30, 70, [250] * 30),
        ([300] * 6, 300, []),
        ([70] * 6, 0, []),
    ],
)
def test_only_busy_logs_beyond_a_budget_of_three_are_spaced(every_ms, cycle_ms, expected):
    costs = {f"p{number}": cost_of(one) for number, one in enumerate(every_ms)}
    assert [one.interval_ms for one in intervals(costs, 3, cycle_ms)] == pytest.approx(
        expected, abs=1
    )
