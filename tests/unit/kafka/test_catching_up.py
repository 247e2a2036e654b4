"""A consumer that is far behind reads the log from the bucket about once."""

from __future__ import annotations

import asyncio
import random

import pytest
from tests.unit.kafka.service_kit import a_service, batch, service_on
from tests.unit.kafka.test_fetch import fetch

from woodpecker.bench.distant.model import run_model
from woodpecker.codec.kafka_records import read_head
from woodpecker.kafka.backend import views
from woodpecker.streaming.core.tail_buffer import TailBuffer
from woodpecker.streaming.node.read import runs
from woodpecker.testing.virtual import on_virtual_time

PARTITIONS, BATCHES = 32, 1_200
DATA = batch(bytes(16 << 10))


async def fill(service):
    """Write keyed batches, and return how many each partition got."""
    client, rng, ends = service.connect(), random.Random(1), [0] * PARTITIONS
    await client.create("t", partitions=PARTITIONS)
    clients = [service.connect() for _ in range(16)]
    for _ in range(BATCHES // len(clients)):
        indexes = [rng.randrange(PARTITIONS) for _ in clients]
        await asyncio.gather(*map(lambda one, at: one.produce("t", DATA, at), clients, indexes))
        for index in indexes:
            ends[index] += 1
    return ends


async def catch_up(client, offsets, ends):
    while any(offset < ends[index] for index, offset in offsets.items()):
        for one in await fetch(client, offsets, wait_ms=500):
            assert not one.error_code
            data = memoryview(one.records[0])
            for begin in range(0, len(data), len(DATA)):
                assert read_head(data[begin:]).base_offset == offsets[one.partition_index]
                offsets[one.partition_index] += 1


@pytest.mark.parametrize("followed", [1, PARTITIONS])
def test_the_log_is_read_about_once(followed, monkeypatch):
    # Smaller runs give a small log the proportions of a large one.
    monkeypatch.setattr(runs, "RUN_BYTES", 512 << 10)
    monkeypatch.setattr("woodpecker.streaming.core.marks.APART_BYTES", 256 << 10)

    async def work(bucket):
        async with bucket.connect(background=False) as store:
            async with service_on(store) as service:
                ends = await fill(service)
            async with service_on(store) as service:
                before = bucket.traffic()
                await catch_up(service.connect(), dict.fromkeys(range(followed), 0), ends)
                return (bucket.traffic() - before).bytes["get"]

    assert 0.8 < run_model(work) / (BATCHES * len(DATA)) < 1.2


@on_virtual_time
async def test_each_partition_finds_its_batches_in_the_tail_buffer_without_a_scan(monkeypatch):
    monkeypatch.setattr(views, "RECENT", 2)
    looked_at, real = [], TailBuffer.read
    async with a_service() as service:
        ends = await fill(service)
        monkeypatch.setattr(TailBuffer, "read", lambda *args: looked_at.append(1) or real(*args))
        await catch_up(service.connect(), dict.fromkeys(range(PARTITIONS), 0), ends)
    assert BATCHES <= len(looked_at) < 4 * BATCHES
