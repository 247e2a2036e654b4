"""Batches with a right checksum and wrong records are refused, and stored ones stop no reader."""

import asyncio
import re
from collections import Counter
from random import Random

import pytest
from tests.unit.kafka.batch_kit import CODECS, GZIP, ZSTD, batch_of, compressed, record, sealed
from tests.unit.kafka.reader_kit import COMPLETE, READERS, finish, plant
from tests.unit.kafka.service_kit import a_service, produce_request

from woodpecker.errors import Corrupt
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import ProducePartition, ProduceRequest
from woodpecker.streaming.codec.kafka_records import (
    HEAD,
    QUICK_RECORDS,
    OpenBatch,
    Record,
    check_records,
    pack,
    read_head,
)
from woodpecker.streaming.unpacking import unpacked
from woodpecker.testing.virtual import on_virtual_time

TWO = [record(0), record(1)]
FAULTY = {
    **{f"not in codec {codec}": batch_of(TWO, attributes=codec) for codec in CODECS[1:]},
    "no records": sealed(b"", 2),
    "a record too few": batch_of([record(0, value=bytes(50))], count=2),
    "a record too many": batch_of(TWO, count=1),
    "a record that is cut": sealed(b"".join(TWO)[:-1], 2),
    "the same offset twice": batch_of([record(0), record(0)]),
    "a header without a name": batch_of([record(0, headers=b"\x02\x01\x00")]),
    "a negative number of headers": batch_of([record(0, headers=b"\x01")]),
    "bytes after the headers": batch_of([record(0, headers=b"\0?")]),
    "gzip without its end": sealed(compressed(GZIP, b"".join(TWO))[:-4], 2, attributes=GZIP),
}


@pytest.fixture
def opened(monkeypatch):
    """The number of records in each batch that was parsed."""
    counts, scan = [], OpenBatch.scan
    monkeypatch.setattr(
        OpenBatch, "scan", lambda self: counts.append(self.head.count) or scan(self)
    )
    return counts


@on_virtual_time
async def test_a_faulty_client_is_refused_and_the_operator_is_told(caplog):
    async with a_service() as service:
        await service.connect().create("t")
        errors = {
            name: (await service.connect("faulty").produce("t", data)).error_code
            for name, data in FAULTY.items()
        }
        assert errors == dict.fromkeys(FAULTY, Error.INVALID_RECORD)
        assert "cannot be decompressed" in caplog.text
        assert await finish(service) == 0


@pytest.mark.parametrize("codec", CODECS)
@on_virtual_time
async def test_a_false_count_is_refused_even_from_a_client_that_was_sound(codec):
    async with a_service() as service:
        await service.connect().create("t")
        for count in (100, 2**31 - 1):
            client = service.connect()
            assert not (await client.produce("t", batch_of(TWO, codec))).error_code
            answer = await client.produce("t", batch_of(TWO, codec, count=count))
            assert answer.error_code == Error.INVALID_RECORD


@pytest.mark.parametrize("name", FAULTY)
@on_virtual_time
async def test_a_client_that_goes_wrong_later_is_refused(name):
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        for data in [batch_of(some, codec) for some in (TWO[:1], TWO) for codec in CODECS]:
            assert not (await client.produce("t", data)).error_code
        assert (await client.produce("t", FAULTY[name])).error_code == Error.INVALID_RECORD
        assert (await client.produce("t", batch_of(TWO))).base_offset == 3 * len(CODECS)


@on_virtual_time
async def test_a_faulty_batch_is_found_behind_more_records_than_one_turn_checks():
    sound = batch_of([record(at) for at in range(2_000)])
    batches = [sound, sound, sound, FAULTY["a record that is cut"], sound]
    async with a_service() as service:
        client = service.connect()
        await client.create("t", partitions=len(batches))
        request = produce_request("t", sound)
        [topic], expected = request.topic_data, [0, 0, 0, Error.INVALID_RECORD, 0]
        topic.partition_data = [
            ProducePartition(index=at, records=one) for at, one in enumerate(batches)
        ]
        # Only the second request finds its partitions open, and can begin without a wait.
        for _ in range(2):
            client.send(request)
            [answer] = (await client.answer(ProduceRequest)).responses
            assert [one.error_code for one in answer.partition_responses] == expected


