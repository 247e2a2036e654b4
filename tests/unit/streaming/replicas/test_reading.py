"""The reader of a replica under exact ticks and orders of arrival [C853-C855, C881]."""

import asyncio
import random
import sys

import pytest
from tests.unit.streaming.replicas.scripted_kit import Channel, Leader

import woodpecker as wp
from woodpecker.streaming.client.replicas.ordered_reader import LIST_BYTES, LIST_MESSAGES
from woodpecker.streaming.core.mirror.source import MirrorSource
from woodpecker.streaming.core.values import Position
from woodpecker.testing.virtual import on_virtual_time


async def write_at_random(channel, chance):
    """Write batches and barriers with ticks that often tie, and deliver them in any order."""
    for number in range(1, 25):
        leader = chance.choice(channel.leaders)
        if chance.random() < 0.15:
            channel.barrier(number, sorted(chance.sample(range(3), chance.randint(1, 3))))
        else:
            key = chance.choice(["", "a", "a", "b", "b", "c"])
            texts = [f"{key}={number}.{at}" for at in range(chance.randint(1, 3))]
            leader.write(leader.tick + chance.randint(1, 2), *texts, key=key.encode())
        leader.is_slow = chance.random() < 0.5
        await asyncio.sleep(chance.choice([0, 0, 0.01]))
    for leader in channel.leaders:
        leader.is_slow = False
        leader.report(1_000)


def texts_of(batch):
    return [payload.decode() for payload in batch.messages.payloads]


def strictly_merged(logs):
    """Take one batch at a time, by tick and partition, from the partitions that are not stopped."""
    left, stopped, merged = [list(log) for log in logs], {}, []
    while ready := [
        (log[0].ticks[0], at) for at, log in enumerate(left) if log and at not in stopped
    ]:
        _, at = min(ready)
        texts = stopped[at] = texts_of(left[at].pop(0))
        if not any(texts == texts_of(batch) for log in left for batch in log):
            merged += texts
            stopped = {at: one for at, one in stopped.items() if one != texts}
    return merged


def by_key(texts):
    keys = {text.partition("=")[0] for text in texts}
    return {key: [text for text in texts if text.partition("=")[0] == key] for key in keys}


def check_partitions(channel):
    """Each partition keeps its order and its batches, and its place tells what is applied."""
    applied = []
    for texts, places in zip(channel.lists, channel.places_after, strict=True):
        applied += texts
        assert len(texts) == 1 or not any(text.startswith("X") for text in texts)
        for leader, place in zip(channel.leaders, places, strict=True):
            own = {text for batch in leader.log for text in texts_of(batch)}
            below = [batch for batch in leader.log if Position(batch.seqs[0]) < place]
            expected = [text for batch in below for text in texts_of(batch)]
            assert [text for text in applied if text in own] == expected


@pytest.mark.parametrize("is_grown", [False, True])
@on_virtual_time
async def test_the_order_of_each_key_does_not_depend_on_the_order_of_arrival(is_grown):
    for seed in range(60):
        async with Channel(3, is_grown=is_grown).followed() as channel:
            await write_at_random(channel, random.Random(seed))
            applied = await channel.applied()
        check_partitions(channel)
        expected = strictly_merged([leader.log for leader in channel.leaders])
        assert sorted(applied) == sorted(expected), seed
        assert not is_grown or by_key(applied) == by_key(expected), seed


@pytest.mark.parametrize("by_messages", [False, True])
@pytest.mark.parametrize(("writer", "enough"), [(0, 19), (1, 20)])
@on_virtual_time
async def test_a_merge_waits_exactly_until_nothing_earlier_can_come(writer, enough, by_messages):
    for heard in (enough - 1, enough):
        async with Channel(2, is_grown=True).followed() as channel:
            own, other = channel.leaders[writer], channel.leaders[1 - writer]
            if by_messages:
                own.report(19)
                other.write(heard - 2, "a", "b", "c")
                await channel.applied()
                other.is_slow = True
            else:
                other.report(heard)
            own.write(20, "waiting")
            assert ("waiting" in await channel.applied()) == (heard == enough)


