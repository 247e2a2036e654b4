"""The simulated programs that read. They enter in the ledger what they saw, and where."""

import asyncio
from collections.abc import Iterator
from contextlib import aclosing, suppress

from tests.kit.kafka_sim.client import Deleted, Failed
from tests.kit.kafka_sim.ledger import NUMBER_HEADER, Partition, Scan, Write
from tests.kit.kafka_sim.user import User
from tests.kit.stream_sim.town import AGAIN_S

from woodpecker.errors import NotFound, OutcomeUnknown, OutOfRange, Unavailable
from woodpecker.kafka.wire import records_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.codec.kafka_records import CONTROL, Record, read_head, unpack
from woodpecker.streaming.core.values import Position

EARLIEST, LATEST = -2, -1
UNCOMMITTED, COMMITTED = 0, 1


class Overtaken(Exception):
    """The start of a partition has passed the offset that a Fetch asked for."""


class Reader(User):
    """Checks each record against the write that it claims to be."""

    def new_scan(self, partition: Partition, begin: int) -> Scan:
        """Enter an empty scan in the ledger."""
        now_s = self.town.loop.time()
        scan = Scan(reader=self.machine.name, begin=begin, end=begin, began_s=now_s, ended_s=now_s)
        partition.scans.append(scan)
        return scan

    def saw(
        self, partition: Partition, scan: Scan, offset: int, record: Record, isolation: int
    ) -> Write:
        """Add a record to a scan, and return its write."""
        write = partition.writes[int(dict(record.headers)[NUMBER_HEADER] or b"")]
        if (record.key, record.value) != (write.key, write.value):
            self.expect(f"{partition}: {write} is read as {record}")
        if offset < scan.end:
            self.expect(f"{partition}: offset {offset} comes after {scan.end - 1}")
        self.expect(partition.place(write, offset))
        if write.transaction is not None and isolation == COMMITTED:
            self.saw_part_of(write.transaction, f"offset {offset} of {partition}")
        scan.seen.add(write.number)
        scan.end, scan.ended_s = offset + 1, self.town.loop.time()
        return write


class KafkaReader(Reader):
    """Reads partitions from their start, from a time, or from where it stopped before."""

    async def run(self) -> None:
        scans: dict[Partition, tuple[Scan, int]] = {}
        while not self.machine.is_over:
            partition = self.rng.choice(self.ledger.alive)
            try:
                if partition not in scans or self.rng.random() < 0.3:
                    isolation = COMMITTED if self.rng.random() < 0.8 else UNCOMMITTED
                    begin = await self._somewhere(partition, isolation)
                    scans[partition] = self.new_scan(partition, begin), isolation
                for _ in range(self.rng.randint(1, 4)):
                    if not await self.fetch(partition, *scans[partition], max_bytes=400):
                        break
            except Deleted:
                continue
            except Overtaken:
                del scans[partition]
            await self.pause()

    async def _somewhere(self, partition: Partition, isolation: int) -> int:
        if partition.writes and self.rng.random() < 0.3:
            time_ms = self.rng.choice(list(partition.writes.values())).time_ms
            offset = await self.offset_at(partition, time_ms, isolation)
            if offset >= 0:
                partition.lookups.append((time_ms, offset))
                return offset
        return await self.start_of(partition)

    async def start_of(self, partition: Partition) -> int:
        """Return the first offset of a partition, and enter it in the ledger."""
        start = await self.offset_at(partition, EARLIEST, COMMITTED)
        partition.starts.setdefault(start, self.town.loop.time())
        return start

    async def offset_at(self, partition: Partition, time_ms: int, isolation: int) -> int:
        """Ask for an offset by time. Raises: Failed, Deleted."""
        asked = records_api.ListOffsetsPartition(partition_index=partition.index, timestamp=time_ms)
        request = records_api.ListOffsetsRequest(
            isolation_level=isolation,
            topics=[records_api.ListOffsetsTopic(name=partition.topic.name, partitions=[asked])],
        )
        response = await self.kafka.to_leader(
            partition, request, lambda found: found.topics[0].partitions[0]
        )
        return int(response.offset)

    async def fetch(
        self,
        partition: Partition,
        scan: Scan,
        isolation: int,
        *,
        max_bytes: int,
        wait_ms: int = 500,
    ) -> bool:
        """Continue a scan with one Fetch. Return whether more is there.

        Raises: Overtaken, Failed, Deleted.
        """
        asked = records_api.FetchPartition(
            partition=partition.index, fetch_offset=scan.end, partition_max_bytes=max_bytes
        )
        request = records_api.FetchRequest(
            max_wait_ms=wait_ms,
            min_bytes=1,
            isolation_level=isolation,
            topics=[records_api.FetchTopic(topic=partition.topic.name, partitions=[asked])],
        )
        try:
            response = await self.kafka.to_leader(
                partition, request, lambda found: found.responses[0].partitions[0]
            )
        except Failed as failed:
            if failed.error is not Error.OFFSET_OUT_OF_RANGE or not partition.topic.loses_its_start:
                raise
            partition.starts.setdefault(scan.end + 1, self.town.loop.time())
            raise Overtaken from None
        partition.starts.setdefault(response.log_start_offset, self.town.loop.time())
        for batch in batches_in(b"".join(response.records)):
            head = read_head(batch)
            if head.attributes & CONTROL:
                self.town.coverage["gap passed by a marker"] += 1
            else:
                self.town.coverage["compacted batch read"] += head.span > head.count
                for record in unpack(batch):
                    if (offset := head.base_offset + record.offset_delta) >= asked.fetch_offset:
                        self.saw(partition, scan, offset, record, isolation)
            scan.end = max(scan.end, head.base_offset + head.span)
        scan.ended_s = self.town.loop.time()
        end = response.last_stable_offset if isolation == COMMITTED else response.high_watermark
        return bool(scan.end < end)


