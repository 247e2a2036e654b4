"""A lone append skips the queue, behaves like any other, and steps back when others write."""

import asyncio
import errno
import os
import threading
from contextlib import aclosing
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client import CollectorRegistry
from tests.unit.log.writing_kit import a_world, idle

import woodpecker as wp
from woodpecker.base.runtime.threads import Lane
from woodpecker.log.disk.direct_file import DataFile
from woodpecker.log.formats.block import pack, pack_one
from woodpecker.log.rules import lone_append
from woodpecker.log.rules.batcher import Draft
from woodpecker.log.rules.file_rules import Pace
from woodpecker.log.rules.lone_append import HOLD_APPENDS, HOLD_MS, STREAK_BLOCKS, LoneStreak
from woodpecker.log.write.lone_append import LoneAppender
from woodpecker.observability.prometheus import PrometheusObserver
from woodpecker.testing.virtual import on_virtual_time


@pytest.fixture
def straight(monkeypatch):
    """The payloads that skipped the queue."""
    taken = []
    real = LoneAppender.append

    def spy(self, payload):
        outcome = real(self, payload)
        if outcome is not None:
            taken.append(payload)
        return outcome

    monkeypatch.setattr(LoneAppender, "append", spy)
    return taken


@pytest.fixture
def fast_disk(monkeypatch):
    """Take the clock out of all decisions, so that a busy machine changes nothing."""
    monkeypatch.setattr(Pace, "allows_inline", lambda *_: True)
    monkeypatch.setattr(lone_append, "QUICK_MS", 1e9)
    monkeypatch.setattr(lone_append, "HOLD_MS", 1e9)


@pytest.fixture
async def log(tmp_path, fast_disk):
    async with wp.connect(str(tmp_path), background=False) as client:
        yield await client.create_log("orders")


@pytest.fixture
async def writer(log, straight):
    async with await log.open_writer() as writer:
        await warm_up(writer)
        yield writer


async def warm_up(writer):
    for _ in range(STREAK_BLOCKS):
        await writer.append(b"warm")


async def payloads(log):
    return [entry.payload async for entry in log.read(STREAK_BLOCKS)]


def blocks(writer):
    return writer._committer.pacer.blocks


def failing(number):
    def fail(*_):
        raise OSError(number, os.strerror(number))

    return fail


@given(
    payload=st.binary(max_size=5000),
    numbers=st.tuples(*[st.integers(0, (1 << 63) - 2)] * 5),
    digest=st.binary(min_size=16, max_size=16),
    facts=st.booleans(),
)
def test_both_packers_make_the_same_block(payload, numbers, digest, facts):
    segment, epoch, number, seq, time_us = numbers
    draft = Draft(seq)
    draft.payloads, draft.payload_bytes = [payload], len(payload)
    queued = pack(
        draft, log_id="ab" * 16, segment_id=segment, epoch=epoch, number=number,
        prev_digest=digest, base_timestamp_us=time_us, lac=seq - 1, facts_before=facts,
    )  # fmt: skip
    lone = pack_one(payload, "ab" * 16, segment, epoch, number, seq, time_us, digest, facts)
    assert lone == queued
    assert lone.buffer.readonly


async def test_it_is_durable_without_suspending_the_caller(log, writer, straight):
    call = writer.append(b"alone")
    with pytest.raises(StopIteration) as returned:
        call.send(None)
    assert returned.value.value == STREAK_BLOCKS
    assert writer.visible == writer.next_seq == STREAK_BLOCKS + 1
    assert straight == await payloads(log) == [b"alone"]
    idle(writer)


async def test_a_task_that_only_appends_lets_others_run(writer, straight):
    seen = []

    async def other():
        while True:
            seen.append(writer.visible)
            await asyncio.sleep(0)

    task = asyncio.create_task(other())
    for _ in range(5 * HOLD_APPENDS):
        await writer.append(b"x")
    task.cancel()
    ends = [STREAK_BLOCKS, *seen, writer.visible]
    assert max(b - a for a, b in pairwise(ends)) <= HOLD_APPENDS + 1
    assert len(straight) > 4 * HOLD_APPENDS


def test_a_task_keeps_the_loop_for_a_limited_time():
    streak = LoneStreak()
    assert streak.hold("task", 100.0)
    assert streak.allows("task", 100.0 + HOLD_MS / 2)
    assert not streak.allows("task", 100.0 + HOLD_MS)
    streak.release()
    assert streak.allows("another", 100.0 + HOLD_MS)


@pytest.mark.parametrize("pauses", [False, True])
@pytest.mark.parametrize("tasks", [2, 20])
async def test_group_commit_resumes_when_others_write(writer, tasks, pauses):
    async def lane():
        for _ in range(100):
            await writer.append(b"x")
            if pauses:
                await asyncio.sleep(0)

    before = blocks(writer)
    await asyncio.gather(*(lane() for _ in range(tasks)))
    assert blocks(writer) - before <= 100 + HOLD_APPENDS + 1


async def test_it_never_overtakes_an_entry_that_was_submitted(log, writer, straight):
    first = writer.submit(b"first")
    assert await writer.append(b"second") == await first + 1
    assert not straight
    assert await payloads(log) == [b"first", b"second"]


