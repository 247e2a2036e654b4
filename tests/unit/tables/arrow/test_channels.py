"""Channels as tables have exactly the messages that a consumer gets."""

import asyncio
from datetime import UTC, datetime, timedelta
from itertools import product
from unittest.mock import patch

import pyarrow as pa
import pytest
from tests.unit.kafka.isolation_kit import a_topic
from tests.unit.kafka.reader_kit import plant
from tests.unit.kafka.service_kit import a_service, a_store, batch, service_on

import woodpecker as wp
from woodpecker.streaming.client.read import consume_stream
from woodpecker.streaming.codec.kafka_compression import CODECS, compressing, crc32c
from woodpecker.streaming.codec.kafka_records import HEAD, Record, pack
from woodpecker.streaming.node.read import outgoing_batches
from woodpecker.streaming.unpacking import Unpacker
from woodpecker.testing.virtual import on_virtual_time

RECORDS = [
    Record(0, 1_000, b"k", b'{"type": 1}', ((b"h", b"1"), (b"h", None))),
    Record(1, 900, None, b'{"type": 2}', ((b"woodpecker.type", b"paid"),)),
    Record(2, 2_000, b"k", None),
    Record(3, 3_000, b"", b'{"type":' + b" " * 300 + b"3}"),
]
PLAIN = pack(RECORDS, base_offset=0)


def with_body(body, codec=0):
    fields = list(HEAD.unpack_from(PLAIN))
    fields[1], fields[5] = HEAD.size - 12 + len(body), codec
    fields[4] = crc32c(HEAD.pack(*fields)[21:] + body)
    return HEAD.pack(*fields) + body


def row_of(message, partition):
    marks = {b"kafka.timestamp", b"kafka.tombstone"}
    time_ms = message.properties.get(b"kafka.timestamp")
    return {
        "partition": partition,
        "offset": message.offset,
        "seq": message.position.seq,
        "index": message.position.index,
        "time": message.tick,
        "kafka_time": time_ms and int(time_ms),
        "key": message.key,
        "type": message.type,
        "headers": [{"name": n, "value": v} for n, v in message.pairs if n not in marks],
        "tombstone": message.is_tombstone,
        "payload": None if message.is_tombstone else message.payload,
    }


def natively(table):
    """A native message has neither an empty key nor a header whose value is null."""
    rows = table.to_pylist()
    for row in rows:
        row["key"] = row["key"] or None
        row["headers"] = [(one["name"], one["value"] or b"") for one in row["headers"]]
    return rows


async def assert_same(channel, start="earliest", end="tail", **more):
    table = await channel.to_arrow(start, end=end, **more).read_all()
    table.validate(full=True)
    parts = map(channel.partition, range(channel.partitions))
    rows = [
        row_of(message, part.partition_number)
        for part in parts
        async for message in part.consume(start, end=end, **more)
    ]
    expected = pa.Table.from_pylist(rows, table.schema)
    assert natively(table) == natively(expected), (start, end, more)
    return table


async def payloads(stream):
    return (await stream.read_all())["payload"].to_pylist()


@pytest.mark.deep
@on_virtual_time
async def test_native_and_kafka_batches_in_all_partitions():
    async with a_service() as service:
        client = service.connect()
        await client.create("t", partitions=2)
        channel = await service.native.open_channel("t")
        for codec in range(len(CODECS)):
            body = b"".join(compressing(codec, bytearray(PLAIN[HEAD.size :])))
            assert not (await client.produce("t", with_body(body, codec), codec % 2)).error_code
        await plant(service, with_body(b"\xff" * 40), 1)
        part = channel.partition(1)
        async with part.producer() as producer:
            await producer.send_many([b"", wp.Message(b"p", key="k", properties={"h": "1"})])
            await producer.delete("k")
            await producer.send(b"large" * 1_000_000, type="paid")
            async with producer.transaction() as transaction:
                await transaction.send_many([b"debit", b"credit"])
        assert len(await assert_same(channel)) == 4 * len(CODECS) + 7
        for where in (wp.Where(key=b"k"), wp.Where(type="paid"), wp.Where(properties={"h": "1"})):
            assert len(await assert_same(channel, where=where))
        messages = [message async for message in part.consume(end="tail")]
        for message in (messages[2], messages[4], messages[-1]):
            for place in (message.position, wp.Tick(message.tick)):
                await assert_same(part, place)
                await assert_same(part, end=place)
        await assert_same(channel, wp.Tick(messages[4].tick))
        with pytest.raises(wp.InvalidRequest, match="partitions"):
            channel.to_arrow(1)


