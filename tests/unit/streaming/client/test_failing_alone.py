"""An invalid message fails alone, and ``flush`` tells if nobody has noticed [C1020]."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.streaming.client.kit import refusal, serving
from tests.unit.streaming.client.test_merging import a_channel, batches_of

import woodpecker as wp
from woodpecker.streaming.client.write.in_flight import IN_FLIGHT, Draft, InFlightWindow
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import on_virtual_time


async def stored(channel):
    return {one.position: one.payload async for one in channel.consume(end="tail")}


@pytest.mark.parametrize("fault", ["key", "the server's limit"])
@pytest.mark.parametrize("bad", [{0}, {50}, {3, 4, 99}, set(range(0, 100, 2)), set(range(100))])
@pytest.mark.parametrize("size_bytes", [10, 60_000])
@on_virtual_time
async def test_the_neighbours_are_stored_once_and_in_order(fault, bad, size_bytes):
    def key(number):
        return b"%d" % number if number not in bad else None if fault == "key" else bytes(200)

    payloads = [b"%d" % number + bytes(size_bytes) for number in range(100)]
    settings = replace(DEFAULTS, key_max_bytes=100)
    async with a_channel(settings, compact=True) as channel, channel.producer() as producer:
        calls = [producer.send(one, key=key(number)) for number, one in enumerate(payloads)]
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert {at for at, one in enumerate(results) if isinstance(one, wp.InvalidRequest)} == bad
        good = [(results[at], one) for at, one in enumerate(payloads) if at not in bad]
        assert list((await stored(channel)).items()) == good
        assert producer.session.room.taken_bytes == 0


@on_virtual_time
async def test_a_batch_of_send_many_stays_whole_when_it_was_merged():
    calls = [[wp.Message(b"%d" % call, key=b"k"), b"no key"] for call in range(40)]
    calls[30].pop()
    async with a_channel(compact=True) as channel, channel.producer() as producer:
        await asyncio.gather(*map(producer.send_many, calls), return_exceptions=True)
        assert list((await stored(channel)).values()) == [b"30"]


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("pause_s", [0, 1])
@pytest.mark.parametrize("end", ["flush", "close"])
@on_virtual_time
async def test_flush_and_close_raise_what_nobody_has_retrieved(end, pause_s, partitions):
    async with (
        a_channel(compact=True, partitions=partitions) as channel,
        channel.producer() as producer,
    ):
        futures = [
            producer.submit(bytes(9_000), key=None if number % 20 == 10 else b"%d" % number)
            for number in range(100)
        ]
        if pause_s:
            await asyncio.sleep(pause_s)
        with pytest.raises(wp.InvalidRequest, match=r"needs a key.*5 calls have failed"):
            await getattr(producer, end)()
        assert all(future.done() for future in futures)
        await getattr(producer, end)()
        assert (await channel.count()).messages == 95


@on_virtual_time
async def test_flush_does_not_repeat_what_was_retrieved():
    async with a_channel(compact=True) as channel, channel.producer() as producer:
        with pytest.raises(wp.InvalidRequest):
            await producer.submit(b"no key")
        await producer.flush()


@pytest.mark.parametrize("name", [None, "named"])
@on_virtual_time
async def test_every_answer_is_true_wherever_the_stream_breaks(name):
    async def cut(stream):
        stream.cut()

    def judge(batch):
        return refusal(ErrorCode.INVALID) if b"5" in batch.messages.payloads else None

    payloads = [b"%d" % number for number in range(8)]
    for point in range(56):
        async with serving(settings=DEFAULTS) as (service, client):
            service.judge, service.break_at, service.fault = judge, point, cut
            async with (await client.open_channel("orders")).producer(name) as producer:
                calls = [*map(producer.send, payloads), producer.send_many([b"last"])]
                results = await asyncio.gather(*calls, return_exceptions=True)
            assert service.payloads == sorted(set(service.payloads) - {b"5"})
            for payload, result in zip([*payloads, b"last"], results, strict=True):
                if not isinstance(result, wp.OutcomeUnknown):
                    assert (payload in service.payloads) != isinstance(result, Exception)
    assert service.points <= point
    assert len(service.payloads) == len(payloads)
    assert min(len(batch.messages) for batch in batches_of(service)) == 1


def test_parts_do_not_widen_the_window():
    def draft(**fields):
        return Draft(messages=[b""], size_bytes=64, deadline_ms=0, **fields)

    window = InFlightWindow()
    for _ in range(IN_FLIGHT):
        window.sent(window.put(draft()))
    for number in range(IN_FLIGHT):
        kind = ErrorCode.GAP if number else ErrorCode.INVALID
        window.on_refused(number, refusal(kind, expected=0), 0, is_anonymous=True)
    window.put_back(parts := [draft(sequence=0), draft(sequence=0)])
    sent = []
    while (one := window.next_draft(1_000)) is not None:
        window.sent(one)
        sent.append(one)
    assert sent[:2] == parts
    assert [one.sequence for one in sent] == list(range(IN_FLIGHT))
