"""No page of the console does more work because there are more channels."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager, nullcontext
from types import SimpleNamespace

import pytest
from tests.unit.server.test_named_metrics import a_cluster

from woodpecker.server.console import channels, letter_index, letters, overview, search
from woodpecker.server.console.asked import Counting, Listing, OfPartition, Reading
from woodpecker.server.console.backend import Backend
from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.core.mirror.source import MirrorSource
from woodpecker.streaming.requests import CreateChannel, DescribeCluster, GetReadPoints, ListQueues
from woodpecker.streaming.transport import services
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep


@pytest.fixture
def work(monkeypatch):
    """Counts the records that the catalog's listings visit, and what the leaders are asked."""
    counts, under, answer = Counter(), ChannelCatalog.under, services.Services.answer

    def visiting(*args):
        for record in under(*args):
            counts["records"] += 1
            yield record

    async def counting(self, request):
        counts["points"] += len(request.partitions) if isinstance(request, GetReadPoints) else 0
        counts["queues"] += isinstance(request, ListQueues)
        return await answer(self, request)

    monkeypatch.setattr(ChannelCatalog, "under", visiting)
    monkeypatch.setattr(services.Services, "answer", counting)
    return counts


@asynccontextmanager
async def console_of(cluster, *patterns):
    """Provide a backend whose visitor sees the channels with these patterns, or else all."""

    def refusal(_, name, *__):
        is_seen = any(
            name == one or (one[-1] == "*" and name.startswith(one[:-1])) for one in patterns
        )
        return None if is_seen else SimpleNamespace(message="hidden")

    gate = SimpleNamespace(
        is_open=not patterns,
        refusal=refusal,
        reads_everything=lambda _: False,
        patterns_seen=lambda _: patterns,
    )
    view = SimpleNamespace(
        gate=lambda: gate, is_remote=False, schema_registry=None, may_change=True
    )
    backend = Backend(view, cluster.runtime)
    backend.service = lambda: nullcontext(cluster.client)
    try:
        yield backend
    finally:
        await backend.close()


def names_in(page):
    return [one.name for one in page.channels], page.more


@on_virtual_time
async def test_ten_times_the_channels_cost_the_pages_nothing_more(work, monkeypatch):
    monkeypatch.setattr(letter_index, "MOST_CHANNELS", 10)

    async def visit(cluster):
        await asyncio.sleep(2)
        work.clear()
        async with console_of(cluster) as backend:
            count, _ = await overview._channels(backend, None)
            page = await channels.list_channels(backend, Listing(limit=10))
            assert (len(page.channels), page.more) == (10, True)
            await channels.describe_channel(backend, OfPartition(name="jobs"))
            await channels.list_subscriptions(backend, Counting(name="jobs"))
            await search.read_messages(backend, Reading(name="jobs"))
            preview = await letters.letters_in(backend, "letters", is_deleted=True)
            assert preview.startswith("It is the dead-letter channel of queue q of jobs, whose")
            assert "Not all" not in preview
        async with console_of(cluster, "jobs", "missing", "z*") as backend:
            assert names_in(await channels.list_channels(backend, Listing())) == (
                ["jobs", "z"],
                False,
            )
        return count, dict(work)

    async with a_cluster() as cluster:
        client = cluster.client
        jobs = await cluster.fill("jobs", 1, 1)
        _, z = await client.create_channels(["letters", "z"])
        async with jobs.subscribe("q", shared=True, dead_letters="letters"):
            pass
        async with z.replica(lambda _: None, name="r"):
            await client.create_channels(f"chat.{number}" for number in range(20))
            few = await visit(cluster)
            await client.create_channels(f"chat.{number}" for number in range(20, 200))
            many = await visit(cluster)
            assert [one.channel for one in await client.replicas()] == ["z"]
    assert (few[0], many[0]) == (23, 203)
    assert few[1] == many[1]
    assert 0 < many[1]["records"] < 40


@on_virtual_time
async def test_the_pages_of_a_visitor_with_several_grants_are_complete():
    async with a_cluster() as cluster, console_of(cluster, "a", "ab*", "b", "b:1", "c*") as backend:
        await cluster.client.create_channels(["a", "aa", "ab1", "ab2", "ab3", "bb", "c", "c1", "d"])
        await cluster.client.create_channel("b", partitions=2)
        for asked, expected in (
            (Listing(limit=3), (["a", "ab1", "ab2"], True)),
            (Listing(limit=3, after="ab2"), (["ab3", "b", "c"], True)),
            (Listing(limit=2, after="b"), (["c", "c1"], False)),
            (Listing(prefix="a"), (["a", "ab1", "ab2", "ab3"], False)),
            (Listing(prefix="ab2"), (["ab2"], False)),
        ):
            assert names_in(await channels.list_channels(backend, asked)) == expected


@on_virtual_time
async def test_the_count_and_the_mirrors_follow_every_change():
    async with a_cluster() as cluster, console_of(cluster) as backend:
        client, mirrors = cluster.client, Mirrors(cluster.client.environment)

        async def census():
            count = (await backend.ask(DescribeCluster(), "count")).channels
            return count, [one.name for one in await mirrors.topics(mirrors=True)]

        source = MirrorSource(servers="source:9092", topic_id="1")
        first = await mirrors.create(CreateChannel(name="m1", request="1", partitions=2), source)
        assert await census() == (1, ["m1"])
        await mirrors.create(CreateChannel(name="m2", request="2"), source)
        await client.create_channel("t", partitions=2)
        await client.alter_channel("t", partitions=4)
        assert await census() == (3, ["m1", "m2"])
        await mirrors.promote(first, None)
        await client.delete_channel("m2")
        assert await census() == (2, [])
