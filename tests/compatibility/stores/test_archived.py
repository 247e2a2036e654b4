"""The stores of earlier versions read the same after their history was archived and trimmed."""

import asyncio
import tarfile
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import pytest
from tests.compatibility.stores.offsets.contents import ports_of

from woodpecker.kafka.wire.errors import KafkaRefusal
from woodpecker.server.console import search as console
from woodpecker.server.console.asked import Reading
from woodpecker.server.console.decoding import Decoding
from woodpecker.streaming import standalone
from woodpecker.streaming.codec.kafka_records import unpack
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.archive.rules import is_archived, needed_from
from woodpecker.streaming.node.archive.archiver import Archiver

HERE = Path(__file__).parent
STORES = {
    "73890b9.tar.xz": "local/store",
    "offsets/level2.tar.xz": "store",
    "service/81fc9c8.tar.xz": "store",
}


async def natively(channel, start="earliest"):
    return [
        (one.position, one.tick, one.position.term, one.payload, one.key, one.type, one.pairs)
        async for one in channel.consume(start, end="tail")
    ]


async def with_kafka(ports, topic, index):
    while True:
        try:
            partition = await ports.partition(topic, index)
            start = at = await partition.start_offset()
            break
        except KafkaRefusal:  # older messages are being counted
            await asyncio.sleep(0.01)
    records = []
    while at < partition.end:
        for batch in (await partition.fetch(at, 1 << 20, 1_000)).batches:
            records += [(batch.base_offset, batch.leader_epoch, one) for one in unpack(batch.data)]
            at = batch.base_offset + batch.count
    times = [one.time_ms for _, _, one in records[:: 1 + len(records) // 4]]
    return start, at, records, [await partition.find_time(one) for one in times]


async def in_the_console(ports, topic, index):
    runtime = ports.streaming._env.runtime
    backend = SimpleNamespace(
        runtime=runtime,
        service=lambda: nullcontext(ports.streaming),
        decoding=Decoding(None, runtime),
        rules=AsyncMock(return_value=Rules()),
    )
    pages = [Reading(name=topic, partition=index, limit=5, start=one) for one in ("", "earliest")]
    found = [(await console.read_messages(backend, page)).messages for page in pages]
    # A message from before feature level 2 shows its offset only once it is in the archive.
    return [[msgspec.structs.replace(one, offset=None) for one in page] for page in found]


async def everything(ports, topics):
    found = {}
    for topic in topics:
        for index in range(len(topic.partitions)):
            channel = (await ports.streaming.open_channel(topic.name)).partition(index)
            messages = await natively(channel)
            saved = [await natively(channel, one[0].after()) for one in messages[-3:]]
            others = [await read(ports, topic.name, index) for read in (with_kafka, in_the_console)]
            found[topic.name, index] = messages, saved, others
    return found


async def archive_and_trim(leader):
    """Returns how many messages are then only in slices."""
    fold = leader.sequencer.fold
    while fold.uncopied and is_archived(fold):
        await asyncio.sleep(0.01)
    point = needed_from(fold)
    await leader.settled()
    await leader.log.trim(point, force=True)
    assert await leader.log.earliest() >= point
    return sum(one.messages for archive in fold.archives.values() for one in archive.slices)


@pytest.mark.parametrize("name", STORES)
async def test_positions_and_offsets_survive_the_archive(name, tmp_path, monkeypatch):
    with tarfile.open(HERE / name) as archive:
        archive.extractall(tmp_path, filter="fully_trusted")
    settings = replace(standalone.SETTINGS, archive_interval_ms=20, archive_min_age_ms=0)
    monkeypatch.setattr(standalone, "SETTINGS", settings)
    monkeypatch.setattr(console, "SEARCH_MS", 60_000)
    monkeypatch.setattr("woodpecker.server.console.messages.LOOK_FOR_MS", 60_000)
    monkeypatch.setattr("woodpecker.server.console.slow_reads.WAIT_S", 600)
    may_archive, keep_copying = asyncio.Event(), Archiver.keep_copying

    async def copy_later(archiver):
        await may_archive.wait()
        await keep_copying(archiver)

    monkeypatch.setattr(Archiver, "keep_copying", copy_later)
    async with ports_of(f"file://{tmp_path}/{STORES[name]}") as ports:
        node, topics = ports.partitions._node, await ports.topics.list()
        before = await everything(ports, topics)
        assert sum(len(messages) for messages, _, _ in before.values()) > 20
        assert not any(o.leader.sequencer.fold.archives for o in node.owners.values() if o.leader)

        # A log with only one channel would not be archived.
        await ports.topics.create("neighbour", 2 * len(node.owners), {})
        may_archive.set()
        async with asyncio.timeout(60):
            copied = [await archive_and_trim(owner.leader) for owner in node.owners.values()]
        assert sum(copied) >= 20
        assert await everything(ports, topics) == before

        (topic, index), (messages, _, _) = max(before.items(), key=lambda item: len(item[1][0]))
        channel = (await ports.streaming.open_channel(topic)).partition(index)
        async with channel.subscribe("new") as subscription:
            assert (await anext(subscription)).position == messages[0][0]
        first = messages[len(messages) // 2][0].seq
        kept = [one for one in messages if one[0].seq >= first]
        assert (await channel.trim(first, force=True)).messages == len(messages) - len(kept)
        assert await natively(channel) == kept
