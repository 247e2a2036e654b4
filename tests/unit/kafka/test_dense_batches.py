"""However many records a batch has, the event loop does little in each of its iterations.

The work is counted in calls of functions.
"""

import asyncio
import sys
from contextlib import contextmanager
from functools import cache
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from tests.tiers import first_in_ci
from tests.unit.kafka.batch_kit import ZSTD, batch_of, dense, record, with_many_headers
from tests.unit.kafka.reader_kit import (
    COMPLETE,
    READERS,
    consumer,
    finish,
    load_arrow,
    plant,
    rows_for_sink,
)
from tests.unit.kafka.service_kit import a_service, produce_request
from tests.unit.streaming.mirror_kit import Copier
from tests.unit.streaming.node.test_metrics import Collector

import woodpecker as wp
from woodpecker.kafka.wire.records_api import ProduceRequest
from woodpecker.observability.names import Gauge
from woodpecker.server.console.asked import Reading
from woodpecker.server.console.decoding import Decoding
from woodpecker.server.console.messages import read_partition
from woodpecker.streaming.client.read import iceberg_source
from woodpecker.streaming.codec.kafka_records import QUICK_RECORDS, OpenBatch
from woodpecker.streaming.core.queues.records import Disposition, QueueSettings
from woodpecker.streaming.member import Member
from woodpecker.streaming.node.queues import payloads
from woodpecker.streaming.node.queues.letters import read_letters
from woodpecker.streaming.node.queues.queue import UNLIMITED
from woodpecker.testing.virtual import on_virtual_time

RECORDS = 20_000
# Parsing alone takes more than ten calls for each record. This many take about 40 ms.
MOST_CALLS = 150_000
SHAPES = {
    "dense": cache(lambda: dense(RECORDS)),
    "gaps": cache(lambda: dense(RECORDS, step=2)),
    "headers": cache(lambda: with_many_headers(40, 1_000)),
}
OFFSETS = {"dense": range(RECORDS), "gaps": range(0, 2 * RECORDS, 2), "headers": range(40)}


@contextmanager
def in_short_steps(most_calls=MOST_CALLS):
    loop, calls = asyncio.get_running_loop(), [0]
    run_once = loop._run_once

    def count(_frame, event, _):
        calls[-1] += event in ("call", "c_call")

    loop._run_once = lambda: (calls.append(0), run_once())
    sys.setprofile(count)
    try:
        yield
    finally:
        sys.setprofile(None)
        del loop._run_once
    assert max(calls) < most_calls < sum(calls)


def cases(shape, names):
    return [(shape, name) for name in names if name not in ("Fetch", "share group")]


@pytest.mark.deep
@pytest.mark.parametrize(
    ("shape", "name"),
    first_in_ci(
        5,
        [
            *cases("dense", READERS),
            *cases("headers", ["consumer", "consumer with an end", "worker", "table"]),
            ("gaps", "consumer"),
            ("gaps", "share group"),
        ],
    ),
)
@on_virtual_time
async def test_every_reader_unpacks_in_steps(shape, name):
    if name in ("table", "Iceberg sink"):
        await load_arrow()
    async with a_service() as service:
        await service.connect().create("t")
        await plant(service, SHAPES[shape]())
        last = await finish(service)
        with in_short_steps():
            offsets = await READERS[name](service)
        if name in COMPLETE or name == "share group":
            assert offsets == [*OFFSETS[shape], last]
        else:
            assert last in offsets


@pytest.mark.parametrize(
    "settings",
    [{}, {"cleanup.policy": "compact"}, {"message.timestamp.before.max.ms": str(1 << 60)}],
)
@on_virtual_time
async def test_a_dense_batch_is_accepted_in_steps(settings):
    # Without these settings, fewer records take one short step.
    data = dense(5_000 if settings else QUICK_RECORDS + 1)
    async with a_service() as service:
        client = service.connect()
        await client.create("t", settings)
        with in_short_steps(30_000):
            assert not (await client.produce("t", data)).error_code


@on_virtual_time
async def test_many_small_batches_for_a_compacted_topic_share_one_turn():
    request = produce_request("t", batch_of([record(at) for at in range(100)], ZSTD))
    async with a_service() as service:
        client = service.connect()
        await client.create("t", {"cleanup.policy": "compact"})
        await client.ask(request)
        with in_short_steps(30_000):
            client.send_bytes(client.frame(request) * 50)
            for _ in range(50):
                await client.answer(ProduceRequest)
        assert await finish(service) == 5_100


@pytest.mark.deep
@on_virtual_time
async def test_a_dense_batch_is_archived_and_compacted_in_steps():
    async with a_service() as service:
        await service.connect().create("t", {"cleanup.policy": "compact"})
        await plant(service, SHAPES["dense"]())
        await finish(service)
        with in_short_steps():
            await asyncio.sleep(300)
        assert await consumer(service) == [*range(RECORDS - 100, RECORDS + 1)]


@pytest.mark.deep
@on_virtual_time
async def test_a_mirror_cuts_and_copies_a_dense_batch_in_steps():
    data, end = SHAPES["gaps"](), 2 * RECORDS - 1
    async with a_service() as service:
        copier = await Copier(service.native, "t").create()
        with in_short_steps():
            state = await copier.append(0, end, data, start=5)
        assert (state.refusal, state.end) == (None, end)
        channel = await service.native.open_channel("t")
        assert [one.offset async for one in channel.consume(end="tail")] == [*range(6, end, 2)]


