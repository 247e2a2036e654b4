"""A limit gives the client a final error and the operator a log line, and service goes on."""

import gzip
import random
import struct
from compression import zstd

import cramjam
import pytest
from tests.unit.kafka.service_kit import a_service, batch, produce_request

from woodpecker.errors import Corrupt, Overloaded, Unavailable
from woodpecker.kafka.backend.fetcher import BatchFetcher
from woodpecker.kafka.batches import Connection, NewBatch
from woodpecker.kafka.connection import frame_reader
from woodpecker.kafka.wire import records_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.frames import write_request
from woodpecker.kafka.wire.oversized import OversizedRequest
from woodpecker.kafka.wire.tables import Malformed
from woodpecker.kafka.wire.topics_api import MetadataRequest, MetadataTopic
from woodpecker.streaming.codec import kafka_compression
from woodpecker.streaming.codec import kafka_records as records
from woodpecker.streaming.codec.kafka_compression import compressing
from woodpecker.streaming.unpacking import UNREADABLE, unpacked
from woodpecker.testing.virtual import on_virtual_time


def xerial(data):
    blocks = [bytes(cramjam.snappy.compress_raw(part)) for part in (data[:100], data[100:])]
    return b"\x82SNAPPY\x00" + bytes(8) + b"".join(struct.pack(">i", len(b)) + b for b in blocks)


def zstd_stream(data):
    stream = zstd.ZstdCompressor()
    return stream.compress(data) + stream.flush()


COMPRESSORS = {
    "gzip": (1, lambda data: gzip.compress(data, 1)),
    "snappy": (2, lambda data: bytes(cramjam.snappy.compress_raw(data))),
    "snappy-java": (2, xerial),
    "lz4": (3, lambda data: b"".join(compressing(3, data))),
    "lz4-checksums": (3, lambda data: bytes(cramjam.lz4.compress(data, level=0))),
    "zstd": (4, zstd.compress),
    "zstd-stream": (4, zstd_stream),
}


def compressed(plain, name):
    codec, compress = COMPRESSORS[name]
    data = bytearray(plain[: records.HEAD.size] + compress(plain[records.HEAD.size :]))
    struct.pack_into(">i", data, 8, len(data) - 12)
    struct.pack_into(">h", data, 21, codec)
    struct.pack_into(">I", data, 17, kafka_compression.crc32c(data[21:]))
    return bytes(data)


def exceeds(codec, data, max_bytes):
    try:
        if kafka_compression.may_exceed(codec, data, max_bytes):
            list(kafka_compression.decompressing(codec, bytes(data), max_bytes))
    except Corrupt as error:
        return isinstance(error, kafka_compression.TooLarge)
    return False


@pytest.fixture(scope="module")
def bomb():
    return compressed(batch(*[bytes(1 << 20)] * 65), "zstd-stream")


@pytest.mark.parametrize("name", COMPRESSORS)
def test_the_uncompressed_size_is_judged_to_the_byte(name):
    codec, compress = COMPRESSORS[name]
    data = memoryview(compress(bytes(1_000_000)))
    assert exceeds(codec, data, 999_999)
    assert not exceeds(codec, data, 1_000_000)
    for size in range(min(len(data), 40)):
        assert not exceeds(codec, data[:size], 1 << 32), "damage is not a matter of size"


@pytest.mark.parametrize("name", COMPRESSORS)
def test_an_ordinary_batch_is_not_decompressed_to_judge_it(name):
    codec, compress = COMPRESSORS[name]
    data = compress(b"".join(b"order %d;" % (n * 7919) for n in range(60_000)))
    assert not kafka_compression.may_exceed(codec, memoryview(data), records.UNPACKED_MAX_BYTES)


@on_virtual_time
async def test_a_batch_that_native_consumers_could_not_unpack_is_refused(bomb, caplog):
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        refused = await client.produce("t", bomb)
        assert refused.error_code == Error.MESSAGE_TOO_LARGE
        assert "64 MiB" in refused.error_message
        assert "64 MiB" in caplog.text
        assert (await client.produce("t", compressed(batch(b"a"), "zstd"))).base_offset == 0


