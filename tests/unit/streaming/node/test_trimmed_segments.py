"""Trimmed messages leave a log with one channel, which is otherwise not archived [C565]."""

from __future__ import annotations

import asyncio
import re
from contextlib import asynccontextmanager

import pytest
from tests.unit.streaming.node.kit import VCID
from tests.unit.streaming.node.test_archive_compaction import Topic, a_topic
from tests.unit.streaming.node.test_archive_joining import upgrade
from tests.unit.streaming.node.test_archive_rounds import OTHER, copied

from woodpecker.core.space import SHORT_LIVED
from woodpecker.streaming.core import features
from woodpecker.streaming.core.batch_meta import Keep, Trim
from woodpecker.streaming.core.read.marks import part_bytes
from woodpecker.streaming.node.read.locating import position_at
from woodpecker.streaming.node.read.moving_starts import delete_below
from woodpecker.streaming.node.upkeep import retention
from woodpecker.testing.virtual import on_virtual_time

DAY_S = 160
QUICK = {
    "archive_dead_age_ms": DAY_S * 1000,
    "archive_interval_ms": 2000,
    "free_interval_ms": 2000,
    "free_patience_ms": 2000,
}


@pytest.fixture(autouse=True)
def quick_retention(monkeypatch):
    monkeypatch.setattr(retention, "EVERY_MS", 2000)


def pairs(*numbers):
    return [(b"k", b"<message %d>" % number) for number in numbers]


async def roll(topic):
    topic.member.leader.writer.roll()
    await asyncio.sleep(0.1)


@asynccontextmanager
async def four_segments(send=Topic.kafka):
    """Each has two batches of two messages, and the last is open."""
    async with a_topic(**QUICK) as topic:
        for first in range(0, 16, 2):
            if first % 4 == 0:
                await roll(topic)
            await send(topic, *pairs(first, first + 1))
        yield topic


def stored(topic, part=""):
    """Search the bucket for the numbers of messages."""
    objects = topic.cluster.bucket.objects
    data = b"".join(one.data for key, one in objects.items() if part in key)
    return sorted({int(number) for number in re.findall(rb"<message (\d+)>", data)})


async def check_a_day_later(topic, start, end=16):
    kept = [*range(start, end)]
    for _ in range(8):
        await asyncio.sleep(DAY_S / 8)
        await topic.member.site.client.run_background()
        if stored(topic) == kept:
            break
    assert stored(topic) == kept
    assert await topic.settled(0) == [(at, *pairs(at)[0]) for at in kept]


@pytest.mark.parametrize(
    ("send", "start", "end"),
    [
        (Topic.native, 5, 8),
        (Topic.transaction, 7, 8),
        (Topic.kafka, 8, 8),
        (Topic.kafka, 13, 16),
        (Topic.kafka, 16, 16),
    ],
)
@on_virtual_time
async def test_only_the_rest_of_the_trimmed_segment_is_copied(send, start, end):
    async with four_segments(send) as topic:
        await delete_below(topic.member.leader, VCID, start)
        await check_a_day_later(topic, start)
        assert stored(topic, "archive/") == [*range(start, end)]
        site = topic.member.site
        assert SHORT_LIVED not in (await site.env.catalog.read(topic.cluster.log.name)).attributes
        await asyncio.sleep(30)
        seq = topic.member.leader.sequencer.acked
        await asyncio.sleep(30)
        assert topic.member.leader.sequencer.acked == seq


@pytest.mark.parametrize("then", ["expiry", "second channel"])
@on_virtual_time
async def test_later_leaders_keep_trimming_the_log_in_place(then):
    async with four_segments() as topic:
        for start, end in ((1, 4), (2, 4), (10, 12)):
            await delete_below(topic.member.leader, VCID, start)
            await topic.change_leader()
            await check_a_day_later(topic, start)
            assert stored(topic, "archive/") == [*range(start, end)]
        if then == "expiry":
            topic.member.leader.sequencer.write_entry(Keep(retention_age_s=1), vcid=VCID)
            await check_a_day_later(topic, 16)
        else:
            await topic.cluster.create(topic.member, OTHER)
            await copied(topic.member)
            await check_a_day_later(topic, 10)


@on_virtual_time
async def test_a_transaction_that_begins_in_the_trimmed_segment_is_copied_whole():
    async with a_topic(**QUICK) as topic:
        await topic.native(*pairs(0))
        await topic.native(*pairs(1), txn_number=1, begin=True)
        await roll(topic)
        await topic.native(*pairs(2), txn_number=1, commit=True)
        await roll(topic)
        await topic.native(*pairs(3))
        await delete_below(topic.member.leader, VCID, 1)
        await check_a_day_later(topic, 1, 4)
        assert stored(topic, "archive/") == [1, 2]


@on_virtual_time
async def test_nothing_is_copied_while_trims_keep_passing_whole_segments():
    async with four_segments() as topic:
        for start in range(1, 16, 2):
            await delete_below(topic.member.leader, VCID, start)
            await asyncio.sleep(DAY_S / 48)
        assert topic.archive.end_seq == 0


@on_virtual_time
async def test_nothing_is_copied_while_older_members_may_lead(monkeypatch):
    monkeypatch.setattr(features, "LEVEL", features.JOINS - 1)
    async with four_segments() as topic:
        await delete_below(topic.member.leader, VCID, 6)
        await asyncio.sleep(DAY_S / 4)
        assert topic.archive.end_seq == 0
        await upgrade(topic.cluster)
        await check_a_day_later(topic, 6)


@pytest.mark.parametrize("is_shared", [False, True])
@on_virtual_time
async def test_a_trim_that_names_no_offset_is_purged_too(is_shared):
    async with four_segments(Topic.native) as topic:
        leader = topic.member.leader
        if is_shared:
            await topic.cluster.create(topic.member, OTHER)
            await copied(topic.member)
        leader.starts.move(VCID, Trim(before=(await position_at(leader, VCID, 5)).seq))
        await check_a_day_later(topic, 5)


def test_the_offset_index_of_100_tb_has_fewer_than_26_000_parts():
    assert sum(part_bytes(parts, channels=1) for parts in range(26_000)) > 100e12
    assert part_bytes(26_000, channels=2) == part_bytes(0, channels=1)