@pytest.mark.parametrize("age_s", [0, pytest.param(900, marks=pytest.mark.deep)])
@on_virtual_time
async def test_empty_and_null_stay_apart_in_a_part_of_a_batch(age_s):
    shapes = product((None, b"", b"k"), (None, b""), (None, b"", b"1"))
    records = [
        Record(at, 1, key, value, ((b"woodpecker.type", b"paid"), (b"a", b""), (b"h", header)))
        for at, (key, value, header) in enumerate(shapes)
    ]
    async with a_store() as store:
        async with service_on(store) as service:
            client = service.connect()
            await client.create("t")
            await client.produce("t", pack(records, base_offset=0))
            await asyncio.sleep(age_s)
        async with service_on(store) as service:
            channel = await service.native.open_channel("t")
            places = [message.position async for message in channel.consume(end="tail")]
            whole = await assert_same(channel)
            assert whole["key"].to_pylist() == [record.key for record in records]
            assert await assert_same(channel, places[1]) == whole[1:]
            assert await assert_same(channel, end=places[-1]) == whole[:-1]
            assert await assert_same(channel, where=wp.Where(type="paid")) == whole


@on_virtual_time
async def test_the_server_unpacks_only_the_batch_in_which_a_read_ends():
    """Unpacking would hold up the leader's other clients for as long as a table is read."""
    async with a_topic() as (_, client, channel, _):
        for _ in range(3):
            await client.produce("t", PLAIN)
        messages = [message async for message in channel.consume(end="tail")]
        with patch.object(outgoing_batches, "Unpacker", wraps=Unpacker) as unpacked:
            assert len(await payloads(channel.to_arrow())) == 12
            assert len(await payloads(channel.to_arrow(end=wp.Tick(messages[-1].tick)))) == 8
            assert unpacked.call_count == 0
            assert len(await payloads(channel.to_arrow(end=messages[-1].position))) == 11
            assert unpacked.call_count == 1
            # A consumer unpacks on arrival, so packed batches would fill its memory.
            assert len([message async for message in channel.consume(end="tail")]) == 12
            assert unpacked.call_count == 4


@on_virtual_time
async def test_json_with_tombstones_and_an_error_that_names_its_position():
    async with a_topic() as (_, client, channel, _):
        await client.produce("t", PLAIN)
        good = await channel.to_arrow(payload="json")
        await client.produce("t", batch(b"{}", b"broken"))
        table = await good.read_all()
        assert table["payload_type"].to_pylist() == [1, 2, None, 3]
        assert table["tombstone"].to_pylist() == [False, False, True, False]
        with pytest.raises(
            wp.InvalidRequest, match=r"\d\.1 of channel 't' \(partition 0, offset 5"
        ):
            await channel.to_arrow(payload="json").read_all()


@on_virtual_time
async def test_a_tombstone_is_not_skipped_as_blank():
    async with a_topic() as (_, client, channel, _):
        await client.produce("t", PLAIN)
        await client.produce("t", batch(b" ", b""))
        stream = channel.to_arrow(payload="json")
        stream.skip_blank()
        assert (await stream.read_all())["tombstone"].to_pylist() == [False, False, True, False]


