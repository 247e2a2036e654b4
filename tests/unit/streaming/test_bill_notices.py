"""`status` and the console name a slow bucket and an exceeded limit, and a metric has the cost."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.members import NAMES, member_on, send_steadily, three_members
from woodpecker.bench.distant.model import run_model
from woodpecker.server.findings.attention import needs_of
from woodpecker.server.roles.streaming_pages import StreamCollector, status_of
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.core.cluster.overload import Overload
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.streaming.transport.memory import MemoryNetwork

LIMIT = {"max_cost_per_month": 100}


def under_load(*options):
    """Return the cluster's state and each member's status, where each has its own options."""

    async def run(bucket):
        network, members = MemoryNetwork(bucket.runtime), []
        async with AsyncExitStack() as stack:
            for name, chosen in zip(NAMES, options, strict=True):
                member = member_on(bucket, network, name, replace(DEFAULTS, **chosen))
                members.append(await stack.enter_async_context(member))
            client = StreamingClient(network.dialer("client"), NAMES, runtime=bucket.runtime)
            await stack.enter_async_context(client)
            channel = await client.create_channel("orders", partitions=6)
            await asyncio.sleep(15)
            await send_steadily(channel, 15, rate=20)
            state = await ask_coordinator(client.environment, DescribeCluster(), "ask")
            return state, [status_of(member) for member in members]

    return run_model(run, Distance(put_ms=60, seed=1))


def texts(state):
    return [need.text for need in needs_of(state, [])]


@pytest.mark.deep
def test_members_with_different_options_are_named():
    state, _ = under_load(LIMIT, LIMIT, {"linger_ms": 50})
    [text] = texts(state)
    assert f"{NAMES[0]}, {NAMES[1]} with --max-cost-per-month 100;" in text
    assert f"{NAMES[2]} with --linger-ms 50." in text
    assert "same" in text
    # A member of an older version does not report its options.
    older = replace(
        state, nodes=[*state.nodes[:2], replace(state.nodes[2], pacing=None)], bill=None
    )
    assert texts(older) == []


@pytest.mark.deep
@pytest.mark.parametrize(
    ("options", "cause"),
    [({**LIMIT, "linger_ms": 50}, "--linger-ms 50"), ({"max_cost_per_month": 5}, "heartbeats")],
)
def test_an_exceeded_limit_is_explained(options, cause):
    state, _ = under_load(options, options, options)
    [text] = texts(state)
    assert f"above the limit of ${options['max_cost_per_month']}" in text
    assert cause in text


@pytest.mark.deep
def test_a_limit_that_is_kept_needs_nobody_and_the_metrics_add_up_to_the_bill():
    state, statuses = under_load(LIMIT, LIMIT, LIMIT)
    assert texts(state) == []
    costs = [
        family.samples[0].value
        for status in statuses
        for family in StreamCollector(status, None).collect()
        if family.name == "woodpecker_stream_cost_per_month"
    ]
    assert sum(costs) == pytest.approx(state.bill.total, rel=0.1)


@pytest.mark.deep
def test_a_bucket_is_called_slow_only_while_it_is():
    async def run(bucket):
        async def after(put_ms, messages):
            bucket.distance = Distance(put_ms=put_ms, sigma=0)
            for _ in range(messages):
                await asyncio.gather(producer.send(b"paid"), asyncio.sleep(1))
            await asyncio.sleep(2)
            return await ask_coordinator(client.environment, DescribeCluster(), "ask")

        async with (
            three_members(bucket, DEFAULTS) as client,
            (await client.create_channel("orders")).producer() as producer,
        ):
            # A producer's first message also opens its session, which is a second write.
            await after(60, 1)
            await asyncio.sleep(15)
            assert texts(await after(900, 1)) == [], "one slow write says nothing"
            state = await after(900, 12)
            [text] = texts(state)
            assert "bucket are slow, so producers wait about 0.9 s" in text
            full = replace(state.nodes[0], overload=Overload(wait_ms=200, kind="commit", percent=9))
            [text] = texts(replace(state, nodes=[full, *state.nodes[1:]]))
            assert "CPU time" in text
            assert texts(await after(60, 12)) == []

    run_model(run, Distance(put_ms=60, seed=1))
