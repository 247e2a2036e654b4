"""A slice that is stored without its payloads reads like any other, from every byte to every byte."""

import random

import pytest

from woodpecker.errors import Corrupt, NotFound
from woodpecker.streaming.codec.links import LinkJoiner, check_stored, finish_linked
from woodpecker.streaming.codec.slices import (
    KAFKA,
    PLAIN,
    TRANSACTION,
    Entry,
    SliceWriter,
    check_block,
    decode_block,
    stored_blocks,
)
from woodpecker.streaming.core.archive.records import ArchiveObject
from woodpecker.streaming.core.archive.rules import parse_name
from woodpecker.streaming.node.archive import resolving
from woodpecker.streaming.node.archive.resolving import SliceBytes
from woodpecker.testing.virtual import on_virtual_time

LINK_BYTES, FILES = 8, (20, 21)
# The last is in no file, as if its segment could not be linked.
BATCHES = [
    (PLAIN, [9, 0, 30, 1]), (PLAIN, [3]), (KAFKA, [12]), (TRANSACTION, [20]), (PLAIN, [260, 8, 0]),
    (PLAIN, [2] * 9), (KAFKA, [15]),
]  # fmt: skip


def entries_from(first):
    rng = random.Random(first)
    for number, (kind, lengths) in enumerate(BATCHES):
        at, count, payloads = first + 10 * number, len(lengths), [*map(rng.randbytes, lengths)]
        yield Entry(
            kind, at, count, count, at, at, at, 1, 0, sum(lengths), payloads, [], [], [], []
        )


class Store(dict):
    """Objects by token."""

    async def read(self, name, *, start, length, storage):
        return bytes(self[parse_name(name)[1]][start : start + length])

    async def read_ranges(self, name, ranges, *, storage):
        return [await self.read(name, start=at, length=size, storage=0) for at, size in ranges]

    def reader(self, of):
        table = {token: ArchiveObject(token, 0, 0, len(data)) for token, data in self.items()}
        return SliceBytes(of, table, lambda _: self, "here").read

    def write(self, token, first=0):
        """Store a slice with links, and return it with the bytes that it would have without."""
        linked, plain = (SliceWriter(7, 150, link_bytes=LINK_BYTES) for _ in range(2))
        payloads = {}
        for entry in entries_from(first):
            linked.add(entry), plain.add(entry)
            payloads[entry.seq] = b"".join(entry.payloads)
        files = {first: FILES[0], first + 20: FILES[0], first + 40: FILES[1]}
        made, parts, open_map = finish_linked(linked, token, 0, files.get)
        starts = []
        for file, run in open_map.runs:
            starts.append(len(data := self.setdefault(file, bytearray())) + 5)
            data += bytes(5) + payloads[run.seq]
        open_map.close(starts)
        self[token] = bytearray().join(parts)
        return made, b"".join(plain.finish(token, 0)[1])


def test_only_large_batches_with_large_payloads_outside_transactions_are_left_out():
    store = Store()
    made, whole = store.write(1)
    assert made.files == ((FILES[0], 52), (FILES[1], 268))
    assert (made.size_bytes, made.stored_bytes) == (len(whole), len(store[1]))


@pytest.mark.parametrize("small_bytes", [0, 1 << 20])
@on_virtual_time
async def test_any_range_has_the_bytes_of_the_plain_slice(small_bytes, monkeypatch):
    monkeypatch.setattr(resolving, "SMALL_BYTES", small_bytes)
    store = Store()
    made, whole = store.write(1)
    read = store.reader(made)
    for start in range(len(whole)):
        for length in (1, 2, 3, 14, 45, len(whole)):
            assert await read(start, length) == whole[start : start + length], (start, length)


def test_any_range_of_scattered_parts_has_the_bytes_of_their_join():
    parts = [b"", b"abc", memoryview(b"d"), b"", b"", b"efgh", b""]
    scattered, whole = resolving.Scattered(parts), b"".join(parts)
    assert len(scattered) == len(whole)
    for start in range(len(whole)):
        for end in range(start + 1, len(whole) + 3):
            assert b"".join(scattered.cut(start, end)) == whole[start:end], (start, end)


@on_virtual_time
async def test_joined_slices_keep_their_links():
    store, joiner, plain = Store(), LinkJoiner(), SliceWriter(7, 150)
    for entry in entries_from(100):
        plain.add(entry)
    middle, parts = plain.finish(2, 0)
    store[2] = b"".join(parts)
    for old in (store.write(1)[0], middle, store.write(3, 200)[0]):
        joiner.add(old, memoryview(store[old.token]))
    made, parts = joiner.finish(7, 4, 0)
    store[4] = b"".join(parts)
    check_stored(store[4], made)
    assert made.files == ((FILES[0], 104), (FILES[1], 536))
    blocks = stored_blocks(memoryview(await store.reader(made)(0, made.size_bytes)), made)
    found = [entry for block, data in blocks for entry in decode_block(data, block)]
    assert found == [entry for first in (0, 100, 200) for entry in entries_from(first)]


async def damaged_blocks(store, made):
    damaged, whole = 0, await store.reader(made)(0, made.size_bytes)
    assert len(whole) == made.size_bytes
    for block, data in stored_blocks(memoryview(whole), made):
        try:
            check_block(data, block)
        except Corrupt:
            damaged += 1
    return damaged


@on_virtual_time
async def test_every_flipped_bit_is_noticed_and_outside_map_and_index_costs_one_block():
    store = Store()
    made, _ = store.write(1)
    for at in range(made.stored_bytes):
        store[1][at] ^= 1
        with pytest.raises(Corrupt):
            check_stored(store[1], made)
        if at < made.links.map_bytes + made.index_bytes:
            with pytest.raises(Corrupt):
                await damaged_blocks(store, made)
        else:
            # Readers do not need the stub of a single payload.
            assert await damaged_blocks(store, made) <= 1
        store[1][at] ^= 1
    del store[FILES[1]][-1:]
    assert await damaged_blocks(store, made) == 1
    del store[FILES[1]]
    with pytest.raises(NotFound):
        store.reader(made)
