"""What a store holds for programs that speak Kafka, through the port of the broker."""

import asyncio
import functools
import hashlib
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass
from typing import Any

from msgspec import Struct, structs

import woodpecker as wp
from woodpecker.kafka.backend.groups import LedGroups
from woodpecker.kafka.backend.lookup import LedPartitions
from woodpecker.kafka.backend.partition import LedPartition
from woodpecker.kafka.backend.topics import ChannelTopics, ask_home
from woodpecker.kafka.batches import Connection, NewBatch
from woodpecker.kafka.wire.errors import KafkaRefusal
from woodpecker.streaming import Standalone, StreamingClient
from woodpecker.streaming.codec.kafka_records import Record, pack, unpack
from woodpecker.streaming.metadata.store import StreamRecords

PRODUCER = 77


@dataclass
class Ports:
    """What a broker has."""

    streaming: StreamingClient
    topics: ChannelTopics
    partitions: LedPartitions
    groups: LedGroups

    async def partition(self, topic: str, index: int = 0) -> LedPartition:
        """When it is served."""
        while True:
            try:
                return await self.partitions.open(topic, index)
            except KafkaRefusal:
                await asyncio.sleep(0.05)


@asynccontextmanager
async def ports_of(url: str) -> AsyncIterator[Ports]:
    """Of a service on a store."""
    async with (
        wp.connect(url, background=False) as store,
        Standalone(store) as service,
        service.connect() as client,
    ):
        node, env = service._member.node, client._env
        records = StreamRecords(store.environment.catalog.store, env.runtime)
        groups = LedGroups(node, records, env.routing.owner, functools.partial(ask_home, env))
        groups.start()
        yield Ports(client, ChannelTopics(env), LedPartitions(node), groups)
        await groups.close()


def batch_of(*values: bytes, sequence: int = -1) -> NewBatch:
    """``sequence`` -1: not idempotent."""
    records = [Record(at, 1_000 + at, b"k", one, ((b"h", b"1"),)) for at, one in enumerate(values)]
    return NewBatch(
        data=pack(records, base_offset=0),
        count=len(values),
        newest_ms=1_000 + len(values) - 1,
        producer_id=PRODUCER if sequence >= 0 else -1,
        producer_epoch=0 if sequence >= 0 else -1,
        sequence=sequence,
    )


async def send(partition: LedPartition, *values: bytes, sequence: int = -1) -> int:
    """Its offset."""
    return await partition.produce(batch_of(*values, sequence=sequence), Connection())


async def contents_of(ports: Ports) -> dict[str, Any]:
    """Every record by its offset, every group."""
    found: dict[str, Any] = {}
    for topic in await ports.topics.list():
        for info in topic.partitions:
            partition = await ports.partition(topic.name, info.index)
            found[f"{topic.name}/{info.index}"] = await _records(partition)
        found[topic.name] = {"settings": dict(topic.settings)}
    for name in ("readers", "left"):
        log = ports.groups.log_of(name)
        await log.prove()
        group = asdict(log.groups[name])
        del group["tick"]
        # Only a mirror fills this field, which the release that wrote the sample did not have.
        assert not group.pop("copied", ())
        found[f"group {name}"] = json.loads(json.dumps(group, default=_fields_of))
    return found


def _fields_of(row: Struct) -> dict[str, Any]:
    fields = structs.asdict(row)
    # The release that wrote the sample stored no assignments.
    assert fields.pop("assignment", None) is None
    return fields


async def _records(partition: LedPartition) -> dict[str, Any]:
    digest = hashlib.sha256()
    while True:
        try:
            start = await partition.start_offset()
            break
        except KafkaRefusal:  # older messages are being counted
            await asyncio.sleep(0.05)
    at = start
    while at < await partition.end_offset():
        for batch in (await partition.fetch(at, 1 << 20, 1_000)).batches:
            for record in unpack(batch.data):
                offset = batch.base_offset + record.offset_delta
                if offset >= at:
                    digest.update(repr((offset, record.key, record.value)).encode())
            at = batch.base_offset + batch.count
    return {"start": start, "end": at, "sha256": digest.hexdigest()}