@on_virtual_time
async def test_such_a_batch_that_is_already_stored_does_not_break_lookups_by_time(bomb):
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        partition = await service.context.partitions.open("t", 0)
        await partition.produce(NewBatch(data=bomb, count=65, newest_ms=1_000), Connection())
        await client.produce("t", batch(b"later", time_ms=2_000))
        found = [await client.offset("t", time_ms) for time_ms in (500, 1_500)]
        assert [(one.error_code, one.offset) for one in found] == [(0, 0), (0, 65)]


def test_native_consumers_are_warned_of_a_batch_that_they_get_unopened(bomb, caplog):
    assert dict(unpacked(bomb)[0].properties[0])[UNREADABLE]
    assert "kafka.unreadable" in caplog.text


@pytest.mark.parametrize("step", [1, 7, 1 << 20])
@on_virtual_time
async def test_a_request_above_the_frame_limit_is_answered(step, monkeypatch, caplog):
    monkeypatch.setattr(frame_reader, "FRAME_MAX_BYTES", 1_000)
    async with a_service() as service:
        client = service.connect()
        await client.create("t", partitions=2)
        request = produce_request("t", batch(bytes(3_000)))
        request.topic_data[0].partition_data += [
            records_api.ProducePartition(index=1, records=None),
            records_api.ProducePartition(index=2, records=b""),
        ]
        client.send(request, step=step)
        (topic,) = (await client.answer(records_api.ProduceRequest)).responses
        assert [(one.index, one.error_code) for one in topic.partition_responses] == [
            (index, Error.MESSAGE_TOO_LARGE) for index in range(3)
        ]
        assert "at most 1000" in caplog.text
        assert (await client.produce("t", batch(b"small"))).base_offset == 0


@pytest.mark.parametrize(("version", "name"), [(8, "t"), (9, "t"), (12, "t"), (13, "")])
def test_an_oversized_request_keeps_all_but_its_records(version, name):
    frame = write_request(0, version, 1, "c", produce_request(name, bytes(70_000), index=3))[4:]
    oversized = OversizedRequest(len(frame), 10)
    for at in range(0, len(frame), 7):
        oversized.feed(memoryview(frame)[at : at + 7])
    assert oversized.is_complete
    assert oversized.request().body == produce_request(name, b"", index=3)


@pytest.mark.parametrize("version", [8, 9, 13])
@pytest.mark.parametrize("seed", range(3))
def test_an_oversized_request_with_damaged_bytes_is_read_or_refused(seed, version):
    rng = random.Random(seed)
    frame = write_request(0, version, 1, "c", produce_request("t", batch(b"v")))[4:]
    outcomes = set()
    for _ in range(300):
        data = bytearray(frame)
        data[rng.randrange(len(data))] = rng.randrange(256)
        oversized = OversizedRequest(len(data), 10)
        try:
            assert oversized.feed(memoryview(data + b"next")) == len(data)
            outcomes.add(bool(oversized.request().too_large))
        except Malformed:
            outcomes.add("malformed")
    assert outcomes == {True, "malformed"}


async def metadata(client, *names):
    answer = await client.ask(MetadataRequest(topics=[MetadataTopic(name=n) for n in names]))
    return [one.error_code for one in answer.topics]


@pytest.mark.parametrize("name", ["n" * 201, "n" * 249, "-dash"])
@on_virtual_time
async def test_a_name_that_no_channel_can_have_fails_alone_and_for_good(name):
    async with a_service() as service:
        client = service.connect()
        assert await metadata(client, name, "good") == [Error.INVALID_TOPIC_EXCEPTION, Error.NONE]
        for validate_only in (False, True):
            refused = await client.create(name, validate_only=validate_only)
            assert refused.error_code == Error.INVALID_TOPIC_EXCEPTION
            assert "200" in refused.error_message


