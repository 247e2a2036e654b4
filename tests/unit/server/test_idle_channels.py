"""The periodic work of a cluster does not grow with the number of its idle channels."""

import asyncio
import sys
from collections import Counter
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import pytest
from tests.unit.server.test_named_metrics import SIZE, a_cluster

from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Quota
from woodpecker.streaming.core.archive import checkpoint_pace
from woodpecker.streaming.core.splits.slots import SLOTS
from woodpecker.streaming.meters.board import OTHERS
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep

FEW, MANY = SLOTS, SLOTS + 200  # a plan for balancing visits each slot that is in use
# Slower heartbeats save time in these long waits.
SETTINGS = {"pchannels": 1, "metrics_limit": 5, "beat_ms": 10_000, "session_ttl_ms": 30_000}
KINDS = ({}, {"retention_age_s": 86_400}, {"retention_bytes": 1 << 20})


@pytest.fixture(autouse=True)
def few_channels_count_as_many(monkeypatch):
    monkeypatch.setattr(checkpoint_pace, "MANY_CHANNELS", FEW)


@contextmanager
def lines_by_function():
    counts, before = Counter(), sys.gettrace()

    def count(frame, *_):
        counts[frame.f_code] += 1
        return count

    sys.settrace(lambda frame, *_: count if "/streaming/" in frame.f_code.co_filename else None)
    try:
        yield counts
    finally:
        sys.settrace(before)


async def send(channel, size_bytes=100):
    async with channel.producer() as producer:
        await producer.send(bytes(size_bytes))


@asynccontextmanager
async def conversations(count):
    """Yield a cluster whose channels are archived, and whose log is trimmed."""
    async with a_cluster(**SETTINGS) as cluster:
        quota = Quota(bytes_kept=1 << 30)
        await cluster.members["a"].access.change(lambda rules: users.with_quota(rules, "c*", quota))

        async def converse(number):
            await send(await cluster.client.create_channel(f"c{number}", **KINDS[number % 3]))

        await asyncio.gather(*map(converse, range(count)))
        leader = cluster.leaders()["p0"]
        await until_trimmed(leader)
        await asyncio.sleep(120)
        yield cluster, leader


async def until_trimmed(leader, within_s=900):
    end = leader.sequencer.fold.next_seq
    async with asyncio.timeout(within_s):
        while leader.earliest < end:
            await asyncio.sleep(5)


async def work_beside_one_conversation(count):
    async with conversations(count) as (cluster, _):
        channel = await cluster.client.open_channel("c1")
        with lines_by_function() as counts:
            for _ in range(5):
                await send(channel)
                await asyncio.sleep(60)
                cluster.page("a"), cluster.page("b")
        return counts


@pytest.mark.slow
@on_virtual_time
async def test_no_periodic_work_visits_the_idle_channels():
    few, many = [await work_beside_one_conversation(count) for count in (FEW, MANY)]
    assert {"_merges", "drop_expired_slices", "stored_bytes"} <= {code.co_name for code in many}
    # A single visit to each channel would execute at least one line for each.
    grown = {
        f"{Path(code.co_filename).name} {code.co_qualname}": (few[code], lines)
        for code, lines in many.items()
        if lines - 1.05 * few[code] >= MANY - FEW
    }
    assert grown == {}


@pytest.mark.slow
@on_virtual_time
async def test_a_few_writes_wait_for_their_checkpoint_but_a_deletion_does_not():
    async with conversations(FEW) as (cluster, leader):
        earliest = leader.earliest
        await send(await cluster.client.open_channel("c0"))
        await asyncio.sleep(900)
        assert leader.earliest == earliest
        await cluster.client.delete_channel("c0")
        await until_trimmed(leader)
        await asyncio.sleep(120)
        await send(await cluster.client.open_channel("c1"), FEW * checkpoint_pace.BYTES_A_CHANNEL)
        await until_trimmed(leader)


@on_virtual_time
async def test_a_log_with_a_few_writes_is_trimmed_in_the_end(monkeypatch):
    monkeypatch.setattr(checkpoint_pace, "LONGEST_AGES", 10)
    async with conversations(FEW) as (cluster, leader):
        await send(await cluster.client.open_channel("c0"))
        await until_trimmed(leader, within_s=1_500)


@on_virtual_time
async def test_an_idle_topic_gets_the_series_of_a_deleted_one():
    async with a_cluster(**SETTINGS | {"metrics_limit": 2}) as cluster:
        for name, size_bytes in {"a": 9_000, "b": 3_000, "c": 1_000, "d": 100}.items():
            await send(await cluster.client.create_channel(name), size_bytes)
        await asyncio.sleep(240)
        before = cluster.now(SIZE, "topic")
        assert before.keys() == {"a", "b", OTHERS}
        await cluster.client.delete_channel("a")
        after = await cluster.soon(SIZE, "topic")
        assert after.keys() == {"b", "c", OTHERS}
        assert after["c"] + after[OTHERS] == before[OTHERS]