@on_virtual_time
async def test_a_sink_that_resumes_keeps_empty_keys_and_null_headers(monkeypatch):
    monkeypatch.setattr(iceberg_source, "BATCH_ROWS", 1_000)
    data = batch_of([record(at, key=b"", headers=b"\x02\x02h\x01") for at in range(900)])
    async with a_service() as service:
        await service.connect().create("t")
        for _ in range(3):
            await plant(service, data)
        (_, committed), *rest = [one async for one in rows_for_sink(service)]
        resumed = [one async for one in rows_for_sink(service, committed)]
        expected = [row for rows, _ in rest for row in rows.to_pylist()]
        found = [row for rows, _ in resumed for row in rows.to_pylist()]
        assert (found[0]["key"], found[0]["headers"]) == (b"", [{"name": b"h", "value": None}])
        assert found == expected


@on_virtual_time
async def test_a_sink_gets_a_dense_batch_in_parts(monkeypatch):
    monkeypatch.setattr(iceberg_source, "BATCH_ROWS", 1_000)
    async with a_service() as service:
        await service.connect().create("t")
        await plant(service, dense(5_000))
        sizes = [len(rows) async for rows, _ in rows_for_sink(service)]
        assert (sum(sizes), max(sizes)) == (5_000, 1_000)


@on_virtual_time
async def test_the_console_unpacks_only_the_page_that_it_shows():
    async with a_service() as service:
        await service.connect().create("t")
        await plant(service, dense(5_000))
        channel, before = await service.native.open_channel("t"), ""
        backend = SimpleNamespace(runtime=service.runtime, decoding=Decoding(None, service.runtime))
        for end in (5_000, 4_900):
            with patch.object(OpenBatch, "part", autospec=True, side_effect=OpenBatch.part) as part:
                asked = Reading(name="t", before=before, limit=100)
                page = await read_partition(backend, channel, asked)
            assert [one.offset for one in page.messages] == [*range(end - 100, end)]
            assert part.call_count <= 2
            before = page.older


@on_virtual_time
async def test_a_large_batch_is_scanned_once_for_all_pages():
    async with a_service() as service:
        await service.connect().create("t")
        await plant(service, dense(12_000))
        channel, start = await service.native.open_channel("t"), "earliest"
        backend = SimpleNamespace(runtime=service.runtime, decoding=Decoding(None, service.runtime))
        with patch.object(OpenBatch, "scan", autospec=True, side_effect=OpenBatch.scan) as scan:
            for first in (0, 600, 1_200):
                page = await read_partition(
                    backend, channel, Reading(name="t", start=start, limit=600)
                )
                assert [one.offset for one in page.messages] == [*range(first, first + 600)]
                start = page.next
        assert scan.call_count == 1


@on_virtual_time
async def test_the_outlines_that_a_leader_keeps_are_shown(monkeypatch):
    seen, gauge = Collector(), (Gauge.STREAM_BATCH_OUTLINES, "p0")
    monkeypatch.setitem(Member.__init__.__kwdefaults__, "observer", seen)
    async with a_service() as service:
        await service.connect().create("t")
        await plant(service, dense(12_000))
        async for _ in (await service.native.open_channel("t")).consume("earliest", end="tail"):
            pass
        await asyncio.sleep(5)
        assert seen.gauges[gauge] == 1
    assert seen.gauges[gauge] == 0


@pytest.mark.deep
@on_virtual_time
async def test_a_native_batch_is_packed_for_kafka_in_steps():
    sent = [
        wp.Message(b"%d" % at, properties=dict.fromkeys("abcdefgh", "v")) for at in range(4_000)
    ]
    async with a_service() as service:
        async with (await service.native.create_channel("t")).producer() as producer:
            await producer.send_many(sent)
        with in_short_steps(100_000):
            await READERS["Fetch"](service)
        assert await service.values("t") == [one.payload for one in sent]


async def a_queue(service, **settings):
    partitions = service.context.partitions
    vcid, leader = (await partitions.open("t", 0)).vcid, partitions.leader_of("t", 0)
    queue, handouts = await leader.queues.open(vcid, "q", QueueSettings(**settings), 0), []
    worker = queue.attach(handouts.extend, pytest.fail)
    worker.add_credit(UNLIMITED, UNLIMITED)
    await asyncio.sleep(1)
    return leader, worker, handouts


@pytest.mark.deep
@on_virtual_time
async def test_dead_letters_are_read_from_a_dense_batch_in_steps():
    async with a_service() as service:
        await service.connect().create("t")
        await plant(service, SHAPES["dense"]())
        leader, worker, _ = await a_queue(service, dead_letters="failed")
        leader.queues.on_rejected = lambda _: None
        rejected = [(5, 6), (700, 701), (1_000, RECORDS)]
        worker.settle(Disposition.REJECT, rejected)
        await worker.queue.durable()
        with in_short_steps():
            found = await read_letters(leader, worker.queue)
        assert found.offsets == [5, 700, *range(1_000, found.offsets[-1] + 1)]
        assert [key for _, key, _, _ in found.letters] == [
            b"%d" % (at % 100) for at in found.offsets
        ]
        assert not found.expired


@on_virtual_time
async def test_a_queue_keeps_few_batches_unpacked_while_their_messages_wait(monkeypatch):
    monkeypatch.setattr(payloads, "UNPACKED_BYTES", 1_000)
    async with a_service() as service:
        await service.connect().create("t")
        for number in range(8):
            await plant(service, batch_of([record(0, value=b"%d" % number * 10_000)], ZSTD))
        _, worker, handouts = await a_queue(service, is_ordered=True)
        chunks = [row[2] for row in worker.queue._payloads._chunks]
        assert [bool(chunk.unpacked_bytes) for chunk in chunks] == [False] * 5 + [True] * 2
        for number in range(8):
            assert handouts.pop().outgoing().messages.payloads == [b"%d" % number * 10_000]
            worker.settle(Disposition.ACK, [(number, number + 1)])
            await asyncio.sleep(1)