@on_virtual_time
async def test_a_topic_above_the_quota_of_channels_fails_for_good(caplog):
    async with a_service() as service:
        client = service.connect()
        await service.set_quota("t*", channels=1)
        assert await metadata(client, "t1", "t2") == [Error.NONE, Error.POLICY_VIOLATION]
        assert "1 channel," in caplog.text
        assert (await client.create("t2")).error_code == Error.POLICY_VIOLATION
        await service.native.delete_channel("t1")
        assert await metadata(client, "t2") == [Error.NONE]


@on_virtual_time
async def test_internal_topics_of_kafka_are_never_created_by_asking_for_them():
    async with a_service() as service:
        names = "__consumer_offsets", "__transaction_state", "__share_group_state"
        assert set(await metadata(service.connect(), *names)) == {Error.UNKNOWN_TOPIC_OR_PARTITION}
        assert await metadata(service.connect(), "__debezium-heartbeat.a") == [Error.NONE]
        assert await service.native.list_channels() == ["__debezium-heartbeat.a"]


@on_virtual_time
async def test_topics_that_cannot_be_listed_are_not_said_to_be_none(monkeypatch):
    async def unreachable(*_, **__):
        raise Unavailable("the bucket does not answer")

    async with a_service() as service:
        await service.connect().create("t")
        with monkeypatch.context() as patch:
            patch.setattr(service.catalog, "_is_ready", unreachable)
            with pytest.raises(EOFError):
                await service.connect().ask(MetadataRequest(topics=None))
        listed = await service.connect().ask(MetadataRequest(topics=None))
        assert [one.name for one in listed.topics] == ["t"]


async def fetch(client, offset, *, min_bytes=1, partition_max_bytes=1 << 20):
    one = records_api.FetchPartition(
        partition=0, fetch_offset=offset, partition_max_bytes=partition_max_bytes
    )
    topics = [records_api.FetchTopic(topic="t", partitions=[one])]
    request = records_api.FetchRequest(max_wait_ms=500, min_bytes=min_bytes, topics=topics)
    return (await client.ask(request)).responses[0].partitions[0]


@on_virtual_time
async def test_damage_reaches_the_consumer_and_the_log(monkeypatch, caplog):
    async def damaged(*_):
        raise Corrupt("block 7 has a wrong checksum")

    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        for value in (b"a", b"b"):
            await client.produce("t", batch(value))
        monkeypatch.setattr(BatchFetcher, "at_tail", damaged)
        for _ in range(2):
            assert (await fetch(client, 0)).error_code == Error.CORRUPT_MESSAGE
        assert caplog.text.count("block 7 has a wrong checksum") == 1


@on_virtual_time
async def test_min_bytes_waits_at_the_end_of_a_partition_but_not_in_a_backlog():
    async with a_service() as service:
        client, clock = service.connect(), service.runtime.monotonic_ms
        await client.create("t")
        for _ in range(3):
            await client.produce("t", batch(bytes(600)))
        waited = []
        for offset in range(3):
            began_ms = clock()
            assert (await fetch(client, offset, min_bytes=1_000, partition_max_bytes=1_000)).records
            waited.append(clock() - began_ms > 400)
        assert waited == [False, False, True]


@on_virtual_time
async def test_kafka_consumers_share_the_quota_of_consumers_with_native_ones(caplog):
    async with a_service() as service:
        first, second, third = [service.connect() for _ in range(3)]
        await first.create("t")
        await first.produce("t", batch(b"a"))
        await service.set_quota("t", consumers=2)

        async def errors(*clients):
            return [(await fetch(client, 0)).error_code for client in clients]

        assert await errors(first, second, third, first) == [0, 0, Error.POLICY_VIOLATION, 0]
        assert "2 consumers" in caplog.text
        channel = await service.native.open_channel("t")
        with pytest.raises(Overloaded, match="2 consumers"):
            async with channel.consume("earliest") as consumer:
                await anext(consumer)
        first.close()
        assert await errors(third) == [0], "a client that has left no longer counts"
        await service.runtime.sleep_ms(31_000)
        async with channel.consume("earliest") as consumer:
            await anext(consumer)
            assert await errors(third, second) == [0, Error.POLICY_VIOLATION]
