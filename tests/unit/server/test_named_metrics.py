"""Lag, size and throughput by name, as Prometheus would sum them over two members."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from unittest.mock import patch

import pytest
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families
from tests.tiers import first_in_ci

import woodpecker as wp
from woodpecker.kafka.backend.groups import LedGroupLog
from woodpecker.observability.names import Counter as Count
from woodpecker.server.exposition import of_workers
from woodpecker.server.findings import attention
from woodpecker.server.named_metrics import NamedCollector
from woodpecker.server.roles.streaming_pages import StreamCollector, status_of
from woodpecker.server.tally import Tally
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.cluster.rebalancing import _describe
from woodpecker.streaming.client.connection.routing import Routing
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.read.iceberg_source import ChannelTopic
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.records import partition_name
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.member import Roles
from woodpecker.streaming.meters.board import OTHERS, choose
from woodpecker.streaming.meters.service import Meters
from woodpecker.streaming.node import partition_ends
from woodpecker.streaming.requests import Move
from woodpecker.streaming.requests.groups import ListEnds
from woodpecker.streaming.requests.splits import Portion, SplitLog
from woodpecker.streaming.standalone import SETTINGS
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.tables.iceberg.core import reports
from woodpecker.testing.servers.members import SimulatedMember
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

pytestmark = pytest.mark.deep

GROUP_LAG, LAG = "kafka_group_lag_messages", "subscription_lag_messages"
MESSAGES, SIZE = "topic_messages_total", "topic_size_bytes"


class Cluster:
    def __init__(self, settings):
        self.settings = replace(SETTINGS, **{"pchannels": 2, "expected_nodes": 2} | settings)
        self.runtime = VirtualRuntime()
        self.network = MemoryNetwork(self.runtime)
        self.tally = Tally("test", 0)
        self.members, self.meters = {}, {}

    async def start(self, name, store, stack):
        dialer, runtime, settings = self.network.dialer(name), self.runtime, self.settings
        roles = Roles(coordinator=name == "a", node=name)
        member = SimulatedMember(store, self.network, name, settings, roles, observer=self.tally)
        self.members[name] = await stack.enter_async_context(member)
        env = Environment(
            runtime=runtime,
            dialer=dialer,
            routing=Routing(runtime, dialer, [name], "metrics"),
            settings=settings,
            timeout_ms=1,
            name="metrics",
        )
        self.meters[name] = Meters(member.node, env, settings)
        stack.push_async_callback(self.meters[name].close)

    def page(self, name):
        registry, member = CollectorRegistry(), self.members[name]
        registry.register(NamedCollector(self.meters[name]))
        registry.register(StreamCollector(status_of(member), member))
        return of_workers([generate_latest(registry)]).decode()

    def samples(self, name):
        families = text_string_to_metric_families(self.page(name))
        return [sample for family in families for sample in family.samples]

    def now(self, metric, *labels):
        """The sum over the members by these labels."""
        sums = Counter()
        for name in self.members:
            for sample in self.samples(name):
                if sample.name == f"woodpecker_{metric}":
                    sums[" ".join(sample.labels[one] for one in labels)] += sample.value
        return dict(sums)

    async def soon(self, metric, *labels):
        await asyncio.sleep(16)
        return self.now(metric, *labels)

    def leaders(self):
        nodes = [member.node for member in self.members.values()]
        return {k: v.serving for node in nodes for k, v in node.owners.items() if v.serving}

    async def commit(self, group, topic, offsets):
        """Commit offsets by partition in the log p0."""
        vcids = {
            channel.name: vcid
            for leader in self.leaders().values()
            for vcid, channel in leader.sequencer.fold.vchannels.items()
        }
        by_vcid = {
            vcids[partition_name(topic, k)]: Committed(offset=v, leader_epoch=-1, metadata="")
            for k, v in offsets.items()
        }
        await LedGroupLog(self.leaders()["p0"]).commit(group, by_vcid)

    async def fill(self, topic, *counts):
        """Create a topic with so many messages in each partition."""
        channel = await self.client.create_channel(topic, partitions=len(counts), exist_ok=True)
        for number, count in enumerate(counts):
            async with channel.partition(number).producer() as producer:
                for _ in range(count):
                    await producer.send(b"x" * 10)
        return channel

    async def move(self, pchannel):
        other = "b" if self.leaders()[pchannel].context.node == "a" else "a"
        await self.members["a"].coordinator.assign(Move(pchannel=pchannel, node=other))
        while (one := self.leaders().get(pchannel)) is None or one.context.node != other:
            await asyncio.sleep(0.05)


@asynccontextmanager
async def a_cluster(**settings):
    cluster = Cluster(settings)
    runtime = cluster.runtime
    store = wp.connect("memory://", runtime=runtime, observer=cluster.tally, background=False)
    async with store, AsyncExitStack() as stack:
        for name in ("a", "b"):
            await cluster.start(name, store, stack)
        dialer = cluster.network.dialer()
        client = StreamingClient(dialer, ["a"], runtime=runtime, settings=cluster.settings)
        cluster.client, cluster.store = await stack.enter_async_context(client), store
        yield cluster


async def acknowledge(channel, name, count, **options):
    async with channel.subscribe(name, **options) as subscription:
        messages = aiter(subscription)
        for _ in range(count):
            await subscription.ack(await anext(messages))


@on_virtual_time
async def test_a_group_without_consumers_lags_in_the_partitions_of_all_members(monkeypatch):
    monkeypatch.setattr(partition_ends, "CHANNELS_A_PAGE", 1)
    async with a_cluster() as cluster:
        await cluster.fill("t", 10, 20, 30, 40)
        await cluster.fill("unread", 5)
        assert len({one.context.node for one in cluster.leaders().values()}) == 2
        await cluster.commit("g", "t", {0: 10, 1: 5, 2: 99})
        assert await cluster.soon(GROUP_LAG, "group", "topic") == {"g t": 15 + 40}
        await cluster.fill("t", 1, 1, 0, 1)
        assert await cluster.soon(GROUP_LAG, "group", "topic") == {"g t": 58}
        assert cluster.now("kafka_group_lag_missing_logs") == {"": 0}
        await cluster.client.delete_channel("t")
        assert await cluster.soon(GROUP_LAG, "group", "topic") == {}
        assert cluster.now(SIZE, "topic") == {"unread": 50}


@on_virtual_time
async def test_among_many_logs_only_those_that_have_changed_are_asked_for_their_ends():
    def note(_, frame):
        if isinstance(frame, ListEnds):
            asked.append(frame.pchannel)

    async with a_cluster(pchannels=6) as cluster:
        channel = await cluster.fill("t", 1, 1, 1, 1, 1, 1)
        await cluster.commit("g", "t", {0: 1})
        assert await cluster.soon(GROUP_LAG, "group") == {"g": 5}
        asked, cluster.network.on_frame = [], note
        assert (await cluster.soon(GROUP_LAG, "group"), asked) == ({"g": 5}, [])
        await cluster.fill("t", 2)
        assert await cluster.soon(GROUP_LAG, "group") == {"g": 7}
        assert len(set(asked)) == 1
        await cluster.client.delete_channel(channel.name)
        assert await cluster.soon(GROUP_LAG, "group") == {}


@on_virtual_time
async def test_a_member_that_does_not_answer_keeps_its_share_of_the_lag_and_is_missed():
    async with a_cluster() as cluster:
        await cluster.fill("t", 10, 20)
        await cluster.commit("g", "t", {0: 0})
        assert await cluster.soon(GROUP_LAG, "group") == {"g": 30}
        assert cluster.now("stream_member_down", "member") == {"a": 0, "b": 0}
        await cluster.members[cluster.leaders()["p1"].context.node].server.close()
        assert await cluster.soon(GROUP_LAG, "group") == {"g": 30}
        assert cluster.now("kafka_group_lag_missing_logs") == {"": 1}
        await cluster.members["b"].node.abandon()
        await cluster.members["b"].server.close()
        await asyncio.sleep(60)
        assert cluster.now("stream_member_down", "member") == {"a": 0}, "it has no journal"
        assert cluster.now("stream_missing_nodes") == {"": 1}


@on_virtual_time
async def test_a_partition_that_was_split_off_counts_once_while_its_parent_does_not_answer():
    async with a_cluster() as cluster:
        await cluster.fill("t", 10, 10, 10, 10)
        await cluster.commit("g", "t", {0: 0})
        assert await cluster.soon(GROUP_LAG, "group") == {"g": 40}
        home, parent = cluster.leaders()["p0"], cluster.leaders()["p1"]
        slots = [slot_of(min(parent.sequencer.fold.vchannels))]
        portions = [Portion(node=home.context.node, slots=slots)]
        request = SplitLog(pchannel="p1", term=parent.term, portions=portions)
        await cluster.members[parent.context.node].node.manage(request)
        await asyncio.sleep(0.5)
        assert "p5000" in cluster.leaders()
        await cluster.members[parent.context.node].server.close()
        assert await cluster.soon(GROUP_LAG, "group") == {"g": 40}


@pytest.mark.parametrize("wait_s", [0, 200], ids=["in the log", "in the archive"])
@on_virtual_time
async def test_subscriptions_lag_by_what_they_have_not_acknowledged(wait_s):
    async with a_cluster() as cluster:
        await cluster.fill("neighbours", 3, 3)
        channel = await cluster.fill("t", 10, 20)
        await asyncio.sleep(wait_s)
        await acknowledge(channel, "slow", 7)
        await acknowledge(channel, "done", 30)
        await acknowledge(channel, "jobs", 4, shared=True)
        lags = {"slow t ordinary": 23, "done t ordinary": 0, "jobs t shared": 26}
        assert await cluster.soon(LAG, "subscription", "topic", "kind") == lags
        await cluster.fill("t", 1, 2)
        await channel.delete_subscription("slow")
        assert await cluster.soon(LAG, "subscription") == {"done": 3, "jobs": 29}


@pytest.mark.parametrize("limit", [{"retention_age_s": 1}, {"retention_bytes": 1}])
@pytest.mark.parametrize("wait_s", first_in_ci(1, [40, 200]))
@on_virtual_time
async def test_whoever_holds_back_retention_is_named_with_a_command(limit, wait_s, monkeypatch):
    monkeypatch.setattr(attention, "MUCH_HELD_BYTES", 1)
    async with a_cluster() as cluster:
        await cluster.fill("neighbours", 3, 3)
        channel = await cluster.fill("t", 10, 20)
        await acknowledge(channel, "slow", 1)
        await acknowledge(channel, "done", 30)
        await acknowledge(channel, "jobs", 1, shared=True)
        assert await cluster.soon("subscription_held_bytes", "subscription") == {}
        await cluster.client.alter_channel("t", **limit)
        await asyncio.sleep(wait_s)
        held = cluster.now("subscription_held_bytes", "subscription", "topic")
        assert held.keys() == {"slow t", "jobs t"}
        needs = attention.needs_of(await _describe(cluster.client.environment), [])
        assert {one.command for one in needs if "retention" in one.text} == {
            "woodpecker subscription delete t slow",
            "woodpecker subscription delete t jobs",
        }


@on_virtual_time
async def test_a_subscription_does_not_lag_by_what_its_filter_passes_over():
    async with a_cluster() as cluster:
        channel = await cluster.fill("t", 1)
        async with channel.subscribe("s", where=wp.streaming.Where(key=b"rare")) as picky:
            waiting = asyncio.ensure_future(anext(aiter(picky)))
            await cluster.fill("t", 20)
            await asyncio.sleep(60)
            assert cluster.now(LAG, "subscription") == {"s": 0}
            waiting.cancel()


@pytest.mark.parametrize("pchannel", ["p0", "p1"])
@on_virtual_time
async def test_nothing_counts_twice_when_a_log_moves(pchannel):
    async with a_cluster() as cluster:
        channel = await cluster.fill("t", 10, 20)
        await cluster.commit("g", "t", {0: 4})
        await acknowledge(channel, "s", 3)
        await acknowledge(channel, "jobs", 5, shared=True)
        await asyncio.sleep(16)

        def sums():
            return [sum(cluster.now(metric).values()) for metric in (GROUP_LAG, LAG, SIZE)]

        right = [26, 27 + 25, 300]
        assert sums() == right
        await cluster.move(pchannel)
        assert sums() != right, "the old leader's series end at once"
        for _ in range(16):
            assert all(now <= most for now, most in zip(sums(), right, strict=True))
            await asyncio.sleep(1)
        assert sums() == right


@on_virtual_time
async def test_counters_begin_at_zero_and_count_each_topic():
    async with a_cluster() as cluster:
        channel = await cluster.fill("t", 0, 0)
        assert await cluster.soon(MESSAGES, "topic") == {"t": 0, OTHERS: 0}
        await cluster.fill("t", 3, 4)
        await acknowledge(channel, "s", 7)
        assert await cluster.soon(MESSAGES, "topic") == {"t": 7, OTHERS: 0}
        assert cluster.now("topic_bytes_total", "topic")["t"] == 70 == cluster.now(SIZE)[""]
        assert cluster.now("topic_delivered_messages_total", "topic")["t"] == 7


@on_virtual_time
async def test_names_beyond_the_limit_are_summed():
    limit = 2
    async with a_cluster(metrics_limit=limit) as cluster:
        for number in range(1, 7):
            channel = await cluster.fill(f"t{number}", number, number)
            await cluster.commit(f"g{number}", f"t{number}", {0: 0})
            await acknowledge(channel, "s", 1)
        assert await cluster.soon(GROUP_LAG, "group") == {"g6": 12, "g5": 10, OTHERS: 20}
        assert cluster.now(SIZE, "topic") == {"t6": 120, "t5": 100, OTHERS: 200}
        assert (cluster.now(LAG), cluster.now(MESSAGES)) == ({"": 42 - 6}, {"": 42})
        others = cluster.now(MESSAGES, "topic")[OTHERS]

        await cluster.fill("t1", 50, 50)
        assert set(await cluster.soon(SIZE, "topic")) == {"t1", "t6", OTHERS}
        assert cluster.now(MESSAGES, "topic")[OTHERS] >= others
        for name in cluster.members:
            series = Counter(one.name for one in cluster.samples(name) if "topic" in one.labels)
            assert set(series.values()) == {limit + 1}
            assert series.total() <= 6 * (limit + 1)


def test_a_name_keeps_its_series_until_another_is_more_than_twice_as_heavy():
    old, new = ("old",), ("new",)
    assert choose({new: 0, old: 0}, frozenset([old]), 1) == {old}
    assert choose({new: 20, old: 10}, frozenset([old]), 1) == {old}
    assert choose({new: 22, old: 10}, frozenset([old]), 1) == {new}


@on_virtual_time
async def test_no_name_of_a_group_breaks_the_page():
    names = ['a"b\\', "line\nbreak", "carriage\rreturn", "{x} 1", "ü", OTHERS, "n" * 2_000]
    async with a_cluster() as cluster:
        await cluster.fill("t", 1)
        for name in names:
            await cluster.commit(name, "t", {0: 0})
        await asyncio.sleep(16)
        pages = "".join(map(cluster.page, cluster.members))
        assert all(line.startswith(("#", "woodpecker_")) for line in pages.split("\n") if line)
        assert cluster.now(GROUP_LAG, "group") == {name[:255]: 1 for name in names}


@pytest.mark.slow
@on_virtual_time
async def test_measuring_an_idle_service_makes_no_requests(monkeypatch):
    async with a_cluster(metrics_interval_ms=20_000, tail_bytes=1) as cluster:
        channel = await cluster.fill("t", 10, 20)
        await cluster.commit("g", "t", {0: 4})
        await acknowledge(channel, "s", 3)
        await acknowledge(channel, "jobs", 5, shared=True)
        await asyncio.sleep(320)
        assert cluster.now(LAG) == {"": 52}
        askers, count = Counter(), cluster.tally.count

        def note(name, n=1, **labels):
            if name in (Count.STORE_REQUESTS, Count.METADATA_REQUESTS):
                askers[asyncio.current_task().get_name()] += 1
            count(name, n, **labels)

        monkeypatch.setattr(cluster.tally, "count", note)
        await asyncio.sleep(320)
        assert askers, "heartbeats are counted"
        assert not [one for one in askers if one.startswith(("measure", "locate", "cursor lag"))]


@on_virtual_time
async def test_dead_letters_are_blocked_while_their_channel_is_missing():
    async with a_cluster() as cluster:
        channel = await cluster.fill("t", 2)
        await cluster.client.create_channel("failed", exist_ok=True)
        async with channel.subscribe("jobs", shared=True, dead_letters="failed") as jobs:
            await cluster.client.delete_channel("failed")
            for message in await jobs.take(2):
                await jobs.reject(message)
        assert await cluster.soon("stream_dead_letters_blocked") == {"": 2}
        await cluster.client.create_channel("failed", exist_ok=True)
        assert await cluster.soon("stream_dead_letters_blocked") == {"": 0}


@on_virtual_time
async def test_the_report_of_a_sink_becomes_metrics_that_outlive_it():
    async def read(cluster):
        await asyncio.sleep(16)
        names = "misfit_rows", "misfits_rising", "sink_stopped"
        return [cluster.now(f"iceberg_{name}", "table", "topic") for name in names]

    async with a_cluster() as cluster:
        channel, name = await cluster.fill("t", 1, 1, 1), "iceberg:shop.t:1"
        topic = ChannelTopic(channel._env, channel._lanes, channel._layout)
        await topic.subscribe(name)
        assert await read(cluster) == [{}, {}, {}]
        at_s, tally = cluster.runtime.now_us() // 10**6, reports.Tally().after(100, 30)
        report = reports.Report(state="running", at_s=at_s, every_s=300, tally=tally)
        await topic.set_holder(name, reports.encode(report))
        assert await read(cluster) == [{"shop.t t": value} for value in (30, 1, 0)]
        with patch.object(cluster.runtime, "now_us", lambda: (at_s + 901) * 10**6):
            meter = cluster.meters["a"].sinks
            await meter.measure(list(cluster.leaders().values()))
        assert sum(sum(one.values()) for one in meter.stops.current()) == 1


@on_virtual_time
async def test_a_channel_that_is_named_like_a_partition_is_counted_by_itself():
    async with a_cluster() as cluster:
        await cluster.fill("db", 1, 2)
        separate = await cluster.fill("db:5432", 4)
        async with separate.subscribe("jobs", shared=True, start="earliest"):
            pass
        async with separate.subscribe("audit", start="earliest"):
            pass
        await cluster.commit("g", "db:5432", {0: 1})
        counts = await cluster.soon(MESSAGES, "topic")
        assert (counts["db"], counts["db:5432"]) == (3, 4)
        assert cluster.now(SIZE, "topic").keys() - {OTHERS} == {"db", "db:5432"}
        assert cluster.now(LAG, "topic")["db:5432"] == 8
        assert cluster.now(GROUP_LAG, "topic")["db:5432"] == 3
