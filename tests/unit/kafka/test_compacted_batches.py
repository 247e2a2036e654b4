"""Record batches with fewer records, as aiokafka reads them."""

import contextlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import structs

from woodpecker.errors import Corrupt
from woodpecker.kafka.backend.native import batch_of
from woodpecker.streaming.codec import kafka_records
from woodpecker.streaming.codec.kafka_records import (
    BadBatch,
    KeyedBatch,
    OpenBatch,
    Record,
    check,
    head_with,
    pack,
    read_head,
    unpack,
    with_append_time,
)
from woodpecker.streaming.core.values import TOMBSTONE
from woodpecker.streaming.frames import Messages

pytest.importorskip("aiokafka")

from aiokafka.record.default_records import DefaultRecordBatch
from tests.unit.kafka.test_records import theirs


def only(data, deltas):
    batch = KeyedBatch(data)
    list(
        batch.keeping(
            [one.offset_delta in deltas for step in KeyedBatch(data).steps() for one in step]
        )
    )
    return batch.rebuilt()


def seen(data):
    batch = DefaultRecordBatch(data)
    assert batch.validate_crc()
    return [(r.offset, r.timestamp, r.key, r.value, r.headers) for r in batch]


@pytest.mark.parametrize("codec", range(5), ids=["none", "gzip", "snappy", "lz4", "zstd"])
def test_the_remaining_records_are_unchanged(codec):
    data = theirs(codec, 200, producer_id=7, producer_epoch=1, base_sequence=5)
    data = head_with(1000, 3, data) + data[16:]
    deltas = [3, 4, *range(30, 190)]
    fewer = only(data, deltas)
    assert seen(fewer) == [one for one in seen(data) if one[0] - 1000 in deltas]
    head = read_head(fewer)
    assert (head.base_offset, head.attributes, head.count, head.span) == (1000, codec, 162, 190)
    assert (head.newest_ms, head.producer_id, head.sequence) == (1189, 7, 5)
    assert [index for part in OpenBatch(fewer).scan() for index in part.indexes] == deltas
    assert seen(only(fewer, [4])) == [seen(data)[4]]


def test_a_batch_that_is_too_large_to_hold_gives_the_same(monkeypatch):
    expected = only(theirs(), [2, 9])
    monkeypatch.setattr(kafka_records, "STEP_RECORDS", 7)
    monkeypatch.setattr(kafka_records, "HELD_RECORDS", 20)
    assert only(theirs(), [2, 9]) == expected


def test_the_append_time_stays():
    fewer = only(with_append_time(theirs(), 777_000), [2, 9])
    assert [one[1] for one in seen(fewer)] == [777_000] * 2


def test_a_producer_cannot_send_a_batch_with_gaps():
    with pytest.raises(BadBatch, match="2 records whose last is 9"):
        check(memoryview(only(theirs(), [2, 9])))


def test_a_null_value_is_a_tombstone_and_an_empty_one_is_not():
    data = pack([Record(0, 1, b"a", None), Record(1, 1, b"", b"")], base_offset=0)
    (records,) = KeyedBatch(data).steps()
    assert [(one.key, one.is_tombstone) for one in records] == [(b"a", True), (b"", False)]


def test_a_native_tombstone_is_a_null_value():
    mark = ((TOMBSTONE, b""),)
    messages = Messages(payloads=[b"", b"", b"x"], keys=[b"k"] * 3, properties=[mark, (), mark])
    records = unpack(batch_of(messages, offset=0, ticks=[0] * 3, leader_epoch=0))
    assert [(one.value, one.headers) for one in records] == [(None, ()), (b"", ()), (b"x", mark)]


@pytest.mark.parametrize("deltas", [[0, 1, 2, 2], [0, 1, 4, 3], [-1, 0, 1, 2]])
def test_no_record_of_a_misnumbered_batch_is_shown(deltas, monkeypatch):
    monkeypatch.setattr(kafka_records, "STEP_RECORDS", 2)
    data = pack([Record(delta, 1, b"k", b"v") for delta in deltas], base_offset=0)
    with pytest.raises(Corrupt, match="offset delta"):
        assert not any(KeyedBatch(data).steps())


def test_the_unpacked_size_is_bounded():
    with pytest.raises(Corrupt, match="more than 1000 bytes"):
        unpack(theirs(4), max_bytes=1000)


@settings(max_examples=100, deadline=None)
@given(st.integers(61, 140), st.integers(0, 255))
def test_whatever_compaction_reads_of_a_damaged_batch_consumers_read_too(at, byte):
    data = bytearray(theirs(count=4))
    data[at] = byte
    keys = None
    with contextlib.suppress(Corrupt):
        keys = [one.key for step in KeyedBatch(bytes(data)).steps() for one in step]
    assert keys is None or keys == [one.key for one in unpack(bytes(data))]


@pytest.mark.parametrize("codec", range(5), ids=["none", "gzip", "snappy", "lz4", "zstd"])
def test_a_large_batch_is_compressed_again_in_many_steps(codec):
    data = pack([Record(at, 1, b"k", bytes(300_000)) for at in range(3)], base_offset=0)
    batch = KeyedBatch(data)
    batch.head = structs.replace(batch.head, attributes=codec)
    assert len(list(batch.keeping([False, True, True]))) >= 3
    assert len(list(batch.compressing())) > 10
    assert seen(batch.rebuilt()) == seen(data)[1:]
