"""Slices are read part by part, and a damaged block costs only its own messages [C576]."""

import pytest

from woodpecker.errors import Corrupt
from woodpecker.log.integrity import large_objects
from woodpecker.log.integrity.large_objects import Checker
from woodpecker.streaming.codec.slices import PLAIN, Entry, SliceWriter, decode_block
from woodpecker.streaming.node.archive.checked_blocks import (
    MOST_NAMED,
    DamagedOffsets,
    Kept,
    checking_slice,
    read_blocks,
)
from woodpecker.testing.virtual import on_virtual_time

SIZES = [10, 300, 20, 20, 20, 500, 10]
ALL_KEPT = Kept(0, 0)


def a_slice(sizes=SIZES):
    """Each block has two messages. Their offsets begin at 10, and their seqs at 110."""
    writer, entries = SliceWriter(7, block_bytes=1), []
    for number, size in enumerate(sizes):
        at = 10 + 2 * number
        payloads = [(b"<%d>" % offset).ljust(size) for offset in (at, at + 1)]
        entries.append(Entry(PLAIN, at, 2, 2, 100 + at, 1000 + at, 0, 1, 0, 2 * size, payloads))
        writer.add(entries[-1])
    one, parts = writer.finish(token=1, at=0)
    return one, b"".join(parts), [entry.payloads for entry in entries]


async def read_all(one, data):
    """Return the payloads of each block, and the start and length of each request."""
    asked = []

    async def read(start, length):
        asked.append((start, length))
        return data[start : start + length]

    blocks = [decode_block(found, row) async for row, found in read_blocks(read, one, "here")]
    return [entry.payloads for (entry,) in blocks], asked


@on_virtual_time
async def test_every_block_is_read_whole_wherever_the_parts_end(monkeypatch):
    one, data, payloads = a_slice()
    for part_bytes in range(1, len(data) + 2):
        monkeypatch.setattr(large_objects, "PART_BYTES", part_bytes)
        found, asked = await read_all(one, data)
        assert found == payloads
        assert max(start + length for start, length in asked) == len(data)
        assert (len(asked) == 1) == (part_bytes >= len(data))


@on_virtual_time
async def test_small_blocks_share_requests_that_are_no_larger_than_a_part(monkeypatch):
    one, data, _ = a_slice([100] * 20)
    monkeypatch.setattr(large_objects, "PART_BYTES", len(data) // 3)
    _, asked = await read_all(one, data)
    assert len(asked) <= 4
    assert max(length for _, length in asked) == len(data) // 3


def damage_in(offsets, kept):
    one, data, _ = a_slice()
    for offset in offsets:
        data = data.replace(b"<%d>" % offset, b"<??>")
    checker = Checker({0: lambda: checking_slice(one, kept, "here")}, len(data))
    checker.take(data)
    assert len(checker.passed) + len(checker.damage) == 1
    return "".join(map(str, checker.damage))


@pytest.mark.parametrize(
    ("offsets", "kept", "named"),
    [
        ([10], ALL_KEPT, "10 to 11"),
        ([23], ALL_KEPT, "22 to 23"),
        ([13, 14], ALL_KEPT, "12 to 15"),
        ([10, 14, 16, 18, 22], ALL_KEPT, "10 to 11, 14 to 19, 22 to 23"),
        ([10, 12], Kept(offset=11, seq=111), "10 to 13"),
        ([10, 12], Kept(offset=12, seq=0), "12 to 13"),
        ([10, 12], Kept(offset=0, seq=112), "12 to 13"),
    ],
)
def test_a_check_names_the_offsets_of_the_damaged_blocks_that_are_kept(offsets, kept, named):
    assert f"offsets {named} fails" in damage_in(offsets, kept)


@pytest.mark.parametrize(("offsets", "kept"), [([], ALL_KEPT), ([10, 13], Kept(14, 114))])
def test_a_slice_passes_if_all_the_blocks_that_are_kept_are_sound(offsets, kept):
    assert damage_in(offsets, kept) == ""


@pytest.mark.parametrize("more", [0, 1, 5])
def test_a_long_list_of_damage_still_says_where_it_ends(more):
    damaged, firsts = DamagedOffsets("here"), range(0, 10 * (MOST_NAMED + more), 10)
    for first in firsts:
        damaged.add(first, first + 5)
    with pytest.raises(Corrupt, match=f" to {firsts[-1] + 4} fails") as raised:
        damaged.check()
    assert ("others" in str(raised.value)) == bool(more)
    assert str(raised.value).count(",") == MOST_NAMED - 1
