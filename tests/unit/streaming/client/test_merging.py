"""Calls that wait for a full window share batches, and each keeps what it was promised [C901]."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.unit.streaming.client.kit import refusal, serving

import woodpecker as wp
from woodpecker.streaming import frames
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.messages import checked_size, to_columns
from woodpecker.streaming.client.write import merging
from woodpecker.streaming.client.write.in_flight import CUT_BYTES, IN_FLIGHT, Draft, InFlightWindow
from woodpecker.streaming.client.write.verbatim import Verbatim
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.streaming.transport.grpc_frames import STREAMS
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.streaming.transport.services import StreamKind
from woodpecker.testing.servers.members import SimulatedMember
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

CALLS = [[b"%d.%d" % (call, at) for at in range(1 + call % 3)] for call in range(60)]
ALL = [payload for call in CALLS for payload in call]
WIDE = merging.MergeLimits(merging.MOST_BYTES, merging.MOST_MESSAGES, 600)


@asynccontextmanager
async def a_channel(settings=DEFAULTS, **options):
    runtime = VirtualRuntime()
    network = MemoryNetwork(runtime)
    async with (
        wp.connect("memory://", runtime=runtime) as store,
        SimulatedMember(store, network, "n", replace(settings, pchannels=1, expected_nodes=1)),
        StreamingClient(network.dialer(), ["n"], runtime=runtime) as client,
    ):
        yield await client.create_channel("rows", **options)


def send_all(producer, calls=CALLS):
    return [asyncio.ensure_future(producer.send_many(call)) for call in calls]


async def lists_of(channel, **options):
    return [batch async for batch in channel.consume_batches(end="tail", **options)]


def batches_of(service):
    return [frame for frame in service.seen if isinstance(frame, frames.Batch)]


@pytest.mark.parametrize("credit_bytes", [None, 100])
@on_virtual_time
async def test_merged_calls_get_their_own_positions_and_reach_consumers_whole(credit_bytes):
    async with a_channel() as channel, channel.producer() as producer:
        results = await asyncio.gather(*send_all(producer))
        lists = await lists_of(channel, credit_bytes=credit_bytes)
        assert len(lists) == IN_FLIGHT + 1
        stored = [(one.payload, one.position, one.tick) for batch in lists for one in batch]
        positions = [position for result in results for position in result]
        assert stored == [(one, at, at.tick) for one, at in zip(ALL, positions, strict=True)]
        assert {batch[0].payload for batch in lists} <= {call[0] for call in CALLS}
        [rest] = await lists_of(channel, start=results[40][0])
        assert [one.payload for one in rest] == ALL[ALL.index(b"40.0") :]


@on_virtual_time
async def test_calls_that_find_room_stay_batches_of_their_own():
    async with a_channel() as channel, channel.producer() as producer:
        for _ in range(3):
            await asyncio.gather(*send_all(producer, CALLS[:IN_FLIGHT]))
        assert len(await lists_of(channel)) == 3 * IN_FLIGHT


@on_virtual_time
async def test_a_cancelled_call_leaves_the_others_alone_and_flush_waits_for_all():
    async with a_channel() as channel, channel.producer() as producer:
        calls = send_all(producer)
        await asyncio.sleep(0)
        cancelled = [calls.pop(30), calls.pop(IN_FLIGHT)]
        for call in cancelled:
            call.cancel()
        submitted = [producer.submit(b"last"), producer.submit(b"very last")]
        await producer.flush()
        assert all(call.done() for call in (*calls, *submitted))
        found = {one.position: one.payload for batch in await lists_of(channel) for one in batch}
        assert found[calls[-1].result()[0]] == b"59.0"
        assert [found[one.result()] for one in submitted] == [b"last", b"very last"]
        assert producer.session.room.taken_bytes == 0


@pytest.mark.parametrize(
    "bad",
    [
        b"no key",
        Verbatim(b"", b"k", "t" * 257, ()),
        wp.Message(b"", key=b"k", properties={b"%d" % at: b"" for at in range(4_097)}),
        Verbatim(b"", b"k" * 5_000, "", ()),
        wp.Message(bytes(5_001), key=b"k"),
    ],
    ids=["key", "type", "properties", "unchecked", "the server's limit"],
)
@on_virtual_time
async def test_a_call_is_not_refused_for_the_fault_of_another(bad):
    calls = [[wp.Message(b"%d" % call, key=b"%d" % call)] for call in range(60)]
    calls[30] = [bad]
    limit_bytes = 5_000 if len(getattr(bad, "payload", bad)) > 5_000 else DEFAULTS.message_max_bytes
    settings = replace(DEFAULTS, message_max_bytes=limit_bytes)
    async with a_channel(settings, compact=True) as channel, channel.producer() as producer:
        results = await asyncio.gather(*send_all(producer, calls), return_exceptions=True)
        assert isinstance(results.pop(30), wp.InvalidRequest)
        lists = await lists_of(channel)
        assert [[one.position] for batch in lists for one in batch] == results
        assert len(lists) == IN_FLIGHT + 2


@on_virtual_time
async def test_a_merged_batch_is_sent_again_as_it_was_wherever_its_stream_breaks():
    async def cut(stream):
        stream.cut()

    # Each batch has three points, so these lie around the first merged one.
    for point in range(3 * IN_FLIGHT, 3 * IN_FLIGHT + 10):
        async with serving(settings=DEFAULTS) as (service, client):
            service.break_at, service.fault = point, cut
            async with (await client.open_channel("orders")).producer() as producer:
                results = await asyncio.gather(*send_all(producer), *send_all(producer))
            assert service.payloads == 2 * ALL
            assert [one.seq for result in results for one in result] == list(range(2 * len(ALL)))
            sent = {(one.sequence, len(one.messages)) for one in batches_of(service)}
            assert len(sent) == len(dict(sent)) < len(CALLS)


@pytest.mark.parametrize("is_lost", [True, False])
@on_virtual_time
async def test_all_calls_of_a_merged_batch_learn_its_true_outcome(is_lost):
    async def vanish(_):
        await asyncio.sleep(1_000)

    def judge(batch):
        if batch.sequence < IN_FLIGHT:
            return None
        if is_lost:
            service.break_at, service.fault = service.points, vanish
            return None
        return refusal(ErrorCode.LATER, after_ms=7_000)

    async with serving(settings=DEFAULTS, timeout_s=10) as (service, client):
        service.judge, now = judge, asyncio.get_running_loop().time
        async with (await client.open_channel("orders")).producer() as producer:
            begun = now()
            results = await asyncio.gather(*send_all(producer), return_exceptions=True)
            assert 10 <= now() - begun <= 10.1
        errors = {type(result) for result in results[IN_FLIGHT:]}
        assert errors == {wp.OutcomeUnknown if is_lost else wp.Overloaded}
        assert (service.payloads == ALL) == is_lost


def merged(*drafts, limits=WIDE):
    window = InFlightWindow()
    window.waiting.extend(drafts)
    added = window.merge(drafts[0], limits)
    assert list(window.waiting) == [drafts[0], *drafts[1 + len(added) :]]
    return len(added)


def a_draft(messages=(b"x",), deadline_ms=0, **flags):
    size_bytes = checked_size(messages, DEFAULTS)
    return Draft(messages=list(messages), size_bytes=size_bytes, deadline_ms=deadline_ms, **flags)


@pytest.mark.parametrize("flags", [{"txn": 0}, {"ephemeral": True}, {"sequence": 3}])
def test_transactions_ephemerals_and_sent_batches_are_not_merged(flags):
    assert merged(a_draft(), a_draft(), a_draft(**flags), a_draft()) == 1
    assert merged(a_draft(**flags), a_draft(**flags)) == merged(a_draft(**flags), a_draft()) == 0


def test_only_close_deadlines_are_merged_and_no_call_gets_less_time():
    drafts = [a_draft(deadline_ms=ms, is_submitted=ms == 400) for ms in (0, 400, 600, 601)]
    assert merged(*drafts) == 2
    assert (drafts[0].deadline_ms, drafts[0].is_submitted) == (600, True)


@pytest.mark.parametrize(
    "message",
    [
        bytes(merging.MOST_BYTES // 2 - 64),
        bytes(355),
        wp.Message(bytes(200), key=bytes(200), type="\N{EVERGREEN TREE}" * 256),
        wp.Message(bytes(9_000), properties={b"%d" % at: b"" for at in range(1, 257)}),
    ],
    ids=["large", "small", "types", "properties"],
)
def test_a_merged_batch_fits_the_default_frame_of_a_grpc_client(message):
    count = min(merging.MOST_MESSAGES, 2 * merging.MOST_BYTES // checked_size([message], DEFAULTS))
    step = max(1, count // 200)
    head, *others = [a_draft([message] * step) for _ in range(count // step + 1)]
    assert 0 < merged(head, *others) < len(others)
    most = (1 << 63) - 1
    numbers = range(most - len(head.messages), most)
    frame = frames.Data(
        consumer=most, seqs=numbers, ticks=numbers, messages=to_columns(head.messages), low=most,
        term=most, cost_bytes=most, offset=most, more=True,
    )  # fmt: skip
    assert 2 << 20 < len(STREAMS[StreamKind.CONSUME].down.encode(frame)) <= 4 << 20


@on_virtual_time
async def test_batches_grow_with_what_is_accepted_and_shrink_when_the_leader_says_to_wait():
    def judge(batch):
        if 100 <= batch.sequence <= 100 + IN_FLIGHT and batch.sequence not in waits:
            waits.append(batch.sequence)
            return refusal(ErrorCode.LATER)
        return None

    async with serving(settings=DEFAULTS) as (service, client):
        service.judge, service.credit_bytes, waits = judge, 64 << 20, []
        async with (await client.open_channel("orders")).producer() as producer:
            await asyncio.gather(*send_all(producer, [[bytes(100_000)]] * 3_000))
    counts = {one.sequence: len(one.messages) for one in batches_of(service)}
    assert counts[IN_FLIGHT] == counts[100 + IN_FLIGHT] == CUT_BYTES // 100_000
    assert counts[99] == max(counts.values()) == merging.MOST_BYTES // 100_064


def test_a_rate_keeps_batches_small():
    limits = {"credit_bytes": 64 << 20, "accepted_bytes": 1 << 40, "least_bytes": CUT_BYTES}
    assert merging.merged_bytes(rate_bytes_s=1 << 20, **limits) == CUT_BYTES
    assert merging.merged_bytes(rate_bytes_s=0, **limits) == merging.MOST_BYTES


@pytest.mark.parametrize("partition", [None, 1])
@on_virtual_time
async def test_the_queue_has_the_size_that_the_user_chose(partition):
    async with a_channel(partitions=2) as channel:
        handle = channel if partition is None else channel.partition(partition)
        async with handle.producer(queue_max_bytes=1_000) as producer:
            for key in (b"a", b"d", b"a"):
                first = producer.submit(bytes(600), key=key)
                with pytest.raises(wp.Overloaded, match="of 1000 bytes"):
                    producer.submit(bytes(600), key=key)
                await first
            await producer.send(bytes(5 << 20))
        for bad in (0, -1, 1.5, "1", True):
            with pytest.raises(wp.InvalidRequest, match="queue_max_bytes"):
                handle.producer(queue_max_bytes=bad)


def test_the_blocking_api_has_the_option():
    with (
        wp.blocking.connect("memory://") as store,
        wp.blocking.streaming.Standalone(store) as standalone,
        standalone.connect() as client,
        client.create_channel("rows").producer(queue_max_bytes=1_000) as producer,
    ):
        assert producer._inner.session.room.limit_bytes == 1_000
