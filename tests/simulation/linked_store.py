"""Channels whose large batches end up in linked files, and which remember what they hold."""

import asyncio
import random
from collections import defaultdict
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from types import SimpleNamespace
from typing import NamedTuple

from tests.kit.kafka_sim.readers import batches_in
from tests.unit.kafka.service_kit import batch, service_on
from tests.unit.kafka.txn_kit import a_producer

import woodpecker as wp
from woodpecker.cli.channel.verify import _verify
from woodpecker.kafka.wire import records_api
from woodpecker.streaming import standalone
from woodpecker.streaming.codec.kafka_records import CONTROL, read_head, unpack
from woodpecker.streaming.core.archive.rules import needed_from
from woodpecker.streaming.settings import DEFAULTS

LARGE_BYTES, LINK_BYTES, SMALL_BYTES = 40_000, 32 << 10, 300
NATIVE, KAFKA, SMALL = NAMES = "native", "kafka", "small"
_TIMES = (
    "archive_interval_ms", "archive_min_age_ms", "checkpoint_age_ms", "free_interval_ms",
    "free_patience_ms", "sweep_interval_ms",
)  # fmt: skip


def faster(times, **settings):
    """Return the settings of a service whose background work runs so many times as often."""
    shortened = {name: getattr(DEFAULTS, name) // times for name in _TIMES}
    return replace(standalone.SETTINGS, **shortened, archive_link_bytes=LINK_BYTES, **settings)


class Sent(NamedTuple):
    key: bytes
    payload: bytes
    properties: dict = {}  # noqa: RUF012  it is never changed
    type: str | None = None

    @classmethod
    def of(cls, message):
        properties = dict(message.properties)
        properties.pop(b"kafka.timestamp", None)
        return cls(message.key, bytes(message.payload), properties, message.type)

    @property
    def message(self):
        return wp.Message(self.payload, key=self.key, properties=self.properties, type=self.type)

    @property
    def trace(self):
        return self.payload[100:124]

    def __repr__(self):
        return f"{self.key}={self.payload[:4].hex()}"


class Channels:
    """Two channels with large batches, and a neighbour whose small ones lie between them.

    The payloads are random, so that no compression hides them from a search of the store.

    Attributes:
        sent: the committed messages by channel and partition.
        aborted: the messages of aborted transactions.
    """

    def __init__(self, large_bytes):
        self.sent, self.aborted = defaultdict(list), []
        self._large_bytes, self._rng = large_bytes, random.Random(0)
        self._running = AsyncExitStack()

    async def start(self, store):
        """Stop the service, and start one on a store that is not open yet."""
        await self.stop()
        self.store = await self._running.enter_async_context(store)
        self.service = await self._running.enter_async_context(service_on(self.store))
        self.client = self.service.native

    async def stop(self):
        await self._running.aclose()

    @property
    def leaders(self):
        return [one.serving for one in self.service.node.owners.values() if one.serving]

    def linked(self):
        """Return the tokens of the linked files that slices refer to."""
        tables = (leader.sequencer.fold.archive_objects for leader in self.leaders)
        return {row.token for table in tables for row in table.values() if row.is_linked}

    async def until(self, is_true):
        pause_s = standalone.SETTINGS.archive_interval_ms / 10_000
        async with asyncio.timeout(60 + 150 * pause_s):
            while not is_true():
                await asyncio.sleep(pause_s)

    # --- writing ---

    async def write(self):
        for name in NAMES * 2:
            if name not in await self.client.list_channels():
                await self.client.create_channel(name, partitions=2 if name == NATIVE else 1)
            channel = await self.client.open_channel(name)
            await (self._write_kafka if name == KAFKA else self._write_native)(channel)

    async def fill(self, *, is_trimmed=True):
        """Write, and wait until a new file is linked, and the log is trimmed behind it."""
        before = self.linked()
        await self.write()
        ends = [(one, one.sequencer.fold.next_seq) for one in self.leaders]
        ends = [(leader, end) for leader, end in ends if leader.sequencer.fold.uncopied]
        await self.until(lambda: all(needed_from(one.sequencer.fold) >= end for one, end in ends))
        if is_trimmed:
            await self.until(lambda: all(one.earliest >= end for one, end in ends))
        assert self.linked() - before, "nothing was linked"

    def _new(self, count, size_bytes):
        """The keys repeat, and the first message has no properties."""
        noise = self._rng.randbytes
        return [
            Sent(
                b"key %d" % at, noise(size_bytes + at), *(({b"n": noise(5)}, "paid") if at else ())
            )
            for at in range(count)
        ]

    async def _write_native(self, channel):
        size_bytes = SMALL_BYTES if channel.name == SMALL else self._large_bytes
        for partition in range(channel.partitions):
            plain, committed, (aborted,) = (self._new(count, size_bytes) for count in (6, 2, 1))
            short = self._new(1, SMALL_BYTES)
            async with channel.partition(partition).producer() as producer:
                await producer.send_many(one.message for one in plain)
                async with producer.transaction() as transaction:
                    for one in committed:
                        await transaction.send(one.message)
                with suppress(InterruptedError):
                    async with producer.transaction() as transaction:
                        await transaction.send(aborted.message)
                        raise InterruptedError
                await producer.send_many(one.message for one in short)
            self.sent[channel.name, partition] += [*plain, *committed, *short]
            self.aborted.append(aborted)

    async def _write_kafka(self, channel):
        async def leading(_):
            return self.service

        producer = await a_producer(SimpleNamespace(leading=leading, runtime=self.service.runtime))
        producer.log_of[KAFKA] = ""
        for partition in range(channel.partitions):
            sent = [Sent(b"k", self._rng.randbytes(self._large_bytes)) for _ in range(4)]
            for some in (sent[:3], sent[3:]):
                data = batch(*(one.payload for one in some))
                assert not (await self.service.connect().produce(KAFKA, data, partition)).error_code
            self.sent[KAFKA, partition] += sent
        for commit in (False, True):
            one = Sent(b"k", self._rng.randbytes(self._large_bytes))
            assert not await producer.add(KAFKA)
            assert not await producer.send(KAFKA, one.payload)
            assert not await producer.end(commit=commit)
            (self.sent[KAFKA, 0] if commit else self.aborted).append(one)

    def forget(self, name):
        """Return the messages of a channel, which are no longer expected."""
        return [one for key in list(self.sent) if key[0] == name for one in self.sent.pop(key)]

    # --- reading ---

    async def read(self, name, partition, start="earliest"):
        channel = (await self.client.open_channel(name)).partition(partition)
        return [one async for one in channel.consume(start, end="tail")]

    async def fetch(self, name, partition, offset):
        """Return the offset, key and value of the committed records from an offset on."""
        wire, rows = self.service.connect(), []
        while True:
            wanted = records_api.FetchPartition(
                partition=partition, fetch_offset=offset, partition_max_bytes=1 << 20
            )
            request = records_api.FetchRequest(
                max_wait_ms=1_000, min_bytes=1, max_bytes=1 << 20, isolation_level=1,
                topics=[records_api.FetchTopic(topic=name, partitions=[wanted])],
            )  # fmt: skip
            (answer,) = (await wire.ask(request)).responses[0].partitions
            assert not answer.error_code
            for data in batches_in(b"".join(answer.records or ())):
                head = read_head(data)
                records = () if head.attributes & CONTROL else unpack(data)
                found = ((head.base_offset + r.offset_delta, r.key, r.value) for r in records)
                rows += [row for row in found if row[0] >= offset]
                offset = head.base_offset + head.span
            if offset >= answer.last_stable_offset:
                return rows

    async def verify(self, name):
        return await _verify(self.store, name)

    async def check(self):
        """Compare what native readers, Kafka's Fetch and `channel verify` find."""
        for (name, partition), sent in self.sent.items():
            found = await self.read(name, partition)
            assert [*map(Sent.of, found)] == sent, (name, partition)
            rows = [(one.offset, one.key, bytes(one.payload)) for one in found]
            # The second of these begins inside a batch.
            for first in range(min(2, len(rows))):
                is_same = await self.fetch(name, partition, rows[first][0]) == rows[first:]
                assert is_same, (name, partition, first)
        for name in {name for name, _ in self.sent}:
            await self.verify(name)


@asynccontextmanager
async def filled(store, large_bytes=LARGE_BYTES):
    """Yield channels whose large batches are only in linked files."""
    channels = Channels(large_bytes)
    try:
        await channels.start(store)
        await channels.fill()
        yield channels
    finally:
        await channels.stop()
