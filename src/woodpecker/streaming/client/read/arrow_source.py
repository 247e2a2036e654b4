"""Reads a channel as Arrow columns, which are built from its frames without ``Message`` objects."""

from array import array
from bisect import bisect_left
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from dataclasses import replace
from itertools import chain, repeat
from operator import add

import pyarrow as pa

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming import unpacking
from woodpecker.streaming.client.read.bounds import stop_at
from woodpecker.streaming.client.read.consume_stream import ConsumeLane
from woodpecker.streaming.client.read.consumer import Asked
from woodpecker.streaming.client.read.deliveries import Deliveries
from woodpecker.streaming.codec.kafka_records import RecordColumns
from woodpecker.streaming.codec.kafka_writing import RecordHeaders
from woodpecker.streaming.core.queues import dead_letters
from woodpecker.streaming.core.values import (
    TOMBSTONE,
    EndForm,
    Position,
    Properties,
    StartForm,
    Stop,
    is_tombstone,
)
from woodpecker.streaming.frames import Data
from woodpecker.tables.arrow import rows as columns
from woodpecker.tables.arrow.rows import BATCH_BYTES, HEADERS, TIME, Rows

KAFKA_TIME = pa.timestamp("ms", "UTC")
NO_TICK = 1 << 63
COLUMNS: dict[str, pa.DataType] = {
    "partition": pa.int32(),
    "offset": pa.int64(),
    "seq": pa.int64(),
    "index": pa.int64(),
    "time": TIME,
    "kafka_time": KAFKA_TIME,
    "key": pa.binary(),
    "type": pa.string(),
    "headers": HEADERS,
    "tombstone": pa.bool_(),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """Describes what to read of one partition. ``lane`` raises Closed once the client is closed."""

    number: int
    lane: Callable[[], ConsumeLane]
    asked: Asked
    stable_point: Position


class ChannelSource:
    """The ``Source`` of a table for a range of a channel."""

    fixed = pa.schema(COLUMNS)

    def __init__(
        self, runtime: Runtime, name: str, find_parts: Callable[[], Awaitable[Sequence[Part]]]
    ) -> None:
        self.partitions = 0
        self._runtime = runtime
        self._name = name
        self._find_parts = find_parts
        self._parts: Sequence[Part] = ()

    def __str__(self) -> str:
        return f"channel {self._name!r}"

    async def pin(self) -> None:
        """Note how far each partition can be read without waiting for a message or a transaction."""
        self._parts = await self._find_parts()
        self.partitions = len(self._parts)

    async def read(self, partition: int, batch_rows: int) -> AsyncGenerator[Rows]:
        """Yield the stored messages of one partition."""
        part = self._parts[partition]
        start, stop = part.asked.start, part.asked.stop
        # The server starts at the tail for a time that is still to come, so ticks are checked here.
        ticks = (
            start.value if start.form in (StartForm.TICK, StartForm.TIME) else 0,
            stop.value if stop.form is EndForm.TICK else NO_TICK,
        )
        asked = replace(part.asked, stop=_earlier(stop, part.stable_point), frames=True)
        deliveries = Deliveries(part.lane(), asked, None)
        gathered = Gathered(part.number)
        try:
            while (delivery := await deliveries.next()) is not None:
                if delivery.frame is not None:
                    gathered.add(delivery.frame, delivery.records)
                if len(gathered) >= batch_rows or gathered.size_bytes >= BATCH_BYTES:
                    rows, gathered = gathered.rows(*ticks), Gathered(part.number)
                    # This sends the credit, so the server reads on while the rows are converted.
                    await self._runtime.sleep_ms(0)
                    if rows:
                        yield rows
        finally:
            deliveries.close()
        if rows := gathered.rows(*ticks):
            yield rows

    def describe(self, rows: Rows, row: int) -> str:
        """Name the position, the partition and the offset of a row."""
        partition, offset, seq, index = (rows.fixed[at][row].as_py() for at in range(4))
        kafka = "" if offset is None else f", offset {offset}"
        return f"position {seq}.{index} of {self} (partition {partition}{kafka})"


def _earlier(stop: Stop, point: Position) -> Stop:
    """Return ``stop`` if it is known to come before ``point``, and otherwise ``point``."""
    if stop.form is EndForm.POSITION and Position(stop.value, stop.index) < point:
        return stop
    if stop.form is EndForm.TICK and stop.value <= point.tick:
        return stop
    return stop_at(point)


class Gathered:
    """Joins consecutive frames of one partition. Every list has one item for each message."""

    def __init__(self, partition: int) -> None:
        self._partition = partition
        self._clear()

    def _clear(self) -> None:
        self.size_bytes = 0
        self._seqs, self._indexes, self._ticks = array("q"), array("q"), array("q")
        self._offsets: list[int | None] = []
        self._kafka_times: list[int | None] = []
        self._keys: list[bytes | None] = []
        self._types: list[str | None] = []
        self._headers: list[RecordHeaders] = []
        self._payloads: list[bytes | None] = []

    def __len__(self) -> int:
        return len(self._payloads)

    def add(self, frame: Data, records: RecordColumns | None = None) -> None:
        """Append the messages of a frame, or these records of a packed one."""
        if records is None:
            self._add_messages(frame)
        else:
            self._add_records(frame, records)

    def _add_records(self, frame: Data, records: RecordColumns) -> None:
        first, count = len(self), len(records.values)
        self._add_positions(frame, [*frame.seqs] * count, records.indexes)
        self._ticks += array("q", frame.ticks) * count
        # Nobody has validated a producer's times, and -1 means that there is none.
        self._kafka_times += [
            ms if -NO_TICK <= ms < NO_TICK and ms != -1 else None for ms in records.times_ms
        ]
        self._keys += records.keys
        self._payloads += records.values
        self._types += repeat(None, count)
        self._headers += repeat((), count)
        for row, headers in records.headers.items():
            self._types[first + row] = unpacking.type_of(headers) or None
            self._headers[first + row] = unpacking.own_headers(headers)
        self._count_bytes(first)

    def _add_messages(self, frame: Data) -> None:
        messages = frame.messages
        first, count = len(self), len(messages)
        self._add_positions(frame, frame.seqs, frame.indexes or [0] * count)
        self._ticks.extend(frame.ticks)
        self._kafka_times += repeat(None, count)
        self._keys += [key or None for key in messages.keys] or repeat(None, count)
        self._payloads += messages.payloads
        self._types += [type_ or None for type_ in messages.types] or repeat(None, count)
        self._headers += messages.properties or repeat((), count)
        for row, properties in enumerate(messages.properties):
            if properties:
                self._lift_marks(first + row, messages.payloads[row], properties)
        self._count_bytes(first)

    def _add_positions(self, frame: Data, seqs: Sequence[int], indexes: Sequence[int]) -> None:
        self._seqs.extend(seqs)
        self._indexes.extend(indexes)
        if frame.offset < 0:
            self._offsets += repeat(None, len(seqs))
        else:
            shift = frame.offset - seqs[0] - (0 if frame.packed else indexes[0])
            self._offsets += map(add, map(add, seqs, indexes, strict=False), repeat(shift))

    def _lift_marks(self, row: int, payload: bytes, properties: Properties) -> None:
        """Move the properties that stand for a tombstone, nulls and Kafka's time into their columns."""
        if is_tombstone(payload, properties):
            self._payloads[row] = None
            properties = tuple(pair for pair in properties if pair[0] != TOMBSTONE)
        nulls = b""
        if (
            len(properties) > 1
            and properties[-1][0] == unpacking.NULLS
            and properties[-2][0] == unpacking.TIME
        ):
            nulls, properties = properties[-1][1], properties[:-1]
        # The time is the last property, but for those that a dead letter gets.
        at = len(properties) - 1
        while at >= 0 and properties[at][0].startswith(dead_letters.PREFIX):
            at -= 1
        if at >= 0 and properties[at][0] == unpacking.TIME:
            text = properties[at][1]
            if text.removeprefix(b"-").isdigit() and len(text) < 19:
                self._kafka_times[row] = None if text == b"-1" else int(text)
                properties = (*properties[:at], *properties[at + 1 :])
        self._headers[row] = properties
        if nulls:
            self._restore_nulls(row, nulls)

    def _restore_nulls(self, row: int, nulls: bytes) -> None:
        if not nulls[0]:
            self._keys[row] = self._keys[row] or b""
        self._headers[row] = tuple(
            (name, (value or None) if is_null else value)
            for (name, value), is_null in zip(
                self._headers[row], chain(nulls[1:], repeat(0)), strict=False
            )
        )

    def _count_bytes(self, first: int) -> None:
        for column in (self._payloads, self._keys):
            self.size_bytes += sum(map(len, filter(None, column[first:])))
        if any(headers := self._headers[first:]):
            self.size_bytes += columns.headers_bytes(headers)

    def take(self) -> Rows:
        """Return all messages, and forget them."""
        rows = self.rows()
        self._clear()
        return rows

    def rows(self, from_tick: int = 0, below_tick: int = NO_TICK) -> Rows:
        """Return the messages within these times."""
        count = len(self)
        payloads = pa.array(self._payloads, pa.binary())
        fixed = [
            columns.numbers(pa.int32(), array("i", [self._partition]) * count),
            pa.array(self._offsets, pa.int64()),
            columns.numbers(pa.int64(), self._seqs),
            columns.numbers(pa.int64(), self._indexes),
            columns.numbers(TIME, self._ticks),
            pa.array(self._kafka_times, KAFKA_TIME),
            pa.array(self._keys, pa.binary()),
            pa.array(self._types, pa.string()),
            columns.headers_column(count, self._headers if any(self._headers) else ()),
            payloads.is_null(),
        ]
        first = bisect_left(self._ticks, from_tick)
        count = max(0, bisect_left(self._ticks, below_tick) - first)
        batch = pa.RecordBatch.from_arrays(fixed, schema=ChannelSource.fixed)
        return Rows(batch.slice(first, count), payloads.slice(first, count))
