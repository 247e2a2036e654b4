"""The bytes of slices."""

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.msgpack import encode

from woodpecker.errors import Corrupt
from woodpecker.log.formats.compression import LZ4, NONE, ZSTD
from woodpecker.streaming.codec import slices
from woodpecker.streaming.codec.slices import Entry, SliceWriter, decode_block, decode_index
from woodpecker.streaming.message_columns import packed

ENTRIES = [
    Entry(slices.PLAIN, 5, 2, 2, 10, 100, 9, 1, 7, 200, [b"a" * 100, b"b" * 100]),
    Entry(slices.KAFKA, 8, 4, 3, 12, 102, 12, 1, 90, 70, [b"k" * 70]),
    Entry(slices.TRANSACTION, 12, 3, 1, 20, 110, 13, 2, 8, 9, [b"v"], [b"k"], [((b"n", b"v"),)], ["t"], [2]),
]  # fmt: skip


def read(data, stored):
    data = data[stored.at : stored.at + stored.size_bytes]
    blocks = data[stored.index_bytes :]
    index = decode_index(data, stored)
    return [decode_block(blocks[one.at : one.at + one.size_bytes], one) for one in index]


def written(compression=NONE):
    writer, data = SliceWriter(1, 200, compression), bytearray(b"before")
    for entry in ENTRIES:
        writer.add(entry)
    stored, parts = writer.finish(7, len(data))
    return data + b"".join(parts), stored


@pytest.mark.parametrize("compression", [NONE, ZSTD, LZ4])
def test_a_slice_gives_its_entries_back_in_blocks(compression):
    data, stored = written(compression)
    assert encode(read(data, stored), enc_hook=list) == encode([ENTRIES[:1], ENTRIES[1:]])
    assert (stored.first_offset, stored.end_offset, stored.first_seq, stored.end_seq) == (
        5,
        15,
        10,
        21,
    )
    assert (stored.first_tick, stored.last_tick, stored.newest_ms) == (100, 110, 90)
    assert (stored.messages, stored.content_bytes) == (6, 279)


def test_every_changed_byte_is_noticed():
    data, stored = written()
    for at in range(stored.at, len(data)):
        damaged = data.copy()
        damaged[at] ^= 1
        with pytest.raises(Corrupt):
            read(damaged, stored)


def test_a_joined_slice_has_the_latest_timestamp_of_any_part():
    parts, rows = [], []
    for entry in ENTRIES:
        writer = SliceWriter(1, 200, NONE)
        writer.add(entry)
        part, (index, *_) = writer.finish(7, 0)
        parts.append(part)
        rows += decode_index(index, part)
    joined, _ = slices.joined_slice(1, parts, rows, 8, 0)
    assert joined.newest_ms == max(one.newest_ms for one in ENTRIES) > ENTRIES[-1].newest_ms


# The sizes and counts at which msgpack changes its headers.
SIZES = st.lists(st.sampled_from([0, 1, 255, 256, 3000, 65_535, 65_536]), max_size=17)


def entry_with(sizes, number):
    payloads = [bytes((at % 256,)) * size for at, size in enumerate(sizes)]
    count = len(sizes)
    columns = [b"k"] * count, packed([((b"n", b"v"),)] * count), ["t"] * count, range(count)
    more = (*columns[:3], list(columns[3])) if number % 2 else ()
    numbers = number << 33, count + 1, count, number, 1 << 50, -1, 1, 7, sum(sizes)
    return Entry(number % 3, *numbers, payloads, *more)


@settings(max_examples=30)
@given(st.lists(SIZES, min_size=1, max_size=17), st.sampled_from([200, 1 << 30]))
@example([[1] * 15, [1] * 16, [], [1] * 65_535, [1] * 65_536], 1 << 30)
@example([[1]] * 16, 1 << 30)
def test_a_slice_has_the_same_bytes_whether_or_not_its_payloads_are_copied(sizes, block_bytes):
    def finished(shared_from):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(slices, "SHARED_PAYLOAD_BYTES", shared_from)
            writer = SliceWriter(1, block_bytes)
            cuts = [writer.add(entry_with(some, number)) for number, some in enumerate(sizes)]
            stored, parts = writer.finish(7, 0)
        return cuts, stored, b"".join(parts)

    assert finished(0) == finished(1 << 40)


@pytest.mark.parametrize("count", [1, 256])
def test_large_payloads_are_parts_of_their_slice_without_a_copy(count):
    entry, writer = entry_with([3000] * count, 0), SliceWriter(1, 200)
    writer.add(entry)
    _, parts = writer.finish(7, 0)
    assert set(map(id, entry.payloads)) <= set(map(id, parts))
