"""The bytes of slices."""

from __future__ import annotations

import pytest
from msgspec.msgpack import encode

from woodpecker.codec.compression import LZ4, NONE, ZSTD
from woodpecker.errors import Corrupt
from woodpecker.streaming.codec import slices
from woodpecker.streaming.codec.slices import Entry, SliceWriter, decode_block, decode_index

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
