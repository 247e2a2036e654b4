"""Kafka and native readers agree on what is committed, wherever they find it and however slow."""

import asyncio
import random
from dataclasses import replace

import pytest
from tests.seeds import seeds
from tests.unit.kafka.isolation_kit import a_topic
from tests.unit.kafka.service_kit import batch
from tests.unit.kafka.test_fetch import fetch

from woodpecker.streaming import standalone
from woodpecker.streaming.codec.kafka_records import CONTROL, read_head, unpack
from woodpecker.testing.virtual import on_virtual_time

LAST = b"last"


async def write(client, txns, chance):
    """Write at random, and return the committed values in the order of their offsets."""
    values, opened = [], {}

    async def end(producer):
        own = opened.pop(producer)
        if chance.random() < 0.5:
            await txns.commit(producer)
        else:
            await txns.abort(producer)
            values[:] = [one for one in values if one not in own]

    for number in range(50):
        producer, value = chance.randrange(3), b"%d" % number + bytes(3_000)
        if producer in opened and chance.random() < 0.5:
            await end(producer)
            continue
        values.append(value)
        if producer:
            await txns.write(producer, value)
            opened.setdefault(producer, []).append(value)
        else:
            await client.produce("t", batch(value))
        await asyncio.sleep(chance.choice([0, 0, 0.7]))
        if chance.random() < 0.1:
            txns.leader.tail.evict(1 << 40)
    for producer in list(opened):
        await end(producer)
    await client.produce("t", batch(LAST))
    return [*values, LAST]


async def read_natively(channel, chance, pause_s):
    found = []
    async with channel.consume(credit_bytes=1) as items:
        while LAST not in found:
            found.append((await anext(items)).payload)
            await asyncio.sleep(pause_s * chance.random())
    return found


async def read_committed(client, chance, pause_s):
    found, offset = [], 0
    while LAST not in found:
        options = {"isolation_level": 1, "wait_ms": 500, "partition_max_bytes": 7_000}
        (partition,) = await fetch(client, [offset], **options)
        assert not partition.error_code
        data = b"".join(partition.records)
        while data:
            head = read_head(data)
            if not head.attributes & CONTROL:
                found += [record.value for record in unpack(data)]
            offset, data = head.base_offset + head.count, data[head.size :]
        assert offset <= partition.last_stable_offset
        await asyncio.sleep(0.001 + pause_s * chance.random())
    return found


@pytest.mark.parametrize("seed", seeds(3, fast=1))
@on_virtual_time
async def test_all_readers_get_exactly_the_committed_messages(seed, monkeypatch):
    usual = standalone.settings_for
    quick = {"archive_interval_ms": 500, "archive_min_age_ms": 0}
    monkeypatch.setattr(standalone, "settings_for", lambda store: replace(usual(store), **quick))
    chance = random.Random(seed)
    async with a_topic() as (service, client, channel, txns), asyncio.timeout(300):
        await service.native.create_channel("neighbour", partitions=8)
        readers = [
            asyncio.ensure_future(reader)
            for pause_s in (0, 1, 3)
            for reader in (
                read_natively(channel, chance, pause_s),
                read_committed(service.connect(), chance, pause_s),
            )
        ]
        committed = await write(client, txns, chance)
        assert await asyncio.gather(*readers) == [committed] * len(readers)
        assert not txns.leader.sequencer.fold.aborted_txns