@on_virtual_time
async def test_only_a_batch_that_is_too_large_for_the_quick_check_is_parsed(opened):
    sizes = [(1, 0), (2, ZSTD), (QUICK_RECORDS, GZIP), (QUICK_RECORDS + 1, 0)]
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        for count, codec in sizes:
            data = batch_of([record(at) for at in range(count)], codec)
            assert not (await client.produce("t", data)).error_code
        assert opened == [QUICK_RECORDS + 1]


def passes_the_scan(data):
    batch = OpenBatch(data)
    try:
        list(batch.scan())
    except Corrupt:
        return False
    return not (batch.flaw or batch.wrong_order)


def test_the_quick_check_passes_nothing_that_the_scan_refuses():
    chance, sizes, verdicts = Random(1), (0, 3, 63, 64, 200, 8_192), Counter()

    def field():
        return None if chance.random() < 0.2 else bytes(chance.choice(sizes))

    for _ in range(300):
        records = [
            Record(
                at, chance.choice((0, 70, 1 << 40)), field(), field(),
                tuple((field() or b"", field()) for _ in range(chance.choice((0, 0, 2)))),
            )
            for at in range(chance.choice((1, 2, 3, 70)))
        ]  # fmt: skip
        data = pack(records, base_offset=0)
        head = read_head(data)
        assert check_records(data, head)[0]
        # Payloads are zeros, so the other bytes are those of the structure.
        places = [one.start() for one in re.finditer(b"[^\0]", data) if one.start() >= HEAD.size]
        for _ in range(20):
            changed, at = (
                bytearray(data),
                min(chance.choice(places) + chance.randrange(2), len(data) - 1),
            )
            changed[at] = chance.choice(
                (data[at] ^ 1 << chance.randrange(8), chance.randrange(256))
            )
            is_sound, _ = check_records(bytes(changed), head)
            assert not is_sound or passes_the_scan(bytes(changed)), (records, at)
            verdicts[is_sound] += 1
    assert min(verdicts[True], verdicts[False]) > 100


@on_virtual_time
async def test_no_batch_overtakes_one_that_is_being_parsed():
    large = batch_of([record(at) for at in range(QUICK_RECORDS + 1)], ZSTD)
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        await client.produce("t", batch_of(TWO))
        for data in (large, batch_of(TWO)):
            client.send(produce_request("t", data))
        answers = [await client.answer(ProduceRequest) for _ in range(2)]
        offsets = [one.responses[0].partition_responses[0].base_offset for one in answers]
        assert offsets == [2, QUICK_RECORDS + 3]


@pytest.mark.parametrize("name", READERS)
@on_virtual_time
async def test_a_stored_batch_with_a_false_count_is_passed_at_once(name):
    async with a_service() as service:
        await service.connect().create("t")
        await plant(service, batch_of(TWO, count=2**31 - 1))
        last = await finish(service)
        async with asyncio.timeout(10):
            offsets = await READERS[name](service)
        assert last == 2**31 - 1
        assert offsets == [0, last] if name in COMPLETE else {last} <= set(offsets) <= {0, last}


@on_virtual_time
async def test_a_search_by_time_begins_at_a_start_deep_within_a_false_count():
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        await plant(service, batch_of(TWO, count=2**31 - 1))
        partition = await service.context.partitions.open("t", 0)
        assert await partition.delete_records(2**30) == 2**30
        assert (await client.offset("t", 0)).offset == 2**30


@pytest.mark.parametrize("name", FAULTY)
def test_no_stored_faulty_batch_is_read_without_a_warning(name, caplog):
    assert unpacked(batch_of(TWO))
    assert not caplog.records
    assert unpacked(FAULTY[name])
    assert [one.levelname for one in caplog.records] == ["WARNING"]