@on_virtual_time
async def test_a_merge_asks_only_the_late_partitions_for_their_ticks_and_only_while_it_waits():
    async with Channel(3, is_grown=True).followed() as channel:
        early, writer, late = channel.leaders
        early.report(100)
        for tick in (20, 30):
            late.questions = 0
            writer.write(tick, f"at {tick}")
            await channel.applied(2)
            # It repeats its question, but ever more rarely.
            assert 5 < late.questions < 25
            late.tick = tick
            assert (await channel.applied(0.5))[-1] == f"at {tick}"
        late.questions = 0
        await channel.applied(2)
        assert [one.questions for one in channel.leaders] == [0, 0, 0]


async def calls_of_a_merge(count, writers):
    """Count the function calls for some writes, after which each leader reports on its own."""
    calls = 0

    def note(*_):
        nonlocal calls
        calls += 1

    async with Channel(count, is_grown=True).followed() as channel:
        await channel.applied()
        before = sys.getprofile()
        sys.setprofile(note)
        try:
            for at, leader in enumerate(channel.leaders[:writers]):
                leader.write(10 + at, "a")
            for leader in channel.leaders:
                leader.report(1_000)
                await asyncio.sleep(0)
            applied = await channel.applied()
        finally:
            sys.setprofile(before)
    assert applied == ["a"] * min(writers, count)
    return calls


@pytest.mark.parametrize("writers", [0, 1, 200], ids=["idle", "one writes", "all write"])
@on_virtual_time
async def test_the_cost_of_a_merge_is_linear_in_the_partitions(writers):
    assert await calls_of_a_merge(200, writers) < 12 * await calls_of_a_merge(20, writers)