async def test_it_steps_back_while_the_client_reads_the_log(log, writer, straight):
    async with aclosing(log.read(STREAK_BLOCKS - 1, follow=True)) as reader:
        await anext(reader)
        await writer.append(b"followed")
        assert (await anext(reader)).payload == b"followed"
    await writer.append(b"alone")
    assert straight == [b"alone"]


async def test_a_slow_disk_is_waited_for_in_a_thread(writer, straight, monkeypatch):
    threads = []
    monkeypatch.setattr(Pace, "allows_inline", lambda *_: False)
    monkeypatch.setattr(DataFile, "sync", lambda _: threads.append(threading.current_thread()))
    assert await writer.append(b"slow") == STREAK_BLOCKS
    assert straight == [b"slow"]
    assert len(threads) == 1
    assert threads != [threading.current_thread()]
    idle(writer)


async def test_a_failed_sync_has_an_unknown_outcome(log, writer, straight, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(DataFile, "sync", failing(errno.EIO))
        with pytest.raises(wp.OutcomeUnknown):
            await writer.append(b"in doubt")
    assert straight == [b"in doubt"]
    assert writer.visible == STREAK_BLOCKS
    with pytest.raises(wp.NotWritten):
        await writer.append(b"later")
    idle(writer)
    await writer.close()
    await (await log.open_writer()).close()
    assert await writer.resolve() == {STREAK_BLOCKS: STREAK_BLOCKS}


async def test_a_full_disk_refuses_it_before_it_gets_a_seq(log, writer, straight, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(os, "posix_fallocate", failing(errno.ENOSPC))
        with pytest.raises(wp.NotWritten, match="No space left"):  # noqa: PT012  until it is full
            for _ in range(1000):
                last = await writer.append(bytes(60_000))
    assert await writer.append(b"room again") == last + 1
    assert straight


async def test_a_fenced_writer_acknowledges_nothing(log, writer, straight):
    async with await log.open_writer() as successor:
        with pytest.raises(wp.Fenced):
            await writer.append(b"late")
        await successor.append(b"new")
    assert straight == [b"late"]
    assert await payloads(log) == [b"new"]


async def test_a_bug_while_submitting_ends_the_writer(writer, monkeypatch):
    monkeypatch.setattr(Lane, "is_idle", property(lambda _: 1 / 0))
    with pytest.raises(ZeroDivisionError):
        await writer.append(b"x")
    assert isinstance(writer.ended_by, wp.OutcomeUnknown)
    idle(writer)


async def test_a_closed_writer_refuses_it(writer):
    await writer.close()
    with pytest.raises(wp.Closed):
        await writer.append(b"x")


async def test_segments_roll_and_producers_survive_a_takeover(log, straight):
    await log.alter(segment_max_blocks=32)
    first = await log.open_writer(producer="p")
    batch = await first.append_many([b"once"], sequence=0)
    sent = [b"%d" % number for number in range(200)]
    for payload in sent:
        await first.append(payload)
    async with await log.open_writer(producer="p") as second:
        assert await second.append_many([b"once"], sequence=0) == batch
    await first.close()
    assert [entry.payload async for entry in log.read(1)] == sent
    assert len((await log.describe()).segments) > 1
    assert straight


@pytest.mark.parametrize("option", [{"linger_ms": 1}, {"compression": "zstd"}])
async def test_options_that_need_the_queue_keep_it(log, straight, option):
    await log.alter(**option)
    async with await log.open_writer() as writer:
        await warm_up(writer)
        await writer.append(b"x")
    assert not straight


async def test_it_is_counted_like_any_other(tmp_path, fast_disk, straight):
    registry = CollectorRegistry()
    async with wp.connect(str(tmp_path), observer=PrometheusObserver(registry)) as client:
        async with await (await client.create_log("orders")).open_writer() as writer:
            for _ in range(30):
                await writer.append(b"four")
            value, kind = registry.get_sample_value, {"kind": "file"}
            assert value("woodpecker_appends_total", kind) == 30
            assert value("woodpecker_blocks_total", kind) == 30
            assert value("woodpecker_appended_bytes_total", kind) == 120
            assert value("woodpecker_in_flight_blocks", kind) == 0
            assert value("woodpecker_open_writers") == 1
        assert value("woodpecker_open_writers") == 0
    assert straight


@on_virtual_time
async def test_a_cancelled_append_still_becomes_durable(straight):
    async with a_world() as world, await world.writer() as writer:
        await warm_up(writer)
        task = asyncio.create_task(writer.append(b"cancelled"))
        await asyncio.sleep(0)
        task.cancel()
        assert await writer.append(b"next") == STREAK_BLOCKS + 1
        assert straight == [b"cancelled"]
        assert await world.entries(STREAK_BLOCKS) == [b"cancelled", b"next"]
        idle(writer)


def test_only_quick_lone_blocks_in_a_row_make_a_streak():
    streak = LoneStreak()
    for is_alone, took_ms in ((False, 0.1), (True, 60.0)):
        for _ in range(STREAK_BLOCKS):
            assert not streak.is_established
            streak.acknowledged(is_alone=True, took_ms=0.1)
        assert streak.is_established
        streak.acknowledged(is_alone=is_alone, took_ms=took_ms)
        assert not streak.is_established
