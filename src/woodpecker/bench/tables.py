"""Measures ``to_arrow``: its speed beside a loop, and its peak memory.

Both sides use the asyncio API and end with the same Arrow table in memory. The loop uses the
batched calls and msgspec, so it is as fast as a careful user would make it.
"""

import asyncio
import logging
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import msgspec
import pyarrow as pa

from woodpecker.app import client as logs
from woodpecker.app import streaming
from woodpecker.base.host.machine import cpu_seconds, now, peak_rss_mb
from woodpecker.bench import kafka
from woodpecker.bench.append import Say
from woodpecker.bench.figures import Slice, total
from woodpecker.bench.filled_log import filled
from woodpecker.bench.pairs import Pairs, Plan, measure
from woodpecker.bench.processes import (
    HOST,
    free_port,
    running,
)
from woodpecker.bench.report import Row
from woodpecker.bench.target import Target
from woodpecker.errors import Unavailable
from woodpecker.kafka.admin import client as kafka_client
from woodpecker.kafka.wire import records_api
from woodpecker.log.handle import Log
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.core.values import Position
from woodpecker.tables.arrow import notices
from woodpecker.tables.arrow.stream import ArrowStream

ENTRY_BYTES = 100
TOPIC = "orders"
RECORDS_PER_BATCH = 1000
# The rates are measured on the start of the data, because both sides keep their whole table.
LOG_ROWS, KAFKA_BATCHES = 1_000_000, 200
JSON_ROWS = 100_000
_STATES = ("CA", "NY", "TX", "WA", "FL")