@on_virtual_time
async def test_only_committed_messages_and_no_waiting():
    future = datetime(2200, 1, 1, tzinfo=UTC)
    async with a_topic() as (_, client, channel, txns), asyncio.timeout(60):
        await txns.write(1, b"aborted")
        await txns.abort(1)
        await client.produce("t", batch(b"before"))
        await txns.write(1, b"open")
        await client.produce("t", batch(b"after"))
        early = await channel.to_arrow()
        for end in (None, "tail", 999_999, future):
            assert await payloads(channel.to_arrow(end=end)) == [b"before"]
        for start in ("latest", future):
            assert await payloads(channel.to_arrow(start)) == []
        await txns.commit(1)
        assert await payloads(early) == [b"before"]
        assert await payloads(channel.to_arrow()) == [b"before", b"open", b"after"]


@pytest.mark.deep
@on_virtual_time
async def test_the_archive_after_compaction_and_a_restart():
    async with a_store() as store:
        async with service_on(store) as service:
            client = service.connect()
            await client.create("t", {"cleanup.policy": "compact"})
            records = [Record(at, 1, key, b"v") for at, key in enumerate((b"a", b"b", b"a", b"c"))]
            await client.produce("t", pack(records, base_offset=0))
            await asyncio.sleep(900)
        async with service_on(store) as service:
            table = await assert_same(await service.native.open_channel("t"))
            assert table["offset"].to_pylist() == [1, 2, 3]


@on_virtual_time
async def test_a_broken_stream_resumes_without_a_gap_or_a_repeat():
    async with a_topic() as (_, client, channel, _):
        for _ in range(40):
            await client.produce("t", batch(bytes(200_000), bytes(200_000)))
        lane, offsets = channel._lanes.consume(channel.pchannel, has_end=True), []
        async for found in channel.to_arrow():
            offsets += found["offset"].to_pylist()
            if lane._task is not None:
                broken, lane._task = lane._task, None
                broken.cancel()
                await asyncio.wait([broken])
                lane._task = asyncio.create_task(lane._follow())
        assert offsets == list(range(80))
        async for _ in channel.to_arrow():
            break
        await asyncio.sleep(1)
        assert not lane._readers


@on_virtual_time
async def test_a_duration_means_that_long_ago():
    async with a_store() as store, service_on(store) as service:
        log, channel = await store.create_log("log"), await service.native.create_channel("t")
        async with log.open_writer() as writer, channel.producer() as producer:
            for payload in (b"old", b"new"):
                await writer.append(payload)
                await producer.send(payload)
                await asyncio.sleep(10)
        for ago in ("15s", "-15s", timedelta(seconds=15)):
            for source in (log, channel):
                assert await payloads(source.to_arrow(ago)) == [b"new"]
                assert await payloads(source.to_arrow("1h", end=ago)) == [b"old"]
            assert [entry.payload async for entry in log.read(timedelta.max, ago)] == [b"old"]
            assert [one.payload async for one in channel.consume(ago, end="tail")] == [b"new"]
        async with channel.subscribe("recent", start="15s") as subscription:
            assert (await anext(aiter(subscription))).payload == b"new"
        with pytest.raises(wp.InvalidRequest, match="such as '1h'"):
            log.to_arrow("1 fortnight")


@on_virtual_time
async def test_the_partitions_of_a_table_share_a_stream_which_ends_soon_after():
    async with a_service() as service:
        channel = await service.native.create_channel("t", partitions=12)
        async with channel.producer() as producer:
            for number in range(100):
                producer.submit(b"row", key=str(number))
        logs = {channel.partition(number).pchannel for number in range(12)}
        with patch.object(consume_stream, "greet", wraps=consume_stream.greet) as greet:
            assert len(await channel.to_arrow().read_all()) == 100
            assert greet.call_count == len(logs) < 12
            await asyncio.sleep(1)
            assert len(await channel.to_arrow().read_all()) == 100
            assert greet.call_count == 2 * len(logs)