def batches_in(data: bytes) -> Iterator[bytes]:
    """Yield the record batches of a response."""
    while data:
        size = read_head(data).size
        yield data[:size]
        data = data[size:]


class NativeReader(Reader):
    """Reads a few messages at a time, and resumes later from the position that it saved."""

    async def run(self) -> None:
        scans: dict[Partition, tuple[Scan, Position | None]] = {}
        async with self.town.client(self.machine, timeout_s=self.plan.timeout_s) as client:
            while not self.machine.is_over:
                partition = self.rng.choice(self.ledger.alive)
                if partition not in scans or self.rng.random() < 0.2:
                    scans[partition] = self.new_scan(partition, 0), None
                scan, position = scans.pop(partition)
                try:
                    position = await self.read(client, partition, scan, position)
                    scans[partition] = scan, position
                except OutOfRange:
                    if not partition.topic.loses_its_start:
                        raise
                    self.town.coverage["native reader out of range"] += 1
                except NotFound:
                    if not self.ledger.may_be_deleted(partition):
                        raise
                except Unavailable, OutcomeUnknown:
                    await asyncio.sleep(AGAIN_S)
                await self.pause(2)

    async def read(
        self,
        client: StreamingClient,
        partition: Partition,
        scan: Scan,
        position: Position | None,
        *,
        to_tail: bool = False,
    ) -> Position | None:
        """Continue a scan at ``position``, or at the earliest message. Return where to resume."""
        channel = (await client.open_channel(partition.topic.name)).partition(partition.index)
        start = "earliest" if position is None else position
        async with aclosing(channel.consume(start, end="tail")) as messages:
            # An open transaction would keep it waiting.
            with suppress(TimeoutError):
                async with asyncio.timeout(None if to_tail else 2.0):
                    async for message in messages:
                        self._take(partition, scan, message, is_first=position is None)
                        position = message.position.after()
                        if not to_tail and self.rng.random() < 0.15:
                            break
        return position

    def _take(self, partition: Partition, scan: Scan, message: Message, *, is_first: bool) -> None:
        assert message.offset is not None
        if is_first:
            scan.begin = scan.end = message.offset
            partition.starts.setdefault(message.offset, self.town.loop.time())
        value = None if message.is_tombstone else message.payload
        record = Record(0, 0, message.key, value, tuple(message.pairs))
        write = self.saw(partition, scan, message.offset, record, COMMITTED)
        if write.position not in (None, message.position):
            self.expect(f"{partition}: {write} has moved to {message.position}")
        write.position = message.position