@pytest.mark.parametrize(("count", "cost_bytes"), [(LIST_MESSAGES // 4, 1), (1, LIST_BYTES // 4)])
@on_virtual_time
async def test_backlogs_come_in_bounded_lists_and_in_turns_after_one_question(count, cost_bytes):
    channel = Channel(2)
    for name, leader in zip("ab", channel.leaders, strict=True):
        for _ in range(9):
            leader.write(leader.tick + 1, *[name] * count, cost_bytes=cost_bytes)
    async with channel.followed():
        await channel.applied()
    batches = [(name, size) for size in (4, 4, 1) for name in "ab"]
    assert channel.lists == [[name] * size * count for name, size in batches]
    assert (channel.questions, [one.questions for one in channel.leaders]) == (1, [0, 0])


@on_virtual_time
async def test_a_leader_is_asked_for_its_progress_until_a_wanted_point_is_reached():
    async with Channel(1).followed() as channel:
        (leader,), reader = channel.leaders, channel.reader
        assert not reader.has_reached(1, Position(0))
        await channel.applied()
        leader.is_slow = True
        leader.write(1, "a")
        # The seqs up to the point belong to other channels.
        leader.next_seq = 9
        assert [reader.has_reached(0, Position(9)) for _ in range(3)] == [False] * 3
        assert (await channel.applied(), leader.questions) == ([], 1)
        leader.is_slow = False
        leader.deliver()
        assert await channel.applied() == ["a"]
        assert (reader.has_reached(0, Position(9)), leader.questions) == (True, 2)
        # Questions do not pile up for a point that does not exist yet.
        assert not reader.has_reached(0, Position(9, 1))
        await channel.applied(1)
        assert leader.questions <= 4


@on_virtual_time
async def test_a_partition_whose_first_messages_are_gone_ends_the_reader():
    channel = Channel(2)
    channel.leaders[1].is_trimmed = True
    channel.leaders[1].write(5, "the rest")
    async with channel.followed():
        with pytest.raises(wp.OutOfRange, match="first messages"):
            await channel.applied()
    assert channel.lists == []


# --- added partitions ---


@pytest.mark.parametrize("is_grown", [False, True])
@on_virtual_time
async def test_an_answer_about_partitions_counts_only_for_what_was_written_before(is_grown):
    async with Channel(2, is_grown=is_grown).followed() as channel:
        channel.delay_s, (first, second) = 1, channel.leaders
        first.write(1, "before")
        await channel.applied()
        channel.leaders.append(added := Leader())
        added.write(2, "moved", key=b"7")
        second.write(3, "outdated writer", key=b"7")
        for leader in channel.leaders:
            leader.report(100)
        assert await channel.applied(0.5) == []
        assert await channel.applied(5) == ["before", "moved", "outdated writer"]


@on_virtual_time
async def test_a_list_waits_for_an_answer_that_counts_for_its_last_message():
    channel = Channel(1)
    channel.delay_s, (leader,) = 1, channel.leaders
    for tick in (1, 2):
        leader.write(tick, "old", cost_bytes=LIST_BYTES // tick)
    async with channel.followed():
        await channel.applied()
        # It joins the second message, for which the pending answer counts.
        leader.write(3, "new")
        assert await channel.applied(1.5) == ["old"]
        assert await channel.applied(1) == ["old", "old", "new"]


@on_virtual_time
async def test_messages_wait_for_a_coordinator_that_is_away_and_its_refusal_ends_the_reader():
    async with Channel(1).followed() as channel:
        channel.errors = [wp.Unavailable("away")] * 3
        channel.leaders[0].write(1, "a")
        assert await channel.applied(1.5) == []
        assert await channel.applied(5) == ["a"]
        channel.errors = [wp.NotFound("deleted")]
        channel.leaders[0].write(2, "b")
        with pytest.raises(wp.NotFound):
            await channel.applied()
        assert channel.lists == [["a"]]


@on_virtual_time
async def test_the_reader_of_one_partition_needs_neither_a_coordinator_nor_other_copies():
    async with Channel(1, is_whole=False).followed() as channel:
        channel.barrier(1, [0, 1], written=[0])
        channel.leaders[0].write(5, "a")
        assert (await channel.applied(), channel.questions) == (["X1", "a"], 0)


@on_virtual_time
async def test_a_growth_is_followed_at_once_also_while_a_partition_stands_at_a_barrier():
    async with Channel(2).followed() as channel:
        channel.leaders[0].write(1, "a")
        channel.barrier(1, [0, 1], written=[0])
        await channel.applied()
        channel.leaders.append(added := Leader())
        added.write(5, "added")
        channel.leaders[1].tick = 10
        await channel.confirmed()
        assert await channel.applied() == ["a", "added"]
        added.tick = 100
        channel.barrier(1, [0, 1], written=[1])
        assert await channel.applied() == ["a", "added", "X1"]
        assert len(channel.reader.positions) == 3


# --- barriers ---


@pytest.mark.parametrize("reason", ["unfinished", "on its way", "mirror", "no coordinator"])
@on_virtual_time
async def test_a_copy_that_may_still_come_is_waited_for(reason, caplog):
    source = MirrorSource(servers="source:9092", topic_id="t")
    channel = Channel(2, attributes=source.attributes if reason == "mirror" else ())
    async with channel.followed():
        channel.barrier(1, [0, 1], written=[0])
        await channel.applied()
        if reason == "on its way":
            channel.leaders[1].is_slow = True
            channel.barrier(1, [0, 1], written=[1])
        channel.unfinished = {1} if reason == "unfinished" else set()
        channel.errors = [wp.Unavailable("away")] * 100 * (reason == "no coordinator")
        assert (await channel.applied(10), caplog.text) == ([], "")
        assert await channel.applied(100) == []
        # Only a finished broadcast cannot be parked.
        assert caplog.text.count("barrier 1 to reach partition 1") == (reason != "on its way")
        channel.errors, channel.leaders[1].is_slow = [], False
        channel.barrier(1, [0, 1], written=[] if reason == "on its way" else [1])
        channel.leaders[1].deliver()
        assert await channel.applied(10) == ["X1"]


@on_virtual_time
async def test_a_copy_that_a_promoted_mirror_lacks_ends_the_replica():
    channel = Channel(2, attributes=MirrorSource(servers="source:9092", topic_id="t").attributes)
    async with channel.followed():
        channel.barrier(1, [0, 1], written=[0])
        assert await channel.applied(10) == []
        channel.attributes = ()
        with pytest.raises(wp.Corrupt, match=r"skip_barriers=\[1\]"):
            await channel.applied(10)


@on_virtual_time
async def test_a_barrier_that_completes_while_it_is_checked_is_no_damage():
    async with Channel(2).followed() as channel:
        channel.barrier(1, [0, 1], written=[0])
        await channel.applied()
        asked, channel.delay_s = channel.questions, 1
        while channel.questions == asked:
            await channel.applied()
        channel.delay_s = 0.001
        channel.barrier(1, [0, 1], written=[1])
        channel.leaders[1].report()
        assert await channel.applied(10) == ["X1"]


@pytest.mark.parametrize("partitions", [[0, 1, 2], [0, 1, 3]])
@on_virtual_time
async def test_a_copy_is_reported_as_lost_in_a_quiet_partition_and_in_a_missing_one(partitions):
    async with Channel(3).followed() as channel:
        # The first barrier is checked too, but it completes.
        channel.unfinished = {1}
        for number in range(2):
            channel.barrier(1, [0, 1], written=[number])
            await channel.applied(5)
        channel.leaders[2].next_seq = 9
        channel.barrier(2, partitions, written=[0, 1])
        with pytest.raises(wp.Corrupt, match=rf"barrier 2 in partition {partitions[-1]} was"):
            await channel.applied(10)
        assert channel.is_stale == (3 in partitions)


@pytest.mark.parametrize(
    ("first", "second", "suspects"),
    [
        ([1, 2], [2], [1]),
        ([1], [2, 1], [2]),
        ([1], [2], [1, 2]),
        ([1, 3], [2, 3], [1, 2]),
        # Both have all their copies, in opposite orders. Leaving one out is enough.
        ([1, 2], [2, 1], [1]),
    ],
)
@on_virtual_time
async def test_of_barriers_that_wait_for_each_other_the_incomplete_ones_are_named(
    first, second, suspects
):
    channel = Channel(2)
    for at, numbers in enumerate((first, second)):
        for number in numbers:
            channel.barrier(number, [0, 1], written=[at])
            channel.leaders[at].write(channel.leaders[at].tick + 1, "plain")
    async with channel.followed():
        await channel.applied()
        channel.errors = [wp.Unavailable("away")]
        channel.unfinished = {1, 2}
        with pytest.raises(wp.Corrupt) as raised:
            await channel.applied(10)
    assert str(raised.value).endswith(f"skip_barriers={suspects}")
    assert all(f"barrier {number}" in str(raised.value) for number in suspects)
    async with channel.followed(skipped=suspects):
        barriers = [f"X{one}" for one in {*first} - {*suspects}]
        assert sorted(await channel.applied(10)) == barriers + ["plain"] * len(first + second)


@on_virtual_time
async def test_of_crossed_barriers_the_one_that_needs_a_missing_partition_is_named():
    channel = Channel(2)
    for at, numbers in enumerate(([1, 2], [2, 1])):
        for number in numbers:
            channel.barrier(number, [0, 1, 2][: number + 1], written=[at])
    async with channel.followed():
        with pytest.raises(wp.Corrupt, match=r"skip_barriers=\[2\]"):
            await channel.applied(10)
