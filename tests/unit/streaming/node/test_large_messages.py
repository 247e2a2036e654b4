"""Large native requests neither stop their log, nor take memory for each of their readers."""

import asyncio

import pytest
from tests.unit.streaming.node.kit import VCID, Consuming, is_class, one_node, produce, until
from tests.unit.streaming.node.queue_kit import a_channel

from woodpecker.log.write import queue
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.testing.virtual import on_virtual_time


@pytest.mark.parametrize("limit", ["MAX_HEADERS_BYTES", "MAX_BATCH_BYTES", "MAX_BATCH_ENTRIES"])
@on_virtual_time
async def test_a_batch_that_no_block_can_hold_is_refused_alone(limit, monkeypatch):
    exact = {"MAX_HEADERS_BYTES": 77_600, "MAX_BATCH_BYTES": 100, "MAX_BATCH_ENTRIES": 100}[limit]
    types = [f"{number % 2}" + "\u6ce8" * 255 for number in range(100)]
    async with one_node() as (cluster, member):
        producer, sequencer = await produce(cluster, member), member.leader.sequencer
        monkeypatch.setattr(queue, limit, exact - 1)
        batch = await producer.send(*[b"x"] * 100, types=types)
        assert is_class(await producer.refusal(), ErrorCode.INVALID)
        assert sequencer.ended is None
        monkeypatch.setattr(queue, limit, exact)
        await producer.stream.send(batch)
        await producer.ack()
        assert sequencer.acked_offset(VCID) == 100


@pytest.mark.parametrize("source", ["live", "tail", "log", "archive"])
@on_virtual_time
async def test_the_readers_of_a_large_message_share_its_bytes(source):
    pieces = [bytes([number]) * (1 << 20) for number in range(5)]
    settings = {"tail_bytes": 1 << 20, "assembly_bytes": 1 << 20} if source == "log" else {}
    async with a_channel(**settings) as (cluster, member, producer):
        readers = await Consuming(cluster, member).open()
        if source == "live":
            await asyncio.gather(*map(readers.subscribe, range(3)))
        await producer.put(pieces[0], keys=[b"k"], txn_number=0, begin=True)
        await producer.put(*pieces[1:], txn_number=0, commit=True, join=True)
        if source == "archive":
            await asyncio.sleep(200)
            assert member.leader.sequencer.fold.archives.of(VCID).slices
        if source != "live":
            await asyncio.gather(*map(readers.subscribe, range(3)))
        await until(lambda: len(readers.data) == 3)
        member.leader.slices.evict(1 << 40)
        await readers.subscribe(3)
        await readers.until(1, 3)
        got = [one for (one,) in readers.got.values()]
        assert len({id(one.payload) for one in got}) == 1
        assert {(one.key, one.payload) for one in got} == {(b"k", b"".join(pieces))}
        await readers.close()
