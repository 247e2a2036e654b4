"""Record batches: beside those of aiokafka, whose bytes Java's clients read; and hostile ones."""

import contextlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from woodpecker.errors import Corrupt
from woodpecker.kafka.api.refusals import batch_error_of
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.codec.kafka_records import (
    BadBatch,
    Record,
    check,
    head_with,
    pack,
    read_head,
    unpack,
)

pytest.importorskip("aiokafka")

from aiokafka.record.default_records import (
    DefaultRecordBatch,
    DefaultRecordBatchBuilder,
)

HEADERS = [("kind", b"a"), ("none", None)]


def theirs(codec=0, count=50, **options):
    producer = {"producer_id": -1, "producer_epoch": -1, "base_sequence": -1} | options
    builder = DefaultRecordBatchBuilder(
        magic=2, compression_type=codec, is_transactional=False, batch_size=1 << 20, **producer
    )
    for number in range(count):
        key = None if number % 3 else f"k{number}".encode()
        builder.append(number, 1000 + number, key, b"value" * number, HEADERS)
    return bytes(builder.build())


@pytest.mark.parametrize("codec", range(5), ids=["none", "gzip", "snappy", "lz4", "zstd"])
def test_batches_of_others_are_read(codec):
    data = theirs(codec)
    head = check(memoryview(data))
    assert (head.count, head.base_ms, head.newest_ms, head.size) == (50, 1000, 1049, len(data))
    records = unpack(data)
    assert [record.offset_delta for record in records] == list(range(50))
    assert records[3] == Record(3, 1003, b"k3", b"value" * 3, ((b"kind", b"a"), (b"none", None)))
    assert records[4].key is None


FIELDS = st.none() | st.sampled_from([0, 1, 63, 64, 999, 8191, 8192]).map(bytes)


@settings(max_examples=30, deadline=None)
@given(
    st.lists(
        st.tuples(
            st.integers(0, 1 << 50), FIELDS, FIELDS, st.sampled_from([[], HEADERS, [("", b"")]])
        ),
        min_size=1,
        max_size=4,
    )
)
def test_our_records_have_the_bytes_that_others_give_them(rows):
    builder = DefaultRecordBatchBuilder(2, 0, False, -1, -1, -1, 1 << 20)
    records = []
    for number, (time_ms, key, value, headers) in enumerate(rows):
        builder.append(number, time_ms, key, value, headers)
        pairs = tuple((name.encode(), data) for name, data in headers)
        records.append(Record(number, time_ms, key, value, pairs))
    assert pack(records, base_offset=0) == builder.build()


def test_what_we_build_others_read():
    records = [Record(n, 5000 - n, None, b"%d" % n, ((b"h", b"x"),)) for n in range(300)]
    data = pack(records, base_offset=9, leader_epoch=7)
    batch = DefaultRecordBatch(data)
    assert batch.validate_crc()
    assert batch.base_offset == 9
    read = [(r.offset, r.timestamp, r.key, r.value, r.headers) for r in batch]
    assert read == [(9 + r.offset_delta, r.time_ms, None, r.value, [("h", b"x")]) for r in records]
    assert unpack(data) == records


def test_offset_and_epoch_are_set_without_a_new_checksum():
    data = theirs()
    moved = head_with(123456789012, 42, data) + data[16:]
    batch = DefaultRecordBatch(moved)
    assert batch.validate_crc()
    assert next(record.offset for record in batch) == 123456789012
    assert read_head(moved).leader_epoch == 42


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (theirs()[:60], Error.INVALID_RECORD),
        (theirs() + theirs(), Error.INVALID_RECORD),
        (theirs()[:-1] + b"!", Error.CORRUPT_MESSAGE),
        (theirs()[:16] + b"\1" + theirs()[17:], Error.UNSUPPORTED_FOR_MESSAGE_FORMAT),
        (theirs()[:22] + b"\x20" + theirs()[23:], Error.INVALID_RECORD),
        (theirs()[:22] + b"\x10" + theirs()[23:], Error.INVALID_RECORD),
        (theirs()[:22] + b"\x05" + theirs()[23:], Error.UNSUPPORTED_COMPRESSION_TYPE),
        (theirs(producer_id=5), Error.INVALID_RECORD),
        (theirs(count=49)[:60] + b"\7" + theirs(count=49)[61:], Error.INVALID_RECORD),
    ],
    ids=["short", "two", "crc", "old", "control", "transaction", "codec", "sequence", "count"],
)
def test_what_is_no_batch_is_refused_with_its_error(data, error):
    with pytest.raises(BadBatch) as caught:
        check(memoryview(data))
    assert batch_error_of(caught.value) == error


@pytest.mark.parametrize("codec", range(1, 5))
def test_a_bomb_is_not_unpacked(codec):
    with pytest.raises(Corrupt, match="more than 1000 bytes"):
        unpack(theirs(codec), max_bytes=1000)


@pytest.mark.deep
@settings(max_examples=300, deadline=None)
@given(st.data(), st.integers(0, 4))
def test_damaged_batches_are_refused_or_read(data, codec):
    damaged = bytearray(theirs(codec, count=5))
    for _ in range(data.draw(st.integers(1, 4))):
        damaged[data.draw(st.integers(17, len(damaged) - 1))] = data.draw(st.integers(0, 255))
    with contextlib.suppress(Corrupt):
        unpack(bytes(damaged), max_bytes=1 << 20)
