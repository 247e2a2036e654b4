"""Trimmed messages leave a log with one channel, which is otherwise not archived."""

import asyncio
import random
import re
from contextlib import asynccontextmanager

import pytest
from tests.seeds import seeds
from tests.unit.streaming.node.kit import VCID, produce, until
from tests.unit.streaming.node.test_archive_compaction import Topic, a_topic
from tests.unit.streaming.node.test_archive_rounds import OTHER, copied

from woodpecker.log.rules.space import SHORT_LIVED
from woodpecker.streaming.core.batch_meta import Keep, Trim
from woodpecker.streaming.core.read.marks import part_bytes
from woodpecker.streaming.core.values import Start, StartForm
from woodpecker.streaming.node.archive.store import ArchiveStore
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
    "sweep_interval_ms": DAY_S * 1000 // 24,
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


async def wait_until_stored(topic, kept):
    for _ in range(8):
        await asyncio.sleep(DAY_S / 8)
        await topic.member.site.client.run_background()
        if stored(topic) == kept:
            break
    assert stored(topic) == kept


async def check_a_day_later(topic, start, end=16):
    kept = [*range(start, end)]
    await wait_until_stored(topic, kept)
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


@on_virtual_time
async def test_frequent_changes_of_the_leader_do_not_keep_the_segment():
    async with four_segments() as topic:
        await delete_below(topic.member.leader, VCID, 6)
        for _ in range(2):
            await topic.change_leader()
            await asyncio.sleep(DAY_S / 32)
        assert stored(topic, "archive/") == [6, 7]


@on_virtual_time
async def test_a_slow_round_does_not_move_the_start_of_an_emptied_channel(monkeypatch):
    async def write_late(*arguments):
        await delete_below(leader, VCID, 16)
        await until(lambda: leader.earliest > leader.sequencer.fold.vchannels[VCID].trim_before)
        await write(*arguments)

    async with four_segments() as topic:
        leader, write = topic.member.leader, ArchiveStore.write
        *_, (last, _) = (await topic.natively())[-1]
        await delete_below(leader, VCID, 2)
        await check_a_day_later(topic, 2)
        monkeypatch.setattr(ArchiveStore, "write", write_late)
        await delete_below(leader, VCID, 6)
        await check_a_day_later(topic, 16)
        await topic.kafka(*pairs(16))
        after = Start(form=StartForm.AFTER, value=last.seq, index=last.index)
        assert [offset for offset, *_ in await topic.natively(start=after)] == [16]


@pytest.mark.parametrize("is_replaced", [False, True])
@on_virtual_time
async def test_the_object_of_an_unrecorded_first_round_is_deleted(is_replaced, monkeypatch):
    async def write_in_vain(*arguments):
        await write(*arguments)
        await emptied.wait()

    write, emptied = ArchiveStore.write, asyncio.Event()
    monkeypatch.setattr(ArchiveStore, "write", write_in_vain)
    async with four_segments() as topic:
        await delete_below(topic.member.leader, VCID, 6)
        await until(lambda: stored(topic, "archive/"))
        await delete_below(topic.member.leader, VCID, 16)
        if is_replaced:
            await topic.change_leader()
        emptied.set()
        await check_a_day_later(topic, 16)


async def share_or_limit(topic, how):
    if how == "second channel":
        await topic.cluster.create(topic.member, OTHER)
    else:
        await topic.set_policy(compact=how == "compaction", retention_bytes=1 << 30)


@pytest.mark.parametrize("seed", seeds(1, slow=60))
@on_virtual_time
async def test_any_order_of_writes_trims_and_leaders_keeps_exactly_the_untrimmed(seed):
    rng, sent, pending, start = random.Random(seed), [], [], 0
    later = rng.choice(["", "", "", "second channel", "compaction", "size limit"])
    settings = QUICK | {"tail_bytes": rng.choice([1, 1 << 20]), "transaction_keep_alive_ms": 60_000}

    async def add_to_transaction(new, *, commit):
        keys, values = map(list, zip(*new, strict=True))
        await other.put(*values, keys=keys, txn_number=number, begin=not pending, commit=commit)
        pending.extend(new)
        if commit:
            sent.extend(pending)
            pending.clear()

    async with a_topic(**settings) as topic:
        other, number = await produce(topic.cluster, topic.member, "b"), 0
        for step in range(40):
            new = [(b"%d" % at, b"<message %d>" % at) for at in (2 * step, 2 * step + 1)]
            action = rng.choice(["send", "transaction", "roll", "trim", "wait"] * 3 + ["leader"])
            if step == 30 and later:
                await share_or_limit(topic, later)
            if action == "transaction" or (
                pending and (action in ("wait", "leader") or step == 39)
            ):
                number += not pending
                must_end = action == "leader" or step == 39
                await add_to_transaction(new, commit=must_end or rng.random() < 0.3)
            elif action == "send":
                await rng.choice([topic.kafka, topic.native])(*new)
                sent += new
            if action == "roll":
                await roll(topic)
            elif action == "trim":
                start = min(len(sent), start + rng.choice([1, 1, 2, 3, 9]))
                await delete_below(topic.member.leader, VCID, start)
            elif action == "leader":
                await topic.change_leader()
                other = await produce(topic.cluster, topic.member, "b")
            expected = [(at, *one) for at, one in enumerate(sent)][start:]
            assert await topic.settled(rng.uniform(0, 20) * (action == "wait")) == expected
        kept = sorted(int(key) for key, _ in sent[start:])
        await wait_until_stored(topic, kept)
        await topic.change_leader()
        assert await topic.settled(0) == expected


def test_the_offset_index_of_100_tb_has_fewer_than_26_000_parts():
    assert sum(part_bytes(parts, channels=1) for parts in range(26_000)) > 100e12
    assert part_bytes(26_000, channels=2) == part_bytes(0, channels=1)