async def run(target: Target, pairs: int, volume_bytes: int, say: Say) -> list[Row]:
    """Return, for a log and for Kafka's JSON, a row of speed and a row of memory.

    The last row compares messy JSON with clean JSON.
    """
    plan = Plan(pairs=pairs, seconds=0)
    say("a log into Arrow")
    async with target.connect(background=False) as client:
        log = await filled(target, client, ENTRY_BYTES, volume_bytes, name="bench-table")
        count = await log.tail()
        stop = min(count, LOG_ROWS)
        ours = log.to_arrow(end=stop)
        rows = [await _speed("to_arrow, log of 100 B", ours, partial(_log_loop, log, stop), plan)]
        where = ("log", client.environment.url, log.name)
        rows.append(await _memory("log", where, (count // 10, count), count * ENTRY_BYTES))
    say("JSON from Kafka batches into Arrow")
    # The store is created first, because it refuses a directory that is not empty.
    directory, port = kafka.scratch_directory(target), free_port()
    async with (
        kafka.woodpecker_server(directory, native_port=port) as (address, _),
        streaming.connect(f"{HOST}:{port}") as service,
    ):
        channel = await service.create_channel(TOPIC)
        first, tenth, last, sent_bytes = await _produce(address, channel, volume_bytes)
        ours = channel.to_arrow(end=first, payload="json")
        loop = partial(_channel_loop, channel, first)
        rows.append(await _speed("to_arrow, JSON from Kafka batches", ours, loop, plan))
        where = ("channel", f"{HOST}:{port}", TOPIC)
        rows.append(await _memory("JSON", where, (tenth.seq, last.seq), sent_bytes))
    say("messy JSON into Arrow")
    return [*rows, await _messy_json(min(count, JSON_ROWS), plan)]


async def _messy_json(count: int, plan: Plan) -> Row:
    """Compare CPU times, including inference, on logs in memory, where reading costs least."""

    async def timed(log: Log, _seconds: float) -> Slice:
        begin = cpu_seconds()
        rows = (await log.to_arrow(payload="json").read_all()).num_rows
        return Slice(entries=rows, bytes=rows, seconds=cpu_seconds() - begin)

    async with logs.connect("memory://", background=False) as client:
        messy, clean = await client.create_log("messy"), await client.create_log("clean")
        for log, make in ((messy, _messy_order), (clean, _order)):
            async with log.open_writer() as writer:
                for first in range(0, count, RECORDS_PER_BATCH):
                    orders = map(make, range(first, first + RECORDS_PER_BATCH))
                    await writer.append_many(list(map(msgspec.json.encode, orders)))
        level = notices.logger.level
        # Every table would warn about the same fields again.
        notices.logger.setLevel(logging.ERROR)
        try:
            pairs = await measure(partial(timed, messy), partial(timed, clean), plan)
        finally:
            notices.logger.setLevel(level)
    return _rates("to_arrow, messy JSON", pairs, "the limit is clean JSON, both by CPU time")


async def _speed(
    name: str, ours: ArrowStream, loop: Callable[[pa.Schema], Awaitable[pa.Table]], plan: Plan
) -> Row:
    theirs = partial(loop, (await ours).schema)
    if not (await ours.read_all()).equals(await theirs()):
        raise Unavailable(f"{name}: the loop and to_arrow gave different tables")

    async def timed(make: Callable[[], Awaitable[pa.Table]], _seconds: float) -> Slice:
        begin = now()
        count = (await make()).num_rows
        # The ratio is computed from the bytes, and both sides have the same rows.
        return Slice(entries=count, bytes=count, seconds=now() - begin)

    pairs = await measure(partial(timed, ours.read_all), partial(timed, theirs), plan)
    return _rates(name, pairs, "the limit is a hand-written loop that builds the same table")


def _rates(name: str, pairs: Pairs, note: str) -> Row:
    ours, limit = total(pairs.ours), total(pairs.limits)
    return Row(
        name=name,
        figures={"rows_s": ours.entries / ours.seconds},
        limit={"rows_s": limit.entries / limit.seconds},
        ratio=pairs.throughput_ratio,
        note=note,
    )


async def _log_loop(log: Log, stop: int, schema: pa.Schema) -> pa.Table:
    batches = []
    async for batch in log.read_batches(end=stop):
        seqs = range(batch.first_seq, batch.end_seq)
        columns: Any = [seqs, batch.timestamps_us, batch.headers, batch.payloads]
        batches.append(pa.record_batch(columns, schema=schema))
    return pa.Table.from_batches(batches, schema)


async def _channel_loop(channel: Channel, stop: Position, schema: pa.Schema) -> pa.Table:
    batches = []
    async for messages in channel.consume_batches(end=stop):
        rows = []
        for message in messages:
            row, position = msgspec.json.decode(message.payload), message.position
            properties = message.properties
            row.update(
                partition=message.partition, offset=message.offset, seq=position.seq,
                index=position.index, time=message.tick, key=message.key, type=message.type,
                kafka_time=int(properties.pop(b"kafka.timestamp")),
                headers=list(properties.items()), tombstone=message.is_tombstone,
            )  # fmt: skip
            rows.append(row)
        batches.append(pa.RecordBatch.from_pylist(rows, schema=schema))
    return pa.Table.from_batches(batches, schema)


def _order(number: int) -> dict[str, object]:
    return {
        "id": number,
        "customer": f"customer-{number * 7919 % 10_007}",
        "state": _STATES[number % len(_STATES)],
        "total": number * 37 % 10_000 / 100,
        "items": number % 7 + 1,
        "is_gift": number % 11 == 0,
        "note": f"Please leave parcel {number} with the neighbour at the second door on the left.",
    }


def _messy_order(number: int) -> dict[str, object]:
    """Return an order in which two fields vary in type, and one appears only after the sample."""
    order = _order(number)
    if number % 10 == 0:
        order["is_gift"] = "n/a"
    if number % 7 == 0:
        order["customer"] = {"id": number}
    if number >= JSON_ROWS // 2:
        order["coupon"] = "SPRING"
    return order


def order_records(first: int) -> list[Record]:
    """Return the records of one batch, with the orders from ``first`` on."""
    return [
        Record(at, 1_700_000_000_000 + number, b"%d" % number, msgspec.json.encode(_order(number)))
        for at, number in enumerate(range(first, first + RECORDS_PER_BATCH))
    ]


async def send_batch(client: kafka_client.KafkaClient, data: bytes, partition: int = 0) -> None:
    """Write a record batch to the topic. Raises: Unavailable."""
    part = records_api.ProducePartition(index=partition, records=data)
    topic = records_api.ProduceTopic(name=TOPIC, partition_data=[part])
    request = records_api.ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=[topic])
    answer = (await client.ask(request)).responses[0].partition_responses[0]
    if answer.error_code:
        raise Unavailable(f"the server refused a batch with error {answer.error_code}")


async def _produce(
    address: str, channel: Channel, volume_bytes: int
) -> tuple[Position, Position, Position, int]:
    """Send batches. Return the ends of the timed part, of a tenth and of all, and the bytes sent."""
    data = pack(order_records(0), base_offset=0)
    count = max(10, volume_bytes // len(data))
    ends = dict.fromkeys((min(count, KAFKA_BATCHES), count // 10, count), Position(0))
    async with kafka_client.KafkaClient(HOST, int(address.rpartition(":")[2])) as client:
        for sent in range(1, count + 1):
            await send_batch(client, data)
            if sent in ends:
                ends[sent] = await channel.read_point()
    return ends[min(count, KAFKA_BATCHES)], ends[count // 10], ends[count], count * len(data)


async def _memory(name: str, where: tuple[str, ...], ends: tuple[int, int], size_bytes: int) -> Row:
    """Stream a tenth of the data and then all of it, each in a new process."""
    peaks = []
    for stop in ends:
        async with running([sys.executable, "-m", __name__, *where, str(stop)]) as process:
            printed, _ = await process.communicate()
        if process.returncode:
            raise Unavailable("the process that reads has failed, for the reason above")
        peaks.append(float(printed))
    return Row(
        name=f"to_arrow, memory, {name} of {size_bytes / 1e6:,.0f} MB",
        figures={"peak_rss_mb": peaks[1]},
        limit={"peak_rss_mb": peaks[0]},
        ratio=peaks[1] / peaks[0],
        note="the limit is the peak for the first tenth of the data",
    )


async def _stream(kind: str, address: str, name: str, stop: str) -> None:
    if kind == "log":
        async with logs.connect(address, read_only=True) as client:
            async for _ in (await client.open_log(name)).to_arrow(end=int(stop)):
                pass
    else:
        async with streaming.connect(address) as service:
            channel = await service.open_channel(name)
            async for _ in channel.to_arrow(end=int(stop), payload="json"):
                pass
    print(peak_rss_mb())


if __name__ == "__main__":
    asyncio.run(_stream(*sys.argv[1:]))
