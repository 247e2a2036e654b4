"""Native consumers share a small budget of memory, and lose nothing when they must give it up."""

import asyncio
from unittest.mock import create_autospec

import pytest
from tests.unit.streaming.node.kit import consume, one_node, produce
from tests.unit.streaming.node.test_archive_reading import archive_all, shared_log

from woodpecker.streaming import frames
from woodpecker.streaming.core.memory import CHANNEL_BYTES, STALL_MS, UNCOUNTED_CHANNELS
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.node.memory import Reservation
from woodpecker.streaming.node.read.consumer import ServedConsumer
from woodpecker.streaming.node.read.runs import Runs
from woodpecker.streaming.node.stalls import CHECK_MS
from woodpecker.testing.virtual import on_virtual_time

PAYLOADS = [b"%200d" % number for number in range(12)]


@pytest.mark.parametrize("source", ["tail", "log", "archive", "stored"])
@pytest.mark.parametrize("is_txn", [False, True])
@on_virtual_time
async def test_consumers_without_credit_make_room_and_continue_exactly(monkeypatch, source, is_txn):
    put_back = create_autospec(ServedConsumer._put_back, side_effect=ServedConsumer._put_back)
    monkeypatch.setattr(ServedConsumer, "_put_back", put_back)
    sizes = {"budget_bytes": 64_000, "tail_bytes": 1 << 20 if source == "tail" else 1}
    async with shared_log(**sizes) as (cluster, member, producing, _):
        for first in (0, 6):
            txn = {"txn_number": 0, "begin": not first, "commit": bool(first)} if is_txn else {}
            await producing.put(*PAYLOADS[first : first + 6], **txn)
        if source in {"archive", "stored"}:
            await archive_all(member)
        asked = {"credit_bytes": 600, "joins": True}
        if source == "stored":
            # A batch's payloads fit into this credit, and its cost does not.
            asked |= {"credit_bytes": 1_300, "takes_stored": True}
        paused = [await consume(cluster, member, gives_credit=False, **asked) for _ in range(6)]
        reader = await consume(cluster, member)
        assert await reader.until(len(PAYLOADS)) == PAYLOADS
        assert put_back.called
        for one in paused:
            one.gives_credit = True
            await one.stream.send(frames.Credit(consumer=1, size_bytes=asked["credit_bytes"]))
        for one in [*paused, reader]:
            await one.until(len(PAYLOADS))
            assert one.got == reader.got
            ends = [data.messages.payloads[-1] for data in one.data if not data.more]
            assert ends == (PAYLOADS[11:] if is_txn else PAYLOADS[5::6])
            await one.close()


@on_virtual_time
async def test_a_stream_that_is_not_read_is_cut_when_others_need_its_memory(caplog):
    async with one_node(budget_bytes=64_000) as (cluster, member):
        producing = await produce(cluster, member)
        deaf, reader = await consume(cluster, member), await consume(cluster, member)
        deaf.task.cancel()
        for _ in range(100):
            await producing.put(bytes(1_000))
        await reader.until(100)
        with pytest.raises(Refused):
            await deaf.stream.receive()
        assert "the stream of the client at " in caplog.text
        await reader.close()


@on_virtual_time
async def test_caches_shrink_before_anybody_waits():
    async with one_node(budget_bytes=64_000) as (cluster, member):
        producing = await produce(cluster, member)
        for _ in range(20):
            await producing.put(bytes(4_000))
        assert 50_000 < member.leader.tail.size_bytes <= 64_000
        reservation = Reservation(member.node.memory, str, int)
        assert reservation.ask(10_000)
        await asyncio.sleep(0.01)
        assert 20_000 < member.leader.tail.size_bytes <= 34_000
        reservation.release()


@on_virtual_time
async def test_caches_make_room_for_many_channels():
    budget_bytes = 100 * CHANNEL_BYTES
    async with one_node(budget_bytes=budget_bytes) as (cluster, member):
        producing = await produce(cluster, member)
        for _ in range(150):
            await producing.put(bytes(4_000))
        assert member.leader.tail.size_bytes > 0.8 * budget_bytes
        vcids = range(100, 100 + UNCOUNTED_CHANNELS + 75)
        await asyncio.gather(*(cluster.create(member, vcid) for vcid in vcids))
        await producing.put(bytes(4_000))
        assert 0 < member.leader.tail.size_bytes <= 0.25 * budget_bytes


@on_virtual_time
async def test_credit_that_arrives_together_with_the_last_check_is_used():
    async with shared_log(budget_bytes=64_000, tail_bytes=1) as (cluster, member, producing, _):
        await producing.put(*PAYLOADS)
        await archive_all(member)
        slow = await consume(cluster, member, gives_credit=False, credit_bytes=600, joins=True)
        await asyncio.sleep(1)
        memory = member.node.memory
        (park,) = memory.stalls._watched
        memory.add(memory.responses, 64_000)
        waiter = Reservation(memory, str, int)
        assert not waiter.ask(1)
        for _ in range(STALL_MS // CHECK_MS - 1):
            memory.stalls._check()
        slow.gives_credit = True
        park.__self__.add_credit(600)
        memory.stalls._check()
        waiter.release()
        memory.add(memory.responses, -64_000)
        async with asyncio.timeout(60):
            assert await slow.until(len(PAYLOADS)) == PAYLOADS
        await slow.close()


@on_virtual_time
async def test_a_reader_gets_many_blocks_for_each_turn_however_small_the_budget(monkeypatch):
    """With one block for each turn, lagging readers were slower than a single producer."""
    read = create_autospec(Runs._read, side_effect=Runs._read)
    monkeypatch.setattr(Runs, "_read", read)
    async with one_node(budget_bytes=4_000) as (cluster, member):
        producing = await produce(cluster, member)
        for number in range(60):
            await producing.put(b"%d" % number)
        reader = await consume(cluster, member)
        assert await reader.until(60) == [b"%d" % number for number in range(60)]
        assert 1 <= read.call_count <= 3
        await reader.close()
